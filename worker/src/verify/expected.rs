//! Gets the rows that the targets should have: from a side job over the sources' current rows or their history, or from a checkpoint.

use std::collections::BTreeMap;

use tiderace_engine::connect::key_selection::KeySelection;
use tiderace_engine::error::{Code, Diagnostic, Diagnostics, Result};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::JobProgress;
use tiderace_engine::runtime::graph::{Graph, Role};
use tiderace_engine::runtime::restore::{Scratch, SideJob};

use super::digest::{Collector, Digester};
use super::job::VerifiedJob;
use super::tables::{Basis, Table, stored_nodes};
use super::target::Target;
use crate::output::progress::counted;
use crate::side_job::planned::{Declaration, Planned};
use crate::side_job::session::Session;
use crate::side_job::{self, sink_nodes, sources, upstream};

type Wanted<'a> = (&'a Target<'a>, &'a Collector);

/// For each table that a side job has computed, returns the number of its collector, and how many rows were rejected on the way to it.
pub(super) fn read(
    session: &Session<'_>,
    job: &VerifiedJob<'_>,
    tables: &[Wanted<'_>],
) -> Result<BTreeMap<usize, u64>, Diagnostics> {
    let with = |basis| Vec::from_iter(tables.iter().copied().filter(|(target, _)| target.table.basis == basis));
    let [recomputed, listed, replayed] = [Basis::Recomputed, Basis::Listed, Basis::Replayed].map(with);
    let mut rejected = BTreeMap::new();

    if !recomputed.is_empty() {
        let planned = job.plan()?;
        let progress = side_job::run(session, &planned.plan, session.shape(), over_current_rows(&planned, &recomputed)?)?;
        rejected.extend(rejected_rows(&planned.plan, &progress, &recomputed));
    }

    if !replayed.is_empty() {
        let (stored, plan) = job.stored()?;
        let (graph, taps) = with_taps(&plan, &replayed)?;
        let needed = upstream(&graph, &taps.concat());
        let is_table =
            |at: &usize| matches!(&graph.nodes[*at].role, Role::Source(spec) if spec.source.capabilities().replayable.is_some());

        let mut side = SideJob::new(graph.clone(), &needed);
        for source in needed.into_iter().filter(is_table) {
            side.read_again(source, &stored.positions, &plan.graph)?;
        }
        let progress = side_job::run(session, &plan, stored.checkpoint.shape(), side)?;
        rejected.extend(rejected_rows(&plan, &progress, &replayed));
    }

    if !listed.is_empty() {
        list(session, job, &listed)?;
    }

    Ok(rejected)
}

fn rejected_rows(plan: &JobPlan, progress: &JobProgress, tables: &[Wanted<'_>]) -> Vec<(usize, u64)> {
    let sinks = sink_nodes(&plan.graph);
    let of_table = |(Target { table, .. }, collector): &Wanted<'_>| {
        let nodes = upstream(&plan.graph, &sinks[table.name.as_str()]);
        (collector.table, nodes.iter().flat_map(|at| &progress.nodes[*at].rejected).map(|(_, rows)| rows).sum())
    };
    tables.iter().map(of_table).collect()
}

fn changed(table: &Table) -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, format!("the job's definition of `{}` has changed meanwhile", table.name))
        .hint("verify it again")
}

/// The plan's graph with digesters in the place of the tables' sinks, and these nodes for each table.
fn with_taps(plan: &JobPlan, tables: &[Wanted<'_>]) -> Result<(Graph, Vec<Vec<usize>>)> {
    let sinks = sink_nodes(&plan.graph);
    let mut graph = plan.graph.clone();
    let mut taps = Vec::new();
    for (Target { table, .. }, collector) in tables {
        let nodes = stored_nodes(plan, sinks.get(table.name.as_str()), &table.written).map_err(|_| changed(table))?;
        for at in nodes {
            let collector = (*collector).clone();
            side_job::tap(&mut graph, plan, *at, move || Digester::new(&collector)).ok_or_else(|| changed(table))?;
        }
        taps.push(nodes.to_vec());
    }

    Ok((graph, taps))
}

fn over_current_rows(planned: &Planned, tables: &[Wanted<'_>]) -> Result<SideJob> {
    let (graph, taps) = with_taps(&planned.plan, tables)?;

    // A source that several tables share must deliver the rows of each.
    let mut selections = BTreeMap::<usize, Option<KeySelection>>::new();
    for ((Target { selection, .. }, _), taps) in tables.iter().zip(&taps) {
        let own = selection.as_ref().map(|selection| &selection.of_source);
        for at in upstream(&graph, taps).into_iter().filter(|at| graph.nodes[*at].inputs.is_empty()) {
            let keys = match selections.get(&at) {
                Some(others) => others.as_ref().zip(own).and_then(|(others, own)| others.union(own)),
                None => own.cloned(),
            };
            selections.insert(at, keys);
        }
    }

    let needed = upstream(&graph, &taps.concat());
    let mut job = SideJob::new(graph, &needed);
    for (at, keys) in selections {
        let node = &mut job.graph.nodes[at];
        let Role::Source(spec) = &mut node.role else { continue };
        let Some(table) = planned.source(&node.name, &spec.source) else { continue };

        let mut bounded = sources::read_once(table, &spec.source).map_err(Diagnostic::internal)?;
        if let Some(keys) = keys {
            let own = || Declaration { schema: spec.source.planned().schema(), ..table.clone() };
            bounded = Some(sources::with_keys(bounded.unwrap_or_else(own), keys));
        }
        sources::end(spec, bounded)?;
    }

    Ok(job)
}

fn list(session: &Session<'_>, job: &VerifiedJob<'_>, tables: &[Wanted<'_>]) -> Result<(), Diagnostics> {
    let pinned = job.pin_checkpoint()?;
    let sinks = sink_nodes(&pinned.plan.graph);
    let mut digesters = BTreeMap::new();
    for (Target { table, .. }, collector) in tables {
        let nodes = stored_nodes(&pinned.plan, sinks.get(table.name.as_str()), &table.written).map_err(|_| changed(table))?;
        if nodes.iter().any(|node| pinned.plan.listing_obstacle(*node).is_some()) {
            return Err(changed(table).into());
        }
        digesters.extend(nodes.iter().map(|node| (*node, Digester::new(collector))));
    }

    let scratch = Scratch::new(session.state_bytes(), Some(pinned.folder.path().join("state")));
    let nodes = Vec::from_iter(digesters.keys().copied());
    let mut rows = 0;

    Ok(pinned.checkpoint.list_rows(&pinned.plan.graph, &scratch, &nodes, |node, batch| {
        rows += batch.num_rows() as u64;
        session.tick(|| format!("read {} of checkpoint {}", counted(rows, "row"), pinned.checkpoint.version()))?;
        digesters.get_mut(&node).map_or(Ok(()), |digester| digester.add_expected(&batch.rows, &batch.weights))
    })?)
}
