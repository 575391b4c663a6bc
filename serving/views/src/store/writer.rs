//! Turns the feed's events into versions, and keeps them within the memory budget.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use tiderace_base::error::Result;
use tiderace_runtime::runtime::FeedEvent;

use super::publisher::Publisher;
use super::run::Run;
use super::space::Space;
use super::version::{Content, Version};
use super::{Read, Snapshot, Store};

/// The progress of a core that has sent its last mark.
const ENDED: u64 = u64::MAX;

pub(crate) struct Writer {
    store: Arc<Store>,
    publisher: Publisher,
    /// By their numbers in the feed; `None` once a view is no longer served.
    views: Vec<Option<ViewCopy>>,
    /// The epochs that some core has finished and that are not applied yet, each with its checkpoint.
    epochs: BTreeMap<u64, u64>,
    /// For each checkpoint that is not published yet, its last applied epoch. The last entry is the newest version.
    uncommitted: VecDeque<(u64, Arc<Version>)>,
    /// The newest complete checkpoint.
    complete: Option<u64>,
    /// The checkpoints that committed reads must not see.
    skipped: BTreeSet<u64>,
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
        self.content.memory_bytes() + self.pending_bytes
    }

    /// Returns the epoch's net changes, if there are any.
    fn apply(&mut self, epoch: u64, space: &Arc<Space>) -> Result<Option<Arc<Run>>> {
        let Some(mut changes) = self.pending.remove(&epoch) else { return Ok(None) };
        self.pending_bytes -= changes.memory_bytes();
        changes.compact(space)?;
        Arc::make_mut(&mut self.content).add(&changes, space)?;
        Ok(changes.orders[0].runs.first().cloned())
    }

    fn compact(&mut self, space: &Arc<Space>) -> Result<()> {
        Arc::make_mut(&mut self.content).compact(space)?;
        for changes in self.pending.values_mut() {
            changes.compact(space)?;
        }
        self.pending_bytes = self.pending.values().map(Content::memory_bytes).sum();
        Ok(())
    }
}

impl Writer {
    pub fn new(store: Arc<Store>) -> Self {
        Self {
            publisher: Publisher::new(store.clone()),
            store,
            views: Vec::new(),
            epochs: BTreeMap::new(),
            uncommitted: VecDeque::new(),
            complete: None,
            skipped: BTreeSet::new(),
        }
    }

    /// Call it before the event of a checkpoint that has only a part of a source's snapshot or transaction.
    pub fn skip(&mut self, checkpoint: u64) {
        self.skipped.insert(checkpoint);
    }

