//! What the sources and sinks of a running job report.

use std::collections::{BTreeMap, BTreeSet};

use tiderace_engine::connect::ConnectorStatus;
use tiderace_engine::runtime::NodeKind;

/// How many different reasons of one wait are reported.
const REASONS_MAX: usize = 8;

/// The kind, name and status of a source or sink, as returned by `Job::connectors`.
pub type ConnectorReport = (NodeKind, String, ConnectorStatus);

pub fn kind_name(kind: NodeKind) -> &'static str {
    if kind == NodeKind::Source { "source" } else { "sink" }
}

/// The reason of a wait without what differs from one attempt to the next: numbers, and librdkafka's timings and counts.
pub fn gist(reason: &str) -> String {
    reason.split(" (after ").next().unwrap_or_default().replace(|c: char| c.is_ascii_digit(), "")
}

/// Adds to a worker's reports what the same sources and sinks wait for on other workers.
pub(crate) fn with_other_waits<'a>(
    mut own: Vec<ConnectorReport>,
    others: impl Iterator<Item = &'a ConnectorReport>,
) -> Vec<ConnectorReport> {
    for other @ (kind, name, _) in others.filter(|(.., status)| status.waits_for.is_some()) {
        if !own.iter().any(|(own_kind, own_name, status)| own_kind == kind && own_name == name && status.waits_for.is_some()) {
            own.push(other.clone());
        }
    }
    own
}

/// Reports when a source or sink begins to wait for its external system, each new reason, and when it resumes.
#[derive(Default)]
pub struct Waits(BTreeMap<String, BTreeSet<String>>);

impl Waits {
    pub fn changes(&mut self, now: &[ConnectorReport]) -> Vec<String> {
        let mut lines = Vec::new();
        let mut waiting = BTreeSet::new();
        for (kind, name, status) in now {
            let Some(what) = &status.waits_for else { continue };
            let who = format!("{} `{name}`", kind_name(*kind));
            let reasons = self.0.entry(who.clone()).or_default();
            if reasons.len() < REASONS_MAX && reasons.insert(gist(what)) {
                lines.push(format!("{who} is waiting for {what}"));
            }
            waiting.insert(who);
        }

        // A connector with nothing to report is not in the list.
        lines.extend(self.0.extract_if(.., |who, _| !waiting.contains(who)).map(|(who, _)| format!("{who} has resumed")));
        lines
    }
}

/// End-of-job messages about data that sinks haven't sent or sources have skipped.
pub fn at_end(now: &[ConnectorReport]) -> Vec<String> {
    let mut lines = Vec::new();
    for (kind, name, status) in now {
        if let (NodeKind::Sink, Some(rows @ 1..)) = (kind, status.behind) {
            lines.push(format!("sink `{name}`: delivery of {rows} rows is unconfirmed"));
        }
        let counts = status.counts.iter().filter(|(_, count)| *count > 0);
        let fate = if *kind == NodeKind::Sink { "were dropped" } else { "were skipped" };
        lines.extend(counts.map(|(cause, count)| {
            let hint = if *cause == "tombstone" { "; use 'upsert-kafka' to treat them as deletes" } else { "" };
            format!("{} `{name}`: {count} records {fate} ({cause}){hint}", kind_name(*kind))
        }));
    }

    lines
}
