//! The copy of the views: what the writer publishes, and readers look at.

pub(crate) mod block;
pub(crate) mod captured;
pub(crate) mod decoded;
pub(crate) mod frame;
mod history;
pub(crate) mod levels;
mod log;
pub(crate) mod merge;
pub(crate) mod order;
pub(crate) mod publisher;
pub(crate) mod run;
pub(crate) mod scan;
pub(crate) mod space;
pub(crate) mod version;
mod writer;
mod writes;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_runtime::runtime::log_progress::LogPosition;
use tokio::sync::watch;

pub(crate) use self::block::Entry;
use self::captured::CapturedTable;
use self::decoded::DecodedSteps;
pub(crate) use self::history::HistoryStep;
use self::history::{History, Past};
use self::order::{Decoder, Order};
use self::run::Run;
use self::space::Space;
use self::version::Content;
pub use self::version::{Read, Snapshot};
pub(crate) use self::writer::Writer;
pub(crate) use self::writes::Included;
use self::writes::Writes;
pub use self::writes::{AwaitedWrite, WriteToken};
use crate::{ViewInfo, ViewState, ViewStatus};

/// How long a reader waits for the first version of a run.
const LOAD_WAIT: Duration = Duration::from_secs(10);
/// How long it waits for the other workers to confirm that this one still serves the job, and how often it looks.
const CONFIRM_WAIT: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 10 });
const CONFIRM_INTERVAL: Duration = Duration::from_millis(2);

/// Views are numbered as in `infos`.
pub(crate) struct Store {
    pub infos: Vec<ViewInfo>,
    /// For each view its key order, then those of its indexes.
    pub orders: Vec<Vec<Order>>,
    /// Of whole rows, for each of `orders`.
    pub decoders: Vec<Vec<Decoder>>,
    pub counters: Vec<Counters>,
    pub published: watch::Sender<Published>,
    pub space: Arc<Space>,
    pub decoded: DecodedSteps,
    /// See [`Views::confirm_reads_with`](crate::Views::confirm_reads_with).
    pub is_current: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub rows_read: AtomicU64,
    pub lookups: AtomicU64,
}

pub(crate) struct Published {
    /// Indexed by [`Read`].
    timelines: [Timeline; 2],
    /// Why each view is no longer served.
    pub stopped: Vec<Option<Diagnostic>>,
    /// For each view, whether a committed subscriber must wait until it has a log.
    pub lacks_log: Vec<bool>,
    pub lacks_checkpoints: bool,
    pub has_ended: bool,
}

/// The sequence of epochs, or that of checkpoints.
pub(crate) struct Timeline {
    pub head: Snapshot,
    /// By view.
    pub histories: Vec<History>,
    pub writes: Writes,
}

impl Published {
    pub fn timeline(&self, read: Read) -> &Timeline {
        &self.timelines[read as usize]
    }

    fn trim_histories(&mut self, space: &Space) {
        self.trim(History::memory_bytes, space.options.history_bytes(), space.options.rows_bytes());
        self.trim(History::disk_bytes, space.history_disk_bytes, space.history_disk_bytes);
    }

    /// Shortens the longest histories, so that a busy view doesn't end subscriptions to a quiet one. Those that are being read
    /// may exceed their share for a while, as one epoch can be larger than it.
    fn trim(&mut self, size: fn(&History) -> usize, bytes_max: usize, spared_bytes_max: usize) {
        let mut all = Vec::from_iter(self.timelines.iter_mut().flat_map(|timeline| &mut timeline.histories));
        let mut spared_bytes = 0;
        while all.iter().map(|history| size(history)).sum::<usize>() > bytes_max {
            let at = (0..all.len()).max_by_key(|at| size(all[*at])).unwrap_or(0);
            if all[at].is_being_read() && spared_bytes + size(all[at]) <= spared_bytes_max {
                spared_bytes += size(all.swap_remove(at));
            } else {
                all[at].drop_oldest();
            }
        }
    }
}

fn timelines(views: usize) -> [Timeline; 2] {
    [(); 2].map(|()| Timeline {
        head: Snapshot::default(),
        histories: vec![History::default(); views],
        writes: Writes::default(),
    })
}

