//! A result that is read in parts.

use std::future::poll_fn;
use std::task::Poll;

use arrow::array::RecordBatch;
use futures::{FutureExt, StreamExt, stream};
use tiderace_views::Rows;
use tokio::time::Instant;

use crate::activity::Listed;
use crate::error::Result;
use crate::lease::Lease;
use crate::values::rows::Columns;

/// Rows encoded at a time, so that other connections get their turn.
const BATCH_ROWS_MAX: usize = 1024;

pub(crate) struct Cursor {
    pub columns: Columns,
    input: Input,
    /// Until a query has ended.
    listed: Option<Listed>,
}

enum Input {
    Query(Lease<Batches>),
    /// A result that pins no version.
    Complete(Batches),
    Subscription(Batches),
}

struct Batches {
    rows: Rows,
    /// The part of the last batch that wasn't asked for yet.
    rest: Option<RecordBatch>,
    /// The rows that were returned last, unless the end came after them.
    last: Option<RecordBatch>,
    /// A row to return again.
    repeated: Option<RecordBatch>,
}

impl Cursor {
    pub fn query(columns: Columns, mut rows: Rows, deadline: Instant) -> Self {
        // Most lookups end with their first batch, and the timer of a lease would cost as much as they do.
        let mut ready = Vec::new();
        while ready.len() < 2
            && let Some(next) = rows.next().now_or_never()
        {
            let Some(batch) = next else {
                return Self { columns, input: Input::Complete(Batches::new(stream::iter(ready).boxed())), listed: None };
            };
            ready.push(batch);
        }

        Self {
            columns,
            input: Input::Query(Lease::new(Batches::new(stream::iter(ready).chain(rows).boxed()), deadline)),
            listed: None,
        }
    }

    pub fn subscription(columns: Columns, rows: Rows) -> Self {
        Self { columns, input: Input::Subscription(Batches::new(rows)), listed: None }
    }

    /// Lists a query while it runs. One that has ended at once costs nothing.
    pub fn listed(self, list: impl FnOnce() -> Listed) -> Self {
        Self { listed: matches!(self.input, Input::Query(_)).then(list), ..self }
    }

    pub fn is_subscription(&self) -> bool {
        matches!(self.input, Input::Subscription(_))
    }

    /// For `FETCH 0`: makes the current row the next one too, and returns how many rows that is. A subscription repeats no change.
    pub fn repeat_row(&mut self) -> Result<usize> {
        let repeat = |batches: &mut Batches| {
            batches.repeated = batches.last.as_ref().map(|last| last.slice(last.num_rows() - 1, 1));
            usize::from(batches.repeated.is_some())
        };
        match &mut self.input {
            Input::Query(lease) => lease.with(repeat),
            Input::Complete(batches) => Ok(repeat(batches)),
            Input::Subscription(_) => Ok(0),
        }
    }

    /// From one to `rows_max` rows, or `None` at the end. Cancel-safe.
    pub async fn next(&mut self, rows_max: usize) -> Result<Option<RecordBatch>> {
        let next = poll_fn(|context| match &mut self.input {
            Input::Query(lease) => lease.with(|batches| batches.poll(context, rows_max))?,
            Input::Complete(batches) | Input::Subscription(batches) => batches.poll(context, rows_max),
        });

        let next = next.await;
        if !matches!(next, Ok(Some(_))) {
            self.listed = None;
        }
        next
    }
}

impl Batches {
    fn new(rows: Rows) -> Self {
        Self { rows, rest: None, last: None, repeated: None }
    }

    fn poll(&mut self, context: &mut std::task::Context<'_>, rows_max: usize) -> Poll<Result<Option<RecordBatch>>> {
        self.last = self.repeated.take();
        if self.last.is_none() {
            self.last = std::task::ready!(self.advance(context, rows_max))?;
        }
        Poll::Ready(Ok(self.last.clone()))
    }

    fn advance(&mut self, context: &mut std::task::Context<'_>, rows_max: usize) -> Poll<Result<Option<RecordBatch>>> {
        loop {
            if let Some(batch) = self.rest.take().filter(|batch| batch.num_rows() > 0) {
                let count = rows_max.min(BATCH_ROWS_MAX);
                if batch.num_rows() <= count {
                    return Poll::Ready(Ok(Some(batch)));
                }
                self.rest = Some(batch.slice(count, batch.num_rows() - count));
                return Poll::Ready(Ok(Some(batch.slice(0, count))));
            }

            self.rest = std::task::ready!(self.rows.poll_next_unpin(context)).transpose()?;
            if self.rest.is_none() {
                self.rows = stream::empty().boxed();
                return Poll::Ready(Ok(None));
            }
        }
    }
}
