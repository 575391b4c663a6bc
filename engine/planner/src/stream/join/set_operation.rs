//! Plans `INTERSECT` and `EXCEPT`.

use datafusion::logical_expr::UserDefinedLogicalNodeCore;

use super::input::JoinInput;
use crate::operators::join::{Alone, JoinColumn, JoinKind, JoinPlan};
use crate::optimize::join_condition::Condition;
use crate::optimize::set_operation::SetOperation;
use crate::optimize::subquery::decorrelate::columns_of;
use crate::stream::builder::Builder;
use crate::stream::emission::Emission;
use crate::stream::phrase::reworded;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::properties::Stream;

impl SetOperation {
    pub(crate) fn plan(&self, builder: &mut Builder<'_>, emission: &Emission) -> crate::error::Result<Stream> {
        let width = self.schema().fields().len();
        let keys = self.inputs.each_ref().map(|input| columns_of(input.schema()));
        let condition = Condition { keys, null_safe: vec![true; width], residual: None };

        // Its rows have only their values to tell them apart.
        builder.identities.reader_ttl_us = None;
        let mut place = |side: usize| {
            let stream = builder.build(&self.inputs[side], &Emission::default())?;
            JoinInput::place(builder, stream, side, &condition, false, false, None)
        };
        let inputs = [place(0)?, place(1)?];
        let all = self.all;
        let kind = if self.is_except { JoinKind::Except { all } } else { JoinKind::Intersect { all } };

        let plan = JoinPlan {
            kind,
            sides: inputs.each_ref().map(|input| input.side(Alone::Never, None)),
            null_safe: condition.null_safe,
            residual: None,
            columns: (0..width).map(|at| JoinColumn::Key(0, at)).collect(),
            output: inputs[0].placed.base.inner().clone(),
            window: None,
            retracts_expired: true,
            cross_rows_max: u64::MAX,
            consistency: builder.consistency,
        };

        let info = NodeInfo::default().detail(if all { "all" } else { "distinct" }).shown(&inputs[0].placed.shown).state(
            reworded("the count of each row on each side", "how often each side has a row"),
            Retention::keys("one entry for each distinct row".into()).formerly("one entry for each different row"),
        );
        let unique_keys = if all { Vec::new() } else { vec![(0..width).collect()] };
        Ok(Stream { unique_keys, ..super::add(builder, plan, &inputs, info, self.schema(), emission)? })
    }
}
