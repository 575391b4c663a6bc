//! The thread that queries a table by key for one core. Batches that arrive during a query are combined into the next one.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::time::Instant;

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::compute::{cast, concat};
use arrow::datatypes::{Schema, SchemaRef};
use tiderace_storage::Shard;

use super::LookupCounts;
use super::cache::SharedCache;
use super::index::{Index, TableRows};
use super::retry::{Owner, Retry};
use crate::connect::Rejected;
use crate::connect::lookup::{ANSWER_BYTES_MAX, LookupClient, LookupOptions, LookupRef};
use crate::error::{Code, Diagnostic, Result};
use crate::key::{KeyCodec, Keys};
use crate::state::{RowFormat, Rows};
use crate::time_join::{JoinInput, assemble, taken};

/// Maximum outstanding batches per core.
pub(super) const BATCHES_MAX: usize = 256;

/// The rows for the keys of some batches.
pub(super) struct Answer {
    /// How many batches this answers, oldest first.
    pub batches: usize,
    pub index: Arc<Index>,
    pub rejected: Vec<Rejected>,
    pub counts: LookupCounts,
}

/// The core's end of the thread.
pub(super) struct LookupThread {
    questions: SyncSender<Vec<ArrayRef>>,
    answers: Receiver<Result<Answer>>,
    cache: Option<Arc<SharedCache>>,
    pub(super) owner: Owner,
}

impl LookupThread {
    /// `found`: the columns of the table's results, and the lookup key columns. Answers wake the calling thread.
    pub(super) fn start(
        table: &LookupRef,
        found: &JoinInput,
        rows: &TableRows,
        options: LookupOptions,
        cache: Option<Arc<SharedCache>>,
    ) -> Result<Self> {
        let key_fields = found.keys.iter().map(|at| found.schema.field(*at).clone().with_nullable(true));
        let key_schema = Arc::new(Schema::new(key_fields.collect::<Vec<_>>()));
        let mut client = Client {
            table: table.clone(),
            connection: None,
            codec: KeyCodec::new(&key_schema, &(0..found.keys.len()).collect::<Vec<_>>())?,
            key_schema,
            found: found.clone(),
            format: RowFormat::new(&found.schema)?,
            rows: rows.clone(),
            cache: cache.clone(),
        };

        let (questions, asked) = sync_channel(BATCHES_MAX);
        let (answered, answers) = sync_channel(1);
        let core = std::thread::current();
        let owner = Retry::spawn(options.retries_max, move |retry| {
            while let Ok(first) = asked.recv() {
                let batches: Vec<Vec<ArrayRef>> = std::iter::once(first).chain(asked.try_iter()).collect();
                let answer = client.answer(&batches, retry);
                let has_failed = answer.is_err();
                let is_gone = answered.send(answer).is_err();
                core.unpark();
                if has_failed || is_gone {
                    return;
                }
            }
        })?;
        Ok(Self { questions, answers, cache, owner })
    }

    /// Looks up the keys of a batch. At most [`BATCHES_MAX`] may be unanswered.
    pub(super) fn submit(&self, keys: Vec<ArrayRef>, shard: &Shard) {
        if let Some(cache) = &self.cache {
            cache.fit_beside(shard);
        }
        // If the thread has ended, its last answer carries the error.
        let _ended = self.questions.try_send(keys);
    }

    /// The next answer, if available.
    pub(super) fn answer(&self) -> Result<Option<Answer>> {
        match self.answers.try_recv() {
            Ok(answer) => answer.map(Some),
            Err(TryRecvError::Empty) => Ok(None),
            Err(TryRecvError::Disconnected) => Err(Diagnostic::internal("the lookup thread has stopped")),
        }
    }
}

struct Client {
    table: LookupRef,
    connection: Option<Box<dyn LookupClient>>,
    key_schema: SchemaRef,
    codec: KeyCodec,
    found: JoinInput,
    format: RowFormat,
    rows: TableRows,
    cache: Option<Arc<SharedCache>>,
}

