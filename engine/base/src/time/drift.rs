//! `max_drift`: the sources of a group wait for each other. A split that is ahead of the group's minimum watermark by more than
//! the drift isn't read until the others have caught up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use crossbeam_utils::CachePadded;

use crate::time::Watermark;

type Members = Arc<Vec<CachePadded<AtomicI64>>>;

/// The groups of a job. Each member, a source on a core, publishes its watermark and reads the others'; nobody waits.
#[derive(Debug, Default)]
pub struct DriftGroups {
    groups: BTreeMap<String, Members>,
}

impl DriftGroups {
    /// Groups by name, with the number of members of each.
    #[must_use]
    pub fn new(sizes: &BTreeMap<String, usize>) -> Self {
        let member = || CachePadded::new(AtomicI64::new(Watermark::MIN.0));
        let groups = sizes.iter().map(|(name, n)| (name.clone(), Arc::new((0..*n).map(|_| member()).collect::<Vec<_>>())));
        Self { groups: groups.collect() }
    }

    /// Member `index` of group `name`, whose splits may be `drift_us` ahead of the slowest; `None` when there is no such member.
    #[must_use]
    pub fn slot(&self, name: &str, index: usize, drift_us: i64) -> Option<DriftSlot> {
        let members = self.groups.get(name)?;
        (index < members.len()).then(|| DriftSlot { members: members.clone(), index, drift_us })
    }
}

/// One member.
#[derive(Debug)]
pub struct DriftSlot {
    members: Members,
    index: usize,
    drift_us: i64,
}

impl DriftSlot {
    /// Publishes this source's watermark; `None` while the source is idle or finished.
    pub fn publish(&self, watermark: Option<Watermark>) {
        self.members[self.index].store(watermark.unwrap_or(Watermark::MAX).0, Ordering::Relaxed);
    }

    /// What this member has published; `None` while it doesn't count.
    #[must_use]
    pub fn published(&self) -> Option<Watermark> {
        Some(Watermark(self.members[self.index].load(Ordering::Relaxed))).filter(|watermark| *watermark != Watermark::MAX)
    }

    /// The limit for splits: the group's minimum watermark plus the drift. `i64::MAX`: no waiting.
    #[must_use]
    pub fn limit_us(&self) -> i64 {
        let least = self.members.iter().map(|member| member.load(Ordering::Relaxed)).min();
        match least {
            None | Some(i64::MAX) => i64::MAX,
            Some(least) => least.saturating_add(self.drift_us),
        }
    }
}

const _: () = assert!(Watermark::MAX.0 == i64::MAX);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_follows_the_last_member_that_counts() {
        let groups = DriftGroups::new(&BTreeMap::from([("g".to_owned(), 2)]));
        let slot = |i| groups.slot("g", i, 10).expect("two members");
        let (a, b) = (slot(0), slot(1));
        assert!(groups.slot("g", 2, 10).is_none() && groups.slot("h", 0, 10).is_none());
        assert_eq!(a.limit_us(), Watermark::MIN.0.saturating_add(10), "nobody has a row yet");

        a.publish(Some(Watermark(100)));
        assert_eq!(b.limit_us(), Watermark::MIN.0.saturating_add(10), "b has no row yet");
        b.publish(Some(Watermark(90)));
        assert_eq!((a.limit_us(), b.limit_us()), (100, 100));

        b.publish(None);
        assert_eq!(a.limit_us(), 110, "b no longer counts");
        a.publish(None);
        assert_eq!(a.limit_us(), i64::MAX);
    }
}
