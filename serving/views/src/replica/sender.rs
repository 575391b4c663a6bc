//! The job's end of the stream to a reader.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::time::Zone;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{Catalog, Described, FORMAT, Note, VersionNote};
use crate::Read;
use crate::store::levels::Levels;
use crate::store::scan::{Scan, with_prefix};
use crate::store::{Store, frame};

const HEARTBEAT: Duration = Duration::from_secs(1);
/// Comparing more than this would hold up other clients, as most of it may cancel.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// The bytes that a [`Follower`](super::Follower) reads. It never ends.
pub struct ReplicaStream {
    store: Arc<Store>,
    /// The store's number of each view that is sent, and its rows in the last latest version.
    views: Vec<(usize, Levels)>,
    /// By [`Read`].
    sent: [Option<VersionNote>; 2],
    /// What is left of the current version.
    parts: VecDeque<ViewPart>,
    note: Option<Note>,
    reading: Option<JoinHandle<Result<(ViewPart, Vec<u8>)>>>,
}

struct ViewPart {
    number: usize,
    before: Levels,
    after: Levels,
    scan: Scan,
}

impl ViewPart {
    fn read(mut self) -> Result<(Self, Vec<u8>)> {
        let block = self.scan.read(self.after.since(&self.before), usize::MAX)?.seal();
        let bytes = block.map(|block| frame::rows(self.number, &block));
        Ok((self, bytes.unwrap_or_default()))
    }
}

impl ReplicaStream {
    pub(crate) fn new(store: Arc<Store>, job: &str, zone: Zone, views: &[usize]) -> Self {
        let described = views.iter().map(|view| Described::of(store.infos[*view].clone())).collect();
        let note = Some(Note::Catalog(Catalog { format: FORMAT, job: job.to_owned(), zone: zone.to_string(), views: described }));
        let views = views.iter().map(|view| (*view, Levels::default())).collect();
        Self { store, views, sent: [None, None], parts: VecDeque::new(), note, reading: None }
    }

    /// Waits for the next frame, for about a second at most.
    pub async fn next(&mut self) -> Result<Vec<u8>> {
        let mut updates = self.store.published.subscribe();
        // Later versions only add to what a reader has, but the first replaces it.
        if self.sent == [None, None] {
            self.store.confirm().await?;
        }

        loop {
            // A reader keeps its own rows until the next run.
            if !updates.borrow().lacks_checkpoints {
                self.store.space.check()?;
            }

            let (part, bytes) = if let Some(reading) = &mut self.reading {
                let Ok(read) = timeout(HEARTBEAT, reading).await else {
                    return Ok(frame::note(&Note::Heartbeat { has_ended: false }));
                };
                self.reading = None;
                read.map_err(Diagnostic::internal)??
            } else if let Some(part) = self.parts.pop_front() {
                if part.after.since(&part.before).bytes() > INLINE_BYTES_MAX {
                    self.reading = Some(tokio::task::spawn_blocking(|| part.read()));
                    continue;
                }
                part.read()?
            } else if let Some(note) = self.note.take() {
                return Ok(frame::note(&note));
            } else {
                // Checkpoints come first, so that a busy view doesn't keep them from a reader.
                let has_news =
                    self.sent[Read::Latest as usize].is_some() && self.begin(Read::Committed) || self.begin(Read::Latest);
                if !has_news && timeout(HEARTBEAT, updates.changed()).await.is_err() {
                    self.note = Some(Note::Heartbeat { has_ended: updates.borrow().has_ended });
                }
                continue;
            };
            if !part.scan.is_done() {
                self.parts.push_front(part);
            }

            if !bytes.is_empty() {
                return Ok(bytes);
            }
        }
    }

    /// Returns whether the timeline has a version that was not sent.
    fn begin(&mut self, read: Read) -> bool {
        let published = self.store.published.borrow();
        let timeline = published.timeline(read);
        if timeline.head.version.is_none() && !self.store.serves_nothing(&published) {
            return false;
        }

        let contents = Vec::from_iter(self.views.iter().map(|(view, _)| {
            self.store.check(&published, *view).map_err(|error| error.message)?;
            timeline.head.content(*view).ok_or_else(|| format!("materialized view `{}` is loading", self.store.infos[*view].name))
        }));
        let note = VersionNote {
            is_committed: read == Read::Committed,
            time: timeline.head.time,
            digests: contents.iter().map(|content| content.clone().map(|content| content.digest)).collect(),
            writes: timeline.writes.included.numbers.clone(),
            tables: timeline.writes.included.tables.clone(),
            lacks_checkpoints: published.lacks_checkpoints,
        };

        drop(published);
        if self.sent[read as usize].as_ref() == Some(&note) {
            return false;
        }

        for (number, ((_, last), content)) in self.views.iter_mut().zip(contents).enumerate() {
            let after = content.ok().map(|content| content.orders[0].clone());
            let before =
                if note.is_committed { last.clone() } else { std::mem::replace(last, after.clone().unwrap_or_default()) };
            self.parts.extend(after.map(|after| ViewPart {
                number,
                before,
                after,
                scan: Scan::of_changes(vec![with_prefix(&[])]),
            }));
        }

        self.sent[read as usize] = Some(note.clone());
        self.note = Some(Note::Version(note));
        true
    }
}

impl std::fmt::Debug for ReplicaStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicaStream").finish_non_exhaustive()
    }
}
