//! Delivers a table's requests to the job, in the order in which they were accepted.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tiderace_base::error::Result;
use tiderace_base::ids::SplitId;
use tiderace_connect::connect::{EventTime, SourceBatch, SourceEvent, SourcePoll, SourceReader};
use tiderace_connect::format::Decoded;

use crate::decode::BodyFormat;
use crate::queue::{Queue, Request};
use crate::store::{Cursor, Store};
use crate::tokens::Deliveries;

/// All logs are one split, so a log without requests cannot hold the watermark.
const REQUESTS: SplitId = SplitId(0);
/// A split without rows that holds the watermark during a replay. Epochs end at other rows than they did before the crash, which
/// could make rows late that were not.
const REPLAY: SplitId = SplitId(1);

const POLL_WAIT: Duration = Duration::from_millis(50);
/// While the epoch of a request is not known yet.
const BUSY_POLL_WAIT: Duration = Duration::from_millis(1);
/// A poll ends once its requests have this size.
const POLL_BYTES: usize = 1 << 20;

/// The reader of core 0.
pub(crate) struct Reader {
    format: BodyFormat,
    queue: Arc<Queue>,
    /// Set until the requests of earlier runs are read.
    replaying: Option<Arc<Store>>,
    /// `None` without a log.
    cursor: Option<Cursor>,
    reported: Option<Option<Cursor>>,
    has_opened: bool,
    is_drained: bool,
    deliveries: Deliveries,
}

impl Reader {
    pub fn new(format: BodyFormat, queue: Arc<Queue>, store: Option<Arc<Store>>, deliveries: Deliveries) -> Self {
        let cursor = store.as_ref().map(|store| store.start.clone());
        Self { format, queue, replaying: store, cursor, reported: None, has_opened: false, is_drained: false, deliveries }
    }

    fn next_request(&mut self, out: &mut Vec<SourceEvent>) -> Result<Option<Request>> {
        if let Some(store) = &self.replaying {
            if let Some(record) = store.replay()? {
                return Ok(Some(Request { decoded: self.format.decode(&record.body, usize::MAX)?, record }));
            }
            self.replaying = None;
            out.push(SourceEvent::SplitFinished(REPLAY));
        }

        self.is_drained = self.queue.is_drained();
        let wait = if self.deliveries.are_pending() { BUSY_POLL_WAIT } else { POLL_WAIT };
        self.queue.read(if out.is_empty() && !self.is_drained { wait } else { Duration::ZERO })
    }
}

impl SourceReader for Reader {
    fn poll(&mut self, rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        if !std::mem::replace(&mut self.has_opened, true) {
            out.push(SourceEvent::SplitOpened(REQUESTS));
            out.extend(self.replaying.is_some().then_some(SourceEvent::SplitOpened(REPLAY)));
        }

        let mut count = 0;
        let mut bytes = 0;
        let mut next = None;
        while count < rows_max && bytes < POLL_BYTES {
            let Some(Request { record, decoded }) = self.next_request(out)? else { break };
            let Decoded { rows, weights, rejected, .. } = decoded;
            let rows = self.format.project(&rows, record.receipt.time_us, &record.headers)?;
            count += rows.num_rows() + rejected.len();
            bytes += record.charged_bytes();
            out.push(SourceEvent::Rows(SourceBatch { split: REQUESTS, rows, weights, rejected }));
            next = Some(record.receipt.sequence + 1);
        }

        if let (Some(cursor), Some(next)) = (&mut self.cursor, next) {
            cursor.next = next;
        }
        self.deliveries.polled(next);
        Ok(if bytes > 0 { SourcePoll::More } else { SourcePoll::Idle })
    }

    fn acknowledge(&mut self, polls: u64, epoch: u64) {
        self.deliveries.acknowledge(polls, epoch);
    }

    fn drain(&mut self) -> bool {
        self.queue.close();
        !self.is_drained
    }

