//! Gets the rows that the targets should have: by running the job once over its sources' current rows, or from a checkpoint.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow::array::RecordBatch;
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::connect::key_selection::KeySelection;
use tiderace_engine::connect::values::ValuesSource;
use tiderace_engine::error::{Code, Diagnostic, Diagnostics, Result};
use tiderace_engine::operators::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress};
use tiderace_engine::runtime::graph::{Graph, Input, Role, Route, SourceSpec};
use tiderace_engine::runtime::restore::Scratch;
use tiderace_engine::runtime::{Job, JobProgress, RunOptions};
use tiderace_node::job::connector_status::Waits;

use super::digest::{Collector, Digester};
use super::job::{Declaration, Planned, VerifiedJob};
use super::session::{Session, Stall, temporary_failed};
use super::sources;
use super::tables::{Table, listed_nodes, sink_nodes, upstream};
use super::target::Target;
use crate::output::progress::counted;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

type Wanted<'a> = (&'a Target<'a>, &'a Collector);

/// Returns the number of each recomputed table's collector, and how many rows were rejected on the way to it.
pub(super) fn read(
    session: &Session<'_>,
    job: &VerifiedJob<'_>,
    tables: &[Wanted<'_>],
) -> Result<BTreeMap<usize, u64>, Diagnostics> {
    let (recomputed, listed): (Vec<Wanted<'_>>, Vec<Wanted<'_>>) =
        tables.iter().partition(|(target, _)| target.table.is_recomputed);
    let mut rejected = BTreeMap::new();
    if !recomputed.is_empty() {
        let planned = job.plan()?;
        let progress = run(session, &planned, bounded_graph(&planned, &recomputed)?)?;
        let sinks = sink_nodes(&planned.plan.graph);
        for (Target { table, .. }, collector) in &recomputed {
            let nodes = upstream(&planned.plan.graph, &sinks[table.name.as_str()]);
            let counts = nodes.iter().flat_map(|at| &progress.nodes[*at].rejected).map(|(_, rows)| rows);
            rejected.insert(collector.table, counts.sum());
        }
    }

    if !listed.is_empty() {
        list(session, job, &listed)?;
    }

    Ok(rejected)
}

fn changed(table: &Table) -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, format!("the job's definition of `{}` has changed meanwhile", table.name))
        .hint("verify it again")
}

/// Takes the place of a sink. As an operator it gets weights, and needs neither netting nor a thread.
struct Tap(Digester);

impl Operator for Tap {
    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        self.0.add_expected(&batch.rows, &batch.weights)
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }
}

/// The job's graph with sources that end, and without any sink. Nodes keep their numbers, so those that no table needs become
/// sources without rows.
fn bounded_graph(planned: &Planned, tables: &[Wanted<'_>]) -> Result<Graph> {
    let sinks = sink_nodes(&planned.plan.graph);
    let mut graph = planned.plan.graph.clone();
    let mut taps = Vec::new();
    let mut selections = BTreeMap::<usize, Option<KeySelection>>::new();
    for (Target { table, selection, .. }, collector) in tables {
        let first = taps.len();
        for at in sinks.get(table.name.as_str()).ok_or_else(|| changed(table))? {
            let node = &mut graph.nodes[*at];
            let collector = (*collector).clone();
            let inputs = planned.plan.result_nodes(*at).filter(|_| node.schema.fields().len() == table.written.fields().len());
            let inputs = inputs.ok_or_else(|| changed(table))?.into_iter();
            node.inputs = inputs.map(|from| Input { from, port: PORT_MAIN, route: Route::Local }).collect();
            node.role = Role::Operator(Arc::new(move |_| Ok(Box::new(Tap(Digester::new(&collector))))));
            taps.push(*at);
        }

        // A source that several tables share must deliver the rows of each.
        let own = selection.as_ref().map(|selection| &selection.of_source);
        for at in upstream(&graph, &taps[first..]).into_iter().filter(|at| graph.nodes[*at].inputs.is_empty()) {
            let keys = match selections.get(&at) {
                Some(others) => others.as_ref().zip(own).and_then(|(others, own)| others.union(own)),
                None => own.cloned(),
            };
            selections.insert(at, keys);
        }
    }

    let needed = upstream(&graph, &taps);
    for (at, node) in graph.nodes.iter_mut().enumerate() {
        if !needed.contains(&at) {
            let source = ValuesSource::new(RecordBatch::new_empty(node.schema.clone()));
            node.role = Role::Source(SourceSpec { source, chain: None, watermark: None });
            node.inputs = Vec::new();
        } else if let Role::Source(spec) = &mut node.role
            && let Some(table) = planned.source(&node.name, &spec.source)
        {
            let mut bounded = sources::read_once(table, &spec.source).map_err(Diagnostic::internal)?;
            if let Some(keys) = selections.remove(&at).flatten() {
                let own = || Declaration { schema: spec.source.planned().schema(), ..table.clone() };
                bounded = Some(sources::with_keys(bounded.unwrap_or_else(own), keys));
            }
            if let Some(bounded) = bounded {
                spec.source = bounded.into_source()?;
            }
            // One table's snapshot must not wait for the event time of another.
            if let Some(watermark) = &mut spec.watermark {
                watermark.max_drift = None;
            }
        }
    }

    // The tables of a database then share a connection and a moment. The warnings are about slots.
    drop(graph.link_sources());
    Ok(graph)
}

fn run(session: &Session<'_>, planned: &Planned, graph: Graph) -> Result<JobProgress> {
    // The job's own state directory is in use.
    let folder = tempfile::tempdir().map_err(temporary_failed)?;
    let options = RunOptions {
        memory_bytes: session.state_bytes(),
        state_directory: Some(folder.path().to_owned()),
        pin: false,
        interval_ms: RunOptions::default().interval_ms,
        ..tiderace_runner::job_options(
            &planned.plan,
            &format!("{}-verify", session.file.name),
            session.cores,
            session.file.max_parallelism,
        )
    };
    let job = Job::launch(None, graph, options, None);
    let mut waits = Waits::default();
    let mut stall = Stall::new();
    while !job.is_finished() {
        std::thread::sleep(POLL_INTERVAL);
        for text in &waits.changes(&job.connectors()) {
            session.say(text);
        }

        let progress = job.progress();
        let read = || format!("read {} of the sources", counted(progress.sources().map(|node| node.rows_in).sum(), "row"));
        let moved = progress.nodes.iter().map(|node| node.rows_in).sum();
        if let Err(error) = session.tick(read).and_then(|()| stall.check(moved, "the sources")) {
            job.abandon();
            return Err(error);
        }
    }

    job.wait().map_err(|error| job.refused_record().map_or(error.clone(), |record| record.told_with(error)))?;
    Ok(job.progress())
}

fn list(session: &Session<'_>, job: &VerifiedJob<'_>, tables: &[Wanted<'_>]) -> Result<(), Diagnostics> {
    let pinned = job.pin_checkpoint()?;
    let sinks = sink_nodes(&pinned.plan.graph);
    let mut digesters = BTreeMap::new();
    for (Target { table, .. }, collector) in tables {
        let nodes = listed_nodes(&pinned.plan, sinks.get(table.name.as_str()), &table.written).map_err(|_| changed(table))?;
        digesters.extend(nodes.into_iter().map(|node| (node, Digester::new(collector))));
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
