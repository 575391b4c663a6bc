//! Follows a view: its rows in one version, then the changes of each later one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::SchemaRef;
use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::key::hash;

use crate::query::Filter;
use crate::store::merge::Sum;
use crate::store::run::Run;
use crate::store::scan::{Scan, with_prefix};
use crate::store::{Entry, HistoryStep, Read, Snapshot, Store, decoded};

/// How long a token may be ahead of the views, as when it comes from another reader.
const CATCH_UP_WAIT: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 5 });
/// How long a view's first token waits for its log, which the next epoch begins. A stalled job still answers.
const LOG_WAIT: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 20 });
/// Older views may be those of a reader that has lost its job.
const STALE_AGE: Duration = Duration::from_secs(4);

/// How far a committed subscription has come, to the row. The default is before the snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Delivered {
    /// The token of the last progress.
    pub after: Option<String>,
    /// The [token](Subscription::token_at) of the rows since then, and their number.
    pub part: Option<(String, usize)>,
}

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
    reads_all_changes: bool,
    /// The time of the snapshot, or the last one whose changes were delivered.
    time: u64,
    /// Of the view at that time.
    digest: u64,
    /// Tells the history the `time`.
    shared_time: Arc<AtomicU64>,
    phase: Phase,
    scan: Scan,
}

#[derive(Debug)]
enum Phase {
    Snapshot(Snapshot),
    Rest(Rest),
    Progress,
    /// Before the next step.
    Waiting,
    Deletions,
    Insertions,
}

/// Changes of which an earlier subscription has delivered a part.
#[derive(Debug)]
struct Rest {
    added: Vec<Arc<Run>>,
    removed: Vec<Arc<Run>>,
    is_deleting: bool,
    skipped: usize,
}

/// What the store has for a subscription.
struct Position {
    next: Option<HistoryStep>,
    newest: u64,
    has_ended: bool,
}

impl Subscription {
    pub(crate) async fn open(store: Arc<Store>, view: usize, filter: Option<Filter>, read: Read, start: Start) -> Result<Self> {
        if matches!(start, Start::After(_)) && read != Read::Committed {
            return Err(Diagnostic::new(Code::Unsupported, "only a committed subscription can resume after a token")
                .hint("run SET tiderace.read = 'committed' first"));
        }

        let snapshot = store.snapshot(read, &[]).await?;
        let time = snapshot.time;
        let digest = store.content(&snapshot, view)?.digest;
        let scan = Scan::of_changes(Vec::new());
        let shared_time = Arc::new(AtomicU64::new(time));
        store.with_history(read, view, |history| history.add_subscriber(&shared_time));

        let mut updates = store.published.subscribe();
        let is_stored = updates.wait_for(|published| read == Read::Latest || !published.lacks_log[view] || published.has_ended);
        drop(tokio::time::timeout(LOG_WAIT, is_stored).await);

        let reads_all_changes = filter.as_ref().is_none_or(|filter| filter.changes == [with_prefix(&[])]);
        let mut this =
            Self { store, view, read, filter, reads_all_changes, time, digest, shared_time, phase: Phase::Progress, scan };
        match start {
            Start::Snapshot => this.enter(Phase::Snapshot(snapshot)),
            Start::Now => {}
            Start::After(token) => this.resume(&token).await?,
        }

        this.position().map(|_| this)
    }

    /// Continues with the row after `delivered`. The difference between two tokens always has the same rows in the same order.
    pub(crate) async fn open_at(store: Arc<Store>, view: usize, Delivered { after, part }: Delivered) -> Result<Self> {
        let mut this =
            Self::open(store, view, None, Read::Committed, after.clone().map_or(Start::Snapshot, Start::After)).await?;
        let Some((token, skipped)) = part else { return Ok(this) };
        let from = after.map(|_| this.time);
        this.resume(&token).await?;

        let past = this.store.past(view).filter(|past| past.history.at(from.unwrap_or(this.time)).is_some());
        let past = past.ok_or_else(|| this.expired())?;
        let steps = |after: u64, last: u64| {
            Vec::from_iter(
                past.history.steps().filter(|step| after < step.time && step.time <= last).map(|step| step.changes.clone()),
            )
        };

        let (added, removed) = match from {
            Some(from) => (steps(from, this.time), Vec::new()),
            None => (past.rows.runs.clone(), steps(this.time, u64::MAX)),
        };
        this.enter(Phase::Rest(Rest { added, removed, is_deleting: from.is_some(), skipped }));
        Ok(this)
    }

