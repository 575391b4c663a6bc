//! A side job: some nodes of a job, run in this process over the input that the job has read up to a checkpoint.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use arrow::array::RecordBatch;

use super::StoredCheckpoint;
use super::load::states;
use crate::checkpoint::NodeState;
use crate::connect::replay::{Interrupted, gone};
use crate::connect::values::ValuesSource;
use crate::control::at_node;
use crate::error::{Diagnostic, Result};
use crate::graph::{Graph, Role, SourceSpec};
use crate::job::Job;
use crate::operators::Watermark;
use crate::options::RunOptions;
use crate::progress::JobProgress;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How far the tables of a checkpoint were read. Unlike the checkpoint, this stays readable while its job goes on.
#[derive(Default)]
pub struct StoredPositions {
    /// The state of each node on each core. Empty if the checkpoint has no record, by which its nodes are known.
    cores: Vec<Vec<NodeState>>,
}

impl StoredPositions {
    /// Does I/O.
    pub fn read(stored: &StoredCheckpoint) -> Result<Self> {
        let count = stored.record().map_or(0, |_| stored.shape().cores);
        Ok(Self { cores: (0..count).map(|core| stored.note(core).map(states)).collect::<Result<_>>()? })
    }
}

impl fmt::Debug for StoredPositions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredPositions").finish_non_exhaustive()
    }
}

/// The graph of a side job. Nodes keep their numbers.
#[derive(Debug)]
pub struct SideJob {
    /// All of its sources must end.
    pub graph: Graph,
}

impl SideJob {
    /// Runs only the nodes `needed` of a `graph` that has not been started. The others have no rows, and hold event time back.
    #[must_use]
    pub fn new(mut graph: Graph, needed: &BTreeSet<usize>) -> Self {
        for (_, node) in graph.nodes.iter_mut().enumerate().filter(|(at, _)| !needed.contains(at)) {
            let source = Interrupted::at(ValuesSource::new(RecordBatch::new_empty(node.schema.clone())), Watermark::MIN.0);
            node.role = Role::Source(SourceSpec { source, chain: None, watermark: None });
            node.inputs = Vec::new();
        }
        Self { graph }
    }

    /// Has the source `at` deliver what the table of its name had delivered at a checkpoint, which the plan `old` has written. This
    /// does I/O.
    pub fn read_again(&mut self, at: usize, StoredPositions { cores }: &StoredPositions, old: &Graph) -> Result<()> {
        let node = &mut self.graph.nodes[at];
        let Role::Source(spec) = &mut node.role else { return Err(Diagnostic::internal("only a source can be read again")) };
        let failed = |error| at_node(error, "source", &node.name);

        let from = old.nodes.iter().position(|old| old.name == node.name && matches!(old.role, Role::Source(_)));
        let from = from.filter(|_| !cores.is_empty()).ok_or_else(|| failed(gone("the checkpoint has no position for it")))?;
        let positions = Vec::from_iter(cores.iter().map(|states| states[from].position.clone()));

        let replayable = spec.source.capabilities().replayable.ok_or_else(|| failed(gone("its connector keeps none")))?;
        spec.source = Interrupted::at(replayable.until(&positions).map_err(failed)?, watermark_us(cores, old, from));
        if let Some(watermark) = &mut spec.watermark {
            watermark.idle_timeout_us = None;
        }
        Ok(())
    }

    /// Runs it to its end. `watch` is called many times a second, and ends it with an error.
    pub fn run(&self, options: RunOptions, mut watch: impl FnMut(&Job) -> Result<()>) -> Result<JobProgress> {
        let job = Job::launch(None, self.graph.clone(), RunOptions { pin: false, ..options }, None);
        while !job.is_finished() {
            std::thread::sleep(POLL_INTERVAL);
            if let Err(error) = watch(&job) {
                job.abandon();
                return Err(error);
            }
        }

        let report = job.wait().map_err(|error| job.refused_record().map_or(error.clone(), |record| record.told_with(error)))?;
        Ok(report.progress)
    }
}

/// The event time that a source has reached in a checkpoint. With an earlier one windows would close twice, and with a later one
/// lose rows.
///
/// A core whose share is idle holds nothing back, which only the nodes downstream show.
fn watermark_us(cores: &[Vec<NodeState>], graph: &Graph, source: usize) -> i64 {
    let least = |at: usize, counts: &dyn Fn(&NodeState) -> bool| {
        let states = cores.iter().map(|states| &states[at]).filter(|state| counts(state));
        states.map(|state| state.watermark_us.unwrap_or(Watermark::MIN.0)).min()
    };

    let mut downstream = BTreeSet::from([source]);
    for (at, node) in graph.nodes.iter().enumerate() {
        if node.inputs.iter().any(|input| downstream.contains(&(input.from.0 as usize))) {
            downstream.insert(at);
        }
    }

    let own = least(source, &|state| !state.position.is_empty());
    downstream.into_iter().map(|at| least(at, &|_| true)).fold(own, Option::max).unwrap_or(Watermark::MIN.0)
}