    pub fn apply(&mut self, event: FeedEvent) -> Result<()> {
        match event {
            FeedEvent::Started { cores, has_checkpoints } => self.start(cores, has_checkpoints),
            FeedEvent::Rows(number, epoch, batch) => {
                let Some(copy) = &mut self.views[number] else { return Ok(()) };
                let orders = &self.store.orders[copy.view];
                let changes = copy.pending.entry(epoch.0).or_insert_with(|| Content::empty(orders.len()));
                copy.pending_bytes -= changes.memory_bytes();
                changes.add_rows(&batch.rows, |row| batch.weights.get(row), orders, &self.store.space)?;
                copy.pending_bytes += changes.memory_bytes();
            }
            FeedEvent::Mark(number, core, mark) => {
                let Some(copy) = &mut self.views[number] else { return Ok(()) };
                copy.progress[usize::from(core.0)] = if mark.is_last { ENDED } else { mark.epoch.0 + 1 };
                let checkpoint = self.epochs.entry(mark.epoch.0).or_default();
                *checkpoint = mark.checkpoint.max(*checkpoint);
                self.advance()?;
            }
            FeedEvent::Committed(checkpoint) => {
                self.complete = self.complete.max(Some(checkpoint));
                self.advance()?;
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
    fn advance(&mut self) -> Result<()> {
        let unfinished = self.copies().flat_map(|copy| &copy.progress).copied().min().unwrap_or(ENDED);
        while let Some(first) = self.epochs.first_entry().filter(|first| *first.key() < unfinished) {
            let (epoch, checkpoint) = first.remove_entry();
            self.apply_epoch(epoch, checkpoint)?;
        }

        let Some(complete) = self.complete else { return Ok(()) };
        // A checkpoint has all of its epochs once an epoch of a later one has followed.
        while self.uncommitted.len() > 1
            && let Some((checkpoint, version)) = self.uncommitted.pop_front_if(|(checkpoint, _)| *checkpoint <= complete)
        {
            self.commit(checkpoint, version)?;
        }

        // Views that have ended are the same in all later checkpoints.
        if let Some((_, version)) = self.uncommitted.back().filter(|(first, _)| unfinished == ENDED && *first <= complete) {
            self.commit(complete, version.clone())?;
        }

        let oldest = if unfinished == ENDED { complete } else { self.uncommitted.front().map_or(0, |(first, _)| *first) };
        self.skipped.retain(|checkpoint| *checkpoint >= oldest);
        Ok(())
    }

    fn apply_epoch(&mut self, epoch: u64, checkpoint: u64) -> Result<()> {
        let mut contents = vec![None; self.store.infos.len()];
        let mut changed = Vec::new();
        let is_first = self.store.head(Read::Latest).version.is_none();
        for copy in self.views.iter_mut().flatten() {
            let changes = copy.apply(epoch, &self.store.space)?;
            changed.extend(if is_first { Some((copy.view, None)) } else { changes.map(|run| (copy.view, Some(run))) });
            contents[copy.view] = Some(copy.content.clone());
        }

        let version = self.publisher.version(contents, epoch);
        self.uncommitted.pop_back_if(|(last, _)| *last == checkpoint);
        self.uncommitted.push_back((checkpoint, version.clone()));

        // After an edit, the restored views need not agree until the first epoch has filled the new ones.
        if epoch > 0 {
            self.publisher.publish(Read::Latest, Snapshot { version: Some(version), time: epoch }, &changed, None)?;
        }
        self.publisher.release_old_versions(|version| self.uncommitted.iter().any(|(_, needed)| Arc::ptr_eq(needed, version)));
        Ok(())
    }

    fn commit(&mut self, checkpoint: u64, version: Arc<Version>) -> Result<()> {
        if self.skipped.contains(&checkpoint) {
            return Ok(());
        }
        let head = Snapshot { version: Some(version), time: checkpoint };
        let changed = self.publisher.compare(Read::Committed, &head)?;
        self.publisher.publish(Read::Committed, head, &changed, None)
    }

    fn bytes(&self) -> usize {
        self.copies().map(ViewCopy::bytes).sum()
    }

    /// Stops serving the largest view if what cannot go to disk doesn't fit, and returns its number in the feed.
    pub fn enforce_budget(&mut self) -> Result<Option<usize>> {
        if self.bytes() <= self.store.space.options.unmerged_bytes() {
            return Ok(None);
        }

        for copy in self.views.iter_mut().flatten() {
            copy.compact(&self.store.space)?;
        }

        let limit = self.store.space.options.merged_bytes();
        let largest = (0..self.views.len()).max_by_key(|number| self.views[*number].as_ref().map(ViewCopy::bytes));
        let number = largest.filter(|_| self.bytes() > limit);
        if let Some(ViewCopy { view, .. }) = number.and_then(|number| self.views[number].take()) {
            let reason = format!("what cannot go to disk of the views outgrew {limit} bytes of memory, and it is the largest");
            self.store.stop(
                view,
                &reason,
                "give serving more disk space or memory, or drop an index; then restart the job from its checkpoint",
            );
            self.publisher.release_view(view);
            self.advance()?;
        }

        Ok(number)
    }
}
