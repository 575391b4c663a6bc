//! The reader's end of the stream from a job.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::time::Zone;

use super::{Catalog, Described, FORMAT, Note, VersionNote};
use crate::store::Included;
use crate::store::block::Block;
use crate::store::frame::{self, Frame};
use crate::store::publisher::Publisher;
use crate::store::run::RunBuilder;
use crate::store::space::Space;
use crate::store::version::Content;
use crate::{Options, Read, Snapshot, Views};

/// Replaced views stay readable for longer than any transaction or cursor lasts.
const RETIREMENT: Duration = Duration::from_secs(90);

/// What a [`Follower`] reports.
#[derive(Debug)]
#[non_exhaustive]
pub enum Followed<'a> {
    /// These views of the named job are loaded, and replace any earlier ones. The same views go on through restarts of the job.
    Views(&'a str, &'a Views),
    /// The latest version is the job's.
    UpToDate,
}

/// Keeps a copy of a job's views from one stream after another.
pub struct Follower {
    space: Arc<Space>,
    served: Option<Replica>,
    retired: Vec<(Instant, Replica)>,
}

struct Replica {
    catalog: Catalog,
    views: Views,
    publisher: Publisher,
}

/// The state of one stream.
#[derive(Default)]
struct Received {
    /// The last latest version; empty before the first.
    base: Vec<Option<Arc<Content>>>,
    /// By view, the difference so far: in the key's order, and in the others.
    changes: BTreeMap<usize, (RunBuilder, Content)>,
}

fn invalid(reason: &str) -> Diagnostic {
    Diagnostic::new(Code::BadFrame, format!("the job has sent {reason}")).hint("run the reader and the job with the same version")
}

impl Follower {
    /// One without views.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { space: Space::new(options), served: None, retired: Vec::new() }
    }

    /// Applies a [`ReplicaStream`](super::ReplicaStream) until it ends or fails. Blocks. The last version stays readable, unless
    /// the copy is damaged or has no room: then the next stream loads it from the start.
    pub fn follow(&mut self, input: &mut dyn io::Read, report: &mut dyn FnMut(Followed<'_>)) -> Result<()> {
        let outcome = self.apply_stream(input, report);
        if let Err(error) = self.space.check().and_then(|()| outcome.clone())
            && error.code == Code::ViewNotServed
        {
            let retired = self.retired.drain(..).map(|(_, replica)| replica);
            for replica in retired.chain(self.served.take()) {
                replica.publisher.store.abandon(&error.message);
            }
            self.space = Space::new(self.space.options.clone());
            return Err(error);
        }

        outcome
    }

    fn apply_stream(&mut self, input: &mut dyn io::Read, report: &mut dyn FnMut(Followed<'_>)) -> Result<()> {
        let mut next = || match frame::read(input) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            frame => frame.map(Some).map_err(|error| invalid(&format!("an unreadable frame: {error}"))),
        };
        let mut loading = match next()? {
            Some(Frame::Note(Note::Catalog(catalog))) if catalog.format == FORMAT => self.open(catalog)?,
            Some(_) => return Err(invalid("its views in an unknown format")),
            None => return Ok(()),
        };

        let mut received = Received::default();
        while let (Some(frame), Some(replica)) = (next()?, loading.as_mut().or(self.served.as_mut())) {
            // A query may have found it.
            self.space.check()?;
            let (is_current, is_complete) = match frame {
                Frame::Rows(view, block) => replica.add_rows(&mut received, view, &block).map(|()| (false, false))?,
                Frame::Note(Note::Heartbeat { has_ended }) => (has_ended && !received.base.is_empty(), false),
                Frame::Note(Note::Catalog(_)) => return Err(invalid("a second catalog")),
                Frame::Note(Note::Version(note)) => {
                    replica.apply(&mut received, &note)?;
                    // Committed reads of the earlier views go on until these have a checkpoint.
                    (!note.is_committed, note.is_committed || note.lacks_checkpoints || self.served.is_none())
                }
            };

            if let Some(replica) = loading.take_if(|_| is_complete) {
                report(Followed::Views(&replica.catalog.job, &replica.views));
                let earlier = self.served.replace(replica).inspect(|earlier| earlier.publisher.store.end(Ok(())));
                self.retired.extend(earlier.map(|earlier| (Instant::now(), earlier)));
            }

            if is_current && loading.is_none() {
                report(Followed::UpToDate);
            }

            // Idle connections may still refer to them.
            for (_, old) in self.retired.extract_if(.., |(since, _)| since.elapsed() > RETIREMENT) {
                old.publisher.store.clear();
            }
        }

        Ok(())
    }

    /// `None` if these are the views that are served.
    fn open(&self, catalog: Catalog) -> Result<Option<Replica>> {
        if self.served.as_ref().is_some_and(|served| served.catalog == catalog) {
            return Ok(None);
        }

        let infos: Option<_> = catalog.views.iter().cloned().map(Described::info).collect();
        let (infos, zone) = infos.zip(Zone::parse(&catalog.zone)).ok_or_else(|| invalid("an invalid catalog"))?;
        let views = Views::new(infos, zone, self.space.clone())?;
        let mut publisher = Publisher::new(views.store.clone());
        publisher.is_replica = true;

        if let Some(earlier) = self.served.as_ref().map(|served| &served.publisher.store) {
            for (view, info) in views.list().iter().enumerate() {
                let same = earlier.infos.iter().position(|old| old.name == info.name && old.identity() == info.identity());
                publisher.past.extend(same.and_then(|old| earlier.past(old)).map(|past| (view, past)));
            }
        }

        Ok(Some(Replica { catalog, views, publisher }))
    }
}

