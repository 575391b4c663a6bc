//! The progress of a running job: live lines on a terminal, JSON lines for machines, some lines in a log.
//!
//! The output is a pure function of plain [`Observation`]s.

use std::collections::BTreeMap;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;
use tiderace_engine::runtime::SilentSource;
pub(crate) use tiderace_node::text::counted;
pub use tiderace_node::text::{bytes, duration, grouped, short_count, silence_text, timestamp};
use unicode_width::UnicodeWidthStr;

use super::layout::{pad, truncate};

/// The job at one moment. Counts are totals since the start.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observation {
    /// Time since the start.
    pub elapsed: Duration,
    /// Its sources.
    pub sources: Vec<SourceObservation>,
    /// Its sinks.
    pub sinks: Vec<SinkObservation>,
    /// Bytes of state over all cores.
    pub state_bytes: u64,
}

/// A source at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SourceObservation {
    /// The table.
    pub name: String,
    /// Rows read.
    pub rows: u64,
    /// Total rows, when the source knows.
    pub rows_total: Option<u64>,
    /// Bytes read from outside.
    pub bytes: u64,
    /// Total bytes, if the source knows its size but not its row count.
    pub bytes_total: Option<u64>,
    /// The watermark in µs since 1970; `None` before there is one, and when the source has none.
    pub watermark_us: Option<i64>,
    /// The source's known backlog, in rows.
    pub lag_rows: Option<u64>,
}

/// A sink at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SinkObservation {
    /// The table.
    pub name: String,
    /// Changes written.
    pub rows: u64,
}

impl Observation {
    /// Rows read by all sources.
    #[must_use]
    pub fn rows_in(&self) -> u64 {
        self.sources.iter().map(|s| s.rows).sum()
    }

    /// Changes written by all sinks.
    #[must_use]
    pub fn rows_out(&self) -> u64 {
        self.sinks.iter().map(|s| s.rows).sum()
    }
}

/// Rates between the last two observations.
#[derive(Clone, Debug, Default)]
pub struct Meter {
    last: Observation,
}

/// Per-second rates since the last observation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rates {
    /// Rows read per second, for each source in order.
    pub sources: Vec<f64>,
    /// Changes written per second over all sinks.
    pub out: f64,
}

impl Meter {
    /// The rates since the last call (since the start at the first).
    pub fn rates(&mut self, now: &Observation) -> Rates {
        let seconds = now.elapsed.saturating_sub(self.last.elapsed).as_secs_f64().max(1e-3);
        let before = |name: &str| self.last.sources.iter().find(|s| s.name == name).map_or(0, |s| s.rows);
        let sources = now.sources.iter().map(|s| s.rows.saturating_sub(before(&s.name)) as f64 / seconds).collect();
        let out = now.rows_out().saturating_sub(self.last.rows_out()) as f64 / seconds;
        self.last = now.clone();
        Rates { sources, out }
    }
}

/// The line of one source.
#[must_use]
pub fn source_line(source: &SourceObservation, rate: f64, now_us: i64) -> String {
    let mut line = format!("{} rows", grouped(source.rows));
    if let Some(total) = source.rows_total.filter(|total| *total > 0) {
        line += &format!(" of {} ({:.0} %)", grouped(total), 100.0 * source.rows as f64 / total as f64);
    }

    if let Some(total) = source.bytes_total.filter(|total| *total > 0) {
        line += &format!("  {} of {} ({:.0} %)", bytes(source.bytes), bytes(total), 100.0 * source.bytes as f64 / total as f64);
    }
    line += &format!("  {}/s", short_count(rate));

    if let Some(watermark) = source.watermark_us {
        line += &format!("  watermark {}", timestamp(watermark));
        // A watermark that is years old indicates historical data, not lag.
        let behind = now_us.saturating_sub(watermark);
        if (0..86_400_000_000).contains(&behind) {
            line += &format!("  lag {}", duration(Duration::from_micros(behind.unsigned_abs())));
        }
    }

    if let Some(rows) = source.lag_rows {
        line += &format!("  {} rows behind", grouped(rows));
    }

    line
}

