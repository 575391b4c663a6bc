//! Marks: how time travels through a dataflow.

use crate::ids::Epoch;

/// The progress of event time, in µs since 1970: no row below it is expected any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Watermark(pub i64);

impl Watermark {
    /// Nothing is known yet.
    pub const MIN: Self = Self(i64::MIN);
    /// The input ended: every window closes.
    pub const MAX: Self = Self(i64::MAX);

    /// `us` µs earlier; [`Self::MIN`] and [`Self::MAX`] are unchanged.
    #[must_use]
    pub fn held_back(self, us: i64) -> Self {
        if self == Self::MIN || self == Self::MAX { self } else { Self(self.0.saturating_sub(us)) }
    }
}

/// The end of an epoch. All rows of the epoch are before it on every lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochMark {
    /// The epoch that ends here.
    pub epoch: Epoch,
    /// The schedule's time of the cut, µs since 1970, the same on all cores: the only "now" that operators know.
    pub time_us: i64,
    /// The watermark in force from the next epoch on: rows of epoch n are checked against the mark of epoch n−1. Never lower than
    /// before.
    pub watermark: Watermark,
    /// Whether this is the last mark: the job drains, nothing follows.
    pub last: bool,
}
