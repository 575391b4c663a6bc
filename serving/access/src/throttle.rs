//! Limits on failed logins, and on log lines about logins.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, Hash, RandomState};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// How long a count lasts, from its first event.
pub(crate) const WINDOW: Duration = Duration::from_secs(60);
/// Failures in a window from one address, for one role.
pub(crate) const ROLE_FAILURES_MAX: u32 = 10;
/// Failures in a window from one address, for all roles, after which a single one blocks a role. Other roles can still log in,
/// as many clients may share the address of a proxy.
const ADDRESS_FAILURES_MAX: u32 = 100;
/// Log lines in a window, for each outcome.
const LOG_LINES_MAX: u32 = 600;
/// Beyond this many counts, the oldest is forgotten.
const COUNTS_MAX: usize = 65_536;

#[derive(Default)]
pub(crate) struct Throttle {
    failures: Counts,
    successes: Counts,
    log_lines: Counts,
}

impl Throttle {
    pub fn is_blocked(&mut self, address: IpAddr, role: &str, now: Instant) -> bool {
        let allowed = if self.failures.get(address, now) >= ADDRESS_FAILURES_MAX { 1 } else { ROLE_FAILURES_MAX };
        self.failures.get((address, role), now) >= allowed
    }

    /// Counts a failure, and returns whether to log it.
    pub fn failed(&mut self, address: IpAddr, role: &str, now: Instant) -> bool {
        self.failures.add((address, role), now);
        self.failures.add(address, now);
        self.log_lines.add("failed", now) <= LOG_LINES_MAX
    }

    /// Returns whether to log a success. Every HTTP request is a login, so repeats are not logged.
    pub fn succeeded(&mut self, address: IpAddr, role: &str, protocol: &str, now: Instant) -> bool {
        self.successes.add((address, role, protocol), now) == 1 && self.log_lines.add("succeeded", now) <= LOG_LINES_MAX
    }
}

/// Events per key. Only hashes are kept, because clients choose the length of a name.
#[derive(Default)]
struct Counts {
    hasher: RandomState,
    counts: HashMap<u64, u32>,
    started: VecDeque<(Instant, u64)>,
}

impl Counts {
    fn get(&mut self, key: impl Hash, now: Instant) -> u32 {
        self.expire(now);
        self.counts.get(&self.hasher.hash_one(key)).copied().unwrap_or(0)
    }

    fn add(&mut self, key: impl Hash, now: Instant) -> u32 {
        self.expire(now);
        let hash = self.hasher.hash_one(key);
        let count = self.counts.entry(hash).or_insert_with(|| {
            self.started.push_back((now, hash));
            0
        });
        *count = count.saturating_add(1);
        *count
    }

    fn expire(&mut self, now: Instant) {
        while let Some(&(start, hash)) = self.started.front()
            && (now >= start + WINDOW || self.started.len() >= COUNTS_MAX)
        {
            self.started.pop_front();
            self.counts.remove(&hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_block_only_their_own_role_for_one_window() {
        let mut throttle = Throttle::default();
        let now = Instant::now();
        let here = IpAddr::from([127, 0, 0, 1]);
        let elsewhere = IpAddr::from([127, 0, 0, 2]);

        for _ in 0..ROLE_FAILURES_MAX {
            assert!(!throttle.is_blocked(here, "a", now));
            throttle.succeeded(here, "a", "http", now);
            throttle.failed(here, "a", now);
        }
        assert!(throttle.is_blocked(here, "a", now));
        assert!(!throttle.is_blocked(here, "b", now) && !throttle.is_blocked(elsewhere, "a", now));

        for name in ROLE_FAILURES_MAX..ADDRESS_FAILURES_MAX {
            throttle.failed(here, &name.to_string(), now);
        }
        assert!(!throttle.is_blocked(here, "b", now));

        throttle.failed(here, "b", now);
        assert!(throttle.is_blocked(here, "b", now));
        assert!(!throttle.is_blocked(here, "a", now + WINDOW));
    }

    #[test]
    fn memory_and_log_lines_are_bounded() {
        let mut throttle = Throttle::default();
        let now = Instant::now();
        let logged = (0..COUNTS_MAX as u32).filter(|n| throttle.failed(n.to_be_bytes().into(), "a", now)).count();
        assert_eq!(logged, LOG_LINES_MAX as usize);
        assert!(throttle.failures.counts.len() <= COUNTS_MAX);
    }
}
