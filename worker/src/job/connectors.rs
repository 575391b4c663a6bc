//! The connectors and formats of this build: the engine's own, and those of its cargo features. Also reports their status while a
//! job runs.

use std::collections::{BTreeMap, BTreeSet};

use tiderace_engine::connect::{ConnectorStatus, Connectors};
use tiderace_engine::runtime::NodeKind;

/// How many different reasons of one wait are reported.
const REASONS_MAX: usize = 8;

const FEATURES: &[fn(Connectors) -> Connectors] = &[
    tiderace_webhook::register,
    #[cfg(feature = "kafka")]
    tiderace_kafka::register,
    #[cfg(feature = "kafka")]
    tiderace_hybrid::register,
    #[cfg(feature = "postgres")]
    tiderace_postgres::register,
    #[cfg(feature = "redis")]
    tiderace_redis::register,
    #[cfg(feature = "delta")]
    tiderace_delta::register,
    #[cfg(feature = "iceberg")]
    tiderace_iceberg::register,
    #[cfg(feature = "mongodb")]
    tiderace_mongodb::register,
    #[cfg(feature = "mysql")]
    tiderace_mysql::register,
    #[cfg(feature = "http")]
    tiderace_http::register,
    #[cfg(feature = "clickhouse")]
    tiderace_clickhouse::register,
    #[cfg(feature = "flight")]
    tiderace_flight::register,
    #[cfg(feature = "schemas")]
    tiderace_schemas::register,
];

/// The connectors of this build.
pub(crate) fn all() -> Connectors {
    FEATURES.iter().fold(Connectors::default(), |connectors, register| register(connectors))
}

/// The kind, name and status of a source or sink, as returned by `Job::connectors`.
pub(crate) type ConnectorReport = (NodeKind, String, ConnectorStatus);

pub(crate) fn kind_name(kind: NodeKind) -> &'static str {
    if kind == NodeKind::Source { "source" } else { "sink" }
}

/// The reason of a wait without what differs from one attempt to the next: numbers, and librdkafka's timings and counts.
pub(crate) fn gist(reason: &str) -> String {
    reason.split(" (after ").next().unwrap_or_default().replace(|c: char| c.is_ascii_digit(), "")
}

/// Reports when a source or sink begins to wait for its external system, each new reason, and when it resumes.
#[derive(Default)]
pub(crate) struct Waits(BTreeMap<String, BTreeSet<String>>);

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
pub(crate) fn at_end(now: &[ConnectorReport]) -> Vec<String> {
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

#[cfg(test)]
mod tests {
    use tiderace_engine::connect::Connector;

    use super::*;

    /// A connector without rules of its own has those of the releases.
    #[test]
    fn released_options_keep_their_effect_on_edits() {
        let names = "blackhole datagen delta filesystem hybrid iceberg jdbc kafka memory mongodb-cdc nexmark postgres-cdc print \
                     redis upsert-kafka webhook";
        let declared = all();
        for spec in names.split(' ').filter_map(|name| declared.connector(name)).map(Connector::spec) {
            let rules = declared.edit_rules(spec.name);
            let released = Connectors::default().with_connector(Connector::new(spec)).edit_rules(spec.name);
            for key in spec.options.iter().map(|option| option.key) {
                assert_eq!(rules.effect(key), released.effect(key), "{}: {key}", spec.name);
                assert_eq!(rules.column_of(key), released.column_of(key), "{}: {key}", spec.name);
            }

            let table = |topic: &str| {
                BTreeMap::from([("connector".to_owned(), spec.name.to_owned()), ("topic".to_owned(), topic.to_owned())])
            };
            for rules in [rules, released] {
                assert_eq!(rules.keeps_position([&table("a"), &table("a;b")], true).is_some(), spec.name.ends_with("kafka"));
                assert_eq!(rules.keeps_position([&table("a"), &table("b")], false), None);
            }
        }
    }
}
