//! How many rows a poll asks for, and how many a reader's thread may queue.

use crate::exchange::allowance::{Allowance, WorkTime};

/// The size that a poll's rows should not exceed. They are outside the state's budget, and so are their copies in operators.
const POLL_BYTES_MAX: u64 = 4 << 20;
/// The rows of a poll until it is known how slow they are. A reader may always queue as many.
const FIRST_ROWS: usize = 1024;
/// A poll has this part of the work that a lane may hold, as no mark can come inside it.
const POLLS_PER_WINDOW: usize = 4;
/// A reader's thread may queue the work of this many windows, which bridges its waits for input.
const QUEUED_WINDOWS: usize = 2;

/// The limits that follow from the time that a source's rows take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RowLimits {
    pub poll: usize,
    pub queued: usize,
}

impl RowLimits {
    pub const FIRST: Self = Self { poll: FIRST_ROWS, queued: FIRST_ROWS };

    /// The limits of a source that has read `rows` so far.
    pub fn of(allowance: &mut Allowance, rows: u64, time: WorkTime, poll_min: usize) -> Self {
        let in_window = allowance.update(rows, time).min(u32::MAX.into()) as usize;
        // Adding the minimum lets a source with small polls catch up with one that takes most of the core.
        let least = if allowance.is_measured() { poll_min } else { poll_min.max(FIRST_ROWS) };
        Self { poll: least + in_window / POLLS_PER_WINDOW, queued: FIRST_ROWS.max(poll_min).max(in_window * QUEUED_WINDOWS) }
    }
}

/// `rows_max`, or fewer if rows are wide, judged by `rows` earlier ones of `bytes` in all.
pub(super) fn rows_to_ask(rows_max: usize, rows: u64, bytes: u64) -> usize {
    let row_bytes = bytes.checked_div(rows).unwrap_or(0).max(1);
    rows_max.min(usize::try_from(POLL_BYTES_MAX / row_bytes).unwrap_or(usize::MAX).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_rows_come_in_smaller_polls() {
        let mut allowance = Allowance::default();
        let mut limits = |rows, now_ns| RowLimits::of(&mut allowance, rows, WorkTime { now_ns, window_ns: 100 }, 32);
        assert_eq!(limits(0, 0), RowLimits::FIRST);
        assert_eq!(limits(2_000, 500), RowLimits { poll: 132, queued: 1024 });
        assert_eq!(limits(402_000, 510), RowLimits { poll: 25_032, queued: 200_000 });
    }

    #[test]
    fn wide_rows_come_in_smaller_polls() {
        assert_eq!(rows_to_ask(8192, 0, 0), 8192);
        assert_eq!(rows_to_ask(8192, 10, 1_000), 8192);
        assert_eq!(rows_to_ask(8192, 10, 40_960), 1024);
        assert_eq!(rows_to_ask(8192, 1, 1 << 30), 1);
    }
}
