//! Makes backfills from state: the current rows of a stateful node, passed through stateless ones, in a file for each core.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use tiderace_storage::{Shard, ShardOptions, TableId};

use super::load::{CoreImage, open_state};
use super::replay::Replayed;
use super::{Backfill, Migration, Origin, Scratch, StoredCheckpoint, Target};
use crate::batch::DeltaBatch;
use crate::checkpoint::core_state::CoreState;
use crate::checkpoint::{Start, unusable};
use crate::control::at_node;
use crate::cores::backfill::{BackfillReader, encode_frame};
use crate::cores::make_operators;
use crate::error::{Diagnostic, Result};
use crate::exchange::scatter::{Scatter, Scattered, VnodeMap, gather};
use crate::graph::{Graph, Role, Route};
use crate::ids::{CoreId, Epoch};
use crate::key::{KeyCodec, Keys};
use crate::operators::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Progress, RowAccounts, Watermark};
use crate::state::{TableIds, copy_table};

/// Names the spill folder of the gathered tables.
const GATHERED_FOLDER: CoreId = CoreId(u16::MAX - 2);

/// Writes the backfill files of a start.
pub(super) struct BackfillWriter<'a> {
    target: &'a Target,
    owners: VnodeMap,
    /// For each worker, the folder that gets the files of its cores.
    folders: Vec<PathBuf>,
    files: HashMap<PathBuf, BufWriter<File>>,
    /// The tables that a snapshot needs from all cores, and which core's table each part was.
    gathered: Option<(CoreState, HashSet<(CoreId, TableId)>)>,
    /// Gets the rows instead of the files, with the node that they are for.
    reader: Option<Box<dyn FnMut(usize, &DeltaBatch) -> Result<()> + 'a>>,
}

impl StoredCheckpoint {
    /// Passes the current rows of each of the nodes `sinks` to `emit`, with that node. `graph` is the plan that wrote the
    /// checkpoint, and its state must list those rows.
    #[doc(hidden)]
    pub fn list_rows(
        &self,
        graph: &Graph,
        scratch: &Scratch,
        sinks: &[usize],
        emit: impl FnMut(usize, &DeltaBatch) -> Result<()>,
    ) -> Result<()> {
        let target = Target::of_process(self.directory(), self.shape(), "", scratch.clone());
        let owners = VnodeMap::new(self.checkpoint().owners.clone(), self.shape().cores);
        let mut writer = BackfillWriter { reader: Some(Box::new(emit)), ..BackfillWriter::new(&target, owners) };
        let origins = Vec::from_iter((0..graph.nodes.len()).map(Origin::Kept));
        for core in 0..self.shape().cores {
            let mut image = CoreImage::load(self, core, graph, scratch, 2)?;
            for node in sinks {
                writer.add_insertions(&Backfill::Insert { node: *node, input: 0 }, &mut image, graph, &origins)?;
            }
        }

        Ok(())
    }
}

/// The input of a node that a file's rows are for.
#[derive(Clone, Copy)]
struct NodeInput {
    node: usize,
    input: usize,
}

/// What happens to rows on their way from a snapshot to a file.
enum BackfillStep<'a> {
    Route(&'a Route),
    Operator(Box<dyn Operator>, Box<RowAccounts>),
    Columns(&'a [Option<usize>], &'a SchemaRef),
    Negate,
}

impl BackfillStep<'_> {
    /// The running job would not know of a row that is withheld here.
    fn check_complete(&self) -> Result<()> {
        let Self::Operator(operator, accounts) = self else { return Ok(()) };
        let Some((_, code)) = operator.withheld_rows() else { return Ok(()) };
        let message = format!("{} in a stored row that the edit needs ({})", code.title().to_lowercase(), accounts.node);
        Err(Diagnostic::new(code, message)
            .hint("guard the expression, as with nullif or TRY_CAST, or repeat the edit when the row has changed"))
    }
}

impl<'a> BackfillWriter<'a> {
    pub fn new(target: &'a Target, owners: VnodeMap) -> Self {
        Self { target, owners, folders: Vec::new(), files: HashMap::new(), gathered: None, reader: None }
    }

    /// Writes to these `folders` from now on, one for each worker.
    pub fn write_to(&mut self, folders: Vec<PathBuf>) {
        self.folders = folders;
    }

