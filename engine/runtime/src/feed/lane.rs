//! The sending end of the feed, on a core.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{FeedMark, Router};
use crate::batch::DeltaBatch;
use crate::error::Result;
use crate::ids::{CoreId, Epoch};
use crate::operators::materialize::FeedLane;

/// A core waits while the reader has yet to take this many of its bytes.
const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;
/// A longer wait is shown in the job's status.
const STALL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Lane {
    router: Arc<Router>,
    view: String,
    core: CoreId,
    /// The first checkpoint that the restored rows are a part of.
    restored: u64,
    waits_since: Option<Instant>,
}

impl Lane {
    /// Must be called on the core's thread.
    pub fn open(router: Arc<Router>, view: &str, core: CoreId, restored: u64) -> Self {
        router.attach(core);
        Self { router, view: view.to_owned(), core, restored, waits_since: None }
    }

    fn is_within(&mut self, bytes_max: usize) -> bool {
        let is_within = self.router.in_flight_bytes(self.core) <= bytes_max;
        self.waits_since = (!is_within).then(|| self.waits_since.unwrap_or_else(Instant::now));
        is_within
    }
}

impl FeedLane for Lane {
    fn is_wanted(&self) -> bool {
        self.router.wanted(&self.view).is_some()
    }

    fn has_room(&mut self) -> bool {
        self.is_within(IN_FLIGHT_BYTES_MAX)
    }

    fn is_drained(&mut self) -> bool {
        self.is_within(0)
    }

    fn is_stalled(&self) -> bool {
        self.waits_since.is_some_and(|since| since.elapsed() > STALL)
    }

    fn rows(&mut self, epoch: Epoch, batch: DeltaBatch) -> Result<()> {
        let view = self.router.wanted(&self.view).filter(|_| batch.num_rows() > 0);
        view.map_or(Ok(()), |view| self.router.send_rows(view, self.core, epoch, batch))
    }

    fn mark(&mut self, epoch: Epoch, is_last: bool) {
        let checkpoint = if epoch == Epoch(0) { self.restored } else { self.router.next_checkpoint(self.core) };
        if let Some(view) = self.router.wanted(&self.view) {
            self.router.send_mark(view, self.core, FeedMark { epoch, checkpoint, is_last });
        }
    }
}
