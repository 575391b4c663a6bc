//! Which of a job's targets can be compared, and where the rows come from that each should have.

use std::collections::{BTreeMap, BTreeSet};

use arrow::datatypes::{FieldRef, SchemaRef};
use tiderace_engine::connect::SourceRef;
use tiderace_engine::error::{Code, Diagnostic, Diagnostics};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::graph::Role;

use super::columns::Store;
use super::compare::Scope;
use super::report::TableReport;
use crate::side_job::planned::{Declaration, Planned};
use crate::side_job::{sink_nodes, sources, upstream};

/// The options that name a target's server.
const ADDRESSES: [&str; 4] = ["url", "properties.bootstrap.servers", "uri", "warehouse"];
/// How many tables a hint lists.
const NAMES_MAX: usize = 20;

/// Where the rows come from that a target should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Basis {
    /// A run over the current rows of the sources.
    Recomputed,
    /// The state in a checkpoint.
    Listed,
    /// A run over the input up to a checkpoint.
    Replayed,
}

/// A target that can be compared.
pub(super) struct Table {
    pub name: String,
    pub declaration: Declaration,
    pub store: Store,
    /// The columns that the job writes.
    pub written: SchemaRef,
    pub basis: Basis,
    /// The source's column for each written column of the key that passes through, if that source can be asked for keys.
    pub origins: BTreeMap<usize, FieldRef>,
    pub scope: Scope,
    /// The tables whose resynchronization repairs it. Empty if none does.
    pub resynchronized: Vec<String>,
}

/// The sink nodes of a table in the plan of a checkpoint, or why that doesn't write the same columns.
pub(super) fn stored_nodes<'n>(
    stored: &JobPlan,
    nodes: Option<&'n Vec<usize>>,
    written: &SchemaRef,
) -> Result<&'n [usize], String> {
    let nodes = nodes.ok_or("the job of the checkpoint does not write it")?;
    let columns = |schema: &SchemaRef| Vec::from_iter(schema.fields().iter().map(|f| (f.name().clone(), f.data_type().clone())));
    if nodes.iter().any(|at| columns(&stored.graph.nodes[*at].schema) != columns(written)) {
        return Err("the job of the checkpoint writes other columns".to_owned());
    }
    Ok(nodes)
}

/// How a checkpoint gives the rows of a table, or why it doesn't. A replay reads the whole history, so the user must name the table.
fn basis_in(stored: &JobPlan, nodes: &[usize], is_named: bool) -> Result<Basis, String> {
    let Some(unlisted) = nodes.iter().find_map(|at| stored.listing_obstacle(*at)) else { return Ok(Basis::Listed) };
    let can_replay = upstream(&stored.graph, nodes).into_iter().all(|at| stored.replay_obstacle(at).is_none());
    match (can_replay, is_named) {
        (true, true) => Ok(Basis::Replayed),
        (true, false) => Err(format!("{unlisted}; name the table to verify it by reading the history again")),
        (false, _) => Err(unlisted),
    }
}

/// The tables to compare, and those that are skipped. `stored` is the plan of the job's checkpoint. Without `names`, all are
/// candidates.
pub(super) fn choose(
    planned: &Planned,
    stored: Option<&JobPlan>,
    names: &[String],
) -> Result<(Vec<Table>, Vec<TableReport>), Diagnostics> {
    let mut sinks = sink_nodes(&planned.plan.graph);
    sinks.retain(|name, _| planned.sink(name).is_some());

    let place = |name: &str, nodes: &[usize]| {
        let Role::Sink(spec) = &planned.plan.graph.nodes[nodes[0]].role else { return None };
        let options = &planned.sink(name)?.options;
        Some((spec.sink.planned().target()?, ADDRESSES.map(|key| options.text(key))))
    };

    let mut writers = BTreeMap::<_, Vec<&str>>::new();
    for (name, nodes) in &sinks {
        if let Some(place) = place(name, nodes) {
            writers.entry(place).or_default().push(name);
        }
    }

    let chosen = names.iter().map(|name| find(&sinks, name)).collect::<Result<BTreeSet<_>, _>>()?;
    let stored = stored.map(|plan| (plan, sink_nodes(&plan.graph)));

    let mut tables = Vec::new();
    let mut skipped = Vec::new();
    let mut errors = Vec::new();
    for (name, nodes) in sinks.iter().filter(|(name, _)| chosen.is_empty() || chosen.contains(*name)) {
        let other = place(name, nodes).and_then(|place| writers[&place].iter().find(|other| *other != name).copied());
        let found = match other {
            Some(other) => Err(format!("`{other}` writes to the same target")),
            None => {
                table(planned, name, !chosen.is_empty(), nodes, stored.as_ref().map(|(plan, sinks)| (*plan, sinks.get(name))))
            }
        };
        match found {
            Ok(table) => tables.push(table),
            Err(reason) => {
                let error = Diagnostic::new(Code::Unsupported, format!("cannot verify `{name}`, because {reason}"));
                errors.push(error.hint("the guide \"Verifying a target\" lists what can be verified"));
                skipped.push(TableReport { failure: Some(reason), is_skipped: true, ..TableReport::new(name) });
            }
        }
    }

    if sinks.is_empty() {
        errors.push(Diagnostic::new(Code::NothingToRun, "the job writes no table").hint("name a job with an INSERT INTO"));
    }
    if !errors.is_empty() && (tables.is_empty() || !names.is_empty()) { Err(Diagnostics(errors)) } else { Ok((tables, skipped)) }
}