    /// Adds the files that another worker has written to `folder` for a core.
    pub fn append(&mut self, folder: &Path, core: usize, backfills: &[Backfill]) -> Result<()> {
        for (node, input) in BTreeSet::from_iter(backfills.iter().map(Backfill::target)) {
            let path = folder.join(Start::backfill_name(CoreId(core as u16), node, input));
            match File::open(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                file => {
                    let own = self.file(core, NodeInput { node, input })?.1;
                    file.and_then(|mut file| io::copy(&mut file, own)).map_err(|error| unusable(&path, &error))?;
                }
            }
        }

        Ok(())
    }

    /// Copies this core's part of the other nodes' tables that the snapshot of node `at` reads. Returns whether it reads any.
    pub fn gather_sources(&mut self, core: &mut CoreImage, graph: &Graph, at: usize) -> Result<bool> {
        let sources = core.placed(graph, at)?.and_then(|operator| Some(operator.state()?.snapshot_sources())).unwrap_or_default();
        if sources.is_empty() {
            return Ok(false);
        }

        let (state, copied) = match &mut self.gathered {
            Some(gathered) => gathered,
            empty => empty.insert((open_state(&self.target.scratch, self.owners.cores() + 2, GATHERED_FOLDER)?, HashSet::new())),
        };
        for table in Vec::from_iter(core.state.shard.table_bytes().map(|(table, _)| table)) {
            if sources.contains(&TableIds::node_of(table)) && copied.insert((core.id, table)) {
                copy_table(&mut core.state.shard, table, &mut state.shard, table)?;
            }
        }

        Ok(true)
    }

    /// Call it between retractions and insertions, whose plans number their tables differently.
    pub fn drop_gathered(&mut self) {
        self.gathered = None;
    }

    /// Adds a stored core's part of a [`Backfill::Retract`] or a [`Backfill::Copy`].
    pub fn add_stored_rows(&mut self, backfill: &Backfill, core: &mut CoreImage, old: &Graph, new: &Graph) -> Result<()> {
        let Some(first) = backfill.stored_source() else { return Ok(()) };
        let (node, input) = backfill.target();
        let edge = &new.nodes[node].inputs[input];
        let schema = &new.nodes[edge.from.0 as usize].schema;

        let mut steps = Vec::new();
        match backfill {
            Backfill::Retract { path, columns, route, .. } => {
                for at in &path[1..] {
                    steps.extend(operator_step(old, *at, core)?);
                }
                steps.extend([BackfillStep::Columns(columns, schema), BackfillStep::Negate, BackfillStep::Route(route)]);
            }
            Backfill::Copy { columns, .. } => {
                steps.extend([BackfillStep::Columns(columns, schema), BackfillStep::Route(&edge.route)])
            }
            Backfill::Insert { .. } | Backfill::Listed { .. } | Backfill::Replayed { .. } => {}
        }

        // The stored core may be gone, and rows that aren't routed can go to any.
        let place = usize::from(core.id.0) % self.owners.cores();
        self.add_snapshot(core, old, first, place, &mut steps, NodeInput { node, input })
    }

    /// Adds the part of a [`Backfill::Replayed`] that a core of the side job has made.
    pub fn add_replayed_rows(&mut self, backfill: &Backfill, replayed: &Replayed, core: usize) -> Result<()> {
        let Backfill::Replayed { node, route } = backfill else { return Ok(()) };
        let mut rows = BackfillReader::open(&[(PORT_MAIN, replayed.rows_file(*node, core))])?;
        while let Some((_, batch)) = rows.read()? {
            self.pass(&mut [BackfillStep::Route(route)], core, batch, NodeInput { node: *node, input: 0 })?;
        }
        Ok(())
    }

