//! Makes versions visible, with the steps that lead to them.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic, Result};

use super::history::{HistoryStep, Past};
use super::log::{Failure, Logs};
use super::merge::{ALL, Sum};
use super::run::{Run, RunBuilder};
use super::version::{Content, Version};
use super::{Included, Read, Snapshot, Store};

/// Readers keep a version at least this long, so that short queries succeed under memory pressure.
const PIN_GRACE: Duration = Duration::from_secs(if cfg!(test) { 0 } else { 1 });
/// How long a log that could not be written is left alone.
const LOG_RETRY: Duration = Duration::from_secs(600);

/// The views that have changed, with `None` if their history begins anew.
pub(crate) type Changed = Vec<(usize, Option<Arc<Run>>)>;

pub(crate) struct Publisher {
    pub store: Arc<Store>,
    /// What an earlier run has committed, by view. The first checkpoint continues it.
    pub past: BTreeMap<usize, Past>,
    /// Whether subscribers may come with tokens from elsewhere.
    pub is_replica: bool,
    /// The versions that readers may hold, oldest first.
    versions: Vec<Weak<Version>>,
    logs: Option<Logs>,
    identities: Vec<u64>,
    failed_logs: BTreeMap<usize, Instant>,
}

impl Publisher {
    /// Reads the logs, if there are any.
    pub fn new(store: Arc<Store>) -> Self {
        let mut logs = store.space.options.log_folder.clone().map(Logs::new);
        let loaded = logs.as_mut().map(|logs| logs.load(&store.infos, &store.space)).transpose();
        let loaded =
            loaded.inspect_err(|error| tracing::warn!("cannot read the history of views, so older tokens won't resume: {error}"));
        let past = loaded.ok().flatten().unwrap_or_default();
        let identities = store.infos.iter().map(crate::ViewInfo::identity).collect();
        Self { store, past, is_replica: false, versions: Vec::new(), logs, identities, failed_logs: BTreeMap::new() }
    }

    pub fn version(&mut self, contents: Vec<Option<Arc<Content>>>, epoch: u64) -> Arc<Version> {
        let version = Arc::new(Version::new(contents, epoch));
        self.versions.push(Arc::downgrade(&version));
        version
    }

    /// Finds what has changed between the current head and `head` by comparing their rows.
    pub fn compare(&mut self, read: Read, head: &Snapshot) -> Result<Changed> {
        let previous = self.store.head(read);
        let mut changed = Vec::new();
        for (view, after) in (0..self.store.infos.len()).filter_map(|view| Some((view, head.content(view)?))) {
            let mut before = previous.content(view).map(|content| content.orders[0].clone());
            if let Some(past) = (read == Read::Committed).then(|| self.past.remove(&view)).flatten() {
                before = Some(past.rows);
                self.store.with_history(read, view, |history| *history = past.history);
            }

            let ((time, digest), is_followed) = self.store.with_history(read, view, |history| {
                history.last_followed = history.followed_at();
                (history.end(), history.is_followed())
            });
            match before {
                Some(_) if digest == after.digest && time <= head.time => {}
                Some(before) if time.max(previous.time) < head.time => {
                    changed.push((view, self.collect(after.orders[0].since(&before), is_followed || self.is_replica)?));
                }
                _ => changed.push((view, None)),
            }
        }

        Ok(changed)
    }

    /// `None` if the changes are too large to keep.
    fn collect(&self, changes: Sum<'_>, is_followed: bool) -> Result<Option<Arc<Run>>> {
        let space = &self.store.space;
        let options = &self.store.space.options;
        let (mut run, memory_bytes_max, disk_bytes_max) = match is_followed {
            true => (RunBuilder::on_disk(space), options.rows_bytes(), space.history_disk_bytes),
            false => (RunBuilder::new(space), options.history_bytes(), options.history_bytes()),
        };
        let rest = changes.visit(ALL, false, |entry| {
            run.push(entry);
            run.so_far().memory_bytes() <= memory_bytes_max && run.so_far().disk_bytes() <= disk_bytes_max
        })?;
        Ok(rest.is_none().then(|| run.finish()))
    }

