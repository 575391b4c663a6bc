//! What the readers of a worker share during a run, and the messages between workers.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{ConnectorStatus, JobRun};

use super::lock;
use super::log::Log;
use super::origin::Origin;
use super::position::Lanes;
use super::progress::Progress;
use super::scan::Scan;
use crate::read::EqualityCache;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Message {
    /// From the first worker, once in each run.
    Origin(Origin),
    Progress(Progress),
}

pub struct Session {
    pub scan: Arc<Scan>,
    /// `None` in a batch query or a lookup.
    pub run: Option<JobRun>,
    pub origin: OnceLock<Origin>,
    /// In a replay, all lanes of the job as of its checkpoint.
    pub end: Option<Arc<Lanes>>,
    /// Locked during I/O.
    pub log: Mutex<Log>,
    pub equality: EqualityCache,
    pub progress: Mutex<Progress>,
    /// An estimate for the steps that are being read.
    pub unread_rows: AtomicU64,
    sent_progress: Mutex<Progress>,
    has_sent_origin: AtomicBool,
}

impl Session {
    pub fn new(scan: &Arc<Scan>, run: Option<&JobRun>, is_resumable: bool, end: Option<Arc<Lanes>>) -> Arc<Self> {
        let progress = Progress::new(run.map_or(0, |run| run.cores));
        Arc::new(Self {
            scan: scan.clone(),
            run: run.cloned(),
            origin: end.as_ref().map_or_else(OnceLock::new, |end| end.origin.clone().into()),
            log: Mutex::new(Log::new(is_resumable || end.is_some())),
            end,
            equality: EqualityCache::default(),
            progress: Mutex::new(progress.clone()),
            unread_rows: AtomicU64::new(0),
            sent_progress: Mutex::new(progress),
            has_sent_origin: AtomicBool::new(false),
        })
    }

    /// The origin for a reader without a position. The first worker chooses it while it opens its readers, so every checkpoint has
    /// it; the others wait for its message.
    pub fn pin(&self) -> Result<Option<&Origin>> {
        if self.origin.get().is_none() && self.is_first_worker() {
            let _one_at_a_time = lock(&self.log);
            if self.origin.get().is_none() {
                self.adopt(&Origin::pin(&self.scan)?);
            }
        }
        Ok(self.origin.get())
    }

    pub fn adopt(&self, origin: &Origin) {
        self.origin.get_or_init(|| origin.clone());
    }

    fn is_first_worker(&self) -> bool {
        self.run.as_ref().is_none_or(|run| run.worker() == 0)
    }

    pub fn status(&self) -> ConnectorStatus {
        let table = &self.scan.table;
        let behind = Some(self.unread_rows.load(Ordering::Relaxed));
        let mut status = ConnectorStatus { behind, ..table.store().status(&table.name()) };
        status.counts.extend(Some(("skipped_commit", self.scan.skipped.count())).filter(|(_, count)| *count > 0));
        if self.origin.get().is_none() && !self.is_first_worker() {
            status.waits_for = Some(format!("{}: worker 0 has yet to choose the snapshot", table.name()));
        }
        status
    }

    pub fn take_messages(&self) -> Vec<(usize, Vec<u8>)> {
        let Some(run) = &self.run else { return Vec::new() };
        let origin = self.origin.get().filter(|_| self.is_first_worker() && !self.has_sent_origin.swap(true, Ordering::Relaxed));
        let mut messages = Vec::from_iter(origin.cloned().map(Message::Origin));
        let progress = lock(&self.progress).clone();
        if std::mem::replace(&mut *lock(&self.sent_progress), progress.clone()) != progress {
            messages.push(Message::Progress(progress));
        }

        let peers = (0..run.workers()).filter(|worker| *worker != run.worker());
        let encoded = messages.iter().map(|message| serde_json::json!(message).to_string().into_bytes());
        encoded.flat_map(|bytes| peers.clone().map(move |peer| (peer, bytes.clone()))).collect()
    }

    pub fn receive(&self, message: &[u8]) -> Result<()> {
        let invalid =
            |error| Diagnostic::new(Code::BadFrame, format!("cannot parse a message about {}: {error}", self.scan.table.name()));
        match serde_json::from_slice(message).map_err(invalid)? {
            Message::Origin(origin) => self.adopt(&origin),
            Message::Progress(progress) => lock(&self.progress).merge(&progress),
        }
        Ok(())
    }
}