/// Reports silent sources: each once, and again only when a later silence lasts twice as long.
#[derive(Debug, Default)]
pub struct Silences {
    /// By source, how long the last reported silence had lasted.
    reported: BTreeMap<String, Duration>,
    /// The sources that are silent now.
    current: BTreeMap<String, String>,
}

/// How long a source is silent before it is reported.
const REPORT_AFTER: Duration = Duration::from_secs(10);

impl Silences {
    /// Messages for the silences that are due to be reported.
    pub fn news(&mut self, now: &[SilentSource]) -> Vec<String> {
        self.current.retain(|source, _| now.iter().any(|silent| silent.source == *source));
        let mut news = Vec::new();
        for silent in now {
            let is_new = !self.current.contains_key(&silent.source);
            let least = self.reported.get(&silent.source).map_or(REPORT_AFTER, |last| 2 * *last);
            if is_new && silent.time < least {
                continue;
            }

            let text = silence_text(silent);
            if is_new {
                news.push(text.clone());
            }
            self.reported.insert(silent.source.clone(), silent.time);
            self.current.insert(silent.source.clone(), text);
        }

        news
    }

    /// The sources that were silent when the job was stopped, which explains why some rows appear in no emitted window.
    #[must_use]
    pub fn at_end(self) -> Vec<String> {
        self.current.into_values().collect()
    }
}

/// The line of all sinks.
#[must_use]
pub fn sinks_line(now: &Observation, rate: f64) -> String {
    format!("{} rows  {}/s  state {}", grouped(now.rows_out()), short_count(rate), bytes(now.state_bytes))
}

#[derive(Serialize)]
struct ProgressRecord<'a> {
    level: &'static str,
    event: &'static str,
    elapsed_ms: u64,
    rows_in: u64,
    rows_out: u64,
    rows_out_per_second: u64,
    rows_late: u64,
    state_bytes: u64,
    sources: Vec<SourceRecord<'a>>,
}

#[derive(Serialize)]
struct SourceRecord<'a> {
    name: &'a str,
    rows: u64,
    rows_per_second: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    rows_total: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_total: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    watermark_us: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lag_rows: Option<u64>,
}

/// The line of `--log json`.
#[must_use]
pub fn json_line(now: &Observation, rates: &Rates) -> String {
    json_line_with(now, rates, 0)
}

/// The line of `--log json` for a job that has had late rows.
pub(crate) fn json_line_with(now: &Observation, rates: &Rates, rows_late: u64) -> String {
    let sources = now.sources.iter().zip(&rates.sources).map(|(source, rate)| SourceRecord {
        name: &source.name,
        rows: source.rows,
        rows_per_second: *rate as u64,
        rows_total: source.rows_total,
        bytes: (source.bytes > 0).then_some(source.bytes),
        bytes_total: source.bytes_total,
        watermark_us: source.watermark_us,
        lag_rows: source.lag_rows,
    });

    let record = ProgressRecord {
        level: "info",
        event: "progress",
        elapsed_ms: now.elapsed.as_millis() as u64,
        rows_in: now.rows_in(),
        rows_out: now.rows_out(),
        rows_out_per_second: rates.out as u64,
        rows_late,
        state_bytes: now.state_bytes,
        sources: sources.collect(),
    };

    // A struct of strings and numbers always serializes.
    serde_json::to_string(&record).unwrap_or_default()
}

/// Live lines on stderr, redrawn in place. They vanish when it is dropped.
pub struct Live {
    board: MultiProgress,
    sources: Vec<ProgressBar>,
    sinks: ProgressBar,
}

