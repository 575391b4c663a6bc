//! Turns the feed's events into versions, and keeps them within the memory budget.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tiderace_base::error::Result;
use tiderace_runtime::runtime::FeedEvent;

use super::history::{History, Step};
use super::run::{Meter, Run};
use super::version::{Content, Version};
use super::{Read, Snapshot, Store};

/// Readers keep a version at least this long, so that short queries succeed under memory pressure.
const PIN_GRACE: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 1 });
/// The progress of a core that has sent its last mark.
const ENDED: u64 = u64::MAX;

pub(crate) struct Writer {
    store: Arc<Store>,
    meter: Meter,
    /// By their numbers in the feed; `None` once a view is no longer served.
    views: Vec<Option<ViewCopy>>,
    /// The epochs that some core has finished and that are not applied yet, each with its checkpoint.
    epochs: BTreeMap<u64, u64>,
    /// For each checkpoint that is not published yet, its last applied epoch. The last entry is the newest version.
    uncommitted: VecDeque<(u64, Arc<Version>)>,
    /// The newest complete checkpoint.
    complete: Option<u64>,
    /// The versions that readers may hold, oldest first.
    versions: Vec<Weak<Version>>,
}

struct ViewCopy {
    view: usize,
    content: Arc<Content>,
    /// The changes of epochs that are not applied yet.
    pending: BTreeMap<u64, Content>,
    pending_bytes: usize,
    /// For each core, the first epoch that it has not finished.
    progress: Vec<u64>,
}

impl ViewCopy {
    fn bytes(&self) -> usize {
        self.content.bytes() + self.pending_bytes
    }

    /// Returns the epoch's net changes, if there are any.
    fn apply(&mut self, epoch: u64, meter: &Meter) -> Option<Arc<Run>> {
        let mut changes = self.pending.remove(&epoch)?;
        self.pending_bytes -= changes.bytes();
        changes.compact(meter);
        Arc::make_mut(&mut self.content).add(&changes, meter);
        changes.orders[0].runs().first().cloned()
    }

    fn compact(&mut self, meter: &Meter) {
        Arc::make_mut(&mut self.content).compact(meter);
        self.pending.values_mut().for_each(|changes| changes.compact(meter));
        self.pending_bytes = self.pending.values().map(Content::bytes).sum();
    }
}

impl Writer {
    pub fn new(store: Arc<Store>) -> Self {
        let (meter, views, epochs, uncommitted, versions) = Default::default();
        Self { store, meter, views, epochs, uncommitted, complete: None, versions }
    }

    pub fn apply(&mut self, event: FeedEvent) -> Result<()> {
        match event {
            FeedEvent::Started { cores, has_checkpoints } => self.start(cores, has_checkpoints),
            FeedEvent::Rows(number, epoch, batch) => {
                let Some(copy) = &mut self.views[number] else { return Ok(()) };
                let orders = &self.store.orders[copy.view];
                let changes = copy.pending.entry(epoch.0).or_insert_with(|| Content::empty(orders.len()));
                copy.pending_bytes -= changes.bytes();
                changes.add_batch(&batch, orders, &self.meter)?;
                copy.pending_bytes += changes.bytes();
            }
            FeedEvent::Mark(number, core, mark) => {
                let Some(copy) = &mut self.views[number] else { return Ok(()) };
                copy.progress[usize::from(core.0)] = if mark.is_last { ENDED } else { mark.epoch.0 + 1 };
                let checkpoint = self.epochs.entry(mark.epoch.0).or_default();
                *checkpoint = mark.checkpoint.max(*checkpoint);
                self.advance();
            }
            FeedEvent::Committed(checkpoint) => {
                self.complete = self.complete.max(Some(checkpoint));
                self.advance();
            }
        }
        Ok(())
    }

    fn start(&mut self, cores: usize, has_checkpoints: bool) {
        let copy = |view: usize| {
            let content = Arc::new(Content::empty(self.store.orders[view].len()));
            Some(ViewCopy { view, content, pending: BTreeMap::new(), pending_bytes: 0, progress: vec![0; cores] })
        };
        self.views = self.store.copied().map(copy).collect();
        self.store.published.send_modify(|published| published.lacks_checkpoints = !has_checkpoints);
    }

    fn copies(&self) -> impl Iterator<Item = &ViewCopy> {
        self.views.iter().flatten()
    }

    /// Publishes the epochs and checkpoints that all views have finished on all cores.
    fn advance(&mut self) {
        let unfinished = self.copies().flat_map(|copy| &copy.progress).copied().min().unwrap_or(ENDED);
        while let Some(first) = self.epochs.first_entry().filter(|first| *first.key() < unfinished) {
            let (epoch, checkpoint) = first.remove_entry();
            self.apply_epoch(epoch, checkpoint);
        }
        let Some(complete) = self.complete else { return };
        // A checkpoint has all of its epochs once an epoch of a later one has followed.
        while self.uncommitted.len() > 1
            && let Some((checkpoint, version)) = self.uncommitted.pop_front_if(|(checkpoint, _)| *checkpoint <= complete)
        {
            self.commit(checkpoint, version);
        }
        // Views that have ended are the same in all later checkpoints.
        if let Some((_, version)) = self.uncommitted.back().filter(|(first, _)| unfinished == ENDED && *first <= complete) {
            self.commit(complete, version.clone());
        }
    }

