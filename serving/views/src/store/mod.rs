//! The copy of the views: what the writer publishes, and readers look at.

mod history;
mod levels;
pub(crate) mod order;
mod run;
pub(crate) mod scan;
mod version;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tiderace_base::error::{Code, Diagnostic, Result};
use tokio::sync::watch;

use self::history::History;
pub(crate) use self::history::Step;
use self::order::Order;
pub(crate) use self::run::Entry;
use self::version::Content;
pub use self::version::{Read, Snapshot};
pub(crate) use self::writer::Writer;
use crate::{Options, ViewInfo, ViewState, ViewStatus};

/// How long a reader waits for the first version of a run.
const LOAD_WAIT: Duration = Duration::from_secs(10);

/// Views are numbered as in `infos`.
pub(crate) struct Store {
    pub infos: Vec<ViewInfo>,
    /// For each view its key order, then those of its indexes.
    pub orders: Vec<Vec<Order>>,
    pub counters: Vec<Counters>,
    pub published: watch::Sender<Published>,
    options: Options,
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
    stopped: Vec<Option<Diagnostic>>,
    lacks_checkpoints: bool,
    pub has_ended: bool,
}

/// The sequence of epochs, or that of checkpoints.
#[derive(Clone)]
pub(crate) struct Timeline {
    pub head: Snapshot,
    /// By view.
    pub histories: Vec<History>,
}

impl Published {
    pub fn timeline(&self, read: Read) -> &Timeline {
        &self.timelines[read as usize]
    }

    /// Shortens the longest histories, so that a busy view doesn't end subscriptions to a quiet one. Those that are being read
    /// may exceed their share for a while, as one epoch can be larger than it.
    fn trim_histories(&mut self, options: &Options) {
        let bytes = |all: &[&mut History]| all.iter().map(|history| history.bytes()).sum::<usize>();
        let longest = |all: &[&mut History]| (0..all.len()).max_by_key(|at| all[*at].bytes()).unwrap_or(0);
        let (mut all, mut spared) =
            (Vec::from_iter(self.timelines.iter_mut().flat_map(|timeline| &mut timeline.histories)), Vec::new());
        while bytes(&all) > options.history_bytes() {
            match longest(&all) {
                at if all[at].is_being_read() && bytes(&spared) + all[at].bytes() <= options.rows_bytes() => {
                    spared.push(all.swap_remove(at))
                }
                at => all[at].drop_oldest(),
            }
        }
    }
}

impl Store {
    pub fn new(infos: Vec<ViewInfo>, options: Options) -> Result<Self> {
        let timeline = Timeline { head: Snapshot::default(), histories: vec![History::default(); infos.len()] };
        let (timelines, stopped) = ([timeline.clone(), timeline], vec![None; infos.len()]);
        Ok(Self {
            orders: infos.iter().map(orders).collect::<Result<_>>()?,
            counters: infos.iter().map(|_| Counters::default()).collect(),
            published: watch::Sender::new(Published { timelines, stopped, lacks_checkpoints: false, has_ended: false }),
            infos,
            options,
        })
    }

    /// The views of the feed, in its order.
    pub fn copied(&self) -> impl Iterator<Item = usize> {
        (0..self.infos.len()).filter(|view| self.options.copies(&self.infos[*view].name))
    }

    /// Records the end of the feed. After a failure the copy would go stale, so nothing is served.
    pub fn end(&self, outcome: Result<()>) {
        if let Err(failure) = outcome {
            self.copied().for_each(|view| self.stop(view, &failure.message, "restart the job"));
        }
        self.published.send_modify(|published| published.has_ended = true);
    }

    fn stop(&self, view: usize, reason: &str, hint: &str) {
        let error = self.not_served(view, reason).hint(hint);
        tracing::warn!(code = %error.code, "{}; {hint}", error.message);
        self.published.send_modify(|published| {
            published.stopped[view] = Some(error);
            published.timelines.iter_mut().for_each(|timeline| timeline.histories[view] = History::starting_at(u64::MAX, 0));
        });
    }

    fn not_served(&self, view: usize, reason: &str) -> Diagnostic {
        Diagnostic::new(Code::ViewNotServed, format!("materialized view `{}` is not served: {reason}", self.infos[view].name))
    }

    pub async fn snapshot(&self, read: Read) -> Result<Snapshot> {
        let mut updates = self.published.subscribe();
        let mut outcome = None;
        let wait = updates.wait_for(|published| {
            outcome = self.try_snapshot(published, read);
            outcome.is_some()
        });
        // Either way, `outcome` tells what happened.
        drop(tokio::time::timeout(LOAD_WAIT, wait).await);
        outcome.unwrap_or_else(|| {
            let awaited = if read == Read::Latest { "finished its first epoch" } else { "completed a checkpoint" };
            Err(Diagnostic::new(Code::ViewNotServed, format!("the views are loading: the job has not {awaited} yet"))
                .hint("try again shortly"))
        })
    }

    fn try_snapshot(&self, published: &Published, read: Read) -> Option<Result<Snapshot>> {
        let head = &published.timeline(read).head;
        if read == Read::Committed && published.lacks_checkpoints {
            let error = Diagnostic::new(Code::Unsupported, "committed reads need checkpoints, and this job takes none");
            Some(Err(error.hint("read 'latest', or run the job with checkpoints")))
        } else if head.version.is_some() || self.copied().all(|view| published.stopped[view].is_some()) {
            Some(Ok(head.clone()))
        } else {
            let error = Diagnostic::new(Code::ViewNotServed, "the run ended before its views were loaded");
            published.has_ended.then(|| Err(error.hint("connect again when the job is running")))
        }
    }

    /// The subscriber keeps the returned time up to date.
    pub fn add_subscriber(&self, view: usize, read: Read, time: u64) -> Arc<AtomicU64> {
        let time = Arc::new(AtomicU64::new(time));
        self.published.send_if_modified(|published| {
            published.timelines[read as usize].histories[view].add_subscriber(&time);
            false
        });
        time
    }

    /// Fails if a view is not served in this run.
    pub fn check(&self, published: &Published, view: usize) -> Result<()> {
        if !self.options.copies(&self.infos[view].name) {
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
                    None if self.options.copies(&info.name) => ViewState::Loading,
                    None => ViewState::NotCopied,
                },
                rows: content.as_ref().map_or(0, |content| content.rows.max(0) as u64),
                bytes: content.map_or(0, |content| content.bytes() as u64),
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
        f.debug_struct("Store").field("options", &self.options).finish_non_exhaustive()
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
