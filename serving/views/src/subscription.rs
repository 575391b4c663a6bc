//! Follows a view: its rows in one version, then the changes of each later one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::key::hash;

use crate::query::Filter;
use crate::store::order::Decoder;
use crate::store::scan::{Scan, with_prefix};
use crate::store::{Entry, Read, Snapshot, Step, Store};

/// Where a subscription starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// With the current rows.
    Snapshot,
    /// With the next changes.
    Now,
    /// After the [`Change::Progress`] that had this token.
    After(String),
}

/// An item of a subscription. Times are epochs, or for committed reads checkpoints.
#[derive(Clone, Debug)]
pub enum Change {
    /// Net changes. Within one time, deletions come before insertions.
    Rows {
        /// When they happened.
        time: u64,
        /// Never empty.
        rows: RecordBatch,
        /// How many copies of each row were added, or removed if negative.
        diffs: Vec<i64>,
    },
    /// All changes up to a time have been delivered.
    Progress {
        /// That time.
        time: u64,
        /// For committed reads: resumes from here.
        token: Option<String>,
    },
}

/// A position in a view's changes. It buffers nothing: all subscribers share one history.
#[derive(Debug)]
pub struct Subscription {
    store: Arc<Store>,
    view: usize,
    read: Read,
    filter: Option<Filter>,
    /// By order.
    decoders: Vec<Decoder>,
    /// The time of the snapshot, or the last one whose changes were delivered.
    time: u64,
    /// Tells the history the `time`.
    shared_time: Arc<AtomicU64>,
    phase: Phase,
    scan: Scan,
}

#[derive(Debug)]
enum Phase {
    Snapshot(Snapshot),
    Progress,
    Deletions,
    Insertions,
}

/// What the store has for a subscription.
struct Position {
    digest: u64,
    next: Option<Step>,
    newest: u64,
    has_ended: bool,
}

impl Subscription {
    pub(crate) async fn open(store: Arc<Store>, view: usize, filter: Option<Filter>, read: Read, start: Start) -> Result<Self> {
        if matches!(start, Start::After(_)) && read != Read::Committed {
            return Err(Diagnostic::new(Code::Unsupported, "only a committed subscription can resume after a token")
                .hint("run SET tiderace.read = 'committed' first"));
        }
        let snapshot = store.snapshot(read).await?;
        let columns: Vec<usize> = (0..store.infos[view].schema.fields().len()).collect();
        let decoders = store.orders[view].iter().map(|order| order.decoder(&columns)).collect::<Result<_>>()?;
        let (time, scan) = (snapshot.time, Scan::of_changes(Vec::new()));
        let shared_time = store.add_subscriber(view, read, time);
        let mut this = Self { store, view, read, filter, decoders, time, shared_time, phase: Phase::Progress, scan };
        this.position()?;
        match start {
            Start::Snapshot => this.enter(Phase::Snapshot(snapshot)),
            Start::Now => {}
            Start::After(token) => this.resume(&token)?,
        }
        Ok(this)
    }

    fn resume(&mut self, token: &str) -> Result<()> {
        let time = token.split_once('-').and_then(|(time, _)| time.parse().ok());
        self.time = time.ok_or_else(|| self.gone("the token is malformed"))?;
        let position = self.position()?;
        if self.time > position.newest || self.token(position.digest) != token {
            return Err(self
                .gone("the token belongs to another view or condition, or to other rows than the view had at that checkpoint"));
        }
        Ok(())
    }

