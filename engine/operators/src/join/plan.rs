//! The plan of a join. Side 0 is the left one, side 1 the right one.

use arrow::datatypes::SchemaRef;

use crate::chain::FusedChain;
use crate::state::Consistency;
use crate::state::row_table::{Placement, RowLayout};

/// Which rows are emitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinKind {
    /// Each pair that matches, and the rows that [`JoinSide::alone`] selects: inner and outer joins.
    Pairs,
    /// Only the rows that [`JoinSide::alone`] selects: semi, anti and mark joins.
    Existence,
    /// Each key that both sides have.
    Intersect {
        /// `INTERSECT ALL`: emits the smaller of a key's two counts.
        all: bool,
    },
    /// Each key that only the left side has.
    Except {
        /// `EXCEPT ALL`: emits the excess of a key's left count over its right count.
        all: bool,
    },
}

impl JoinKind {
    /// How many copies of a key a set operation emits, given its count on each side.
    pub(super) fn copies(self, [left, right]: [i64; 2]) -> i64 {
        match self {
            Self::Pairs | Self::Existence => 0,
            Self::Intersect { all: true } => left.min(right),
            Self::Intersect { all: false } => i64::from(left > 0 && right > 0),
            Self::Except { all: true } => (left - right).max(0),
            Self::Except { all: false } => i64::from(left > 0 && right == 0),
        }
    }
}

/// When a row is emitted without a row of the other side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alone {
    /// Never.
    Never,
    /// While it has no match: outer and anti joins.
    Unmatched,
    /// While it has one: semi joins.
    Matched,
    /// Always, with [`JoinColumn::Mark`].
    Marked,
}

impl Alone {
    pub(super) fn shows(self, is_matched: bool) -> bool {
        match self {
            Self::Never => false,
            Self::Unmatched => !is_matched,
            Self::Matched => is_matched,
            Self::Marked => true,
        }
    }

    /// Whether a later match retracts such a row.
    pub(super) fn is_provisional(self) -> bool {
        matches!(self, Self::Unmatched | Self::Marked)
    }
}

/// Where a column of the result comes from. The columns of a side without a row are NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinColumn {
    /// Side, and column of the key. It isn't stored with each row, so equal values must be identical: no floats.
    Key(usize, usize),
    /// Side, and index of the value.
    Value(usize, usize),
    /// Whether the row has a match.
    Mark,
}

/// One input.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinSide {
    /// The key's columns, then the values, then columns used only in late-row output.
    pub input: SchemaRef,
    /// The number of value columns, which are the ones stored.
    pub values: usize,
    /// Whether rows are only added.
    pub append_only: bool,
    /// When its rows are emitted without a partner.
    pub alone: Alone,
    /// For how long a row is kept, in the job's time.
    pub ttl_us: Option<i64>,
}

/// The join condition beyond key equality.
#[derive(Clone, Debug, PartialEq)]
pub struct Residual {
    /// The columns that it reads.
    pub columns: Vec<JoinColumn>,
    /// Those columns, then the index of the pair as `UInt32`.
    pub input: SchemaRef,
    /// Outputs only the indexes of the pairs that match.
    pub filter: FusedChain,
}

/// The window of a window join.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinWindow {
    /// The column of the key that is the window's end.
    pub end: usize,
    /// Whether the job's time closes it, not the watermark.
    pub is_processing: bool,
    /// `LATE DATA TO`.
    pub late: Option<LateRows>,
}

/// The late rows of both sides as one stream.
#[derive(Clone, Debug, PartialEq)]
pub struct LateRows {
    /// For each column its index in each side's input; it is NULL in rows of a side that lacks it.
    pub columns: Vec<[Option<usize>; 2]>,
    /// Those columns, then `watermark`.
    pub schema: SchemaRef,
}

/// A join.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinPlan {
    /// Which rows are emitted.
    pub kind: JoinKind,
    /// The inputs.
    pub sides: [JoinSide; 2],
    /// For each column of the key: whether NULL equals NULL.
    pub null_safe: Vec<bool>,
    /// The rest of the condition.
    pub residual: Option<Residual>,
    /// The columns of the result.
    pub columns: Vec<JoinColumn>,
    /// Their names and types.
    pub output: SchemaRef,
    /// Present in a window join.
    pub window: Option<JoinWindow>,
    /// Whether the results of a row that expires are retracted.
    pub retracts_expired: bool,
    /// The row limit for the smaller side of a join without a key.
    pub cross_rows_max: u64,
    /// How the delete of a missing row is handled.
    pub consistency: Consistency,
}

impl JoinPlan {
    /// Whether no row of the result is ever retracted.
    #[must_use]
    pub fn emits_append_only(&self) -> bool {
        let only_adds = |(at, side): (usize, &JoinSide)| {
            side.append_only && !(side.ttl_us.is_some() && self.retracts_expired) && !self.alone_at_once(at).is_provisional()
        };
        !matches!(self.kind, JoinKind::Except { .. }) && self.sides.iter().enumerate().all(only_adds)
    }

    /// Which rows of a side are emitted without a partner as rows arrive. A window join keeps provisional ones until the window
    /// closes.
    pub(super) fn alone_at_once(&self, side: usize) -> Alone {
        let alone = self.sides[side].alone;
        if self.window.is_some() && alone.is_provisional() { Alone::Never } else { alone }
    }

    /// Whether only the presence of a side's rows matters, not their multiplicity.
    pub(super) fn is_existence_only(&self, side: usize) -> bool {
        self.kind == JoinKind::Existence && self.sides[side].alone == Alone::Never
    }

    /// Whether each row of a side needs a match count of its own. Otherwise it matches all rows that the other side has of its key.
    pub(super) fn counts_matches(&self, side: usize) -> bool {
        let forgets_matches = self.sides[1 - side].ttl_us.is_some() && !self.retracts_expired;
        self.sides[side].alone != Alone::Never && (self.residual.is_some() || forgets_matches)
    }

    /// Whether each pair of rows with equal keys is visited.
    #[must_use]
    pub fn visits_pairs(&self) -> bool {
        self.kind == JoinKind::Pairs || self.counts_matches(0) || self.counts_matches(1)
    }

    /// Whether a side keeps the rows of a key in the key's record while they are few.
    pub(super) fn inlines(&self, at: usize) -> bool {
        let layout = self.layout(at);
        layout.placement == Placement::Hashed && !layout.expires && self.window.is_none()
    }

    pub(super) fn layout(&self, at: usize) -> RowLayout {
        let side = &self.sides[at];
        let expires = side.ttl_us.is_some();
        let placement = if side.values == 0 && side.alone == Alone::Never && !self.visits_pairs() && !expires {
            Placement::Counted
        } else if side.append_only && !expires && !self.is_existence_only(at) {
            Placement::Appended
        } else {
            Placement::Hashed
        };
        RowLayout { placement, counts_matches: self.counts_matches(at), expires }
    }
}