impl Client {
    /// The keys of all batches in the table's types. A value that its column can't hold becomes NULL: no row has it.
    fn keys(&self, batches: &[Vec<ArrayRef>]) -> Result<RecordBatch> {
        let columns = self.key_schema.fields().iter().enumerate().map(|(at, field)| {
            cast(&concat(&batches.iter().map(|keys| keys[at].as_ref()).collect::<Vec<_>>())?, field.data_type())
        });
        RecordBatch::try_new(self.key_schema.clone(), columns.collect::<Result<_, _>>().map_err(Diagnostic::internal)?)
            .map_err(Diagnostic::internal)
    }

    fn answer(&mut self, batches: &[Vec<ArrayRef>], retry: &Retry) -> Result<Answer> {
        let wanted = self.keys(batches)?;
        let mut keys = Keys::default();
        let now = Instant::now();
        self.codec.encode(&wanted, &mut keys)?;

        let mut all = Rows::default();
        let mut missing = Vec::new();
        let mut seen = hashbrown::HashSet::new();
        let mut cache = self.cache.as_deref().map(SharedCache::lock);

        for row in 0..wanted.num_rows() {
            if wanted.columns().iter().all(|column| column.is_valid(row)) && seen.insert(keys.key(row)) {
                match cache.as_mut().and_then(|cache| cache.get(keys.key(row), now)) {
                    Some(rows) => {
                        for row in rows.iter() {
                            all.push(row);
                        }
                    }
                    None => missing.push(row as u32),
                }
            }
        }

        drop(cache);
        let cached_bytes = all.byte_len();
        let mut encoded = Rows::default();
        let mut rejected = Vec::new();
        for part in missing.chunks(self.table.keys_max()) {
            retry.check()?;
            let question = assemble(&self.key_schema, taken(wanted.columns(), &part.to_vec().into())?, part.len())?;
            let found = Index::new(retry.run(|| self.find(&question, &mut rejected))?, &self.found)?;
            self.format.encode(&found.rows, &mut encoded)?;
            if all.byte_len() - cached_bytes + encoded.byte_len() > ANSWER_BYTES_MAX {
                let message = format!("the rows for {} keys exceed {ANSWER_BYTES_MAX} bytes", missing.len());
                return Err(Diagnostic::new(Code::LookupTooLarge, message)
                    .hint("join on a key that has fewer rows, or select fewer columns; the changed job may lose its state"));
            }

            let mut cache = self.cache.as_deref().map(SharedCache::lock);
            for key in part.iter().map(|row| *row as usize) {
                let of_key = || {
                    std::iter::successors(found.first(&keys, key), |row| found.next(*row)).map(|row| encoded.row(row as usize))
                };
                for row in of_key() {
                    all.push(row);
                }

                if let Some(cache) = &mut cache {
                    let mut rows = Rows::default();
                    for row in of_key() {
                        rows.push(row);
                    }
                    cache.put(keys.key(key), rows, now);
                }
            }
        }

        let parts = self.rows.compute(self.format.decode(all.iter())?, &mut rejected)?;
        let counts = LookupCounts { hits: (wanted.num_rows() - missing.len()) as u64, misses: missing.len() as u64 };
        Ok(Answer { batches: batches.len(), index: Arc::new(self.rows.index(&parts)?), rejected, counts })
    }

    /// A connection that fails isn't reused.
    fn find(&mut self, keys: &RecordBatch, rejected: &mut Vec<Rejected>) -> Result<RecordBatch> {
        let mut connection = self.connection.take().map_or_else(|| self.table.connect(), Ok)?;
        let rows = connection.find(keys)?;
        rejected.extend(connection.take_rejected());
        self.connection = Some(connection);
        assemble(&self.found.schema, rows.columns().to_vec(), rows.num_rows())
    }
}