    /// The view's columns.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        &self.decoders[0].schema
    }

    /// Waits for the next item; `None` once the run has ended and all was delivered. Nothing is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<Option<Change>> {
        let mut updates = self.store.published.subscribe();
        loop {
            tokio::task::coop::consume_budget().await;
            let position = self.position()?;
            let change = match (&self.phase, position.next) {
                (Phase::Snapshot(snapshot), _) => self.read_snapshot(&snapshot.clone())?,
                (Phase::Progress, _) => {
                    self.enter(Phase::Deletions);
                    let token = (self.read == Read::Committed).then(|| self.token(position.digest));
                    Some(Change::Progress { time: self.time, token })
                }
                (_, Some(step)) => self.read_step(&step)?,
                (_, None) if self.time < position.newest => {
                    self.time = position.newest;
                    self.enter(Phase::Progress);
                    None
                }
                (_, None) if position.has_ended => return Ok(None),
                (_, None) => updates.changed().await.map(|()| None).map_err(Diagnostic::internal)?,
            };
            if change.is_some() {
                return Ok(change);
            }
        }
    }

    fn position(&self) -> Result<Position> {
        let published = self.store.published.borrow();
        self.store.check(&published, self.view)?;
        let timeline = published.timeline(self.read);
        let found = timeline.histories[self.view].at(self.time);
        let (digest, next) =
            found.ok_or_else(|| self.gone(&format!("its changes after time {} are no longer kept", self.time)))?;
        Ok(Position { digest, next: next.cloned(), newest: timeline.head.time, has_ended: published.has_ended })
    }

    fn enter(&mut self, phase: Phase) {
        let ranges = match (&phase, &self.filter) {
            (Phase::Progress, _) => Vec::new(),
            (_, None) => vec![with_prefix(&[])],
            (Phase::Snapshot(_), Some(filter)) => filter.rows.1.clone(),
            (_, Some(filter)) => filter.changes.clone(),
        };
        (self.phase, self.scan) = (phase, Scan::of_changes(ranges));
        self.shared_time.store(self.time, Ordering::Relaxed);
    }

    fn read_snapshot(&mut self, snapshot: &Snapshot) -> Result<Option<Change>> {
        let content = self.store.content(snapshot, self.view)?;
        let order = self.filter.as_ref().map_or(0, |filter| filter.rows.0);
        let entries = self.scan.read(content.orders[order].runs(), usize::MAX);
        if self.scan.is_done() {
            self.enter(Phase::Progress);
        }
        self.decode(self.time, order, entries)
    }

    fn read_step(&mut self, step: &Step) -> Result<Option<Change>> {
        let is_deleting = matches!(self.phase, Phase::Deletions);
        let mut entries = self.scan.read(std::slice::from_ref(&step.changes), usize::MAX);
        entries.retain(|(_, weight)| (*weight < 0) == is_deleting);
        if self.scan.is_done() && is_deleting {
            self.enter(Phase::Insertions);
        } else if self.scan.is_done() {
            self.time = step.time;
            self.enter(Phase::Progress);
        }
        self.decode(step.time, 0, entries)
    }

    fn decode(&self, time: u64, order: usize, mut entries: Vec<Entry<'_>>) -> Result<Option<Change>> {
        if let Some(filter) = self.filter.as_ref().filter(|_| !entries.is_empty()) {
            filter.retain(order, &mut entries)?;
        }
        if entries.is_empty() {
            return Ok(None);
        }
        let rows = self.decoders[order].decode(entries.iter().map(|(row, _)| *row))?;
        Ok(Some(Change::Rows { time, rows, diffs: entries.iter().map(|(_, weight)| *weight).collect() }))
    }

    /// Names the rows themselves: after an edit or a rewind, the same checkpoint number may stand for others.
    fn token(&self, digest: u64) -> String {
        let columns: Vec<String> = self.schema().fields().iter().map(|f| format!("{} {}", f.name(), f.data_type())).collect();
        let described = format!("{} {} ({}) {digest}", self.time, self.store.infos[self.view].name, columns.join(", "));
        format!("{}-{:016x}", self.time, hash(described.as_bytes()) ^ self.filter.as_ref().map_or(0, |filter| filter.digest))
    }

    fn gone(&self, reason: &str) -> Diagnostic {
        Diagnostic::new(Code::HistoryGone, format!("cannot follow `{}`: {reason}", self.store.infos[self.view].name))
            .hint("subscribe again with a snapshot, and replace the rows that you have")
    }
}