/// A table of a catalog may be named by the last parts of its name.
fn find<'s>(sinks: &BTreeMap<&'s str, Vec<usize>>, name: &str) -> Result<&'s str, Diagnostic> {
    let ending = format!(".{}", name.to_lowercase());
    let tests: [&dyn Fn(&str) -> bool; 3] =
        [&|known| known == name, &|known| known.eq_ignore_ascii_case(name), &|known| known.to_lowercase().ends_with(&ending)];

    let found = tests.map(|test| Vec::from_iter(sinks.keys().copied().filter(|known| test(known))));
    match found.iter().find(|found| !found.is_empty()).map(Vec::as_slice) {
        Some([only]) => Ok(*only),
        Some(several) => Err(Diagnostic::new(Code::AmbiguousName, format!("the job writes several tables named `{name}`"))
            .hint(format!("name one of: {}", several.join(", ")))),
        None => {
            let names = Vec::from_iter(sinks.keys().copied().take(NAMES_MAX).chain((sinks.len() > NAMES_MAX).then_some("…")));
            Err(Diagnostic::new(Code::UnknownTable, format!("the job writes no table `{name}`"))
                .hint(format!("it writes: {}", names.join(", "))))
        }
    }
}

/// The error is a clause that can follow "because".
fn table(
    planned: &Planned,
    name: &str,
    is_named: bool,
    nodes: &[usize],
    stored: Option<(&JobPlan, Option<&Vec<usize>>)>,
) -> Result<Table, String> {
    let plan = &planned.plan;
    let declaration = planned.sink(name).ok_or("it is not declared")?;
    let store = match declaration.connector_name() {
        "jdbc" if declaration.options.text("url").is_some_and(|url| url.trim().starts_with("jdbc:mysql:")) => Store::MySql,
        "jdbc" => Store::Postgres,
        "delta" | "iceberg" => Store::Lake,
        "upsert-kafka" => Store::Topic,
        connector => return Err(format!("connector '{connector}' cannot be read by key")),
    };

    let keeps_last_row = matches!(&plan.graph.nodes[nodes[0]].role, Role::Sink(spec) if spec.sink.capabilities().stores_by_key);
    let is_keyless_copy = declaration.primary_key.is_empty() && declaration.options.copy().is_some();
    if !is_keyless_copy && (declaration.primary_key.is_empty() || !keeps_last_row) {
        return Err("it has no primary key by which rows are replaced".to_owned());
    }

    let written = plan.graph.nodes[nodes[0]].schema.clone();
    let names = |at: usize| plan.graph.nodes[at].schema.fields().iter().map(|field| (field.name(), field.metadata()));
    if nodes.iter().any(|at| plan.result_nodes(*at).is_none() || names(*at).ne(names(nodes[0]))) {
        return Err("its statements write different columns, or it gets late or rejected rows".to_owned());
    }

    let sources = upstream(&plan.graph, nodes).into_iter().filter_map(|at| match &plan.graph.nodes[at].role {
        Role::Source(spec) => Some((planned.source(&plan.graph.nodes[at].name, &spec.source)?, &spec.source)),
        _ => None,
    });
    let sources: Vec<(&Declaration, &SourceRef)> = sources.collect();

    // As when a copied database has lost the table. The target then keeps its rows.
    if sources.is_empty() {
        return Err("it has no source".to_owned());
    }

    let obstacle = sources.iter().find_map(|(table, source)| sources::read_once(table, source).err());
    let obstacle = obstacle.or_else(|| nodes.iter().find_map(|at| plan.recomputation_obstacle(*at)));
    let mut basis = Basis::Recomputed;
    if let Some(obstacle) = &obstacle {
        let listed = stored.map(|(stored, nodes)| basis_in(stored, stored_nodes(stored, nodes, &written)?, is_named));
        let reason = listed.unwrap_or_else(|| {
            let unlisted = nodes.iter().find_map(|at| plan.listing_obstacle(*at));
            Err(unlisted.unwrap_or_else(|| "there is no checkpoint to take the result from (see --checkpoint-dir)".to_owned()))
        });
        basis = reason.map_err(|reason| if reason == *obstacle { reason } else { format!("{obstacle}, and {reason}") })?;
    }

    let captured = sources.iter().filter(|(table, _)| obstacle.is_none() && sources::is_capture(table));
    let mut resynchronized = Vec::from_iter(captured.map(|(table, _)| table.name.clone()));
    resynchronized.extend((resynchronized.is_empty() && basis != Basis::Replayed).then(|| name.to_owned()));

    let is_partial =
        sources.iter().any(|(table, source)| !source.capabilities().is_append_only && sources::starts_midstream(table));

    let scope = match (is_keyless_copy, is_partial) {
        (true, _) => Scope::Multiset,
        (false, true) => Scope::ExpectedKeys,
        (false, false) => Scope::All,
    };

    let mut origins = BTreeMap::new();
    if let ([sink], [(source, _)], None) = (nodes, sources.as_slice(), &obstacle)
        && sources::selects_keys(source)
    {
        let key = declaration.primary_key.iter().filter_map(|at| written.index_of(declaration.schema.field(*at).name()).ok());
        origins.extend(key.filter_map(|at| Some((at, plan.column_origin(*sink, at)?))));
    }

    Ok(Table { name: name.to_owned(), declaration: declaration.clone(), store, written, basis, origins, scope, resynchronized })
}
