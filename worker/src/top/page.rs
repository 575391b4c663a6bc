//! Renders a job for `tiderace top` from two samples.

use std::time::Duration;

use unicode_width::UnicodeWidthStr;

use super::sample::{NodeSample, Sample};
use crate::output::progress::{bytes, duration, grouped, short_count, timestamp};
use crate::output::text_table::TextTable;

/// The width of a core's bar.
const BAR_CHARS: usize = 20;
const HEADERS: [&str; 8] = ["node", "in/s", "out/s", "rows in", "dropped", "state", "queued", "watermark"];
/// The columns that a narrow terminal omits, in this order.
const OPTIONAL: [&str; 4] = ["rows in", "queued", "out/s", "dropped"];

pub(super) fn render(now: &Sample, before: &Sample, width: usize) -> String {
    let age = duration(Duration::from_millis(now.elapsed_ms));
    let checkpoints = now.checkpoints.map(|count| format!("  {count} checkpoints")).unwrap_or_default();
    let mut page = format!("{}  process {}  up {age}{checkpoints}  {}\n", now.job, now.process, now.status(before));
    for (number, (core, share)) in now.cores.iter().zip(now.busy_shares(before)).enumerate() {
        let bar = "━".repeat((share * BAR_CHARS as f64).round() as usize);
        let state = bytes(core.state_bytes);
        let budget = bytes(core.budget_bytes);
        page += &format!("core {number:<2} {bar:╌<BAR_CHARS$} {:3.0} %  state {state} of {budget}\n", share * 100.0);
    }

    let seconds = now.elapsed_ms.saturating_sub(before.elapsed_ms).max(1) as f64 / 1000.0;
    let rate = |now: u64, then: u64| short_count(now.saturating_sub(then) as f64 / seconds);
    let row = |(node, then): (&NodeSample, &NodeSample)| {
        [
            node.name.clone(),
            rate(node.rows_in, then.rows_in),
            rate(node.rows_out, then.rows_out),
            grouped(node.rows_in),
            grouped(node.rows_dropped),
            bytes(node.state_bytes),
            bytes(node.queued_bytes),
            timestamp(node.watermark_us),
        ]
    };

    let rows: Vec<_> = now.nodes.iter().zip(&before.nodes).map(row).collect();
    let mut tables = (0..=OPTIONAL.len()).map(|omitted| table(&rows, &OPTIONAL[..omitted]));
    let fitting = tables.find(|table| table.lines().all(|line| line.width() <= width));
    page += &format!("\n{}", fitting.unwrap_or_else(|| table(&rows, &OPTIONAL)));
    page.extend(now.silences.iter().map(|silence| format!("\n{silence}\n")));
    page
}

fn table(rows: &[[String; HEADERS.len()]], omitted: &[&str]) -> String {
    let shown: Vec<usize> = (0..HEADERS.len()).filter(|column| !omitted.contains(&HEADERS[*column])).collect();
    let mut table = TextTable::new(shown.iter().map(|column| HEADERS[*column])).numeric(1..shown.len() - 1).for_terminal();
    for row in rows {
        table.row(shown.iter().map(|column| row[*column].as_str()));
    }
    table.plain()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_narrow_terminal_gets_fewer_columns() {
        let name = "TumbleAggregate#12".to_owned();
        let watermark_us = 1_700_000_000_000_000;
        let node = NodeSample { name, rows_in: 1 << 30, state_bytes: 5 << 20, watermark_us, ..NodeSample::default() };
        let sample = Sample { nodes: vec![node], ..Sample::default() };
        assert!(render(&sample, &sample, usize::MAX).contains("1 073 741 824"));
        let page = render(&sample, &sample, 80);
        assert!(page.lines().all(|line| line.width() <= 80) && page.contains("2023-11-14 22:13:20"), "{page}");
    }
}