    async fn resume(&mut self, token: &str) -> Result<()> {
        let time = token.split_once('-').and_then(|(time, _)| time.parse().ok());
        self.time = time.ok_or_else(|| self.gone("the token is malformed"))?;

        let mut updates = self.store.published.subscribe();
        let reached = updates.wait_for(|published| published.timeline(self.read).head.time >= self.time);
        if tokio::time::timeout(CATCH_UP_WAIT, reached).await.is_err() {
            let ahead = self.gone("the token is newer than the last checkpoint");
            let behind = Diagnostic::new(Code::ViewNotServed, &ahead.message).hint("the reader may be behind; try again shortly");
            return Err(if self.store.head(Read::Latest).version.is_some_and(|head| head.created.elapsed() > STALE_AGE) {
                behind
            } else {
                ahead
            });
        }

        let (start, digest) = updates.borrow().timeline(self.read).histories[self.view].start();
        // No history is needed for a time in which the rows have not changed.
        if self.time < start && self.token(self.time, digest) == token {
            self.time = start;
            self.digest = digest;
            return Ok(());
        }

        self.digest = self.digest_at(self.time)?;
        if self.token(self.time, self.digest) != token {
            return Err(self
                .gone("the token belongs to another view or condition, or to other rows than the view had at that checkpoint"));
        }

        Ok(())
    }

    /// The token that the progress after the rows of `time` will have.
    pub fn token_at(&self, time: u64) -> Result<String> {
        Ok(self.token(time, self.digest_at(time)?))
    }

    fn digest_at(&self, time: u64) -> Result<u64> {
        let published = self.store.published.borrow();
        published.timeline(self.read).histories[self.view].at(time).map(|(digest, _)| digest).ok_or_else(|| self.expired())
    }

