//! Runs parts of a job in this process, over input that ends, and hands their results to a function instead of a sink.

pub(crate) mod planned;
pub(crate) mod session;
pub(crate) mod sorter;
pub(crate) mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::error::Result;
use tiderace_engine::operators::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress};
use tiderace_engine::plan::JobPlan;
use tiderace_engine::runtime::graph::{Graph, Input, Role, Route};
use tiderace_engine::runtime::restore::{Shape, SideJob};
use tiderace_engine::runtime::{JobProgress, RunOptions};
use tiderace_node::job::connector_status::Waits;

use self::session::{Session, Stall, temporary_failed};
use crate::output::progress::counted;

/// The sink nodes of each table.
pub(crate) fn sink_nodes(graph: &Graph) -> BTreeMap<&str, Vec<usize>> {
    let mut tables = BTreeMap::<_, Vec<_>>::new();
    for (at, node) in graph.nodes.iter().enumerate().filter(|(_, node)| matches!(node.role, Role::Sink(_))) {
        tables.entry(node.name.strip_suffix(&format!("#{at}")).unwrap_or(&node.name)).or_default().push(at);
    }
    tables
}

/// `nodes`, and all that they read.
pub(crate) fn upstream(graph: &Graph, nodes: &[usize]) -> BTreeSet<usize> {
    let mut open = nodes.to_vec();
    let mut seen = BTreeSet::new();
    while let Some(at) = open.pop() {
        if seen.insert(at) {
            open.extend(graph.nodes[at].inputs.iter().map(|input| input.from.0 as usize));
        }
    }
    seen
}

/// Takes the rows of a sink or a view on one core.
pub(crate) trait Reader: Send + 'static {
    fn read(&mut self, batch: &DeltaBatch) -> Result<()>;
}

/// As an operator, a reader gets weights, and needs neither netting nor a thread.
struct Tap<R>(R);

impl<R: Reader> Operator for Tap<R> {
    fn on_delta(&mut self, _port: Port, batch: DeltaBatch, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        self.0.read(&batch)
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }
}

/// Puts readers in the place of the sink or view `at`, in a copy of the plan's graph. `None` if it has no
/// [result](JobPlan::result_nodes).
pub(crate) fn tap<R: Reader>(
    graph: &mut Graph,
    plan: &JobPlan,
    at: usize,
    open: impl Fn() -> R + Send + Sync + 'static,
) -> Option<()> {
    let inputs = plan.result_nodes(at)?.into_iter();
    let node = &mut graph.nodes[at];
    node.inputs = inputs.map(|from| Input { from, port: PORT_MAIN, route: Route::Local }).collect();
    node.role = Role::Operator(Arc::new(move |_| Ok(Box::new(Tap(open())))));
    Some(())
}

/// Runs `job` to its end, with progress. `plan` is where its nodes are from, and was made for `shape`.
pub(crate) fn run(session: &Session<'_>, plan: &JobPlan, shape: Shape, job: SideJob) -> Result<JobProgress> {
    // The tables of a database then share a connection and a moment. The warnings are about slots.
    drop(job.graph.link_sources());

    // The job's own state directory is in use.
    let folder = tempfile::tempdir().map_err(temporary_failed)?;
    let name = format!("{}-side", session.file.name);
    let options = RunOptions {
        memory_bytes: session.state_bytes(),
        state_directory: Some(folder.path().to_owned()),
        interval_ms: RunOptions::default().interval_ms,
        ..tiderace_runner::job_options(plan, &name, shape.cores, shape.max_parallelism)
    };

    let mut waits = Waits::default();
    let mut stall = Stall::new();
    job.run(options, |job| {
        for text in &waits.changes(&job.connectors()) {
            session.say(text);
        }

        let progress = job.progress();
        session.tick(|| format!("read {} of the sources", counted(progress.sources().map(|node| node.rows_in).sum(), "row")))?;
        stall.check(progress.nodes.iter().map(|node| node.rows_in).sum(), "the sources")
    })
}
