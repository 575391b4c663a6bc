//! Two connectors for tables of integers. `ledger` publishes what was prepared when it is committed, like a database with
//! two-phase commit. `store` keeps the last row of each key as soon as it is written.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use arrow::array::AsArray;
use arrow::datatypes::{Int64Type, SchemaRef};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::ids::Epoch;
use tiderace_connect::connect::offline::{OfflineOutbox, OpenWriter};
use tiderace_connect::connect::outbox::Outbox;
use tiderace_connect::connect::{
    ChangelogMode, Changes, CommitRecovery, ConnectorSpec, CoreInit, JobRun, PlannedSink, RowKind, RunCheckpoints,
    SinkCapabilities, SinkRef, SinkWriter, TableSpec, TwoPhaseCommit,
};

use crate::machine::{process, scheduler};
use crate::trace::{self, Promise};

pub const LEDGER: ConnectorSpec = ConnectorSpec {
    name: "ledger",
    doc: "A simulated target with transactions",
    options: &[],
    takes_format: false,
    takes_partitions: false,
    source: None,
    sink: Some(|table| plan(table, true)),
    metadata: &[],
};
pub const STORE: ConnectorSpec =
    ConnectorSpec { name: "store", doc: "A simulated key-value store", sink: Some(|table| plan(table, false)), ..LEDGER };

/// How often a call that waits for its target checks for an abort, µs.
const RETRY_US: u64 = 20_000;
const ALIAS_BYTES: usize = 4096;

pub type Row = Vec<Option<i64>>;
/// Rows with their weights, none of which is zero.
pub type Rows = BTreeMap<Row, i64>;

static SERVER: Mutex<Server> = Mutex::new(Server {
    tables: BTreeMap::new(),
    pieces: 0,
    padding_bytes: 0,
    down_until_us: 0,
    loses_next_reply: false,
    has_outboxes: false,
});

/// The server of all targets.
pub struct Server {
    pub tables: BTreeMap<String, Table>,
    /// How many pieces were prepared.
    pieces: u64,
    /// The next piece gets more names, of this total length, as if it were split into many files.
    pub padding_bytes: usize,
    pub down_until_us: u64,
    /// The next commit or write takes effect, but its caller gets an error.
    pub loses_next_reply: bool,
    /// Sinks need the server to begin, and may start offline. A ledger knows its commits by their version, and notes them in an
    /// outbox.
    pub has_outboxes: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    pub rows: Rows,
    /// By name, each with its worker and run.
    prepared: BTreeMap<String, ((usize, u64), Rows)>,
    /// Each with the version under which it was.
    committed: BTreeMap<String, u64>,
    /// The newest checkpoint that has rows here.
    version: u64,
}

pub fn server() -> MutexGuard<'static, Server> {
    SERVER.lock().unwrap()
}

pub fn add(rows: &mut Rows, row: Row, weight: i64) {
    let sum = rows.remove(&row).unwrap_or(0) + weight;
    if sum != 0 {
        rows.insert(row, sum);
    }
}

fn without_aliases(pieces: &[String]) -> BTreeSet<&str> {
    let own = pieces.chunks(1).filter(|piece| Outbox::records(piece) == 0);
    own.filter_map(|piece| piece[0].split(' ').next()).collect()
}

fn plan(table: &TableSpec<'_>, is_transactional: bool) -> Result<SinkRef> {
    let has_outbox = server().has_outboxes;
    Ok(Arc::new(ModelSink { table: table.name.to_owned(), is_transactional, has_outbox, ..ModelSink::default() }))
}

#[derive(Clone, Debug, Default)]
struct ModelSink {
    table: String,
    is_transactional: bool,
    /// See [`Server::has_outboxes`].
    has_outbox: bool,
    run: Arc<OnceLock<JobRun>>,
    run_number: Arc<OnceLock<u64>>,
    /// The pieces of earlier runs that this one commits while rows flow.
    deferred: Arc<Mutex<BTreeSet<String>>>,
}

impl ModelSink {
    fn run(&self) -> &JobRun {
        self.run.get().unwrap()
    }

    fn writer(&self) -> (usize, u64) {
        (self.run().worker(), *self.run_number.get().unwrap())
    }

    fn outbox(&self) -> Result<Option<Outbox>> {
        let checkpoints = self.run().checkpoints.as_ref().filter(|_| self.has_outbox);
        checkpoints.map(|checkpoints| Outbox::open(&checkpoints.folder)).transpose()
    }

    fn with_table<T>(&self, access: impl FnOnce(&mut Table) -> T) -> T {
        access(server().tables.entry(self.table.clone()).or_default())
    }

    /// Changes the table once the server is up.
    fn request(&self, what: &str, change: impl FnOnce(&mut Table)) -> Result<()> {
        let unavailable = |because| Err(Diagnostic::new(Code::SinkUnavailable, because));
        while server().down_until_us > scheduler::now_us() {
            if self.run().is_aborted() {
                return unavailable("the server is down");
            }
            trace::count("waits for a target");
            scheduler::sleep(RETRY_US);
        }

        trace::effect(format_args!("{what} in {}", self.table));
        self.with_table(change);
        if std::mem::take(&mut server().loses_next_reply) {
            trace::count("lost replies");
            process::note_fault();
            return unavailable("the connection was reset");
        }

        Ok(())
    }
}

impl PlannedSink for ModelSink {
    fn target(&self) -> Option<String> {
        Some(format!("table '{}'", self.table))
    }

    fn accepts(&self, mode: ChangelogMode) -> bool {
        mode != if self.is_transactional { ChangelogMode::Upsert } else { ChangelogMode::Retract }
    }

