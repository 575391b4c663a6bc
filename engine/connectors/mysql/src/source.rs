//! The planned source. A log is totally ordered, so one core reads it, and one capture serves all tables of a server.

use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, OnceLock};

use arrow::datatypes::SchemaRef;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::copy::{TableState, Tracker};
use tiderace_connect::connect::{
    AnySource, CheckpointListener, ConnectorStatus, CoreInit, IdentifiedServer, JobRun, LinkedSource, NoRows, PlannedSource,
    Position, Resumable, SourceCapabilities, SourceReader, SourceRef, TableSpec,
};
use tiderace_connect::connection::capture::{CaptureReader, DELIVERIES_MAX};

use crate::capture::{Capture, Table};
use crate::client::Connection;
use crate::offset::{LogOffset, TableOffset};
use crate::options::{Settings, Start};
use crate::reader::{Member, Session};

pub fn plan(table: &TableSpec<'_>) -> Result<SourceRef> {
    Ok(Arc::new(MysqlSource { settings: Arc::new(Settings::read(table)?), member: OnceLock::new() }))
}

struct MysqlSource {
    settings: Arc<Settings>,
    /// Its group, and its place there.
    member: OnceLock<(Arc<Group>, usize)>,
}

/// The sources that share a capture.
#[derive(Default)]
struct Group {
    size: usize,
    /// The index of its first source among all of the job's.
    id: usize,
    run: Mutex<Run>,
}

#[derive(Default)]
struct Run {
    job: JobRun,
    session: Arc<Session>,
    /// The tables whose readers are open, with their places. The capture starts when all are.
    opened: Vec<(usize, (Table, Option<LogOffset>))>,
}

impl std::fmt::Debug for MysqlSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.settings.fmt(f)
    }
}

impl MysqlSource {
    /// A source that was never linked has a group to itself.
    fn member(&self) -> &(Arc<Group>, usize) {
        self.member.get_or_init(|| (Arc::new(Group { size: 1, ..Group::default() }), 0))
    }

    fn can_share(&self, other: &Self) -> bool {
        let own = &self.settings;
        let other = &other.settings;
        own.server == other.server && own.start == other.start && !own.is_aligned && !other.is_aligned
    }
}

impl IdentifiedServer for MysqlSource {
    fn server_id(&self) -> Result<String> {
        let server = &self.settings.server;
        let row = Connection::open(server, &Arc::default()).and_then(|mut connection| connection.row("SELECT @@server_uuid"));
        row.map(|[id]| id).map_err(|fault| fault.diagnose(server))
    }
}

impl PlannedSource for MysqlSource {
    fn schema(&self) -> SchemaRef {
        self.settings.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.is_bounded = self.settings.start == Start::Snapshot;
        capabilities.is_append_only = capabilities.is_bounded && !self.settings.is_upsert || self.settings.is_keyless_copy();
        capabilities.supports_workers = true;
        capabilities.has_transactions = true;
        capabilities.begins_with_snapshot = self.settings.start == Start::Initial;
        capabilities.can_drop_read_ahead = true;
        capabilities.resumable = Some(self);
        capabilities.checkpoint_listener = Some(self);
        capabilities.linked = Some(self);
        capabilities.server = Some(self);
        capabilities.log_progress = (!capabilities.is_bounded).then_some(&self.settings.progress);
        capabilities.copied_table = self.settings.copied.as_ref();
        capabilities.last_change_counts =
            capabilities.copied_table.is_some_and(|table| table.options.is_stateless || !self.settings.is_upsert);
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        *lock(&self.member().0.run) = Run { job: run.without_sinks(), ..Run::default() };
        Ok(())
    }

