//! Finds the undo logs of a run's writers, and applies those that no writer continues.
//!
//! A writer continues the log of an earlier run only if it gets the same keys: with the same plan, cores and workers. After a
//! rescale or an edit, any core may write a key of an old log. So those keys are reset before a row flows.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use twox_hash::XxHash3_64;

use super::log::{UndoLog, correcting_markers, log_files};
use super::{Corrector, Stamps};
use crate::checkpoint::unusable;
use crate::connect::{ChangelogMode, CoreInit, FileMirror, Ring, SinkRef};
use crate::control::at_node;
use crate::error::{Code, Diagnostic, Result};
use crate::graph::{Graph, NodeSpec, Role, SinkSpec};
use crate::ids::CoreId;

/// The writers of one sink node. Their logs are named `<target>.<table>.<columns>.<layout>.<core>`, by hashes.
#[derive(Debug)]
pub(crate) struct Writers {
    node: String,
    schema: SchemaRef,
    spec: SinkSpec,
    target: String,
    table: String,
    columns: String,
    layout: String,
    /// The checkpoint has no such table, so it may be one that was renamed.
    is_new: bool,
}

impl Writers {
    /// `None` unless the node is a sink. `layout` describes what else decides which core gets a key.
    pub(crate) fn of(node: &NodeSpec, table: &str, layout: &str, is_new: bool) -> Option<Self> {
        let Role::Sink(spec) = &node.role else { return None };
        let hash = |text: &str| format!("{:016x}", XxHash3_64::oneshot(text.as_bytes()));
        let columns: Vec<_> =
            node.schema.fields().iter().map(|field| format!("{} {}", field.name(), field.data_type())).collect();
        let routes: Vec<_> = node.inputs.iter().map(|input| &input.route).collect();

        Some(Self {
            target: hash(spec.sink.planned().target().as_deref().unwrap_or(table)),
            table: hash(table),
            columns: hash(&format!("{columns:?} {:?} {:?}", spec.key, spec.mode)),
            layout: hash(&format!("{layout} {} {routes:?}", node.name)),
            node: node.name.clone(),
            schema: node.schema.clone(),
            spec: spec.clone(),
            is_new,
        })
    }

    fn name(&self, core: CoreId) -> String {
        format!("{}.{}.{}.{}.{core}", self.target, self.table, self.columns, self.layout)
    }
}

/// Whether a sink's writers keep undo logs, unless it publishes with checkpoints.
pub(crate) fn needs_undo_log(spec: &SinkSpec) -> bool {
    let sink = spec.sink.capabilities();
    spec.mode != ChangelogMode::Append && !spec.key.is_empty() && sink.stores_by_key && sink.ring == Ring::Io
}

/// Whether any statement of a plan updates the sink's rows by key.
pub(crate) fn has_updates(graph: &Graph, sink: &SinkRef) -> bool {
    graph.nodes.iter().any(|node| matches!(&node.role, Role::Sink(spec) if Arc::ptr_eq(&spec.sink, sink) && needs_undo_log(spec)))
}

/// The undo logs of one worker's run.
#[derive(Debug)]
pub(crate) struct UndoLogs {
    /// Its own folder, then those of volumes that the job no longer uses.
    pub folders: Vec<PathBuf>,
    pub stamps: Arc<Stamps>,
    pub mirror: Option<Arc<dyn FileMirror>>,
    pub run: u64,
    /// The checkpoint that it resumes from.
    pub version: u64,
    /// The cores of the job.
    pub cores: usize,
    /// For each sink node.
    pub writers: Vec<Writers>,
}

/// A log with keys to correct, which no writer of this run continues.
#[derive(Clone, Debug)]
pub(crate) struct Inherited {
    folder: PathBuf,
    name: String,
    core: CoreId,
    /// The sink node that can write its rows.
    sink: usize,
}

impl UndoLogs {
    /// The log of a sink node's writer.
    pub(crate) fn of_writer(&self, sink: usize, core: CoreId) -> UndoLog {
        UndoLog::new(self.folders[0].clone(), self.writers[sink].name(core), self.run, self.version)
            .with_mirror(self.mirror.clone())
    }

    /// The first sink node that keeps a log, given which ones publish with checkpoints.
    pub(crate) fn first_user(&self, committed: &[bool]) -> Option<&str> {
        let mut all = self.writers.iter().zip(committed);
        all.find(|(writers, is_committed)| !**is_committed && needs_undo_log(&writers.spec)).map(|(writers, _)| &*writers.node)
    }