impl Store {
    pub fn new(infos: Vec<ViewInfo>, space: Arc<Space>) -> Result<Self> {
        let timelines = timelines(infos.len());
        let stopped = vec![None; infos.len()];
        let lacks_log = vec![space.options.log_folder.is_some(); infos.len()];
        let orders: Vec<_> = infos.iter().map(orders).collect::<Result<_>>()?;
        let decoder = |order: &Order| order.decoder(&Vec::from_iter(0..order.columns.len()));

        Ok(Self {
            decoders: orders.iter().map(|orders| orders.iter().map(decoder).collect()).collect::<Result<_>>()?,
            orders,
            counters: infos.iter().map(|_| Counters::default()).collect(),
            published: watch::Sender::new(Published {
                timelines,
                stopped,
                lacks_log,
                lacks_checkpoints: false,
                has_ended: false,
            }),
            decoded: DecodedSteps::default(),
            is_current: OnceLock::new(),
            infos,
            space,
        })
    }

    /// Frees all rows.
    pub fn clear(&self) {
        self.published.send_modify(|published| published.timelines = timelines(self.infos.len()));
    }

    pub fn head(&self, read: Read) -> Snapshot {
        self.published.borrow().timeline(read).head.clone()
    }

    /// Wakes nobody.
    pub fn with_history<T>(&self, read: Read, view: usize, action: impl FnOnce(&mut History) -> T) -> T {
        let mut result = None;
        self.published.send_if_modified(|published| {
            result = Some(action(&mut published.timelines[read as usize].histories[view]));
            false
        });
        result.expect("the closure has run")
    }

    pub fn past(&self, view: usize) -> Option<Past> {
        let published = self.published.borrow();
        let Timeline { head, histories, .. } = published.timeline(Read::Committed);
        Some(Past { rows: head.content(view)?.orders[0].clone(), history: histories[view].clone() })
    }

    pub fn expect_writes(&self, origin: u64, next: u64, epoch: u64) {
        self.expect(|writes| writes.expect(origin, next, epoch));
    }

    /// Call it before the run.
    pub fn set_captured_tables(&self, tables: &[CapturedTable]) {
        self.expect(|writes| writes.included.tables = tables.to_vec());
    }

    pub fn expect_position(&self, table: usize, position: &LogPosition, epoch: u64) {
        self.expect(|writes| writes.expect_position(table, position.clone(), epoch));
    }

    fn expect(&self, note: impl Fn(&mut Writes)) {
        self.published.send_if_modified(|published| {
            let used = if published.lacks_checkpoints { &[Read::Latest][..] } else { &[Read::Latest, Read::Committed] };
            let mut has_grown = false;
            for read in used {
                let timeline = &mut published.timelines[*read as usize];
                note(&mut timeline.writes);
                has_grown |= timeline.writes.reach(timeline.head.epoch());
            }
            has_grown
        });
    }

    pub fn serves_nothing(&self, published: &Published) -> bool {
        self.copied().all(|view| published.stopped[view].is_some())
    }

    /// The views of the feed, in its order.
    pub fn copied(&self) -> impl Iterator<Item = usize> {
        (0..self.infos.len()).filter(|view| self.space.options.copies(&self.infos[*view].name))
    }

    /// Records the end of the feed. After a failure the copy would go stale, so nothing is served.
    pub fn end(&self, outcome: Result<()>) {
        if let Err(failure) = outcome {
            for view in self.copied() {
                self.stop(view, &failure.message, "restart the job");
            }
        }
        self.published.send_modify(|published| published.has_ended = true);
    }

    /// Frees all rows, and tells their readers why.
    pub fn abandon(&self, reason: &str) {
        for view in self.copied() {
            self.stop(view, reason, "use another reader until this one has loaded the views again");
        }
        self.clear();
        self.end(Ok(()));
    }

    fn stop(&self, view: usize, reason: &str, hint: &str) {
        let error = self.not_served(view, reason).hint(hint);
        tracing::warn!(code = %error.code, "{}; {hint}", error.message);
        self.published.send_modify(|published| {
            published.stopped[view] = Some(error);
            for timeline in &mut published.timelines {
                timeline.histories[view].restart(u64::MAX, 0);
            }
        });
    }

    fn not_served(&self, view: usize, reason: &str) -> Diagnostic {
        Diagnostic::new(Code::ViewNotServed, format!("materialized view `{}` is not served: {reason}", self.infos[view].name))
    }

    /// Waits until no other process can have newer versions.
    pub async fn confirm(&self) -> Result<()> {
        let Some(is_current) = self.is_current.get() else { return Ok(()) };
        let began = tokio::time::Instant::now();
        while !is_current() {
            if began.elapsed() >= CONFIRM_WAIT {
                let message = "the views may be outdated: the other workers have not confirmed that this one still serves them";
                return Err(Diagnostic::new(Code::ViewNotServed, message).hint("connect again"));
            }
            tokio::time::sleep(CONFIRM_INTERVAL).await;
        }

        Ok(())
    }