    /// Adds a new core's part of a [`Backfill::Insert`] or a [`Backfill::Listed`].
    pub fn add_insertions(&mut self, backfill: &Backfill, core: &mut CoreImage, graph: &Graph, origins: &[Origin]) -> Result<()> {
        let listers = match backfill {
            Backfill::Insert { .. } => &BTreeMap::new(),
            Backfill::Listed { listers, .. } => listers,
            Backfill::Copy { .. } | Backfill::Retract { .. } | Backfill::Replayed { .. } => return Ok(()),
        };
        let (node, input) = backfill.target();

        // Each path lists edges as their reader and its input, from the backfill's node upstream.
        let mut paths = vec![vec![(node, input)]];
        while let Some(path) = paths.pop() {
            let (reader, edge) = path[path.len() - 1];
            let from = graph.nodes[reader].inputs[edge].from.0 as usize;
            let from = listers.get(&from).copied().unwrap_or(from);
            let is_stateless = match core.placed(graph, from)? {
                Some(operator) => operator.only_consolidates() || !operator.has_snapshot() && operator.tables().is_none(),
                None => matches!(graph.nodes[from].role, Role::Union),
            };
            if is_stateless {
                paths.extend((0..graph.nodes[from].inputs.len()).map(|edge| [&path[..], &[(from, edge)]].concat()));
                continue;
            }

            // Its rows will come through the edge.
            if matches!(origins[from], Origin::Empty) {
                continue;
            }

            let mut steps = Vec::new();
            if self.gather_sources(core, graph, from)? {
                steps.push(BackfillStep::Route(&graph.nodes[from].inputs[0].route));
            }

            for (reader, edge) in path.into_iter().rev() {
                steps.push(BackfillStep::Route(&graph.nodes[reader].inputs[edge].route));
                if reader != node && !core.placed(graph, reader)?.is_some_and(|operator| operator.only_consolidates()) {
                    steps.extend(operator_step(graph, reader, core)?);
                }
            }

            self.add_snapshot(core, graph, from, usize::from(core.id.0), &mut steps, NodeInput { node, input })?;
            for step in &steps {
                step.check_complete()?;
            }
        }

        Ok(())
    }

    pub fn flush(&mut self) -> Result<()> {
        self.files.iter_mut().try_for_each(|(path, file)| file.flush().map_err(|error| unusable(path, &error)))
    }

