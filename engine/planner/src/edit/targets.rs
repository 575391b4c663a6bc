//! Knows a sink by what it writes to, whatever its table is called and however its path is spelled.

use std::collections::{BTreeMap, BTreeSet};
use std::path;

use super::descriptor::Class;
use super::outline::{Entry, Outline};
use super::sinks::{is_upserted, retracts};
use super::sources::edit_rules;
use super::term::{joined, quoted};
use crate::connect::OptionEffect;
use crate::job::JobPlan;
use crate::runtime::graph::Role;
use crate::stream::phrase::digest;

/// How many targets that it no longer writes a job remembers.
const FORMER_MAX: usize = 256;

/// What a table's sink writes to. Checkpoints store digests of these texts.
struct Target {
    /// Without the server.
    location: String,
    /// `false` for a sink such as `print`, which only its table's name identifies.
    is_named: bool,
    address: String,
    /// Whether it holds rows that later ones retract.
    is_updated: bool,
    is_upserted: bool,
}

impl Target {
    fn of(outline: &Outline<'_>, table: &str) -> Self {
        let text_of = |options: Option<&BTreeMap<String, String>>, is_wanted: &dyn Fn(&str) -> bool| {
            let wanted = options.into_iter().flatten().filter(|(key, _)| is_wanted(key));
            joined(wanted.map(|(key, value)| format!("{key}={}", quoted(value, '\''))), " ")
        };
        let own = outline.sinks_of(table).next().and_then(|sink| described(outline, sink));
        let rules = edit_rules(outline.job, table);
        let is_location = |key: &str| rules.is_location(key) && !(own.is_some() && rules.effect(key) == OptionEffect::Path);
        let options = text_of(outline.job.table_options.get(table), &is_location);

        Self {
            is_named: own.is_some(),
            location: format!("{options} {}", own.unwrap_or_default()),
            address: text_of(outline.job.addresses.get(table), &|_| true),
            is_updated: outline.sinks_of(table).any(retracts),
            is_upserted: outline.sinks_of(table).any(is_upserted),
        }
    }

    /// Another address may lead to the same server. Writing all rows again then harms only a target that appends changes.
    fn digest(&self) -> String {
        digest(&format!("{} {}", self.location, if self.is_upserted { self.address.as_str() } else { "" }))
    }
}

/// The sink's own description of its target, with one spelling for each path.
fn described(outline: &Outline<'_>, sink: &Entry) -> Option<String> {
    let Role::Sink(spec) = &outline.job.graph.nodes[sink.node].role else { return None };
    let Some(folder) = spec.sink.capabilities().folder else {
        return spec
            .sink
            .planned()
            .target()
            .map(|text| text.replace("s3a://", "s3://").replace("abfs://", "abfss://").trim_end_matches(['\'', '/']).to_owned());
    };

    let folder = folder.canonicalize().or_else(|_| path::absolute(folder)).ok()?;
    Some(folder.components().collect::<path::PathBuf>().display().to_string())
}

fn targets<'o>(outline: &'o Outline<'_>) -> BTreeMap<&'o str, Target> {
    let sinks = outline.entries().filter(|entry| entry.descriptor.class == Class::Sink);
    let tables: BTreeSet<&str> = sinks.filter_map(|entry| entry.descriptor.table.as_deref()).collect();
    tables.into_iter().map(|table| (table, Target::of(outline, table))).collect()
}

/// Whether another table of the plan writes to the target of `table`.
pub(super) fn is_shared(outline: &Outline<'_>, table: &str) -> bool {
    let sink = |entry: &Entry| match &outline.job.graph.nodes[entry.node].role {
        Role::Sink(spec) => spec.sink.planned().target(),
        _ => None,
    };
    let Some(own) = outline.sinks_of(table).next().and_then(sink) else { return false };
    let others = outline.entries().filter(|entry| sink(entry).as_ref() == Some(&own));
    let mut others = others.filter_map(|entry| entry.descriptor.table.as_deref()).filter(|other| *other != table);
    others.any(|other| outline.job.addresses.get(other) == outline.job.addresses.get(table))
}

/// Who has written a new plan's target before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer<'o> {
    Nobody,
    /// This table of the old plan.
    Table(&'o str),
    /// A sink that the job no longer has. What it has left there is unknown.
    Former,
}

pub(super) struct Succession<'o> {
    /// By table of the new plan.
    pub writers: BTreeMap<&'o str, Writer<'o>>,
    /// The digests of the targets that the job has updated and no longer writes, the oldest first.
    pub former: Vec<String>,
}

/// Pairs the tables that two plans write. `former` is [`Succession::former`] of the old one.
pub(super) fn succession<'o>(old: &'o Outline<'_>, new: &'o Outline<'_>, former: &[String]) -> Succession<'o> {
    let mut left = targets(old);
    let targets = targets(new);
    let mut writers = BTreeMap::new();
    for (table, target) in &targets {
        if left.get(table).is_some_and(|before| before.location == target.location) {
            left.remove(table);
            writers.insert(*table, Writer::Table(table));
        }
    }

    for (table, target) in &targets {
        let is_same = |before: &Target| before.location == target.location && before.address == target.address;
        let before = left.iter().find(|(_, before)| target.is_named && is_same(before)).map(|(name, _)| *name);
        if let Some(before) = before.filter(|_| !writers.contains_key(table)) {
            left.remove(before);
            writers.insert(*table, Writer::Table(before));
        }
    }

    let mut former = former.to_vec();
    former.extend(left.values().filter(|target| target.is_named && target.is_updated).map(Target::digest));
    for (table, target) in &targets {
        writers.entry(*table).or_insert(if former.contains(&target.digest()) { Writer::Former } else { Writer::Nobody });
    }

    former.retain(|digest| targets.values().all(|target| target.digest() != *digest));
    former.drain(..former.len().saturating_sub(FORMER_MAX));
    Succession { writers, former }
}

/// The name that each table of `job` has in the old plan. A new table gets none of those names, even if it has one of them now.
pub(super) fn old_names(old: &Outline<'_>, job: &JobPlan) -> BTreeMap<String, String> {
    let new = Outline::with_ids(job, &BTreeMap::new());
    let writers = succession(old, &new, &[]).writers;
    let old_name = |table: &str, writer: &Writer<'_>| match writer {
        Writer::Table(before) => (*before).to_owned(),
        _ if writers.values().any(|other| *other == Writer::Table(table)) => format!("\0{table}"),
        _ => table.to_owned(),
    };
    writers.iter().map(|(table, writer)| ((*table).to_owned(), old_name(table, writer))).collect()
}