    fn declare<'a>(&'a self, capabilities: &mut SinkCapabilities<'a>) {
        capabilities.supports_workers = true;
        capabilities.stores_by_key = !self.is_transactional;
        capabilities.may_start_offline = self.has_outbox;
        if self.is_transactional {
            capabilities.offline_outbox = self.has_outbox.then_some(self);
            capabilities.two_phase_commit = Some(self);
            capabilities.commit_recovery = Some(self);
        }
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        if self.has_outbox && server().down_until_us > scheduler::now_us() {
            return Err(Diagnostic::new(Code::SinkUnavailable, "the server is down"));
        }
        self.run.get_or_init(|| run.clone());
        Ok(())
    }

    fn open(&self, _init: CoreInit, _schema: SchemaRef, _mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(Writer { sink: self.clone(), unprepared: Rows::new() }))
    }
}

impl OfflineOutbox for ModelSink {
    fn offline_writers(&self, run: &JobRun) -> Result<Option<OpenWriter>> {
        trace::count("offline outboxes");
        self.run.get_or_init(|| run.clone());
        self.run_number.get_or_init(|| run.generation().unwrap().run);
        let sink = self.clone();
        Ok(Some(Box::new(move |init, schema, mode| sink.open(init, schema, mode))))
    }
}

impl TwoPhaseCommit for ModelSink {
    fn begin_checkpoints(&self, _job: &str, run: u64) -> Result<bool> {
        self.run_number.get_or_init(|| run);
        Ok(true)
    }

    fn commit(&self, version: u64, pieces: &[String]) -> Result<()> {
        let outbox = self.outbox()?;
        if outbox.is_some() && pieces.is_empty() {
            return Ok(());
        }

        let names = without_aliases(pieces);
        self.request(&format!("commit {names:?}"), |table| {
            for piece in names {
                match table.committed.insert(piece.to_owned(), version) {
                    Some(first) if self.has_outbox && first != version => {
                        trace::fail(Promise::ExactRows, format!("piece {piece} is committed as {first} and as {version}"));
                    }
                    Some(_) => continue,
                    None => {}
                }

                let Some((_, rows)) = table.prepared.remove(piece) else {
                    trace::fail(Promise::ExactRows, format!("piece {piece} of {} is committed after its removal", self.table));
                };
                for (row, weight) in rows {
                    add(&mut table.rows, row, weight);
                }
                table.version = table.version.max(version);
            }
        })?;
        outbox.map_or(Ok(()), |outbox| outbox.note_sent(version, pieces))
    }

    fn defers_commit(&self, _version: u64, pieces: &[String]) -> Result<bool> {
        let pieces = without_aliases(pieces);
        let is_committed = self.with_table(|table| pieces.iter().any(|piece| table.committed.contains_key(*piece)));
        let has_deferred = !self.deferred.lock().unwrap().is_empty();
        if self.has_outbox || !has_deferred && (is_committed || scheduler::random(|random| random.one_in(2))) {
            return Ok(false);
        }

        trace::count("deferred commits");
        self.deferred.lock().unwrap().extend(pieces.into_iter().map(str::to_owned));
        Ok(true)
    }

    fn remove_uncommitted(&self) -> Result<()> {
        // A worker that was taken over may still be running.
        let (worker, run) = self.writer();
        let deferred = self.deferred.lock().unwrap().clone();
        self.request("remove uncommitted pieces", |table| {
            table.prepared.retain(|name, (by, _)| by.0 != worker || by.1 > run || deferred.contains(name));
        })
    }
}

impl CommitRecovery for ModelSink {
    fn published_version(&self, _run: &JobRun) -> Result<Option<u64>> {
        Ok(Some(self.with_table(|table| table.version)))
    }

    fn commit_earlier(&self, earlier: &RunCheckpoints, pieces: &[String]) -> Result<()> {
        self.commit(earlier.version, pieces)
    }
}

struct Writer {
    sink: ModelSink,
    unprepared: Rows,
}

impl SinkWriter for Writer {
    fn write(&mut self, _epoch: Epoch, Changes { rows, kinds }: &Changes) -> Result<()> {
        let columns: Vec<Row> = rows.columns().iter().map(|column| column.as_primitive::<Int64Type>().iter().collect()).collect();
        let changes = (0..rows.num_rows()).map(|at| {
            let is_added = kinds.as_ref().is_none_or(|kinds| matches!(kinds[at], RowKind::Insert | RowKind::UpdateAfter));
            (columns.iter().map(|column| column[at]).collect::<Row>(), is_added)
        });
        if self.sink.is_transactional {
            for (row, is_added) in changes {
                add(&mut self.unprepared, row, if is_added { 1 } else { -1 });
            }
            return Ok(());
        }

        self.sink.request(&format!("write {} rows", rows.num_rows()), |table| {
            for (row, is_added) in changes {
                // The first column is the key.
                table.rows.retain(|other, _| other[0] != row[0]);
                table.rows.extend(is_added.then_some((row, 1)));
            }
        })
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        if self.unprepared.is_empty() {
            return Ok(Vec::new());
        }

        let name = {
            let mut server = server();
            server.pieces += 1;
            server.pieces.to_string()
        };
        trace::effect(format_args!("prepare piece {name} of {}", self.sink.table));

        let piece = (self.sink.writer(), std::mem::take(&mut self.unprepared));
        self.sink.with_table(|table| table.prepared.insert(name.clone(), piece));
        let aliases = std::mem::take(&mut server().padding_bytes).div_ceil(ALIAS_BYTES);
        let mut pieces = Vec::from_iter((0..aliases).map(|nth| format!("{name} {nth:ALIAS_BYTES$}")).chain([name.clone()]));

        if let Some(outbox) = self.sink.outbox()? {
            let mut file = outbox.writer();
            file.append(&[name.as_bytes()])?;
            pieces.extend(file.prepare()?);
        }
        Ok(pieces)
    }

    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}
