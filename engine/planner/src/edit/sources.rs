//! Whether a source can go on from its stored position.

use std::collections::{BTreeMap, BTreeSet};

use super::Verdict;
use super::compare::{Comparison, Decision, SECOND_JOB};
use super::descriptor::{CONNECTOR, Class, TIME, WATERMARK};
use super::outline::Entry;
use crate::catalog::ColumnSource;
use crate::connect::composite::{SOURCE_IDENTIFIERS, nested_option};
use crate::job::JobPlan;
use crate::settings::roles::matches_pattern;

/// The options that say where a table's rows are.
pub(super) const LOCATION: &[&str] = &[
    "connector",
    "path",
    "topic",
    "topic-pattern",
    "database-name",
    "schema-name",
    "table-name",
    "name",
    "table-path",
    "warehouse",
    "catalog-database",
    "catalog-table",
    "database",
    "collection",
];
/// Addresses and tuning that definitions include, and the options of the table's sink.
const WITHOUT_EFFECT: &[&str] = &[
    "sink.*",
    "slot.name",
    "debezium.publication.name",
    "max-emit-speed",
    "scan.fetch-size",
    "parquet.compression",
    "*.encode.ignore-null-fields",
];
/// Options that change the values of later rows, but not what a position means.
const OF_VALUES: &[&str] = &[
    "csv.trim-spaces",
    "csv.empty-string-as-null",
    "partition.default-name",
    "rows-per-second",
    "fields.*.min",
    "fields.*.max",
    "fields.*.max-past",
    "fields.*.length",
    "fields.*.var-len",
    "fields.*.null-rate",
];

/// What a change of an option does to a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    None,
    Values,
    /// It reads other data.
    Location,
    /// The position may no longer be valid.
    Unknown,
}

pub(super) fn effect(connector: Option<&str>, key: &str) -> Effect {
    let is_among = |patterns: &[&str]| patterns.iter().any(|pattern| matches_pattern(pattern, key));
    // Kafka uses these only without a position.
    let is_of_first_start = connector == Some("kafka") && key.starts_with("scan.startup.");
    match () {
        () if is_among(WITHOUT_EFFECT) || is_of_first_start => Effect::None,
        () if is_among(OF_VALUES) => Effect::Values,
        () if is_among(LOCATION) => Effect::Location,
        () => Effect::Unknown,
    }
}

/// The options that differ between two tables, each with its job. Values aren't shown, as they may be sensitive.
pub(super) fn changed_options<'j>(old: (&'j JobPlan, &str), new: (&'j JobPlan, &str)) -> BTreeSet<&'j str> {
    static NONE: BTreeMap<String, String> = BTreeMap::new();
    let [before, after] = [old, new].map(|(job, table)| job.table_options.get(table).unwrap_or(&NONE));
    before.keys().chain(after.keys()).filter(|key| before.get(*key) != after.get(*key)).map(String::as_str).collect()
}

pub(super) fn declares(job: &JobPlan, table: &str, column: &str) -> bool {
    job.tables.iter().any(|one| one.name == table && one.schema.index_of(column).is_ok())
}

/// The physical columns of a table whose format knows its fields by position.
pub(super) fn positional_columns<'j>(job: &'j JobPlan, table: &str) -> Option<Vec<&'j str>> {
    let options = job.table_options.get(table)?;
    options.iter().find(|(key, format)| {
        let key = nested_option(key, |key| options.get(key).cloned()).map_or(key.as_str(), |(_, key)| key);
        matches!(key, "format" | "value.format") && format.eq_ignore_ascii_case("csv")
    })?;
    let table = job.tables.iter().find(|one| one.name == table)?;
    let physical = table.schema.fields().iter().zip(&table.sources).filter(|(_, source)| match source {
        ColumnSource::Physical => true,
        // A history may store the metadata of its topic.
        ColumnSource::Metadata { .. } => options.contains_key(SOURCE_IDENTIFIERS),
        ColumnSource::Computed(_) => false,
    });
    Some(physical.map(|(field, _)| field.name().as_str()).collect())
}

