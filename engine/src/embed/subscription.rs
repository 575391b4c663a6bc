//! Changes of a result, from the job to the program.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use arrow::datatypes::SchemaRef;
use futures::Stream;

use super::changes::ChangeBatch;
use super::input::RECHECK_INTERVAL;
use super::outlet::Outlet;
use crate::error::Result;

/// The changes of one result, from the job's start on: an iterator that waits for the next ones and ends with the job. If the job fails, the last
/// item says why.
///
/// At most [`PipelineBuilder::output_bytes`](super::PipelineBuilder::output_bytes) are buffered, then the job blocks, so keep
/// reading or drop the subscription. A checkpoint completes only when the changes before it were read, and a batch counts as read
/// when the next one is requested. So after a crash no change is missing, and those since the last checkpoint are delivered
/// again.
#[derive(Debug)]
pub struct Subscription {
    outlet: Arc<Outlet>,
    is_over: bool,
}

impl Subscription {
    pub(super) fn new(outlet: Arc<Outlet>) -> Self {
        Self { outlet, is_over: false }
    }

    /// The result's columns.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        &self.outlet.schema
    }

    /// Returns the next changes without blocking. `None` if none are ready or the subscription has ended
    /// ([`is_ended`](Self::is_ended)).
    pub fn try_next(&mut self) -> Option<Result<ChangeBatch>> {
        match self.look(None) {
            Poll::Ready(next) => next,
            Poll::Pending => None,
        }
    }

    /// Whether all changes have been read and no more will arrive.
    #[must_use]
    pub fn is_ended(&self) -> bool {
        self.is_over || self.outlet.is_ended() && self.outlet.queue.look().is_empty()
    }

    /// The next changes, for a task of any async runtime; `None` at the end.
    pub async fn next_async(&mut self) -> Option<Result<ChangeBatch>> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// The polling form of [`next_async`](Self::next_async).
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<ChangeBatch>>> {
        self.look(Some(cx))
    }

    /// Converts the subscription into a [`futures::Stream`].
    pub fn into_stream(mut self) -> impl Stream<Item = Result<ChangeBatch>> + Send + Unpin {
        futures::stream::poll_fn(move |cx| self.poll_next(cx))
    }

    fn look(&mut self, cx: Option<&mut Context<'_>>) -> Poll<Option<Result<ChangeBatch>>> {
        if self.is_over {
            return Poll::Ready(None);
        }

        // Check this before the queue, so that everything sent before the end is already queued.
        let is_ended = self.outlet.is_ended();
        if !is_ended && cx.is_none() && self.outlet.is_settled() {
            return Poll::Pending;
        }

        let mut waiting = self.outlet.queue.look();
        let is_done_with_more = self.outlet.acknowledge_delivered();
        let batch = self.outlet.take(&mut waiting);
        if batch.is_some() || is_done_with_more {
            self.outlet.queue.tell(waiting);
        } else {
            drop(waiting);
        }

        if let (None, false, Some(cx)) = (&batch, is_ended, cx) {
            let mut waiting = self.outlet.queue.look();
            waiting.remember(cx);
            let has_more = !waiting.is_empty();
            drop(waiting);
            // Handle changes that arrived before the waker was registered.
            if has_more || self.outlet.is_ended() {
                cx.waker().wake_by_ref();
            }
        }

        match batch {
            Some(batch) => Poll::Ready(Some(Ok(batch))),
            None if is_ended => {
                self.is_over = true;
                Poll::Ready(self.outlet.failure().map(Err))
            }
            None => Poll::Pending,
        }
    }
}

impl Iterator for Subscription {
    type Item = Result<ChangeBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Poll::Ready(next) = self.look(None) {
                return next;
            }
            let waiting = self.outlet.queue.look();
            if waiting.is_empty() {
                drop(self.outlet.queue.wait(waiting, RECHECK_INTERVAL));
            }
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut waiting = self.outlet.queue.look();
        waiting.abandon();
        self.outlet.queue.tell(waiting);
    }
}
