//! The API server's clock, derived from the `Date` header of its responses.
//!
//! Timestamps in objects come from the API server, this operator and previous leaders. With one clock they all agree on
//! deadlines; with minutes of skew, a worker could be stopped before it has drained.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use axum::http::HeaderMap;
use axum::http::header::DATE;
use jiff::{SignedDuration, Timestamp};

/// Smaller offsets are ignored: the header has whole seconds, and responses have latency.
const DIFFERENCE_MIN_MS: i64 = 3_000;

/// How far the API server's clock is ahead of this machine's; a cheap handle.
#[derive(Clone, Debug, Default)]
pub struct ServerTime(Arc<AtomicI64>);

impl ServerTime {
    /// The API server's current time.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        let ahead = SignedDuration::from_millis(self.0.load(Ordering::Relaxed));
        Timestamp::now().checked_add(ahead).unwrap_or(Timestamp::MAX)
    }

    /// Updates the offset from response headers received at the local time `now`.
    pub fn update(&self, headers: &HeaderMap, now: Timestamp) {
        let date = headers.get(DATE).and_then(|date| date.to_str().ok()).and_then(|date| jiff::fmt::rfc2822::parse(date).ok());
        let Some(date) = date else { return };

        // Assume the middle of the header's second.
        let ahead = date.timestamp().as_millisecond() + 500 - now.as_millisecond();
        let before = self.0.load(Ordering::Relaxed);
        if (ahead - before).abs() >= DIFFERENCE_MIN_MS {
            let ahead = if ahead.abs() < DIFFERENCE_MIN_MS { 0 } else { ahead };
            tracing::warn!(seconds = ahead / 1000, "clock skew detected; using the API server's time");
            self.0.store(ahead, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_clock_that_is_wrong_by_minutes_is_put_right() {
        let time = ServerTime::default();
        let now = Timestamp::now();
        let update = |ahead: i64| {
            let date = (now + SignedDuration::from_secs(ahead)).strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
            time.update(&HeaderMap::from_iter([(DATE, date.parse().unwrap())]), now);
            time.0.load(Ordering::Relaxed) / 1000
        };

        assert_eq!(update(1), 0, "one second is ignored");
        assert!((178..=181).contains(&update(180)));
        assert!((178..=181).contains(&update(181)), "small differences are ignored");
        assert!((-181..=-178).contains(&update(-180)));
        assert_eq!(update(0), 0);

        time.update(&HeaderMap::from_iter([(DATE, "yesterday".parse().unwrap())]), now);
        assert_eq!(time.0.load(Ordering::Relaxed), 0);
        update(180);
        assert!(time.now().duration_since(now).as_secs() >= 178);
    }
}
