//! Numbers, times and silent sources, in words for people.

use std::time::Duration;

use tiderace_crds::admin::SilentSource as SilentReply;
use tiderace_engine::connect::Rejected;
use tiderace_engine::operators::Watermark;
use tiderace_engine::runtime::SilentSource;

/// `20 000`: groups of three, separated by a space that every terminal can show.
#[must_use]
pub fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let first = digits.len() % 3;
    let mut out = digits[..first].to_owned();
    for at in (first..digits.len()).step_by(3) {
        if !out.is_empty() {
            out.push(' ');
        }
        out.push_str(&digits[at..at + 3]);
    }

    out
}

/// `1 row`, `20 000 rows`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(count), if count == 1 { "" } else { "s" })
}

/// `950`, `12.3 k`, `4.56 M`.
#[must_use]
pub fn short_count(number: f64) -> String {
    match number {
        n if n < 1e3 => format!("{n:.0}"),
        n if n < 1e6 => format!("{:.1} k", n / 1e3),
        n if n < 1e9 => format!("{:.2} M", n / 1e6),
        n => format!("{:.2} G", n / 1e9),
    }
}

/// `512 B`, `61.2 MiB`.
#[must_use]
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut amount = count as f64;
    let mut unit = 0;
    while amount >= 1024.0 && unit + 1 < UNITS.len() {
        amount /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{count} B") } else { format!("{amount:.1} {}", UNITS[unit]) }
}

/// `830 ms`, `1.92 s`, `3 min 20 s`, `2 h 5 min`.
#[must_use]
pub fn duration(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0 => format!("{} ms", time.as_millis()),
        1..60 => format!("{:.2} s", time.as_secs_f64()),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        _ => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
    }
}

/// µs since 1970 as `2026-11-21 15:40:00`, or as a plain number if out of the calendar's range.
#[must_use]
pub fn timestamp(us: i64) -> String {
    match us {
        i64::MIN => "none yet".to_owned(),
        i64::MAX => "end".to_owned(),
        _ => arrow::temporal_conversions::timestamp_us_to_datetime(us)
            .map_or_else(|| us.to_string(), |time| time.format("%Y-%m-%d %H:%M:%S").to_string()),
    }
}

/// The unit of the positions of bad records in `origin`.
pub fn unit(origin: &str) -> &'static str {
    if origin.starts_with(Rejected::PARTITION) { "offset" } else { "line" }
}

/// Explains how a silent source affects the windows that read it, and what to do.
#[must_use]
pub fn silence_text(silent: &SilentSource) -> String {
    let SilentSource { source, split, core, watermark, .. } = silent;
    let time = duration(silent.time);
    let remedy = format!("set 'scan.watermark.idle-timeout' = '30 s' on `{source}`");
    if *watermark == Watermark::MIN && split.is_none() {
        // Nothing was read there yet: all files or partitions may be on other cores.
        return format!(
            "core {core} has had no input from `{source}` for {time}: windows cannot close until it is assigned a file or \
             partition. To let them close, {remedy} or use fewer cores"
        );
    }

    let whose = match split {
        Some(split) => format!("{split} of `{source}` has had no rows"),
        None => format!("`{source}` has had no new rows"),
    };
    let until = match *watermark {
        Watermark::MIN => "windows cannot close".to_owned(),
        Watermark(us) => format!("windows that end after {} stay open", timestamp(us)),
    };
    format!("{whose} for {time}: {until} until newer rows arrive. To let other files, partitions or tables close them, {remedy}")
}

/// Describes a silent source for the admin API.
pub(crate) fn silent_reply(silent: &SilentSource) -> SilentReply {
    SilentReply {
        source: silent.source.clone(),
        split: silent.split.clone(),
        core: u32::from(silent.core.0),
        silent_ms: u64::try_from(silent.time.as_millis()).unwrap_or(u64::MAX),
        message: silence_text(silent),
    }
}
