//! Bounds a queue by time: it may hold about as much as was taken from it lately.
//!
//! A mark waits for all rows before it, and a few megabytes of slow rows are minutes of work. Time here is [`WorkTime`], which
//! stands still while the job only waits for input or for a sink. Smaller queues wouldn't shorten such a wait, and would cost a
//! distant target its large writes.

/// The windows over which an allowance is averaged. What was taken from a queue may only have filled the next one, so with a single
/// window each queue of a pipeline would grow to twice the size of the next.
const MEASURED_WINDOWS: u64 = 4;

/// The job's clock of work, as a core sees it in one turn.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WorkTime {
    /// For how long some core of the job has been working, or waiting for state or a lookup.
    pub now_ns: u64,
    /// How much work a queue may hold.
    pub window_ns: u64,
}

/// What a queue may hold, in the unit in which its reader counts. It starts at 0.
#[derive(Debug, Default)]
pub(crate) struct Allowance {
    amount: u64,
    /// When the current measurement began, and how much had been taken by then.
    since_ns: u64,
    taken_before: u64,
    was_starved: bool,
    is_measured: bool,
}

impl Allowance {
    /// Returns the allowance, given how much was ever taken. It grows at once, and shrinks at the end of a measurement.
    pub fn update(&mut self, taken: u64, time: WorkTime) -> u64 {
        let recent = taken.saturating_sub(self.taken_before);
        let elapsed_ns = time.now_ns.saturating_sub(self.since_ns);
        if elapsed_ns <= MEASURED_WINDOWS * time.window_ns {
            self.amount = self.amount.max(recent / MEASURED_WINDOWS);
            return self.amount;
        }

        let in_window = (u128::from(recent) * u128::from(time.window_ns) / u128::from(elapsed_ns)) as u64;
        if std::mem::take(&mut self.was_starved) {
            self.amount = self.amount.max(in_window);
        } else {
            self.amount = in_window;
            self.is_measured = true;
        }

        self.since_ns = time.now_ns;
        self.taken_before = taken;
        self.amount
    }

    /// The reader would have taken more, so this measurement says nothing about how slow it is.
    pub fn note_starved(&mut self) {
        self.was_starved = true;
    }

    /// Whether a measurement has ended in which the reader took all that it could.
    pub fn is_measured(&self) -> bool {
        self.is_measured
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(now_ns: u64) -> WorkTime {
        WorkTime { now_ns, window_ns: 100 }
    }

    #[test]
    fn it_grows_at_once_and_shrinks_to_what_a_window_takes() {
        let mut allowance = Allowance::default();
        assert_eq!(allowance.update(0, at(0)), 0);
        assert_eq!(allowance.update(5_000, at(10)), 1_250);
        assert_eq!(allowance.update(5_000, at(10)), 1_250, "a job that waits loses nothing");
        assert_eq!(allowance.update(6_000, at(1_000)), 600);
        assert_eq!(allowance.update(6_100, at(1_050)), 600);
        assert_eq!(allowance.update(6_100, at(1_500)), 20);
    }

    #[test]
    fn a_lack_of_input_does_not_count_as_slowness() {
        let mut allowance = Allowance::default();
        allowance.update(5_000, at(10));
        allowance.note_starved();
        assert_eq!(allowance.update(5_000, at(1_000)), 1_250);
        assert!(!allowance.is_measured());

        assert_eq!(allowance.update(5_200, at(1_500)), 40);
        assert!(allowance.is_measured());
    }
}