    /// Waits for the first version for a while, and then for one with `writes` for as long as it takes.
    pub async fn snapshot(&self, read: Read, writes: &[AwaitedWrite]) -> Result<Snapshot> {
        self.confirm().await?;
        if let Some(outcome) = self.try_snapshot(&self.published.borrow(), read).filter(|_| writes.is_empty()) {
            return outcome;
        }

        let mut updates = self.published.subscribe();
        let loading = |_| {
            let awaited = match read {
                Read::Latest => "finished its first epoch",
                Read::Committed => "completed a checkpoint with whole snapshots and transactions of its sources",
            };
            Diagnostic::new(Code::ViewNotServed, format!("the views are loading: the job has not {awaited} yet"))
                .hint("try again shortly")
        };

        let loaded = updates.wait_for(|published| self.try_snapshot(published, read).is_some());
        drop(tokio::time::timeout(LOAD_WAIT, loaded).await.map_err(loading)?);

        loop {
            {
                let published = updates.borrow_and_update();
                let snapshot = self.try_snapshot(&published, read).transpose()?;
                let has_writes = published.timeline(read).writes.missing(writes)?.is_none();
                if let Some(snapshot) = snapshot.filter(|_| has_writes) {
                    return Ok(snapshot);
                }
            }
            updates.changed().await.map_err(Diagnostic::internal)?;
        }
    }

    fn try_snapshot(&self, published: &Published, read: Read) -> Option<Result<Snapshot>> {
        let head = &published.timeline(read).head;
        if read == Read::Committed && published.lacks_checkpoints {
            let error = Diagnostic::new(Code::Unsupported, "committed reads need checkpoints, and this job takes none");
            Some(Err(error.hint("read 'latest', or run the job with checkpoints")))
        } else if head.version.is_some() || self.serves_nothing(published) {
            Some(Ok(head.clone()))
        } else {
            let error = Diagnostic::new(Code::ViewNotServed, "the run ended before its views were loaded");
            published.has_ended.then(|| Err(error.hint("connect again when the job is running")))
        }
    }

    /// Fails if a view is not served in this run.
    pub fn check(&self, published: &Published, view: usize) -> Result<()> {
        if !self.space.options.copies(&self.infos[view].name) {
            return Err(self.not_served(view, "no role could select it when the job started").hint("restart the job"));
        }
        published.stopped[view].clone().map_or(Ok(()), Err)
    }

    /// A view in a snapshot. Readers must not keep it while they wait for a client.
    pub fn content(&self, snapshot: &Snapshot, view: usize) -> Result<Arc<Content>> {
        self.check(&self.published.borrow(), view)?;
        snapshot.content(view).ok_or_else(|| {
            let message = format!("the version of `{}` that was being read was dropped to free memory", self.infos[view].name);
            Diagnostic::new(Code::HistoryGone, message).hint("try again with a shorter transaction, or give serving more memory")
        })
    }

    pub fn status(&self) -> Vec<ViewStatus> {
        let published = self.published.borrow();
        let [latest, committed] = published.timelines.each_ref().map(|timeline| &timeline.head);
        let status = |(view, info): (usize, &ViewInfo)| {
            let content = latest.content(view);
            ViewStatus {
                name: info.name.clone(),
                state: match &published.stopped[view] {
                    Some(reason) => ViewState::Stopped(reason.clone()),
                    None if content.is_some() => ViewState::Served,
                    None if self.space.options.copies(&info.name) => ViewState::Loading,
                    None => ViewState::NotCopied,
                },
                rows: content.as_ref().map_or(0, |content| content.rows.max(0) as u64),
                bytes: content.as_ref().map_or(0, |content| content.size(Run::bytes) as u64),
                disk_bytes: content.map_or(0, |content| content.size(Run::disk_bytes) as u64),
                epoch: latest.time,
                age: latest.version.as_ref().map(|version| version.created.elapsed()),
                checkpoint: committed.version.is_some().then_some(committed.time),
                rows_read: self.counters[view].rows_read.load(Ordering::Relaxed),
                lookups: self.counters[view].lookups.load(Ordering::Relaxed),
            }
        };
        self.infos.iter().enumerate().map(status).collect()
    }
}

/// Leaves out the rows.
impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("options", &self.space.options).finish_non_exhaustive()
    }
}

/// An index that an earlier order already provides takes no memory.
fn orders(view: &ViewInfo) -> Result<Vec<Order>> {
    let mut orders = vec![Order::new(&view.schema, &view.key)?];
    for (_, columns) in &view.indexes {
        if !orders.iter().any(|order| order.columns.starts_with(columns)) {
            orders.push(Order::new(&view.schema, columns)?);
        }
    }
    Ok(orders)
}
