//! The connector `postgres-cdc`: a table's rows, then its changes. A log is totally ordered, so one core reads it.
//!
//! ```text
//! server ─▶ capture (a thread for each database) ─▶ a delivery to each of its readers ─▶ source nodes, in lockstep
//! ```

mod audit;
mod baseline;
mod batch;
mod capture;
mod chunk;
mod definition;
mod feed;
mod flush;
mod follow;
mod group;
mod log;
mod merge;
mod offset;
mod options;
mod pgoutput;
mod publication;
mod read_ahead;
mod reader;
mod replay;
mod resume;
mod rewrite;
mod setup;
mod slot;
mod snapshot;
mod spool;
mod takeover;
mod zombie;

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use arrow::datatypes::SchemaRef;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{
    AnySource, CheckpointListener, ConnectorSpec, ConnectorStatus, CoreInit, IdentifiedServer, JobRun, LinkedSource, NoRows,
    PlannedSource, Position, ReplicationSlot, Resumable, Slot, SourceCapabilities, SourceReader,
};

pub use baseline::gained_columns;
use feed::Feed;
use group::{Group, Membership};
pub use offset::Offset;
use offset::{LogOffset, Phase};
pub use options::{ONLY_OWN_ROWS, RUNTIME_OPTIONS, is_upsert};
use options::{Origin, Settings, Start};
pub use publication::out_of_reach;

use crate::describe::with_connection;

pub const SPEC: ConnectorSpec = ConnectorSpec {
    name: "postgres-cdc",
    doc: "Reads a PostgreSQL table, and then its changes from the write-ahead log.",
    options: options::OPTIONS,
    takes_format: false,
    takes_partitions: false,
    source: Some(|table| {
        Ok(Arc::new(CdcSource {
            settings: Arc::new(Settings::read(table)?),
            membership: OnceLock::new(),
            lockstep_group: OnceLock::new(),
            conflict: OnceLock::new(),
        }))
    }),
    sink: None,
    metadata: options::METADATA,
};

#[derive(Debug)]
struct CdcSource {
    settings: Arc<Settings>,
    membership: OnceLock<Membership>,
    /// Set if its group has other sources.
    lockstep_group: OnceLock<usize>,
    /// Set if another source names the same slot but can't share it. Only temporary slots let both run.
    conflict: OnceLock<Diagnostic>,
}

impl CdcSource {
    /// A source that was never linked has a group to itself.
    fn membership(&self) -> &Membership {
        self.membership.get_or_init(|| Group::form(std::slice::from_ref(&self.settings), &[]).swap_remove(0))
    }

    /// The feed, if this source speaks for it.
    fn own_feed(&self) -> Option<&Feed> {
        Some(self.membership()).filter(|membership| membership.member == 0).map(Membership::feed)
    }

    /// The group, if this source speaks for it.
    fn own_group(&self) -> Option<&Group> {
        Some(self.membership())
            .filter(|membership| (membership.feed, membership.member) == (0, 0))
            .map(|membership| &*membership.group)
    }

    fn is_bounded(&self) -> bool {
        self.settings.start == Start::Snapshot
    }
}

impl IdentifiedServer for CdcSource {
    fn server_id(&self) -> Result<String> {
        with_connection(&self.settings.server, |connection| connection.value("SELECT system_identifier FROM pg_control_system()"))
    }
}

impl PlannedSource for CdcSource {
    fn schema(&self) -> SchemaRef {
        self.settings.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.is_bounded = self.is_bounded();
        capabilities.is_append_only = self.is_bounded() && self.settings.upsert_key.is_none() || self.settings.is_keyless_copy();
        capabilities.supports_workers = true;
        capabilities.has_transactions = true;
        capabilities.begins_with_snapshot = self.settings.start == Start::Initial;
        capabilities.marks_unchanged = self.settings.origins.contains(&Origin::Unchanged);
        capabilities.can_drop_read_ahead = true;
        capabilities.resumable = Some(self);
        capabilities.checkpoint_listener = Some(self);
        capabilities.slot = Some(self);
        capabilities.server = Some(self);
        capabilities.linked = Some(self);
        capabilities.log_progress = (!self.is_bounded()).then_some(&self.settings.progress);
        capabilities.copied_table = self.settings.copied.as_ref();
        capabilities.last_change_counts =
            self.settings.is_stateless_copy() || self.settings.copied.is_some() && self.settings.upsert_key.is_none();
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        if let Some(conflict) = self.conflict.get().filter(|_| run.checkpoints.is_some()) {
            return Err(conflict.clone());
        }

        if let Some(group) = self.own_group() {
            group.begin();
        }

        if let Some(feed) = self.own_feed() {
            feed.begin(run);
        }

        Ok(())
    }

