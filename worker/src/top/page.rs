//! Renders a job for `tiderace top` from two samples.

use std::time::Duration;

use super::Sample;
use crate::output::progress::{bytes, duration, grouped, short_count, timestamp};
use crate::output::text_table::TextTable;

/// The width of a core's bar.
const BAR_CHARS: usize = 20;

pub(super) fn render(now: &Sample, before: &Sample) -> String {
    let age = duration(Duration::from_millis(now.elapsed_ms));
    let checkpoints = now.checkpoints.map(|count| format!("  {count} checkpoints")).unwrap_or_default();
    let mut page =
        format!("{}  process {}  up {age}{checkpoints}  limited by {}\n", now.job, now.process, now.bottleneck(before));
    for (number, (core, share)) in now.cores.iter().zip(now.busy_shares(before)).enumerate() {
        let bar = "━".repeat((share * BAR_CHARS as f64).round() as usize);
        let (state, budget) = (bytes(core.state_bytes), bytes(core.budget_bytes));
        page += &format!("core {number:<2} {bar:╌<BAR_CHARS$} {:3.0} %  state {state} of {budget}\n", share * 100.0);
    }
    let seconds = now.elapsed_ms.saturating_sub(before.elapsed_ms).max(1) as f64 / 1000.0;
    let rate = |now: u64, then: u64| short_count(now.saturating_sub(then) as f64 / seconds);
    let headers = ["node", "in/s", "out/s", "rows in", "dropped", "state", "queued", "watermark"];
    let mut table = TextTable::new(headers).numeric(1..=6).for_terminal();
    for (node, then) in now.nodes.iter().zip(&before.nodes) {
        table.row([
            node.name.clone(),
            rate(node.rows_in, then.rows_in),
            rate(node.rows_out, then.rows_out),
            grouped(node.rows_in),
            grouped(node.rows_dropped),
            bytes(node.state_bytes),
            bytes(node.queued_bytes),
            timestamp(node.watermark_us),
        ]);
    }
    page += &format!("\n{}", table.plain());
    page.extend(now.silences.iter().map(|silence| format!("\n{silence}\n")));
    page
}
