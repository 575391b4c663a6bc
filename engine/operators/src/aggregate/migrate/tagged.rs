//! An optional number, such as a time, at the end of an operator's saved numbers, followed by a tag, so that checkpoints without it stay valid.

use crate::error::Result;
use crate::state::{Redistribution, StatePart};

/// Marks a time. No counter or flag that an operator saves last can have a tag's value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tag(u64);

/// The downtime that doesn't count towards a time to live.
pub(crate) const DOWNTIME: Tag = Tag(u64::MAX - 1);
/// The event time up to which input was read without a window operator.
pub(crate) const STARTS_AFTER: Tag = Tag(u64::MAX - 2);
/// Present if a window operator keeps a table for each window although its aggregates could share slices.
pub(crate) const WHOLE_WINDOWS: Tag = Tag(u64::MAX - 3);

impl Tag {
    /// The other numbers, and the time.
    pub(crate) fn split(self, saved: &[u64]) -> (&[u64], Option<i64>) {
        match saved {
            [others @ .., time_us, tag] if *tag == self.0 => (others, Some(*time_us as i64)),
            _ => (saved, None),
        }
    }

    /// `saved` with the time, if there is one.
    pub(crate) fn join(self, mut saved: Vec<u64>, time_us: Option<i64>) -> Vec<u64> {
        saved.extend(time_us.into_iter().flat_map(|time_us| [time_us as u64, self.0]));
        saved
    }

    /// Calls `redistribute` without the time, and gives each part the greatest one.
    pub(crate) fn redistribute(
        self,
        from: StatePart<'_>,
        to: &mut Redistribution<'_>,
        redistribute: impl FnOnce(StatePart<'_>, &mut Redistribution<'_>) -> Result<()>,
    ) -> Result<()> {
        let (others, mut greatest) = self.split(from.saved);
        for part in &mut to.parts {
            let (others, time_us) = self.split(part.saved);
            greatest = greatest.max(time_us);
            let count = others.len();
            part.saved.truncate(count);
        }

        redistribute(StatePart::new(from.shard, &mut others.to_vec()), to)?;
        for part in &mut to.parts {
            *part.saved = self.join(std::mem::take(part.saved), greatest);
        }

        Ok(())
    }
}
