//! The receiving end of the feed, on worker 0.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use super::router::{Payload, Queued, Router};
use crate::batch::DeltaBatch;
use crate::error::{Code, Diagnostic, Result};
use crate::ids::{CoreId, Epoch};

/// Asks one run of a job for the changes of its views. Pass it to [`Job::launch`](crate::runtime::Job::launch).
#[derive(Debug)]
pub struct ViewFeed {
    pub(super) views: Vec<String>,
    pub(super) queue: Sender<Queued>,
}

/// Yields the events of a run until it ends. The job waits for a slow reader, and runs on if the reader is dropped after
/// [`FeedEvent::Started`].
#[derive(Debug)]
pub struct FeedReader {
    queue: Receiver<Queued>,
    router: Option<Arc<Router>>,
    views: usize,
    is_consistent: bool,
}

/// The end of an epoch of one view on one core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedMark {
    /// Epoch 0 has the rows that were restored.
    pub epoch: Epoch,
    /// The first checkpoint that includes the epoch.
    pub checkpoint: u64,
    /// Whether this core's part of the view never changes again.
    pub is_last: bool,
}

/// An event of a run. Views are numbered as in [`ViewFeed::new`]. The events of one core arrive in order.
#[derive(Debug)]
pub enum FeedEvent {
    /// The first event.
    Started {
        /// The cores of all workers.
        cores: usize,
        /// Whether the job takes checkpoints.
        has_checkpoints: bool,
    },
    /// Changes of a view in an epoch.
    Rows(usize, Epoch, DeltaBatch),
    /// A core has sent all changes of a view in an epoch.
    Mark(usize, CoreId, FeedMark),
    /// All checkpoints up to this one are complete.
    Committed(u64),
}

impl ViewFeed {
    /// A feed of the materialized views with these names, and its reader.
    #[must_use]
    pub fn new(views: Vec<String>) -> (Self, FeedReader) {
        let (sender, queue) = channel();
        let reader = FeedReader { queue, router: None, views: views.len(), is_consistent: true };
        (Self { views, queue: sender }, reader)
    }
}

impl FeedReader {
    /// Whether no source was within a snapshot or a transaction at the checkpoint of the last [`FeedEvent::Committed`].
    #[must_use]
    pub fn is_consistent(&self) -> bool {
        self.is_consistent
    }

    /// Tells all cores to stop sending a view. Events that are on their way still arrive.
    pub fn cancel(&self, view: usize) {
        if let Some(router) = &self.router {
            router.cancel(view);
        }
    }
}

impl Iterator for FeedReader {
    type Item = Result<FeedEvent>;

    fn next(&mut self) -> Option<Self::Item> {
        let (view, core, payload) = match self.queue.recv().ok()? {
            Queued::Started { router, has_checkpoints } => {
                let cores = self.router.insert(router).cores();
                return Some(Ok(FeedEvent::Started { cores, has_checkpoints }));
            }
            Queued::Completed { version, is_consistent } => {
                self.is_consistent = is_consistent;
                return Some(Ok(FeedEvent::Committed(version)));
            }
            Queued::Sent(view, core, payload) => (view, core, payload),
            Queued::Ended => return None,
        };

        if let Some(router) = &self.router {
            router.credit(core, payload.charge());
        }

        Some(match payload {
            Payload::Rows(epoch, batch) => Ok(FeedEvent::Rows(view, epoch, batch)),
            Payload::Encoded(epoch, rows) => rows
                .decode()
                .map(|batch| FeedEvent::Rows(view, epoch, batch))
                .map_err(|reason| Diagnostic::new(Code::BadFrame, format!("invalid frame from core {core}: {reason}"))),
            Payload::Mark(mark) => Ok(FeedEvent::Mark(view, core, mark)),
        })
    }
}

impl Drop for FeedReader {
    fn drop(&mut self) {
        for view in 0..self.views {
            self.cancel(view);
        }
    }
}