impl Live {
    /// Creates the lines for `sources`.
    #[must_use]
    pub fn new(sources: &[SourceObservation]) -> Self {
        let board = MultiProgress::with_draw_target(ProgressDrawTarget::stderr_with_hz(10));
        let width = sources.iter().map(|s| s.name.width()).max().unwrap_or(0).clamp(3, NAME_WIDTH_MAX);
        let line = |name: &str, template: &str, total: Option<u64>| {
            let bar = board.add(ProgressBar::new(total.unwrap_or(0)));
            // The templates are constants of this file; a test builds each.
            let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner());
            bar.set_style(style.progress_chars("━━╌"));
            bar.set_prefix(pad(&truncate(name, width), width, false));
            bar
        };

        let bars = sources
            .iter()
            .map(|s| {
                let total = s.rows_total.or(s.bytes_total);
                line(&s.name, if total.is_some() { TEMPLATE_KNOWN } else { TEMPLATE_OPEN }, total)
            })
            .collect();

        let sinks = line("out", TEMPLATE_OPEN, None);
        Self { board, sources: bars, sinks }
    }

    /// Shows an observation.
    pub fn show(&self, now: &Observation, rates: &Rates, now_us: i64) {
        self.show_with(now, rates, now_us, "");
    }

    /// Shows an observation, appending a remark to the sinks' line.
    pub(crate) fn show_with(&self, now: &Observation, rates: &Rates, now_us: i64, remark: &str) {
        for ((bar, source), rate) in self.sources.iter().zip(&now.sources).zip(&rates.sources) {
            if source.rows_total.is_some() {
                bar.set_position(source.rows);
            } else if source.bytes_total.is_some() {
                bar.set_position(source.bytes);
            }
            bar.set_message(source_line(source, *rate, now_us));
            bar.tick();
        }

        self.sinks.set_message(sinks_line(now, rates.out) + remark);
        self.sinks.tick();
    }

    /// Writes lines above the live ones.
    pub fn print(&self, text: &str) {
        // Fails only if the terminal is gone, so the error can be ignored.
        drop(self.board.println(text.trim_end()));
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        for bar in self.sources.iter().chain([&self.sinks]) {
            bar.finish_and_clear();
        }
        drop(self.board.clear());
    }
}

