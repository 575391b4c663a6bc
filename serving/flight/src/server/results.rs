//! Streams rows and changes to a client.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::compute::concat_batches;
use arrow::datatypes::{DataType, Field};
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_pgwire::{Batches, Client, Following};
use tiderace_views::Change;
use tokio::sync::mpsc;

use crate::ipc;
use crate::messages::Data;

/// Clients pay for each message, and most accept 4 MiB.
const MESSAGE_BYTES: usize = 512 << 10;
const MESSAGE_BYTES_MAX: usize = 3 << 20;
const QUEUED_MESSAGES_MAX: usize = 2;
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

struct Output(mpsc::Sender<Result<Data>>);

impl Output {
    async fn send(&self, data: Data) -> Result<()> {
        let slow = |_| {
            Diagnostic::new(Code::ClientLimit, format!("the client has read nothing for {} seconds", WRITE_TIMEOUT.as_secs()))
        };
        self.0.send_timeout(Ok(data), WRITE_TIMEOUT).await.map_err(slow)
    }

    /// A sort or a join returns its rows in batches of any size.
    async fn send_rows(&self, rows: RecordBatch) -> Result<()> {
        let mut unsent = vec![rows];
        while let Some(rows) = unsent.pop() {
            let data = ipc::batch_data(&rows)?;
            let count = rows.num_rows();
            if data.body.len() <= MESSAGE_BYTES_MAX || count < 2 {
                self.send(data).await?;
            } else {
                let step = count.div_ceil(data.body.len() / MESSAGE_BYTES);
                unsent.extend((0..count).step_by(step).rev().map(|first| rows.slice(first, step.min(count - first))));
            }
        }

        Ok(())
    }
}

/// In a task, as a response isn't polled while its client doesn't read.
fn spawn<F: Future<Output = Result<()>> + Send + 'static>(
    client: Client,
    produce: impl FnOnce(Output) -> F,
) -> BoxStream<'static, Result<Data>> {
    let (sender, mut receiver) = mpsc::channel(QUEUED_MESSAGES_MAX);
    let produce = produce(Output(sender.clone()));
    let task = tokio::spawn(async move {
        tokio::select! {
            biased;
            error = client.closed() => Err(error),
            () = sender.closed() => Ok(()),
            outcome = produce => outcome,
        }
    });

    let failure =
        stream::once(task).flat_map(|outcome| stream::iter(outcome.map_err(Diagnostic::internal).flatten().err().map(Err)));
    stream::poll_fn(move |context| receiver.poll_recv(context)).chain(failure).boxed()
}

pub(super) fn rows(mut batches: Batches, client: Client) -> BoxStream<'static, Result<Data>> {
    spawn(client, |output| async move {
        let schema = ipc::portable(batches.schema.fields());
        let mut unsent = Vec::new();
        let mut bytes = 0;
        output.send(ipc::schema_data(&schema)).await?;

        loop {
            let next = batches.next().await?.map(|batch| ipc::conform(&schema, batch.columns(), batch.num_rows())).transpose()?;
            let has_ended = next.is_none();
            unsent.extend(next.inspect(|batch| bytes += batch.get_array_memory_size()));
            if !unsent.is_empty() && (has_ended || bytes >= MESSAGE_BYTES || batches.is_subscription()) {
                output.send_rows(concat_batches(&schema, &std::mem::take(&mut unsent)).map_err(Diagnostic::internal)?).await?;
                bytes = 0;
            }
            if has_ended {
                return Ok(());
            }
        }
    })
}

pub(super) fn changes(mut changes: Following, client: Client) -> BoxStream<'static, Result<Data>> {
    spawn(client, |output| async move {
        let schema =
            ipc::portable(&[&changes.schema().fields()[..], &[Arc::new(Field::new("tr_diff", DataType::Int64, false))]].concat());
        output.send(ipc::schema_data(&schema)).await?;

        while let Some((change, token)) = changes.next().await? {
            let data = match change {
                Change::Progress { .. } => Data::default(),
                Change::Rows { rows, diffs, .. } => {
                    let columns = [rows.columns(), &[Arc::new(Int64Array::from(diffs)) as ArrayRef]].concat();
                    ipc::batch_data(&ipc::conform(&schema, &columns, rows.num_rows())?)?
                }
            };
            output.send(Data { metadata: token.into(), ..data }).await?;
        }

        Ok(())
    })
}
