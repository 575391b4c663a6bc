//! Reads the table's metadata once for all cores of a worker.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Instant;

use tiderace_base::error::Result;

use super::columns::bind;
use super::origin::Origin;
use super::position::Cursor;
use super::scan::Scan;
use super::step::{ReadStep, View};
use crate::table::{At, LogEntry, SnapshotRef, Version};

/// How many commits are requested at once.
const PAGE_COMMITS: usize = 16;
/// A core that is further behind the others reads the commits again.
const CACHED_COMMITS_MAX: usize = 64;

#[derive(Default)]
pub struct Log {
    /// The newest snapshot to read up to, and when it was loaded.
    head: Option<(View, Instant)>,
    base: Weak<ReadStep>,
    /// Each with the version before it, and its digest.
    commits: VecDeque<(Option<Version>, LogEntry, Option<u64>)>,
    /// The digest that this run has compared last. Cores may have read different commits under one version.
    compared: Option<u64>,
    /// Whether stored positions refer to splits. Their numbers count all files, since an edit may change the filter.
    is_resumable: bool,
}

impl Log {
    pub fn new(is_resumable: bool) -> Self {
        Self { is_resumable, ..Self::default() }
    }

    /// The step at `cursor`; `None` until it is committed. `digest` is that of the step before it.
    pub fn step(&mut self, scan: &Scan, origin: &Origin, cursor: Cursor, digest: Option<u64>) -> Result<Option<Arc<ReadStep>>> {
        if cursor.step == 0 {
            return self.base(scan, origin).map(Some);
        }

        let head = self.head(scan, origin, cursor)?;
        let has_news = head.snapshot.version() != cursor.after && self.commit_after(cursor.after).is_none();
        let is_known = self.compared == digest || self.commits.iter().any(|(.., cached)| *cached == digest);
        if let Some((version, digest)) = cursor.after.zip(digest).filter(|_| has_news || !is_known) {
            if head.snapshot.commit_digest(version)?.is_some_and(|found| found != digest) {
                return Err(scan.rolled_back());
            }
            self.compared = Some(digest);
        }

        if head.snapshot.version() == cursor.after {
            // The end of the history would otherwise hold the watermark forever.
            return if cursor.is_history { Err(scan.changed("was rolled back after the job started")) } else { Ok(None) };
        }

        if self.commit_after(cursor.after).is_none() {
            self.read_page(&head.snapshot, cursor.after)?;
        }

        let (commit, digest) = self.commit_after(cursor.after).ok_or_else(|| scan.rolled_back())?;
        let mut step = ReadStep::of_commit(scan, head, commit)?;
        step.digest = digest;
        Ok(Some(Arc::new(step)))
    }

    fn base(&mut self, scan: &Scan, origin: &Origin) -> Result<Arc<ReadStep>> {
        if let Some(step) = self.base.upgrade() {
            return Ok(step);
        }

        let snapshot = pinned(scan, origin, origin.base)?;
        let view = pinned_view(scan, origin, snapshot.clone())?;
        let files = match scan.filter(false).filter(|_| !self.is_resumable) {
            _ if origin.base.is_none() => Vec::new(),
            Some(filter) => snapshot.files_matching(&|file| view.may_match(scan, file, filter))?,
            None => snapshot.files()?,
        };

        let followed = origin.base.filter(|_| !scan.options.is_bounded());
        let digest = followed.map(|version| snapshot.commit_digest(version)).transpose()?.flatten();
        let mut step = ReadStep::of_snapshot(scan, view, origin.base, &files);
        step.digest = digest;

        let step = Arc::new(step);
        self.base = Arc::downgrade(&step);
        Ok(step)
    }

    fn head(&mut self, scan: &Scan, origin: &Origin, cursor: Cursor) -> Result<View> {
        let head = match (&self.head, scan.options.monitor_interval) {
            (Some((head, _)), None) => return Ok(head.clone()),
            (Some((head, loaded)), Some(interval)) if loaded.elapsed() < interval || head.snapshot.version() != cursor.after => {
                return Ok(head.clone());
            }
            (None, None) => pinned_view(scan, origin, pinned(scan, origin, origin.last)?)?,
            (_, Some(_)) => view(scan, origin, origin.load(scan, At::Latest)?)?,
        };
        self.head = Some((head.clone(), Instant::now()));
        Ok(head)
    }

    fn commit_after(&self, version: Option<Version>) -> Option<(&LogEntry, Option<u64>)> {
        self.commits.iter().find(|(before, ..)| *before == version).map(|(_, commit, digest)| (commit, *digest))
    }

    fn read_page(&mut self, head: &SnapshotRef, mut after: Option<Version>) -> Result<()> {
        for commit in head.commits_after(after, PAGE_COMMITS)? {
            let digest = head.commit_digest(commit.version)?;
            self.commits.push_front((after.replace(commit.version), commit, digest));
        }
        self.commits.truncate(CACHED_COMMITS_MAX);
        Ok(())
    }
}

fn pinned(scan: &Scan, origin: &Origin, version: Option<Version>) -> Result<SnapshotRef> {
    // If the version is gone because the table is a new one, say that.
    origin.load(scan, version.map_or(At::Latest, At::Version)).or_else(|error| origin.load(scan, At::Latest).and(Err(error)))
}

/// Iceberg changes columns without a new snapshot, so those that the job started with may be newer than the snapshot's.
fn pinned_view(scan: &Scan, origin: &Origin, snapshot: SnapshotRef) -> Result<View> {
    view(scan, origin, snapshot).or_else(|_| view(scan, origin, origin.load(scan, At::Latest)?))
}

fn view(scan: &Scan, origin: &Origin, snapshot: SnapshotRef) -> Result<View> {
    Ok(View { columns: bind(scan, &snapshot.layout().schema, &origin.columns)?, snapshot })
}
