//! Hands what the client has received to the job.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tiderace_base::batch::Weights;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::ids::SplitId;
use tiderace_connect::connect::{SourceBatch, SourceEvent, SourcePoll, SourceReader};
use tiderace_views::Delivered;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{Receiver, channel};

use super::client::{Client, Delivery};
use super::{POSITION, RELOADING, Table};

const ROWS: SplitId = SplitId(0);
/// Holds the watermark within a reload or a checkpoint of the other job, whose rows come by key and not by time.
const UNFINISHED: SplitId = SplitId(1);
const POLL_WAIT: Duration = Duration::from_millis(50);

pub(super) struct Reader {
    /// The client runs only during polls.
    runtime: Option<Runtime>,
    deliveries: Receiver<Result<Delivery>>,
    position: Delivered,
    is_reloading: bool,
    is_reported: bool,
    has_opened: bool,
    is_holding: bool,
}

impl Reader {
    pub fn start(table: Arc<Table>, position: Delivered, is_reloading: bool) -> Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build().map_err(Diagnostic::internal)?;
        let (sender, deliveries) = channel(1);
        runtime.spawn(Client::new(table, position.clone(), sender).follow(is_reloading));
        Ok(Self {
            runtime: Some(runtime),
            deliveries,
            position,
            is_reloading,
            is_reported: false,
            has_opened: false,
            is_holding: false,
        })
    }
}

impl SourceReader for Reader {
    fn poll(&mut self, _rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        out.extend((!std::mem::replace(&mut self.has_opened, true)).then_some(SourceEvent::SplitOpened(ROWS)));
        let next = async { tokio::time::timeout(POLL_WAIT, self.deliveries.recv()).await.ok() };
        let mut batches = Vec::new();
        let mut answer = SourcePoll::Idle;
        if let Some(delivery) = self.runtime.as_ref().and_then(|runtime| runtime.block_on(next)) {
            let delivery = delivery.ok_or_else(|| Diagnostic::internal("the client of a view has ended"))??;
            batches = delivery.batches;
            self.is_reloading = delivery.position.is_none();
            if let Some(position) = delivery.position {
                self.position = position;
            }
            self.is_reported = false;
            answer = SourcePoll::More;
        }

        let was_holding = std::mem::replace(&mut self.is_holding, self.is_reloading || self.position.part.is_some());
        out.extend((self.is_holding && !was_holding).then_some(SourceEvent::SplitOpened(UNFINISHED)));

        for (rows, weights) in batches {
            out.push(SourceEvent::Rows(SourceBatch {
                split: ROWS,
                rows,
                weights: Weights::from_vec(weights),
                rejected: Vec::new(),
            }));
        }

        out.extend((was_holding && !self.is_holding).then_some(SourceEvent::SplitFinished(UNFINISHED)));
        Ok(answer)
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        if !std::mem::replace(&mut self.is_reported, true) {
            changed.push((POSITION, json!(self.position)));
            changed.push((RELOADING, json!(self.is_reloading.then_some(true))));
        }
    }

    fn split_key(&self, split: SplitId) -> Option<u64> {
        (split == ROWS).then_some(0)
    }

    fn split_name(&self, split: SplitId) -> Option<String> {
        Some(if split == ROWS { "the view" } else { "the rest of the view's checkpoint" }.to_owned())
    }
}

/// A lookup of a name cannot be canceled, and is not waited for.
impl Drop for Reader {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