    /// Passes the rows of node `at` through `steps`, beginning on the new core `place`.
    fn add_snapshot(
        &mut self,
        core: &mut CoreImage,
        graph: &Graph,
        at: usize,
        place: usize,
        steps: &mut [BackfillStep<'_>],
        to: NodeInput,
    ) -> Result<()> {
        let name = &graph.nodes[at].name;
        let mut operator = core.opened(graph, at)?.filter(|operator| operator.has_snapshot());
        let operator = operator.as_mut().ok_or_else(|| Diagnostic::internal(format!("`{name}` has no rows for a backfill")))?;
        let is_gathered = self.gather_sources(core, graph, at)?;
        if is_gathered && usize::from(core.id.0) + 1 < core.owners.cores() {
            return Ok(());
        }

        let mut gathered = self.gathered.take();
        let state = gathered.as_mut().filter(|_| is_gathered).map_or(&mut core.state, |(state, _)| state);
        let passed = operator.snapshot(&mut state.shard, &mut |batch| self.pass(steps, place, batch, to));
        self.gathered = gathered;
        passed.map_err(|failure| at_node(failure, "operator", name))
    }

    fn pass(&mut self, steps: &mut [BackfillStep<'_>], core: usize, batch: DeltaBatch, to: NodeInput) -> Result<()> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let Some((step, rest)) = steps.split_first_mut() else { return self.write(core, &batch, to) };

        let failed = |error: ArrowError| Diagnostic::internal(format!("cannot make a backfill: {error}"));
        match step {
            BackfillStep::Route(Route::Local) => self.pass(rest, core, batch, to),
            BackfillStep::Route(Route::Single) => self.pass(rest, 0, batch, to),
            BackfillStep::Route(Route::Hash(columns)) => {
                let mut keys = Keys::default();
                KeyCodec::new(&batch.rows.schema(), columns)?.encode(&batch.rows, &mut keys)?;
                match Scatter::default().group(&keys.hashes, &self.owners) {
                    Scattered::Whole(core) => self.pass(rest, core, batch, to),
                    Scattered::Parts(rows, starts) => (0..self.owners.cores()).try_for_each(|core| {
                        self.pass(rest, core, gather(&batch, &rows, starts[core], starts[core + 1]).map_err(failed)?, to)
                    }),
                }
            }
            BackfillStep::Negate => self.pass(rest, core, DeltaBatch::new(batch.rows, batch.weights.negated()), to),
            BackfillStep::Columns(columns, schema) => {
                let rows = with_columns(&batch.rows, columns, schema).map_err(failed)?;
                self.pass(rest, core, DeltaBatch::new(rows, batch.weights), to)
            }
            BackfillStep::Operator(operator, accounts) => {
                run_epoch(&mut **operator, accounts, batch, &mut |batch| self.pass(rest, core, batch, to))
            }
        }
    }

    fn write(&mut self, core: usize, batch: &DeltaBatch, to: NodeInput) -> Result<()> {
        if let Some(reader) = &mut self.reader {
            return reader(to.node, batch);
        }
        let (path, file) = self.file(core, to)?;
        file.write_all(&encode_frame(batch)?).map_err(|error| unusable(&path, &error))
    }

    fn file(&mut self, core: usize, to: NodeInput) -> Result<(PathBuf, &mut BufWriter<File>)> {
        let folder = &self.folders[self.target.shape.worker_of(core)];
        let path = folder.join(Start::backfill_name(CoreId(core as u16), to.node, to.input));
        let file = match self.files.entry(path.clone()) {
            Entry::Occupied(open) => open.into_mut(),
            Entry::Vacant(new) => {
                let file = fs::create_dir_all(folder).and_then(|()| File::create(&path));
                new.insert(BufWriter::new(file.map_err(|error| unusable(&path, &error))?))
            }
        };
        Ok((path, file))
    }
}

/// Whether the rows of some backfill may come from the tables of all cores together.
pub(super) fn may_read_all_cores(migration: &Migration, graph: &Graph) -> Result<bool> {
    for graph in migration.old.iter().chain([graph]).filter(|_| !migration.backfills.is_empty()) {
        let (operators, _) = make_operators(graph, CoreId(0))?;
        if operators.iter().flatten().filter_map(|operator| operator.state()).any(|state| !state.snapshot_sources().is_empty()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The step of a stateless node; a union has none.
fn operator_step(graph: &Graph, at: usize, core: &CoreImage) -> Result<Option<BackfillStep<'static>>> {
    let node = &graph.nodes[at];
    let accounts = Box::new(RowAccounts { policy: node.policy, node: node.name.clone(), ..RowAccounts::default() });
    Ok(core.placed(graph, at)?.map(|operator| BackfillStep::Operator(operator, accounts)))
}

/// Gives a stateless operator one batch and a mark, so that it holds nothing back.
fn run_epoch(
    operator: &mut dyn Operator,
    rows: &mut RowAccounts,
    mut batch: DeltaBatch,
    emit: &mut dyn FnMut(DeltaBatch) -> Result<()>,
) -> Result<()> {
    let mut shard = Shard::new(ShardOptions { budget_bytes: usize::MAX });
    let epoch = Epoch(1);
    let watermark = Watermark::MIN;
    let mut cx = OpCx { shard: &mut shard, core: CoreId(0), epoch, watermark, time_us: 0, may_wait: false, rows };
    let mark = EpochMark { epoch, time_us: 0, watermark, last: false };
    for is_mark in [false, true] {
        let mut progress = Progress::More;
        while progress != Progress::Done {
            let mut out = Output::default();
            progress = match is_mark {
                false => operator.on_part(PORT_MAIN, &mut batch, &mut cx, &mut out)?,
                true => operator.on_mark(&mark, &mut cx, &mut out)?,
            };
            // These rows were rejected, and reported, when they first passed.
            cx.rows.dead_letters.clear();
            for (_, batch) in out.batches.into_iter().filter(|(port, _)| *port == PORT_MAIN) {
                emit(batch)?;
            }
        }
    }

    Ok(())
}

/// `rows` in the types of `schema`. `columns` is that of [`Backfill::Retract`].
fn with_columns(rows: &RecordBatch, columns: &[Option<usize>], schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
    let mut fields = Vec::<Field>::new();
    let mut arrays = Vec::<ArrayRef>::new();
    for (at, field) in schema.fields().iter().enumerate() {
        let array = match columns.get(at).copied().unwrap_or(Some(at)) {
            Some(old) => cast(rows.column(old), field.data_type())?,
            None => new_null_array(field.data_type(), rows.num_rows()),
        };
        fields.push(Field::clone(field).with_nullable(field.is_nullable() || array.null_count() > 0));
        arrays.push(array);
    }

    let schema = Schema::new_with_metadata(fields, schema.metadata().clone());
    RecordBatch::try_new_with_options(schema.into(), arrays, &RecordBatchOptions::new().with_row_count(Some(rows.num_rows())))
}
