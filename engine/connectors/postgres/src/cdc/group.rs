//! The feeds of a job that read one database. One capture serves them all, so a transaction stays whole across their slots.

use std::sync::atomic::AtomicBool;
use std::sync::mpsc::SyncSender;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::Thread;

use tiderace_base::error::Result;
use tiderace_connect::connect::copy::Tracker;
use tiderace_connect::connection::Waiting;
use tiderace_connect::connection::capture::Delivery;

use super::feed::{self, Feed};
use super::offset::Offset;
use super::options::Settings;

/// State shared by the sources and the capture's thread.
#[derive(Debug)]
pub struct Group {
    /// At least one. All have the same startup mode.
    pub feeds: Vec<Arc<Feed>>,
    /// The names of the job's sink tables, sorted.
    pub sinks: Vec<String>,
    pub waiting: Waiting,
    opening: Mutex<Opening>,
}

/// A source's membership of a group.
#[derive(Clone, Debug)]
pub struct Membership {
    pub group: Arc<Group>,
    /// The index of its feed, and its own among that feed's members.
    pub feed: usize,
    pub member: usize,
}

/// The readers that are open so far, by feed and member. The capture starts when all are.
#[derive(Debug, Default)]
struct Opening {
    session: Arc<Session>,
    readers: Vec<((usize, usize), Option<Offset>, Outlet)>,
}

/// One capture, as its readers see it.
#[derive(Debug, Default)]
pub struct Session {
    /// A reader is gone, which ends the capture.
    pub is_closed: AtomicBool,
    pub thread: OnceLock<Thread>,
    /// Set before the readers are disconnected, unless the capture was cancelled.
    pub outcome: OnceLock<Result<()>>,
}

/// The capture's end of one reader.
#[derive(Debug)]
pub struct Outlet {
    pub queue: SyncSender<Delivery>,
    /// Set for a table of a copied database.
    pub tracker: Option<Tracker>,
}

/// The stored offset of a feed's readers, and their outlets by member. Every source of the group gets every delivery.
pub type Readers = (Option<Offset>, Vec<Outlet>);

impl Group {
    /// Forms a group of sources that [can be merged](feed::can_merge); returns their memberships.
    pub fn form(sources: &[Arc<Settings>], sinks: &[&str]) -> Vec<Membership> {
        let mut feeds: Vec<Vec<Arc<Settings>>> = Vec::new();
        let mut indexes = Vec::new();
        for source in sources {
            let feed = feeds.iter().position(|members| feed::can_share(&members[0], source)).unwrap_or(feeds.len());
            feeds.resize_with(feeds.len().max(feed + 1), Vec::new);
            indexes.push((feed, feeds[feed].len()));
            feeds[feed].push(source.clone());
        }

        let mut sinks: Vec<String> = sinks.iter().map(|name| (*name).to_owned()).collect();
        sinks.sort_unstable();

        let group = Arc::new(Self {
            feeds: feeds.into_iter().map(Feed::new).collect(),
            sinks,
            waiting: Waiting::default(),
            opening: Mutex::default(),
        });
        indexes.into_iter().map(|(feed, member)| Membership { group: group.clone(), feed, member }).collect()
    }

    pub fn sources(&self) -> usize {
        self.feeds.iter().map(|feed| feed.members.len()).sum()
    }

    /// Forgets the readers of an earlier run.
    pub fn begin(&self) {
        *self.opening() = Opening::default();
    }

    fn opening(&self) -> MutexGuard<'_, Opening> {
        self.opening.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Membership {
    pub fn feed(&self) -> &Feed {
        &self.group.feeds[self.feed]
    }

    /// Registers a reader. The last one also gets what the capture needs, by feed.
    pub fn join(&self, offset: Option<Offset>, out: Outlet) -> Result<(Arc<Session>, Option<Vec<Readers>>)> {
        let mut opening = self.group.opening();
        opening.readers.push(((self.feed, self.member), offset, out));
        if opening.readers.len() < self.group.sources() {
            return Ok((opening.session.clone(), None));
        }

        let Opening { session, mut readers } = std::mem::take(&mut *opening);
        readers.sort_by_key(|(indexes, ..)| *indexes);

        let by_feed = self.group.feeds.iter().map(|feed| {
            let (offsets, outs) = readers.drain(..feed.members.len()).map(|(_, offset, out)| (offset, out)).unzip();
            Ok((feed.combine(offsets)?, outs))
        });
        Ok((session, Some(by_feed.collect::<Result<_>>()?)))
    }
}