    /// `writes` are those that `head` includes, unless the store hears of them itself.
    pub fn publish(&mut self, read: Read, head: Snapshot, changed: &Changed, writes: Option<Included>) -> Result<()> {
        // Before any token names the checkpoint.
        for (view, changes) in changed.iter().filter(|_| read == Read::Committed) {
            self.log(*view, &head, changes.as_ref())?;
        }

        // Held until the end, so that its memory isn't freed under the lock.
        let _previous = self.store.head(read);
        self.store.published.send_modify(|published| {
            let timeline = &mut published.timelines[read as usize];
            for (view, changes) in changed {
                let digest = head.content(*view).map_or(0, |content| content.digest);
                timeline.histories[*view].advance(head.time, changes.clone(), digest);
            }

            match writes {
                Some(included) => timeline.writes.included = included,
                None => _ = timeline.writes.reach(head.epoch()),
            }
            timeline.head = head;
            published.trim_histories(&self.store.space);
        });

        self.begin_logs()
    }

    fn log(&mut self, view: usize, head: &Snapshot, changes: Option<&Arc<Run>>) -> Result<()> {
        let identity = self.identities[view];
        let store = &self.store;
        let (Some(logs), Some(content)) = (&mut self.logs, head.content(view)) else { return Ok(()) };

        let followed_at =
            store.with_history(Read::Committed, view, |history| history.is_followed().then(|| history.followed_at()));
        let Some(followed_at) = followed_at.filter(|_| !self.failed_logs.contains_key(&view)) else {
            if logs.has(identity) {
                logs.remove(identity);
                store.published.send_modify(|published| published.lacks_log[view] = true);
            }
            return Ok(());
        };

        let step = changes.map(|changes| HistoryStep::new(head.time, changes.clone(), content.digest));
        match step.map_or(Ok(false), |step| logs.append(identity, &step, followed_at)) {
            Ok(true) => Ok(()),
            Ok(false) => {
                let mut history = store.with_history(Read::Committed, view, |history| history.clone());
                history.advance(head.time, changes.cloned(), content.digest);
                self.rewrite_log(view, &Past { rows: content.orders[0].clone(), history })
            }
            Err(failure) => self.drop_log(view, failure),
        }
    }

    /// For views that have got their first subscriber.
    fn begin_logs(&mut self) -> Result<()> {
        self.failed_logs.retain(|_, failed| failed.elapsed() < LOG_RETRY);
        for view in 0..self.identities.len() {
            if self.logs.as_ref().is_some_and(|logs| !logs.has(self.identities[view]))
                && !self.failed_logs.contains_key(&view)
                && self.store.with_history(Read::Committed, view, |history| history.is_followed())
                && let Some(past) = self.store.past(view)
            {
                self.rewrite_log(view, &past)?;
            }
        }

        Ok(())
    }

    fn rewrite_log(&mut self, view: usize, past: &Past) -> Result<()> {
        if let Some(Err(failure)) = self.logs.as_mut().map(|logs| logs.rewrite(self.identities[view], past)) {
            self.drop_log(view, failure)?;
        }
        self.store.published.send_modify(|published| published.lacks_log[view] = false);
        Ok(())
    }

    fn drop_log(&mut self, view: usize, failure: Failure) -> Result<()> {
        let name = &self.store.infos[view].name;
        match failure {
            Failure::Write(error) => {
                tracing::warn!("cannot store the history of `{name}`, so its tokens won't resume after a restart: {error}");
                if let Some(logs) = &mut self.logs {
                    logs.remove(self.identities[view]);
                }
                self.failed_logs.insert(view, Instant::now());
                Ok(())
            }
            Failure::Sync(error) => {
                Err(Diagnostic::new(Code::StateCorrupt, format!("cannot sync the history of `{name}`: {error}"))
                    .hint("check the volume, then restart the job from its checkpoint"))
            }
        }
    }

    /// Takes the oldest versions from their readers while memory is short.
    pub fn release_old_versions(&mut self, is_needed: impl Fn(&Arc<Version>) -> bool) {
        self.versions.retain(|version| version.strong_count() > 0);
        let heads = [Read::Latest, Read::Committed].map(|read| self.store.head(read).version);
        let space = &self.store.space;
        for version in self.versions.iter().filter_map(Weak::upgrade) {
            if space.memory_bytes() <= space.options.store_bytes() || version.created.elapsed() < PIN_GRACE {
                return;
            }
            if !is_needed(&version) && !heads.iter().flatten().any(|head| Arc::ptr_eq(head, &version)) {
                version.views().fill(None);
            }
        }
    }

    /// Frees a view in all versions.
    pub fn release_view(&self, view: usize) {
        for version in self.versions.iter().filter_map(Weak::upgrade) {
            version.views()[view] = None;
        }
    }
}