/// Whether an edit of an unbounded Kafka table changes only which topics it reads, and some may stay. Its position is by topic.
fn changes_topics(jobs: [&JobPlan; 2], table: &str, changed: &BTreeSet<&str>, retracts: bool) -> bool {
    let options = |key: &str| jobs.map(|job| job.table_options.get(table).and_then(|options| options.get(key)));
    let is_kafka = options("connector").iter().all(|name| name.is_some_and(|name| name.ends_with("kafka")));
    let is_unbounded = options("scan.bounded.mode").iter().flatten().all(|mode| mode.eq_ignore_ascii_case("unbounded"));
    let may_overlap = match options("topic") {
        [Some(old), Some(new)] => old.split(';').any(|old| new.split(';').any(|new| new.trim() == old.trim())),
        // Changes from topics that replace the old ones would not match the rows that were read.
        _ => !retracts,
    };
    let is_only_change = changed.iter().all(|key| !LOCATION.contains(key) || key.starts_with("topic"));
    is_kafka && is_unbounded && may_overlap && is_only_change
}

impl Comparison<'_> {
    pub(super) fn source(&self, entry: &Entry) -> Decision {
        let new = &entry.descriptor;
        let table = new.table.as_deref().unwrap_or_default();
        let Some(before) =
            self.old.entries().find(|old| old.descriptor.class == Class::Source && old.descriptor.table == new.table)
        else {
            return Decision::empty(Verdict::New, "the table was not read before");
        };
        let (old, jobs) = (&before.descriptor, [self.old.job, self.new.job]);
        // A generated column that is added or removed brings its options along.
        let is_of_other_column = |key: &str| {
            let column = key.strip_prefix("fields.").and_then(|rest| rest.rsplit_once('.'));
            column.is_some_and(|(column, _)| declares(jobs[0], table, column) != declares(jobs[1], table, column))
        };
        let changed = changed_options((jobs[0], table), (jobs[1], table));
        let with = |wanted: Effect| {
            changed.iter().find(|key| effect(new.parameter(CONNECTOR), key) == wanted && !is_of_other_column(key))
        };
        let retracts = [old, new].map(|source| source.parameter("emits").is_some());
        let has_other_topics =
            with(Effect::Location).is_some() && changes_topics(jobs, table, &changed, retracts.contains(&true));
        if let Some(key) = with(Effect::Location).filter(|_| !has_other_topics) {
            return if retracts.contains(&true) {
                let reason =
                    format!("option '{key}' has changed, so the table's changes would not match the rows that were read");
                Decision::refuse(reason, SECOND_JOB)
            } else {
                let reason =
                    format!("option '{key}' has changed, so the table is read from its start, on top of the rows that were read");
                Decision::empty(Verdict::Partial, reason)
            };
        }
        if let Some(key) = with(Effect::Unknown) {
            return Decision::refuse(format!("option '{key}' has changed, so the stored position may not be valid"), SECOND_JOB);
        }
        if retracts[0] != retracts[1] || old.parameter(CONNECTOR) != new.parameter(CONNECTOR) {
            return Decision::refuse("the table delivers another kind of changes", SECOND_JOB);
        }
        if old.parameter(TIME).zip(new.parameter(TIME)).is_some_and(|(old, new)| old != new) {
            return Decision::refuse(
                "the event time is another column or expression, so the stored watermark is not valid",
                SECOND_JOB,
            );
        }

        let mut decision = Decision::unchanged(before.node);
        if has_other_topics {
            let reason =
                "its topics have changed: those that it has read before keep their offsets, and others are read from their start";
            decision.add(Verdict::Forward, reason);
        }
        let [fields_before, fields_after] = jobs.map(|job| positional_columns(job, table).unwrap_or_default());
        let has_moved = |(at, field): (usize, &&str)| fields_after.contains(field) && fields_after.get(at) != Some(field);
        let values = with(Effect::Values).map(|key| format!("option '{key}' has changed"));
        if let Some(change) =
            values.or_else(|| fields_before.iter().enumerate().any(has_moved).then(|| "its CSV columns have moved".into()))
        {
            if retracts[1] {
                return Decision::refuse(format!("{change}, so a delete might not match its row"), SECOND_JOB);
            }
            decision.add(Verdict::Forward, &format!("{change}, which applies to rows that are read from now on"));
        }
        if old.parameter(WATERMARK) != new.parameter(WATERMARK) {
            decision.add(Verdict::Forward, "its watermark has changed, but does not go back");
        }
        decision
    }
}
