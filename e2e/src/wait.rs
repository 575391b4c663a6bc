//! Polling for conditions.

use std::fmt::Display;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};

/// The polling interval.
const PAUSE: Duration = Duration::from_millis(200);

/// Polls `check` until it returns a value. An error means "not yet": the API server may be down, or the object missing. After
/// `within`, fails with the awaited condition and the last error.
pub async fn until<T>(what: impl Display, within: Duration, mut check: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        // A hanging poll (an unreachable API server) must not overrun the deadline by much.
        let last = match tokio::time::timeout(within.max(Duration::from_secs(5)), check()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => error,
            Err(_) => anyhow!("the check itself timed out"),
        };
        if start.elapsed() >= within {
            return Err(last.context(format!("timed out after {within:?} waiting until {what}")));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Shorthand for `Duration::from_secs`.
#[must_use]
pub const fn secs(count: u64) -> Duration {
    Duration::from_secs(count)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[tokio::test]
    async fn gives_the_first_value_or_the_last_reason() {
        let mut checks = 0;
        let value = until("three checks", secs(5), async || {
            checks += 1;
            if checks == 3 { Ok(checks) } else { Err(anyhow!("only {checks}")) }
        });
        assert_eq!(value.await.unwrap(), 3);
        let error = until::<()>("never", Duration::ZERO, async || Err(anyhow!("because"))).await.unwrap_err();
        assert_eq!(format!("{error:#}"), "timed out after 0ns waiting until never: because");
    }
}