    fn status(&self) -> ConnectorStatus {
        let (group, place) = self.member();
        if *place != 0 {
            return ConnectorStatus::default();
        }
        let session = &lock(&group.run).session;
        ConnectorStatus { behind: session.lag.transactions(), ..session.monitor.waiting.status() }
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        self.reopen(init, &Position::new())
    }

    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        if init.core.0 != 0 {
            return Ok(Box::new(NoRows));
        }
        let (group, place) = self.member();
        let (sender, deliveries) = sync_channel(DELIVERIES_MAX);
        let offset = TableOffset::read(position)?.unwrap_or_default();
        let log = LogOffset::read(position)?;
        let mut run = lock(&group.run);
        let tracker = self.settings.copied.as_ref().map(|table| table.track(position, offset.is_complete()));
        let entries = Vec::from_iter(tracker.iter().map(Tracker::entry).chain([offset.entry()]));
        let mut capture = None;
        if run.opened.is_empty() {
            run.session = Arc::default();
        }
        run.opened.push((*place, (Table::new(&self.settings, offset, tracker, sender)?, log)));
        if run.opened.len() == group.size {
            run.opened.sort_by_key(|(place, _)| *place);
            let tables = run.opened.drain(..).map(|(_, table)| table).collect();
            let cores = run.job.local_cores().len();
            let bytes_max = run.job.buffer_bytes / (DELIVERIES_MAX + 2);
            capture = Some(Capture::new(tables, bytes_max, cores, run.session.monitor.clone(), run.session.lag.clone())?);
        }

        let awaits_start = (self.settings.start == Start::Latest && run.job.checkpoints.is_some()).then(|| run.job.clone());
        let member = Member { session: run.session.clone(), capture };
        let reader = CaptureReader::new(member, deliveries, entries)
            .awaiting_start(awaits_start)
            .in_lockstep(true)
            .reporting(self.settings.progress.reporter(position));
        Ok(Box::new(reader))
    }
}

impl Resumable for MysqlSource {
    fn redistribute(&self, positions: &[Position], cores: usize, _workers: usize) -> Result<Vec<Position>> {
        let mut moved = Vec::from_iter(positions.first().cloned());
        moved.resize_with(cores, Position::new);
        Ok(moved)
    }
}

impl CheckpointListener for MysqlSource {
    fn is_consistent(&self, positions: &[Position]) -> bool {
        positions.iter().all(|position| {
            let Ok(Some(offset)) = TableOffset::read(position) else { return true };
            // The load of a copied table holds back only that table.
            offset.partial.is_empty() && (offset.is_complete() || TableState::read(position).is_some())
        })
    }
}

impl LinkedSource for MysqlSource {
    fn link(&self, sources: &[AnySource<'_>], _sinks: &[&str]) -> Vec<Diagnostic> {
        if self.member.get().is_some() {
            return Vec::new();
        }

        let all: Vec<(usize, &Self)> =
            sources.iter().enumerate().filter_map(|(at, source)| Some((at, source.as_any()?.downcast_ref()?))).collect();
        let Some(own) = all.iter().position(|(_, source)| std::ptr::eq(*source, self)) else {
            return Vec::new();
        };

        let later = all[own + 1..].iter().map(|(_, source)| *source).filter(|other| self.can_share(other));
        let members = Vec::from_iter(std::iter::once(self).chain(later));
        let group = Arc::new(Group { size: members.len(), id: all[own].0, ..Group::default() });
        for (source, place) in members.iter().zip(0..) {
            source.member.get_or_init(|| (group.clone(), place));
        }

        let apart =
            all[..own].iter().map(|(_, other)| &other.settings).find(|other| other.server.has_address_of(&self.settings.server));

        let warning = |other: &Arc<Settings>| {
            let first = &other.name;
            let second = &self.settings.name;
            let message =
                format!("tables `{first}` and `{second}` are read independently, so results can show part of a transaction");
            Diagnostic::new(Code::CaptureNotSetUp, message)
                .hint("before the job's first start, give them the same connection options and startup mode, and no watermark alignment")
        };
        apart.map(warning).into_iter().collect()
    }

    fn lockstep_group(&self) -> Option<usize> {
        self.member.get().filter(|(group, _)| group.size > 1).map(|(group, _)| group.id)
    }
}
