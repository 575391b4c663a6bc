//! How many rows a poll asks for.

/// The size that a poll's rows should not exceed. They are outside the state's budget, and so are their copies in operators.
const POLL_BYTES_MAX: u64 = 4 << 20;

/// `rows_max`, or fewer if rows are wide, judged by `rows` earlier ones of `bytes` in all.
pub(super) fn rows_to_ask(rows_max: usize, rows: u64, bytes: u64) -> usize {
    let row_bytes = bytes.checked_div(rows).unwrap_or(0).max(1);
    rows_max.min(usize::try_from(POLL_BYTES_MAX / row_bytes).unwrap_or(usize::MAX).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_rows_come_in_smaller_polls() {
        assert_eq!(rows_to_ask(8192, 0, 0), 8192);
        assert_eq!(rows_to_ask(8192, 10, 1_000), 8192);
        assert_eq!(rows_to_ask(8192, 10, 40_960), 1024);
        assert_eq!(rows_to_ask(8192, 1, 1 << 30), 1);
    }
}
