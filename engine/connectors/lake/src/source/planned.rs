//! The source as the planner and the runtime see it.

use std::fmt;
use std::sync::{Arc, Mutex};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::ids::CoreId;
use tiderace_connect::connect::replay::{Replayable, gone};
use tiderace_connect::connect::values::ValuesSource;
use tiderace_connect::connect::{
    ConnectorStatus, CoreInit, JobRun, LookupSource, PeerMessages, PlannedSource, Position, Pushdown, Resumable, ScanHints,
    SourceCapabilities, SourceReader, SourceRef, lookup,
};
use twox_hash::XxHash3_64;

use super::lock;
use super::options::CHANGELOG;
use super::position::{Lanes, redistribute};
use super::reader::Reader;
use super::scan::Scan;
use super::session::Session;
use super::share::Share;

const ONLY_CORE: CoreInit = CoreInit { core: CoreId(0), cores: 1 };

pub struct LakeSource {
    scan: Arc<Scan>,
    session: Mutex<Arc<Session>>,
}

impl fmt::Debug for LakeSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LakeSource").field("table", &self.scan.table.name()).finish_non_exhaustive()
    }
}

impl LakeSource {
    pub fn shared(scan: Scan) -> Arc<Self> {
        let scan = Arc::new(scan);
        Arc::new(Self { session: Mutex::new(Session::new(&scan, None, false, None)), scan })
    }

    fn session(&self) -> Arc<Session> {
        lock(&self.session).clone()
    }

    /// `None` if nothing was read.
    fn all_lanes(&self, positions: &[Position]) -> Result<Option<Lanes>> {
        Lanes::restore(&self.scan, &redistribute(positions, 1)[0], ONLY_CORE)
    }
}

impl PlannedSource for LakeSource {
    fn schema(&self) -> SchemaRef {
        self.scan.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.is_bounded = self.scan.options.is_bounded();
        capabilities.is_append_only = !self.scan.options.is_changelog;
        capabilities.supports_workers = true;
        capabilities.has_immutable_snapshots = true;
        capabilities.can_drop_read_ahead = true;
        capabilities.resumable = Some(self);
        capabilities.peer_messages = Some(self);
        capabilities.pushdown = Some(self);
        capabilities.lookups = Some(self);
        capabilities.replayable = Some(self);
    }

    fn begin(&self, run: &JobRun) -> Result<()> {
        self.scan.table.store().begin(run);
        let end = self.session().end.clone();
        *lock(&self.session) = Session::new(&self.scan, Some(run), run.checkpoints.is_some(), end);
        Ok(())
    }

    fn status(&self) -> ConnectorStatus {
        self.session().status()
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        self.reopen(init, &Position::new())
    }

    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        Ok(Box::new(Reader::open(self.session(), init, position)?))
    }
}

impl Resumable for LakeSource {
    fn redistribute(&self, positions: &[Position], cores: usize, _workers: usize) -> Result<Vec<Position>> {
        Ok(redistribute(positions, cores))
    }

    fn check_positions(&self, positions: &[Position], _is_new_job: bool) -> Result<()> {
        if let Some(lanes) = self.all_lanes(positions)?
            && let Some(cursor) = lanes.cursor(&self.scan)
        {
            Share::load(&Session::new(&self.scan, None, true, None), &lanes, cursor, &mut 0)?;
        }
        Ok(())
    }
}

impl Replayable for LakeSource {
    fn until(&self, positions: &[Position]) -> Result<SourceRef> {
        let scan = &self.scan;
        let Some(end) = self.all_lanes(positions)? else {
            return Ok(ValuesSource::new(RecordBatch::new_empty(scan.schema.clone())));
        };

        // A table's oldest snapshots expire first.
        let start = Lanes::new(scan, &end.origin, ONLY_CORE);
        if let Some(cursor) = start.cursor(scan).filter(|cursor| !end.are_before(*cursor)) {
            let loaded = Share::load(&Session::new(scan, None, true, None), &start, cursor, &mut 0);
            loaded.map_err(|error| if error.code == Code::SnapshotGone { gone(error.message) } else { error })?;
        }

        let session = Mutex::new(Session::new(scan, None, true, Some(Arc::new(end))));
        Ok(Arc::new(Self { scan: scan.clone(), session }))
    }
}

impl PeerMessages for LakeSource {
    fn take_peer_messages(&self) -> Vec<(usize, Vec<u8>)> {
        self.session().take_messages()
    }

    fn receive_peer_message(&self, _from: usize, message: &[u8]) -> Result<()> {
        self.session().receive(message)
    }
}

impl Pushdown for LakeSource {
    fn with_hints(&self, hints: &ScanHints) -> Result<Option<SourceRef>> {
        if hints.has_watermark && self.scan.options.is_changelog {
            return Err(Diagnostic::new(Code::Unsupported, format!("'{CHANGELOG}' cannot be combined with a WATERMARK")).hint(
                "a commit may change rows of any age: remove the WATERMARK, and group by a truncated time instead of a window",
            ));
        }

        if hints.has_watermark && hints.time.is_none() && !self.scan.options.is_bounded() {
            return Err(Diagnostic::new(
                Code::Unsupported,
                "following commits requires a WATERMARK that is computed from the row alone",
            )
            .hint("subtract a fixed interval from the event time"));
        }

        Ok(Some(Self::shared(Scan { hints: hints.clone(), ..Scan::clone(&self.scan) })))
    }
}

impl LookupSource for LakeSource {
    fn snapshot(&self) -> Result<Option<lookup::Snapshot>> {
        let source = Self::shared(Scan::clone(&self.scan));
        let version = XxHash3_64::oneshot(serde_json::json!(source.session().pin()?).to_string().as_bytes());
        Ok(Some(lookup::Snapshot { version, source }))
    }
}