impl Replica {
    fn add_rows(&mut self, received: &mut Received, view: usize, block: &Block) -> Result<()> {
        let store = &self.views.store;
        let space = &self.views.store.space;
        let orders = store.orders.get(view).ok_or_else(|| invalid("rows of an unknown view"))?;
        let (run, changes) =
            received.changes.entry(view).or_insert_with(|| (RunBuilder::new(space), Content::empty(orders.len())));
        for entry in block.entries() {
            run.push(entry);
            changes.count_entry(entry);
        }

        if orders.len() > 1 {
            let rows = store.decoders[view][0].decode(block.entries().map(|(row, _)| row))?;
            changes.add_rows(&rows, |row| block.weight(row), &orders[1..], space)?;
        }

        self.publisher.release_old_versions(|_| false);
        if space.memory_bytes() > space.options.store_bytes() {
            return Err(Diagnostic::new(Code::ViewNotServed, "the views fit neither the reader's memory nor its disk")
                .hint("give the reader more of either"));
        }

        Ok(())
    }

    fn apply(&mut self, received: &mut Received, note: &VersionNote) -> Result<()> {
        let store = &self.views.store;
        let space = &self.views.store.space;
        if note.digests.len() != store.infos.len() {
            return Err(invalid("a version of other views"));
        }

        let mut contents = Vec::new();
        let mut changed = Vec::new();
        let mut is_continued = !note.is_committed;
        for (view, digest) in note.digests.iter().enumerate() {
            let base = received.base.get(view).cloned().flatten();
            is_continued &= base.is_some() || digest.is_err();
            let mut content = base.unwrap_or_else(|| Arc::new(Content::empty(store.orders[view].len())));
            if let Some((run, mut changes)) = received.changes.remove(&view) {
                changes.orders[0].runs.push(run.finish());
                changed.push((view, changes.orders[0].runs.first().cloned()));
                match note.is_committed {
                    true => Arc::make_mut(&mut content).add_unmerged(&changes),
                    false => Arc::make_mut(&mut content).add(&changes, space)?,
                }
            }

            if digest.as_ref().is_ok_and(|digest| *digest != content.digest) {
                return Err(invalid("rows that don't match their digest"));
            }

            contents.push(digest.is_ok().then_some(content));
        }

        let (read, time) = match note.is_committed {
            true => (Read::Committed, note.time),
            // Each run of the job counts its epochs anew.
            false => (Read::Latest, note.time.max(store.head(Read::Latest).time + 1)),
        };

        let head = Snapshot { version: Some(self.publisher.version(contents.clone(), time)), time };
        let changed = if is_continued { changed } else { self.publisher.compare(read, &head)? };

        if read == Read::Latest {
            received.base = contents;
            store.published.send_if_modified(|published| {
                let reasons = note.digests.iter().map(|digest| digest.as_ref().err());
                published.stopped = reasons.map(|reason| Some(Diagnostic::new(Code::ViewNotServed, reason?))).collect();
                published.lacks_checkpoints = note.lacks_checkpoints;
                false
            });
        }

        let included = Included { numbers: note.writes.clone(), tables: note.tables.clone() };
        self.publisher.publish(read, head, &changed, Some(included))?;
        self.publisher.release_old_versions(|_| false);
        Ok(())
    }
}

impl std::fmt::Debug for Follower {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Follower").finish_non_exhaustive()
    }
}
