//! Whether a source can go on from its stored position.

use std::collections::{BTreeMap, BTreeSet};

use super::Verdict;
use super::compare::{Comparison, Decision, SECOND_JOB};
use super::descriptor::{CONNECTOR, Class, TIME, WATERMARK};
use super::outline::Entry;
use crate::catalog::ColumnSource;
use crate::connect::composite::{SOURCE_IDENTIFIERS, nested_option};
use crate::connect::{EditRules, OptionEffect};
use crate::job::JobPlan;

/// What the table's connector says of its options.
pub(super) fn edit_rules(job: &JobPlan, table: &str) -> EditRules {
    job.connectors.edit_rules(job.connector_of(table).unwrap_or_default())
}

pub(super) fn has_effect(job: &JobPlan, table: &str, key: &str) -> bool {
    edit_rules(job, table).effect(key) != OptionEffect::None
}

fn options_of<'j>(job: &'j JobPlan, table: &str) -> &'j BTreeMap<String, String> {
    static NONE: BTreeMap<String, String> = BTreeMap::new();
    job.table_options.get(table).unwrap_or(&NONE)
}

/// The options that differ between two tables, each with its job. Values aren't shown, as they may be sensitive.
pub(super) fn changed_options<'j>(
    old_job: &'j JobPlan,
    old_table: &str,
    new_job: &'j JobPlan,
    new_table: &str,
) -> BTreeSet<&'j str> {
    let before = options_of(old_job, old_table);
    let after = options_of(new_job, new_table);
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

impl Comparison<'_> {
    pub(super) fn source(&self, entry: &Entry) -> Decision {
        let new = &entry.descriptor;
        let table = new.table.as_deref().unwrap_or_default();
        let Some(before) =
            self.old.entries().find(|old| old.descriptor.class == Class::Source && old.descriptor.table == new.table)
        else {
            return Decision::empty(Verdict::New, "the table was not read before");
        };

        let old = &before.descriptor;
        let jobs = [self.old.job, self.new.job];
        let [old_rules, rules] = jobs.map(|job| edit_rules(job, table));

        // A generated column that is added or removed brings its options along.
        let is_of_other_column = |key: &str| {
            rules.column_of(key).is_some_and(|column| declares(jobs[0], table, column) != declares(jobs[1], table, column))
        };

        let changed = changed_options(jobs[0], table, jobs[1], table);
        let with = |wanted: OptionEffect| changed.iter().find(|key| rules.effect(key) == wanted && !is_of_other_column(key));
        let retracts = [old, new].map(|source| source.parameter("emits").is_some());
        let moved = changed.iter().find(|key| old_rules.is_location(key) || rules.is_location(key));
        let kept = moved.and_then(|_| rules.keeps_position(jobs.map(|job| options_of(job, table)), retracts.contains(&true)));
        if let Some(key) = moved.filter(|_| kept.is_none()) {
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

        if let Some(key) = with(OptionEffect::Unknown) {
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
        if let Some(reason) = kept {
            decision.add(Verdict::Forward, reason);
        }

        let [fields_before, fields_after] = jobs.map(|job| positional_columns(job, table).unwrap_or_default());
        let has_moved = |(at, field): (usize, &&str)| fields_after.contains(field) && fields_after.get(at) != Some(field);
        let values = with(OptionEffect::Values).map(|key| format!("option '{key}' has changed"));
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
