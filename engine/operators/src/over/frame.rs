//! The frame of a row: the rows of its partition that a function sees.

use std::ops::Range;

use crate::error::Result;

/// The unit of a frame's bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameUnits {
    /// Rows.
    Rows,
    /// Groups of *peers*, rows that tie in the order. A `RANGE` frame without an offset is one of these.
    Groups,
    /// Differences of the order's only column: µs, or units of a number's last digit.
    Range,
}

/// Bounds relative to the current row, both inclusive: negative for `PRECEDING`, `None` for `UNBOUNDED`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The unit of the bounds.
    pub units: FrameUnits,
    /// The lower bound.
    pub start: Option<i128>,
    /// The upper bound.
    pub end: Option<i128>,
}

/// A row's peer group and sort value in its partition. Neither decreases from one row to the next.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    /// The number of its group of peers, from 0.
    pub(super) group: i64,
    /// The value that `RANGE` compares, negated in a descending order; the least or greatest `i128` for NULL.
    pub(super) value: i128,
}

/// The rows of a partition by position, from 0.
pub(super) trait Sequence {
    fn count(&self) -> i64;

    fn position(&mut self, ordinal: i64) -> Result<Position>;

    /// The row's index in the batch that results will be computed from.
    fn index(&mut self, ordinal: i64) -> Result<u32>;
}

impl Frame {
    /// The current row.
    pub const ROW: Self = Self { units: FrameUnits::Rows, start: Some(0), end: Some(0) };
    /// The current row and its peers.
    pub const PEERS: Self = Self { units: FrameUnits::Groups, ..Self::ROW };

    /// A row's position in the frame's units.
    pub(super) fn coordinate(&self, ordinal: i64, rows: &mut impl Sequence) -> Result<i128> {
        Ok(match self.units {
            FrameUnits::Rows => ordinal.into(),
            FrameUnits::Groups => rows.position(ordinal)?.group.into(),
            FrameUnits::Range => rows.position(ordinal)?.value,
        })
    }

    /// The frame of the row at `ordinal`, given the previous row's frame. Neither end moves back.
    pub(super) fn slide(&self, before: &Range<i64>, ordinal: i64, rows: &mut impl Sequence) -> Result<Range<i64>> {
        let own = self.coordinate(ordinal, rows)?;
        // NULL is at distance 0 from NULL, and infinitely far from any value.
        let is_null = own == i128::MIN || own == i128::MAX;

        let bound = |offset: i128| if is_null { own } else { own.saturating_add(offset).clamp(i128::MIN + 1, i128::MAX - 1) };
        let mut start = before.start;
        if let Some(first) = self.start.map(bound) {
            while start < rows.count() && self.coordinate(start, rows)? < first {
                start += 1;
            }
        }

        let Some(last) = self.end.map(bound) else { return Ok(start..rows.count()) };
        let mut end = before.end.max(start);
        while end < rows.count() && self.coordinate(end, rows)? <= last {
            end += 1;
        }

        Ok(start..end)
    }
}