const NAME_WIDTH_MAX: usize = 40;
const TEMPLATE_KNOWN: &str = "{prefix:.cyan} {bar:20.green} {msg}";
const TEMPLATE_OPEN: &str = "{prefix:.cyan} {spinner:.green} {msg}";

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tiderace_engine::ids::CoreId;
    use tiderace_engine::operators::Watermark;

    use super::*;

    fn at(seconds: u64, rows: u64, out: u64) -> Observation {
        let source = SourceObservation { name: "bids".to_owned(), rows, rows_total: Some(4000), ..Default::default() };
        let sinks = vec![SinkObservation { name: "out".to_owned(), rows: out }];
        Observation { elapsed: Duration::from_secs(seconds), sources: vec![source], sinks, state_bytes: 3 << 20 }
    }

    #[test]
    fn rates_are_between_the_last_two_observations() {
        let mut meter = Meter::default();
        assert_eq!(meter.rates(&at(1, 1000, 10)), Rates { sources: vec![1000.0], out: 10.0 });
        assert_eq!(meter.rates(&at(3, 2000, 10)), Rates { sources: vec![500.0], out: 0.0 });
    }

    #[test]
    fn lines_say_rows_rate_watermark_and_lag() {
        let mut source = at(1, 1000, 0).sources.remove(0);
        assert_eq!(source_line(&source, 1234.0, 0), "1 000 rows of 4 000 (25 %)  1.2 k/s");
        let file = SourceObservation { rows_total: None, bytes: 1 << 20, bytes_total: Some(4 << 20), ..source.clone() };
        assert_eq!(source_line(&file, 1234.0, 0), "1 000 rows  1.0 MiB of 4.0 MiB (25 %)  1.2 k/s");

        source.watermark_us = Some(1_700_000_000_000_000);
        let line = source_line(&source, 0.0, 1_700_000_002_500_000);
        assert!(line.ends_with("watermark 2023-11-14 22:13:20  lag 2.50 s"), "{line}");

        let old = source_line(&source, 0.0, 1_800_000_000_000_000);
        assert!(old.ends_with("watermark 2023-11-14 22:13:20"), "{old}");
        assert_eq!(sinks_line(&at(1, 0, 12_345), 12_345.0), "12 345 rows  12.3 k/s  state 3.0 MiB");
    }

    #[test]
    fn machines_get_the_same_as_one_json_object() {
        let now = at(2, 1000, 7);
        let rates = Meter::default().rates(&now);
        let value: serde_json::Value = serde_json::from_str(&json_line(&now, &rates)).unwrap();
        assert_eq!(value["event"], "progress");
        assert!(json_line_with(&now, &rates, 3).contains(r#""rows_late":3,"#));
        assert_eq!((&value["rows_in"], &value["rows_out"]), (&1000.into(), &7.into()));
        assert_eq!(value["sources"][0]["rows_per_second"], 500);
    }

    fn silent(seconds: u64, split: Option<&str>, watermark: Watermark) -> SilentSource {
        SilentSource::new("bids", split.map(str::to_owned), CoreId(1), Duration::from_secs(seconds), watermark)
    }

    const KNOWN: Watermark = Watermark(1_700_000_000_000_000);

    #[test]
    fn a_silent_source_is_named_with_its_partition_the_time_and_a_way_out() {
        let text = silence_text(&silent(125, Some("partition 3"), KNOWN));
        assert!(
            text.starts_with(
                "partition 3 of `bids` has had no rows for 2 min 5 s: windows that end after 2023-11-14 22:13:20 stay"
            )
        );

        assert!(text.contains("'scan.watermark.idle-timeout' = '30 s'"), "{text}");
        let text = silence_text(&silent(125, None, Watermark::MIN));
        assert!(text.starts_with("core 1 has had no input from `bids` for 2 min 5 s: windows cannot close"), "{text}");
    }

    #[test]
    fn silence_is_said_once_and_again_only_when_it_is_much_longer() {
        let mut silences = Silences::default();
        let mut news =
            |seconds| silences.news(&(seconds > 0).then(|| silent(seconds, None, KNOWN)).into_iter().collect::<Vec<_>>()).len();
        let said: Vec<usize> = [6, 9, 12, 15, 60, 0, 12, 119, 0, 110, 125, 130].into_iter().map(&mut news).collect();
        assert_eq!(said, [0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0]);
        assert!(silences.at_end()[0].starts_with("`bids` has had no new rows for 2 min 10 s"));
    }

    #[test]
    fn numbers_are_written_for_people() {
        assert_eq!([0, 999, 1000, 1_234_567].map(grouped), ["0", "999", "1 000", "1 234 567"]);
        assert_eq!([512, 2048, 64 << 20].map(bytes), ["512 B", "2.0 KiB", "64.0 MiB"]);
        assert_eq!(
            [0, 1_500, 200_000, 7_500_000].map(|ms| duration(Duration::from_millis(ms))),
            ["0 ms", "1.50 s", "3 min 20 s", "2 h 5 min"]
        );
        assert_eq!([950.0, 12_300.0, 4_560_000.0].map(short_count), ["950", "12.3 k", "4.56 M"]);
        assert_eq!(timestamp(i64::MIN), "none yet");
    }

    #[test]
    fn the_templates_are_valid() {
        for template in [TEMPLATE_KNOWN, TEMPLATE_OPEN] {
            ProgressStyle::with_template(template).unwrap();
        }
        let live = Live::new(&at(1, 1, 1).sources);
        live.show(&at(1, 1, 1), &Rates { sources: vec![1.0], out: 1.0 }, 0);
    }
}