    fn position(&mut self, changed: &mut Vec<(u64, Value)>) {
        let cursor = self.cursor.clone().map(|cursor| Cursor { is_drained: self.is_drained, ..cursor });
        if self.reported.as_ref() != Some(&cursor) {
            changed.push((Cursor::KEY, json!(cursor)));
            self.reported = Some(cursor);
        }
    }

    fn split_key(&self, split: SplitId) -> Option<u64> {
        (split == REQUESTS).then_some(0)
    }

    fn split_name(&self, split: SplitId) -> Option<String> {
        Some(if split == REPLAY { "the replay of the log" } else { "HTTP requests" }.to_owned())
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.queue.close();
    }
}

/// The reader of all other cores, which only says that the watermark needn't wait for it.
#[derive(Default)]
pub(crate) struct IdleReader {
    has_reported: bool,
}

impl SourceReader for IdleReader {
    fn poll(&mut self, _rows_max: usize, out: &mut Vec<SourceEvent>) -> Result<SourcePoll> {
        out.extend((!self.has_reported).then_some(SourceEvent::SplitOpened(REQUESTS)));
        Ok(SourcePoll::Idle)
    }

    fn event_time(&mut self, progress: &mut Vec<(SplitId, EventTime)>) {
        if !std::mem::replace(&mut self.has_reported, true) {
            progress.push((REQUESTS, EventTime::Idle));
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use arrow::array::AsArray;
    use arrow::datatypes::{DataType, Field, Schema};
    use tiderace_connect::connect::{Options, TableSpec};

    use super::*;
    use crate::options::Settings;
    use crate::record::RequestRecord;
    use crate::store::StoreOptions;

    #[tokio::test]
    async fn a_replay_keeps_the_order_of_all_logs_and_holds_the_watermark_until_its_end() {
        let folder = tempfile::tempdir().unwrap();
        let options = &Options::new([]).with("format", "raw");
        let schema = Arc::new(Schema::new(vec![Field::new("v", DataType::Utf8View, true)]));
        let table = TableSpec {
            name: "t",
            physical: schema.clone(),
            schema,
            metadata: vec![],
            primary_key: vec![],
            partitioned_by: vec![],
            options,
        };

        let format = BodyFormat::plan(&table).unwrap();
        let Settings { log, keys, .. } = Settings::read(options).unwrap();
        let root = folder.path();
        let log = &log.unwrap();
        let open = |cores| {
            Store::open(
                &StoreOptions {
                    root,
                    table: "t",
                    layout: format.layout(),
                    log,
                    keys,
                    cores,
                    memory_bytes: usize::MAX,
                    mirror: None,
                },
                None,
            )
            .unwrap()
        };

        for (cores, bodies) in [(3, ["a", "b", "c"]), (1, ["d", "e", "f"])] {
            let store = open(cores);
            store.checkpointed(&store.start).unwrap();
            for body in bodies {
                let record = RequestRecord { body: body.into(), ..RequestRecord::default() };
                let accepted = store.queue.submit(Request { decoded: format.decode(&record.body, 1).unwrap(), record }).unwrap();
                assert!(store.queue.durable(accepted.receipt.sequence).await);
            }
        }

        let store = Arc::new(open(2));
        let mut reader = Reader::new(format, store.queue.clone(), Some(store), Deliveries::default());
        let mut events = Vec::new();
        while reader.drain() {
            reader.poll(1, &mut events).unwrap();
        }

        let shown = events.iter().map(|event| match event {
            SourceEvent::SplitOpened(REPLAY) => "(",
            SourceEvent::SplitFinished(REPLAY) => ")",
            SourceEvent::Rows(batch) => batch.rows.column(0).as_string_view().value(0),
            SourceEvent::SplitOpened(_) | SourceEvent::SplitFinished(_) => "",
        });
        assert_eq!(String::from_iter(shown), "(abcdef)");
    }
}
