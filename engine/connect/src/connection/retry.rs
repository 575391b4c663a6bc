//! Repeats work while a server is unavailable.

use std::fmt::Display;
use std::time::Duration;

use super::monitor::{Waiting, pause};

const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The pause before the next try, after so many earlier ones were repeated in a row.
#[must_use]
pub fn backoff(retries: u64) -> Duration {
    (BACKOFF_MIN * (1 << retries.min(8))).min(BACKOFF_MAX)
}

/// A fault that passes without a change to the job.
#[derive(Clone, Copy, Debug)]
pub struct Outage<'a> {
    /// For the job's status.
    pub why: &'a str,
    /// The pause that the server has asked for.
    pub pause_min: Duration,
}

impl<'a> Outage<'a> {
    /// One that may end at any time.
    #[must_use]
    pub fn new(why: &'a str) -> Self {
        Self { why, pause_min: Duration::ZERO }
    }
}

/// A client's error. Each protocol has its own type, with the refusals that its connector tells apart.
pub trait Classify {
    /// `None` if trying again won't help.
    fn outage(&self) -> Option<Outage<'_>>;
}

/// How a table waits for its server.
pub struct Retry<'a> {
    /// For the job's status.
    pub server: &'a dyn Display,
    /// Gets each outage, and is cleared by a success.
    pub waiting: &'a Waiting,
    /// How often work is repeated.
    pub retries_max: u64,
    /// Ends the retries, with the last outage as the result.
    pub is_cancelled: &'a dyn Fn() -> bool,
}

impl Retry<'_> {
    /// Repeats `work` until it succeeds, or fails otherwise than by an outage.
    pub fn run<T, F: Classify>(&self, mut work: impl FnMut() -> Result<T, F>) -> Result<T, F> {
        let mut retries = 0;
        loop {
            let fault = match work() {
                Ok(answer) => {
                    self.waiting.set(None);
                    return Ok(answer);
                }
                Err(fault) => fault,
            };

            let may_retry = retries < self.retries_max && !(self.is_cancelled)();
            let Some(Outage { why, pause_min }) = fault.outage().filter(|_| may_retry) else { return Err(fault) };
            self.waiting.set(Some(format!("{}: {why}", self.server)));
            if pause(backoff(retries).max(pause_min), self.is_cancelled).is_err() {
                return Err(fault);
            }
            retries += 1;
        }
    }

    /// Like [`Self::run`], on the `kept` connection or a new one. Only a success keeps the connection.
    pub fn run_connected<C, T, F: Classify>(
        &self,
        kept: &mut Option<C>,
        connect: impl Fn() -> Result<C, F>,
        mut work: impl FnMut(&mut C) -> Result<T, F>,
    ) -> Result<T, F> {
        self.run(|| {
            loop {
                let is_reused = kept.is_some();
                let mut connection = kept.take().map_or_else(&connect, Ok)?;
                match work(&mut connection) {
                    Ok(answer) => {
                        *kept = Some(connection);
                        return Ok(answer);
                    }
                    // Servers and proxies close idle connections, which is no outage.
                    Err(fault) if is_reused && fault.outage().is_some() && !(self.is_cancelled)() => {}
                    Err(fault) => return Err(fault),
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    impl Classify for &'static str {
        fn outage(&self) -> Option<Outage<'_>> {
            self.starts_with("down").then(|| Outage::new(self))
        }
    }

    /// Gives these answers on a kept connection. Returns the result, how many connections were opened, and the status.
    fn answer(answers: &[&'static str], retries_max: u64, is_cancelled: bool) -> (Result<(), &'static str>, u32, Option<String>) {
        let waiting = Waiting::default();
        let retry = Retry { server: &"the server", waiting: &waiting, retries_max, is_cancelled: &|| is_cancelled };
        let opened = Cell::new(0);
        let connect = || {
            opened.update(|count| count + 1);
            Ok(())
        };

        let mut answers = answers.iter();
        let result = retry.run_connected(&mut Some(()), connect, |()| answers.next().map_or(Ok(()), |fault| Err(*fault)));
        (result, opened.get(), waiting.get())
    }

    #[test]
    fn only_outages_are_retried_and_a_closed_idle_connection_is_none() {
        assert_eq!(answer(&["refused"], 9, false), (Err("refused"), 0, None));
        assert_eq!(answer(&["down"], 0, false), (Ok(()), 1, None));
        assert_eq!(answer(&["down", "down 2"], 0, false), (Err("down 2"), 1, None));
        assert_eq!(answer(&["down", "down 2"], 1, false), (Ok(()), 2, None));
        assert_eq!(answer(&["down", "down 2", "down 3"], 1, false), (Err("down 3"), 2, Some("the server: down 2".to_owned())));
        assert_eq!(answer(&["down"], 9, true), (Err("down"), 0, None));
    }

    #[test]
    fn pauses_double_up_to_a_limit() {
        assert_eq!([0, 1, 5, 6, u64::MAX].map(|retries| backoff(retries).as_millis()), [100, 200, 3200, 5000, 5000]);
    }
}
