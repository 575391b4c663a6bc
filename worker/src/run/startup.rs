//! Tells the user what a job is waiting for before its first rows, which can take long when it loads much state.

use std::time::Duration;

use crate::output::progress::duration;

/// A faster start is not worth a message.
const REPORT_AFTER: Duration = Duration::from_secs(2);

/// The time between the start of a job and its first rows.
#[derive(Debug)]
pub(super) struct Startup {
    /// `None` once the job is open.
    waiting_for: Option<String>,
    is_reported: bool,
}

impl Startup {
    /// `checkpoint` is the version that the job resumes from.
    pub fn new(checkpoint: Option<u64>) -> Self {
        let state = checkpoint.map(|version| format!("state to load from checkpoint {version} and ")).unwrap_or_default();
        Self { waiting_for: Some(format!("{state}sources to open")), is_reported: false }
    }

    pub fn waiting_for(&self) -> Option<&str> {
        self.waiting_for.as_deref()
    }

    /// A message when the wait becomes long, and another when such a wait ends.
    pub fn update(&mut self, is_open: bool, elapsed: Duration) -> Option<String> {
        if is_open {
            return self.waiting_for.take().filter(|_| self.is_reported).map(|_| format!("running after {}", duration(elapsed)));
        }
        let what = self.waiting_for.as_ref().filter(|_| !self.is_reported && elapsed >= REPORT_AFTER)?;
        self.is_reported = true;
        Some(format!("waiting for {what}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_wait_is_reported_when_it_begins_and_ends() {
        let messages = |checkpoint, polls: &[(bool, u64)]| {
            let mut startup = Startup::new(checkpoint);
            polls
                .iter()
                .filter_map(|(is_open, seconds)| startup.update(*is_open, Duration::from_secs(*seconds)))
                .collect::<Vec<_>>()
        };

        assert_eq!(
            messages(Some(7), &[(false, 1), (false, 2), (false, 3), (true, 4), (true, 5)]),
            ["waiting for state to load from checkpoint 7 and sources to open", "running after 4.00 s"]
        );
        assert_eq!(messages(None, &[(false, 9)]), ["waiting for sources to open"]);
        assert!(messages(Some(7), &[(false, 1), (true, 3), (true, 9)]).is_empty());
    }
}
