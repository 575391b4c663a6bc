//! `OVER` windows: each row gets values that are computed from the rows around it in its partition.
//!
//! ```text
//! append-only, in the order of time ─▶ TimeSort ─▶ RunningOver   each row once, when its frames are complete
//! any other input or order          ─────────────▶ ChangingOver  keeps all rows; recomputes the rows that a change affects
//!                                                    both ─▶ Evaluator: moves the frames ─▶ Sliding: their aggregates
//! ```

mod changing;
mod evaluator;
mod frame;
mod running;
mod sliding;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};

pub use changing::{ChangingOver, RECOMPUTED_ROWS_MAX};
pub use frame::{Frame, FrameUnits};
pub use running::RunningOver;

use super::aggregate::AggregateCall;
use super::rank::Partitioning;
use crate::state::edit::{Verdict, require};
use crate::state::{ColumnMap, Fit};

/// What is computed from a row's frame.
#[derive(Clone, Debug, PartialEq)]
pub enum OverFunction {
    /// The position of the frame's first row, from 1: `ROW_NUMBER` over [`Frame::ROW`], `RANK` over [`Frame::PEERS`].
    Place,
    /// `DENSE_RANK`.
    DenseRank,
    /// `PERCENT_RANK`, over [`Frame::PEERS`].
    PercentRank,
    /// `CUME_DIST`, over [`Frame::PEERS`].
    CumeDist,
    /// `NTILE` with this many buckets, at least 1.
    Ntile(i64),
    /// A value of one row of the frame. `LAG` and `LEAD` have a frame of one row.
    Value {
        /// Its column.
        column: usize,
        /// The row, from 0; `None`: the last.
        nth: Option<i64>,
        /// The column of the current row that is used if there is no such row.
        default: Option<usize>,
    },
    /// An aggregate over the columns of [`OverPlan::numbered_schema`].
    Aggregate(AggregateCall),
}

/// A function and its frame.
#[derive(Clone, Debug, PartialEq)]
pub struct OverCall {
    /// The function.
    pub function: OverFunction,
    /// Its frame.
    pub frame: Frame,
    /// The result's name and type.
    pub output: FieldRef,
}

impl OverCall {
    /// Whether it needs the partition's last row, so that no result is final before the input ends.
    #[must_use]
    pub fn needs_all_rows(&self) -> bool {
        self.frame.end.is_none()
            || matches!(self.function, OverFunction::PercentRank | OverFunction::CumeDist | OverFunction::Ntile(_))
    }

    /// Whether it only depends on the values in its frame.
    fn is_local(&self) -> bool {
        matches!(self.function, OverFunction::Value { .. } | OverFunction::Aggregate(_))
    }
}

/// The calls of one `PARTITION BY` and `ORDER BY`.
#[derive(Clone, Debug, PartialEq)]
pub struct OverPlan {
    /// Partitions and their order.
    pub by: Partitioning,
    /// The functions to compute.
    pub calls: Vec<OverCall>,
}

impl OverPlan {
    /// The input's columns, then the results.
    #[must_use]
    pub fn output_schema(&self) -> SchemaRef {
        self.input_and(self.calls.iter().map(|call| call.output.clone()))
    }

    /// The input's columns, then the row's position in its partition, by which aggregates can order their values.
    #[must_use]
    pub fn numbered_schema(&self) -> SchemaRef {
        self.input_and([Arc::new(Field::new("__place", DataType::Int64, false))])
    }

    fn input_and(&self, more: impl IntoIterator<Item = FieldRef>) -> SchemaRef {
        Arc::new(Schema::new(self.by.input.fields().iter().cloned().chain(more).collect::<Vec<_>>()))
    }

    /// Refuses unless partitions and their order keep their bytes after an edit.
    fn require_partitions(&self, old: &Self, map: &ColumnMap) -> Verdict<()> {
        map.require_key(&old.by.keys, &self.by.keys)?;
        let [(columns_before, options_before), (columns, options)]: [(Vec<_>, Vec<_>); 2] =
            [old, self].map(|plan| plan.by.order.iter().copied().unzip());
        require(
            options_before == options && map.require_key(&columns_before, &columns).is_ok(),
            "its order, or the type of that, has changed",
        )
    }

    /// `Same` if its calls differ from those of `old` at most in their names.
    fn fit_of_calls(&self, old: &Self) -> Fit {
        let is_same = |(new, old): (&OverCall, &OverCall)| {
            new.frame == old.frame
                && match (&new.function, &old.function) {
                    (OverFunction::Aggregate(new), OverFunction::Aggregate(old)) => {
                        AggregateCall { output: old.output.clone(), ..new.clone() } == *old
                    }
                    (new, old) => new == old,
                }
        };

        match self.calls.len() == old.calls.len() && self.calls.iter().zip(&old.calls).all(is_same) {
            true => Fit::Same,
            false => Fit::Convert("its functions follow from what is stored".to_owned()),
        }
    }

    /// How far back the frames reach in sort values, if all are bounded that way.
    #[must_use]
    pub fn range_back(&self) -> Option<i128> {
        self.calls.iter().try_fold(0, |most: i128, call| {
            let start = call.frame.start.filter(|_| call.is_local() && call.frame.units == FrameUnits::Range)?;
            Some(most.max(-start))
        })
    }

    /// How many rows the frames reach back plus ahead, if all are bounded that way.
    #[must_use]
    pub fn reach_rows(&self) -> Option<usize> {
        let (back, ahead) = self.calls.iter().try_fold((0_i128, 0_i128), |(back, ahead), call| {
            let frame = Some(call.frame).filter(|frame| call.is_local() && frame.units == FrameUnits::Rows)?;
            Some((back.max(-frame.start?), ahead.max(frame.end?)))
        })?;
        usize::try_from(back + ahead).ok()
    }
}
