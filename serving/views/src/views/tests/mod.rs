//! The store and its queries against a model: a map from rows to counts.
#![allow(clippy::unwrap_used, reason = "tests")]

mod limits;
mod paths;
mod queries;
mod restarts;
mod versions;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int32Array, Int64Array, RecordBatch, StringViewArray};
use arrow::datatypes::{Int32Type, Int64Type};
use arrow::util::display::array_value_to_string;
use datafusion::common::ScalarValue;
use futures::TryStreamExt;
use tiderace_base::batch::{DeltaBatch, Weights};
use tiderace_base::error::Result;
use tiderace_base::ids::{CoreId, Epoch};
use tiderace_base::time::Zone;
use tiderace_runtime::runtime::{FeedEvent, FeedMark};

use crate::store::Writer;
use crate::store::space::Space;
use crate::{Options, Read, Snapshot, Statement, ViewInfo, Views};

/// The columns `k`, `name` and `n`.
type Row = (Option<i32>, Option<String>, i64);
type Model = BTreeMap<Row, i64>;

struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 += 1;
        tiderace_base::key::hash(&self.0.to_le_bytes()) as usize % end
    }

    fn row(&mut self) -> Row {
        let name = ["", "a", "a\0", "ab", "b", "a name of more than twelve bytes"].get(self.below(7));
        (Some(self.below(21) as i32 - 10).filter(|k| *k < 10), name.map(|name| (*name).to_owned()), self.below(5) as i64)
    }

    /// Inserts into and deletes from `model`.
    fn changes(&mut self, model: &mut Model, count: usize) -> Vec<(Row, i64)> {
        let change = |_| {
            let present = model.keys().nth(self.below(2 * model.len() + 1)).cloned();
            let (row, weight) = present.map_or_else(|| (self.row(), [1, 1, 1, 1, 2, 19][self.below(6)]), |row| (row, -1));
            add(model, row.clone(), weight);
            (row, weight)
        };
        (0..count).map(change).collect()
    }
}

fn add(model: &mut Model, row: Row, weight: i64) {
    let count = model.remove(&row).unwrap_or(0) + weight;
    model.extend((count != 0).then_some((row, count)));
}

fn batch(changes: &[(Row, i64)]) -> DeltaBatch {
    let rows = || changes.iter().map(|(row, _)| row);
    let columns: [(_, ArrayRef, _); 3] = [
        ("k", Arc::new(Int32Array::from_iter(rows().map(|row| row.0))), true),
        ("name", Arc::new(StringViewArray::from_iter(rows().map(|row| row.1.as_deref()))), true),
        ("n", Arc::new(Int64Array::from_iter_values(rows().map(|row| row.2))), false),
    ];
    let weights = Weights::from_vec(changes.iter().map(|(_, weight)| *weight).collect());
    DeltaBatch::new(RecordBatch::try_from_iter_with_nullable(columns).unwrap(), weights)
}

fn rows(batch: &RecordBatch) -> impl Iterator<Item = Row> {
    let keys = batch.column(0).as_primitive::<Int32Type>().iter().zip(batch.column(1).as_string_view());
    keys.zip(batch.column(2).as_primitive::<Int64Type>().values()).map(|((k, name), n)| (k, name.map(str::to_owned), *n))
}

fn mark(view: usize, core: usize, epoch: u64, checkpoint: u64, is_last: bool) -> FeedEvent {
    FeedEvent::Mark(view, CoreId(core as u16), FeedMark { epoch: Epoch(epoch), checkpoint, is_last })
}

async fn collect(statement: &Statement, snapshot: &Snapshot, parameters: Vec<ScalarValue>) -> Result<Model> {
    let batches: Vec<_> = statement.execute(snapshot, parameters).try_collect().await?;
    let mut model = Model::new();
    for row in batches.iter().flat_map(rows) {
        add(&mut model, row, 1);
    }
    Ok(model)
}

/// Views `v` and `w` with an index on `(name, n)`, and `hidden`, which is neither copied nor allowed.
struct Fixture {
    views: Views,
    writer: Writer,
    epoch: u64,
}

impl Fixture {
    fn new(cores: usize, memory_bytes: usize) -> Self {
        Self::with(cores, Options::new(memory_bytes))
    }

    fn with(cores: usize, options: Options) -> Self {
        let schema = batch(&[]).rows.schema();
        let indexes = vec![("by_name".to_owned(), vec![1, 2])];
        let info = |name: &str| ViewInfo { name: name.into(), schema: schema.clone(), key: Vec::new(), indexes: indexes.clone() };
        let options = options.only(["v", "w"].map(String::from));
        let views = Views::new(["hidden", "v", "w"].map(info).into(), Zone::UTC, Space::new(options)).unwrap();
        let mut this = Self { writer: Writer::new(views.store.clone()), views, epoch: 0 };
        this.apply(FeedEvent::Started { cores, has_checkpoints: true });
        this
    }

    fn apply(&mut self, event: FeedEvent) {
        self.writer.apply(event).unwrap();
        while self.writer.enforce_budget().unwrap().is_some() {}
    }

    /// An epoch on one core, with a checkpoint of its own.
    fn epoch(&mut self, v: &[(Row, i64)], w: &[(Row, i64)]) {
        self.epoch += 1;
        for (view, changes) in [v, w].into_iter().enumerate() {
            self.apply(FeedEvent::Rows(view, Epoch(self.epoch), batch(changes)));
            self.apply(mark(view, 0, self.epoch, self.epoch, false));
        }
        self.apply(FeedEvent::Committed(self.epoch));
    }

    async fn prepare(&self, sql: &str) -> Result<Statement> {
        self.views.prepare(sql, &[], Arc::new(|view: &str| view != "hidden")).await
    }

    async fn latest(&self) -> Snapshot {
        self.views.snapshot(Read::Latest).await.unwrap()
    }

    /// The result as `a|b;c|d`.
    async fn text(&self, sql: &str, parameters: &[&str]) -> Result<String> {
        let parameters = parameters.iter().map(|text| (*text).into()).collect();
        let batches: Vec<_> = self.prepare(sql).await?.execute(&self.latest().await, parameters).try_collect().await?;
        let line = |batch: &RecordBatch, row| {
            batch.columns().iter().map(|column| array_value_to_string(column, row).unwrap()).collect::<Vec<_>>().join("|")
        };
        Ok(batches.iter().flat_map(|batch| (0..batch.num_rows()).map(|row| line(batch, row))).collect::<Vec<_>>().join(";"))
    }
}

/// The rows `(k, 'x', n)`.
fn numbered(keys: std::ops::Range<i32>, n: i64, weight: i64) -> Vec<(Row, i64)> {
    keys.map(|k| ((Some(k), Some("x".to_owned()), n), weight)).collect()
}