    /// The view's columns.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        &self.store.decoders[self.view][0].schema
    }

    /// Waits for the next item; `None` once the run has ended and all was delivered. Nothing is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<Option<Change>> {
        let mut updates = self.store.published.subscribe();
        loop {
            tokio::task::coop::consume_budget().await;
            let position = self.position()?;
            let change = match (&self.phase, position.next) {
                (Phase::Snapshot(snapshot), _) => self.read_snapshot(&snapshot.clone())?,
                (Phase::Rest(_), _) => self.read_rest()?,
                (Phase::Progress, _) => {
                    self.enter(Phase::Waiting);
                    let token = (self.read == Read::Committed).then(|| self.token(self.time, self.digest));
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

        // A reader outlasts a job that goes back to an earlier checkpoint.
        let (_, next) = found
            .filter(|(digest, _)| *digest == self.digest && self.time <= timeline.head.time)
            .ok_or_else(|| self.expired())?;
        Ok(Position { next: next.cloned(), newest: timeline.head.time, has_ended: published.has_ended })
    }

    fn enter(&mut self, phase: Phase) {
        let ranges = match (&phase, &self.filter) {
            (Phase::Progress, _) => Vec::new(),
            (_, None) => vec![with_prefix(&[])],
            (Phase::Snapshot(_), Some(filter)) => filter.rows.1.clone(),
            (_, Some(filter)) => filter.changes.clone(),
        };

        self.phase = phase;
        self.scan = Scan::of_changes(ranges);
        self.shared_time.store(self.time, Ordering::Relaxed);
    }

    fn read_snapshot(&mut self, snapshot: &Snapshot) -> Result<Option<Change>> {
        let content = self.store.content(snapshot, self.view)?;
        let order = self.filter.as_ref().map_or(0, |filter| filter.rows.0);
        let entries = self.scan.read(content.orders[order].sum(), usize::MAX)?;
        if self.scan.is_done() {
            self.enter(Phase::Progress);
        }
        self.decode(self.time, order, entries.iter().collect())
    }

    fn read_rest(&mut self) -> Result<Option<Change>> {
        let Phase::Rest(rest) = &mut self.phase else { return Ok(None) };
        let read = self.scan.read(Sum { added: &rest.added, removed: &rest.removed }, usize::MAX)?;
        let mut entries = Vec::from_iter(read.iter().filter(|(_, weight)| (*weight < 0) == rest.is_deleting));
        rest.skipped -= entries.drain(..rest.skipped.min(entries.len())).len();

        if self.scan.is_done() && std::mem::take(&mut rest.is_deleting) {
            self.scan = Scan::of_changes(vec![with_prefix(&[])]);
        } else if self.scan.is_done() {
            self.enter(Phase::Progress);
        }

        self.decode(self.time, 0, entries)
    }

    fn read_step(&mut self, step: &HistoryStep) -> Result<Option<Change>> {
        if self.reads_all_changes && step.changes.bytes() <= decoded::STEP_BYTES_MAX {
            return self.read_decoded(step);
        }

        let read = self.scan.read(Sum::of(std::slice::from_ref(&step.changes)), usize::MAX)?;
        let deletions = read.iter().filter(|entry| entry.1 < 0);
        let insertions = read.iter().filter(|entry| entry.1 > 0);
        let entries = match (&self.phase, self.scan.is_done()) {
            (Phase::Waiting, true) => deletions.chain(insertions).collect(),
            (Phase::Insertions, _) => insertions.collect(),
            _ => deletions.collect(),
        };

        match (&self.phase, self.scan.is_done()) {
            (Phase::Deletions, true) => self.enter(Phase::Insertions),
            (_, true) => self.finish(step),
            (Phase::Waiting, false) => self.phase = Phase::Deletions,
            (_, false) => {}
        }

        self.decode(step.time, 0, entries)
    }

    fn read_decoded(&mut self, step: &HistoryStep) -> Result<Option<Change>> {
        let time = step.time;
        let (rows, diffs) = &*self.store.decoded.get(&step.changes, &self.store.decoders[self.view][0])?;
        self.finish(step);
        let Some(filter) = &self.filter else { return Ok(Some(Change::Rows { time, rows: rows.clone(), diffs: diffs.clone() })) };

        let passed = Vec::from_iter(filter.passed(rows)?.set_indices_u32());
        if passed.is_empty() {
            return Ok(None);
        }

        let diffs = passed.iter().map(|row| diffs[*row as usize]).collect();
        Ok(Some(Change::Rows {
            time,
            rows: take_record_batch(rows, &UInt32Array::from(passed)).map_err(Diagnostic::internal)?,
            diffs,
        }))
    }

    fn finish(&mut self, step: &HistoryStep) {
        self.time = step.time;
        self.digest = step.digest;
        self.enter(Phase::Progress);
    }

    fn decode(&self, time: u64, order: usize, mut entries: Vec<Entry<'_>>) -> Result<Option<Change>> {
        if let Some(filter) = self.filter.as_ref().filter(|_| !entries.is_empty()) {
            filter.retain(order, &mut entries)?;
        }
        if entries.is_empty() {
            return Ok(None);
        }
        let rows = self.store.decoders[self.view][order].decode(entries.iter().map(|(row, _)| *row))?;
        Ok(Some(Change::Rows { time, rows, diffs: entries.iter().map(|(_, weight)| *weight).collect() }))
    }

    /// Names the rows themselves: after an edit or a rewind, the same checkpoint number may stand for others.
    fn token(&self, time: u64, digest: u64) -> String {
        let described = format!("{time} {} {digest}", self.store.infos[self.view].signature());
        format!("{time}-{:016x}", hash(described.as_bytes()) ^ self.filter.as_ref().map_or(0, |filter| filter.digest))
    }

    fn expired(&self) -> Diagnostic {
        self.gone(&format!("its changes after time {} are no longer kept, or it has other columns now", self.time))
    }

    fn gone(&self, reason: &str) -> Diagnostic {
        Diagnostic::new(Code::HistoryGone, format!("cannot follow `{}`: {reason}", self.store.infos[self.view].name))
            .hint("subscribe again with a snapshot, and replace the rows that you have")
    }
}