    fn apply_epoch(&mut self, epoch: u64, checkpoint: u64) {
        let (mut contents, mut changes) = (vec![None; self.store.infos.len()], Vec::new());
        for copy in self.views.iter_mut().flatten() {
            changes.extend(copy.apply(epoch, &self.meter).map(|run| (copy.view, Some(run))));
            contents[copy.view] = Some(copy.content.clone());
        }
        let version = Arc::new(Version::new(contents));
        self.uncommitted.pop_back_if(|(last, _)| *last == checkpoint);
        self.uncommitted.push_back((checkpoint, version.clone()));
        self.versions.push(Arc::downgrade(&version));
        // After an edit, the restored views need not agree until the first epoch has filled the new ones.
        if epoch > 0 {
            self.publish(Read::Latest, Snapshot { version: Some(version), time: epoch }, changes);
        }
        self.release_old_versions();
    }

    fn commit(&self, checkpoint: u64, version: Arc<Version>) {
        let (previous, head) = (self.head(Read::Committed), Snapshot { version: Some(version), time: checkpoint });
        let changes = self.copies().filter_map(|copy| {
            let (before, after) = (previous.content(copy.view)?, head.content(copy.view)?);
            let is_followed = self.store.published.borrow().timeline(Read::Committed).histories[copy.view].has_subscribers();
            let bytes_max = if is_followed { self.store.options.rows_bytes() } else { self.store.options.history_bytes() };
            let changes = after.orders[0].changes_since(&before.orders[0], bytes_max, &self.meter);
            Some((copy.view, changes.map(Arc::new)))
        });
        let changes = changes.collect();
        self.publish(Read::Committed, head, changes);
    }

    fn head(&self, read: Read) -> Snapshot {
        self.store.published.borrow().timeline(read).head.clone()
    }

    /// `changes` has the views that have changed, with `None` if the changes are too large to keep.
    fn publish(&self, read: Read, head: Snapshot, mut changes: Vec<(usize, Option<Arc<Run>>)>) {
        // Held until the end, so that its memory isn't freed under the lock.
        let previous = self.head(read);
        if previous.version.is_none() {
            changes = self.copies().map(|copy| (copy.view, None)).collect();
        }
        self.store.published.send_modify(|published| {
            let timeline = &mut published.timelines[read as usize];
            for (view, changes) in changes {
                let (time, digest) = (head.time, head.content(view).map_or(0, |content| content.digest));
                match changes {
                    Some(changes) => timeline.histories[view].push(Step { time, changes, digest, published: Instant::now() }),
                    None => timeline.histories[view] = History::starting_at(time, digest),
                }
            }
            timeline.head = head;
            published.trim_histories(&self.store.options);
        });
    }

    /// Takes the oldest versions from their readers while memory is short.
    fn release_old_versions(&mut self) {
        self.versions.retain(|version| version.strong_count() > 0);
        let committed = self.head(Read::Committed).version;
        for version in self.versions.iter().filter_map(Weak::upgrade) {
            if self.meter.bytes() <= self.store.options.store_bytes() || version.created.elapsed() < PIN_GRACE {
                return;
            }
            let mut needed = self.uncommitted.iter().map(|(_, version)| version).chain(&committed);
            if !needed.any(|needed| Arc::ptr_eq(needed, &version)) {
                version.views().fill(None);
            }
        }
    }

    fn bytes(&self) -> usize {
        self.copies().map(ViewCopy::bytes).sum()
    }

    /// Stops serving the largest view if the views don't fit, and returns its number in the feed.
    pub fn enforce_budget(&mut self) -> Option<usize> {
        if self.bytes() <= self.store.options.unmerged_bytes() {
            return None;
        }
        self.views.iter_mut().flatten().for_each(|copy| copy.compact(&self.meter));
        let limit = self.store.options.rows_bytes();
        if self.bytes() <= limit {
            return None;
        }
        let number = (0..self.views.len()).max_by_key(|number| self.views[*number].as_ref().map(ViewCopy::bytes))?;
        let view = self.views[number].take()?.view;
        let reason = format!("the views outgrew {limit} bytes, a third of the serving memory, and it is the largest");
        self.store.stop(view, &reason, "give serving more memory or drop an index, then restart the job from its checkpoint");
        self.versions.iter().filter_map(Weak::upgrade).for_each(|version| version.views()[view] = None);
        self.advance();
        Some(number)
    }
}
