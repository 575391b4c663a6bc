//! Per-job state kept between passes. All of it can be rebuilt, and it is dropped with the job.
//!
//! An entry is created for the job or by its first pass, never by events about objects that a job left behind.

mod pass_cache;
mod watch_cache;

use pass_cache::PassCache;
pub use pass_cache::PassResults;
use watch_cache::WatchCache;
pub use watch_cache::{HealthPoll, JobKey, StatementsVersion, StoredStatus};

use crate::cluster::election::Monotonic;

/// The cached state of all jobs.
#[derive(Debug)]
pub(crate) struct JobCache {
    pub watches: WatchCache,
    pub passes: PassCache,
}

impl JobCache {
    /// An empty cache whose entries expire by `clock`.
    pub fn new(clock: &Monotonic) -> Self {
        Self { watches: WatchCache::new(clock.clone()), passes: PassCache::new(clock.clone()) }
    }

    /// Begins a full pass; returns the number of changes reported so far.
    pub fn begin_pass(&self, key: &JobKey, uid: &str) -> u64 {
        self.passes.set_issued(uid, false);
        self.watches.begin_pass(key, uid)
    }

    /// Drops a deleted job. Another job may already have its name.
    pub fn remove(&self, key: &JobKey, uid: &str) {
        if self.watches.is_of(key, uid) {
            self.watches.remove(key);
        }
        self.passes.remove(uid);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use super::*;

    fn key() -> JobKey {
        ("shop".to_owned(), "orders".to_owned())
    }

    #[test]
    fn removing_a_job_keeps_its_successor() {
        let cache = JobCache::new(&Monotonic::default());
        cache.begin_pass(&key(), "old");
        cache.begin_pass(&key(), "new");
        cache.remove(&key(), "old");
        assert_eq!((cache.watches.entries(), cache.passes.entries()), (1, 1));
        cache.remove(&key(), "new");
        cache.watches.mark_changed(key());
        assert_eq!((cache.watches.entries(), cache.passes.entries()), (0, 0));
    }

    #[test]
    fn a_job_is_idle_until_a_change_or_the_next_full_pass() {
        let clock = Arc::new(AtomicU64::new(0));
        let interval = Duration::from_secs(60);
        let cache = JobCache::new(&Monotonic::test(Arc::clone(&clock)));
        let workers = vec![Ipv4Addr::LOCALHOST.into()];
        let early_until = jiff::Timestamp::MIN;
        let poll = HealthPoll { workers, notices_version: 0, early_until, statements: None, deadline: None };
        let changes = cache.begin_pass(&key(), "uid");

        cache.watches.mark_changed(key());
        cache.watches.set_idle(&key(), changes, poll.clone(), interval);
        assert_eq!(cache.watches.idle(&key()), None, "the job changed during the pass");

        cache.watches.set_idle(&key(), cache.begin_pass(&key(), "uid"), poll.clone(), interval);
        assert_eq!(cache.watches.idle(&key()), Some(poll));
        clock.store(60_000, Ordering::SeqCst);
        assert_eq!(cache.watches.idle(&key()), None);
    }
}