    fn status(&self) -> ConnectorStatus {
        self.own_group().map(|group| group.waiting.status()).unwrap_or_default()
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        self.reopen(init, &Position::new())
    }

    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        if init.core.0 != 0 {
            return Ok(Box::new(NoRows));
        }
        let membership = self.membership();
        let offset = Offset::read(position, membership.member)?;
        let is_loaded = offset.as_ref().is_some_and(|offset| offset.log.phase == Phase::Log);
        let tracker = self.settings.copied.as_ref().map(|table| table.track(position, is_loaded));
        reader::open(membership, offset, tracker, self.settings.progress.reporter(position))
    }
}

impl Resumable for CdcSource {
    fn checkpoint_obstacle(&self) -> Option<Diagnostic> {
        self.conflict.get().cloned()
    }

    fn redistribute(&self, positions: &[Position], cores: usize, _workers: usize) -> Result<Vec<Position>> {
        let first = positions.first().cloned().unwrap_or_default();
        Ok(std::iter::once(first).chain(std::iter::repeat_with(Position::new)).take(cores).collect())
    }

    fn check_positions(&self, positions: &[Position], is_new_job: bool) -> Result<()> {
        let Some(log) = positions.iter().find_map(LogOffset::read).filter(|_| !self.is_bounded()) else { return Ok(()) };
        resume::check_savepoint(self.membership().feed(), &log, is_new_job)
            .map_err(|fault| fault.diagnose(&self.settings.server, Code::SourceUnavailable))
    }
}

impl CheckpointListener for CdcSource {
    fn is_consistent(&self, positions: &[Position]) -> bool {
        positions.iter().all(offset::is_consistent)
    }

    fn checkpointed(&self, positions: &[Position]) -> Result<()> {
        if let Some(offset) = positions.iter().find_map(LogOffset::read) {
            self.membership().feed().checkpointed.store(offset.lsn, Ordering::Release);
        }
        Ok(())
    }
}

impl ReplicationSlot for CdcSource {
    fn has_slot(&self) -> bool {
        !self.is_bounded()
    }

    fn slot(&self) -> Option<Slot> {
        self.own_feed()?.retained.slot(&self.settings)
    }

    fn drop_slot(&self) -> Result<Option<String>> {
        let feed = self.own_feed().filter(|_| !self.is_bounded());
        let dropped = feed.map(|feed| slot::remove(&self.settings, &feed.retained));
        dropped.transpose().map_err(|fault| fault.diagnose(&self.settings.server, Code::SourceUnavailable))
    }
}

impl LinkedSource for CdcSource {
    fn link(&self, sources: &[AnySource<'_>], sinks: &[&str]) -> Vec<Diagnostic> {
        let all: Vec<(usize, &Self)> =
            sources.iter().enumerate().filter_map(|(at, source)| Some((at, source.as_any()?.downcast_ref()?))).collect();
        let Some(own) = all.iter().position(|(_, source)| std::ptr::eq(*source, self)) else { return Vec::new() };

        if self.membership.get().is_none() {
            let later = all[own + 1..].iter().map(|(_, source)| *source);
            let members: Vec<&Self> =
                std::iter::once(self).chain(later.filter(|other| feed::can_merge(&self.settings, &other.settings))).collect();
            let settings: Vec<_> = members.iter().map(|member| member.settings.clone()).collect();
            for (source, membership) in members.iter().zip(Group::form(&settings, sinks)) {
                source.membership.get_or_init(|| membership);
                if members.len() > 1 {
                    source.lockstep_group.get_or_init(|| all[own].0);
                }
            }
        }

        if self.own_feed().is_none() {
            return Vec::new();
        }

        let mut earlier = all[..own].iter().map(|(_, source)| &*source.settings);
        if let Some(conflict) = earlier.clone().find_map(|other| feed::conflict(other, &self.settings)) {
            return vec![self.conflict.get_or_init(|| conflict).clone()];
        }

        earlier.find_map(|other| feed::separate_slots(other, &self.settings)).into_iter().collect()
    }

    fn lockstep_group(&self) -> Option<usize> {
        self.lockstep_group.get().copied()
    }
}