    /// Changes nothing. Refuses a plan that writes to a log's target, but cannot write its rows. The log of a target that the
    /// job no longer writes to is ignored: no replay will contradict its rows.
    pub(crate) fn inherited(&self) -> Result<Vec<Inherited>> {
        let mut inherited = Vec::new();
        for (at, folder) in self.folders.iter().enumerate() {
            let files = log_files(folder).map_err(|error| unusable(folder, &error))?;
            for name in files.into_iter().map(|file| file.writer).collect::<BTreeSet<_>>() {
                let [target, table, columns, _, core] = name.split('.').collect::<Vec<_>>()[..] else { continue };
                let Ok(core) = core.parse().map(CoreId) else { continue };
                let is_continued = at == 0 && self.writers.iter().any(|writers| writers.name(core) == name);
                if is_continued || UndoLog::new(folder.clone(), name.clone(), self.run, self.version).records()?.is_empty() {
                    continue;
                }

                let same_table = self.writers.iter().find(|writers| writers.target == target && writers.table == table);
                let fits = |writers: &Writers| {
                    let is_heir = if same_table.is_some() { writers.table == table } else { writers.is_new };
                    is_heir && writers.target == target && writers.columns == columns
                };
                match (self.writers.iter().position(fits), same_table) {
                    (Some(sink), _) => inherited.push(Inherited { folder: folder.clone(), name, core, sink }),
                    (None, Some(writers)) => {
                        return Err(uncorrected(&writers.node, "its columns, key or kinds of change differ"));
                    }
                    (None, None) => {}
                }
            }
        }

        Ok(inherited)
    }

    /// Refuses inherited logs of sinks that now publish with checkpoints: their corrections would not be written at once.
    pub(crate) fn check(&self, inherited: &[Inherited], committed: &[bool]) -> Result<()> {
        let log = inherited.iter().find(|log| committed[log.sink]);
        log.map_or(Ok(()), |log| Err(uncorrected(&self.writers[log.sink].node, "it now delivers exactly once")))
    }

    /// Resets the logs' keys to their rows at the checkpoint, and removes the logs. Call it when earlier runs are fenced.
    pub(crate) fn apply(&self, mut inherited: Vec<Inherited>) -> Result<()> {
        // A foreign key may block one table until another is reset.
        loop {
            let before = inherited.len();
            let mut failure = None;
            inherited.retain(|log| self.apply_one(log).map_err(|error| failure = Some(error)).is_err());
            match failure {
                None => return Ok(()),
                Some(failure) if inherited.len() == before => return Err(failure),
                Some(_) => {}
            }
        }
    }

    fn apply_one(&self, Inherited { folder, name, core, sink }: &Inherited) -> Result<()> {
        let Writers { node, schema, spec, .. } = &self.writers[*sink];
        let log = UndoLog::new(folder.clone(), name.clone(), self.run, self.version);
        // As the old core, since a writer may choose partitions by it.
        let init = CoreInit { core: *core, cores: self.cores.max(usize::from(core.0) + 1) };
        let writer = spec.sink.planned().open(init, schema.clone(), spec.mode);
        let reset = writer.and_then(|mut writer| Corrector::reset(log, schema.clone(), spec.mode, &spec.key, &mut *writer));
        reset.map_err(|failure| at_node(failure, "sink", node))
    }

    /// Removes the logs of earlier runs. Call it when this run has a checkpoint; what remains is removed by a later one.
    pub(crate) fn remove_earlier(&self) {
        let logs = log_files(&self.folders[0]).unwrap_or_default().into_iter().map(|file| (file.path, file.run));
        for (path, _) in logs.chain(correcting_markers(&self.folders[0])).filter(|(_, run)| *run != self.run) {
            if let Err(error) = std::fs::remove_file(&path) {
                tracing::warn!(file = %path.display(), %error, "cannot remove an old undo log");
            }
        }
    }
}

fn uncorrected(node: &str, because: &str) -> Diagnostic {
    let message = format!("sink `{node}` has written rows since the last checkpoint, and cannot correct them: {because}");
    Diagnostic::new(Code::CheckpointMismatch, message)
        .hint("resume once with the SQL of the last run and stop the job, which corrects them; then make the change")
}
