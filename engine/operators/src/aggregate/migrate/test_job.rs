//! One keyed operator on several cores, without the runtime: it can be fed, rescaled and edited.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Float64Array, Int32Array, RecordBatch, StringArray, TimestampMicrosecondArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use arrow::util::display::array_value_to_string;
use tiderace_storage::{Shard, ShardOptions, SimDevice, StoreOptions, TableLayout};

use crate::batch::{DeltaBatch, Weights};
use crate::connect::random::RandomStream;
use crate::error::Result;
use crate::ids::{CoreId, Epoch, NodeId};
use crate::key::{KeyCodec, Keys};
use crate::rank::take_delta;
use crate::state::{ColumnMap, Fit, InputEdit, Redistribution, StatePart, make_room};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Progress, RowAccounts, Watermark};

pub(super) const SECOND: i64 = 1_000_000;
pub(super) const EPOCHS: usize = 9;

/// Rows as text, with their net weights.
pub(super) type Table = BTreeMap<Vec<String>, i64>;
/// The rows of an epoch: their seeds, times and weights.
pub(super) type Changes = Vec<(u64, i64, i64)>;

/// An operator, and the columns that it reads.
#[derive(Clone)]
pub(super) struct Query {
    pub(super) input: SchemaRef,
    /// The columns that rows are routed by.
    pub(super) route: Vec<usize>,
    pub(super) make: Rc<dyn Fn(NodeId, CoreId) -> Box<dyn Operator>>,
}

/// Columns by name; `v:bigint` and `v:decimal` are wider than usual.
pub(super) fn columns(names: &str) -> SchemaRef {
    let field = |column: &str| {
        let (name, kind) = column.split_once(':').unwrap_or((column, column));
        let kind = match kind {
            "bigint" => DataType::Int64,
            "decimal" => DataType::Decimal128(22, 2),
            "whole" => DataType::Decimal128(20, 0),
            "f" => DataType::Float64,
            "s" => DataType::Utf8,
            "b" => DataType::Boolean,
            "t" => DataType::Timestamp(TimeUnit::Microsecond, None),
            _ => DataType::Int32,
        };
        Field::new(name, kind, !matches!(name, "n" | "t"))
    };
    Arc::new(Schema::new(names.split(' ').map(field).collect::<Vec<_>>()))
}

/// Ten seconds of rows for each epoch, some of them out of order.
pub(super) fn script(rows: usize, retracts: bool) -> Vec<Changes> {
    let random = RandomStream::new(7, 0);
    let mut live = Changes::new();
    let mut next = 0;
    let mut epoch = |epoch: i64| -> Changes {
        let mut change = || {
            next += 1;
            let seed = random.word(next);
            if retracts && seed.is_multiple_of(3) && !live.is_empty() {
                let (seed, time_us, _) = live.swap_remove((seed >> 8) as usize % live.len());
                return (seed, time_us, -1);
            }
            live.push((seed, (epoch * 10 + (seed >> 50) as i64 % 16) * SECOND, 1));
            live[live.len() - 1]
        };
        (0..rows).map(|_| change()).collect()
    };
    (0..EPOCHS as i64).map(&mut epoch).collect()
}

fn batch(schema: &SchemaRef, changes: &Changes) -> DeltaBatch {
    let numbers = |shift: u32, below: u64| changes.iter().map(move |(seed, ..)| Some((seed >> shift) % below).filter(|n| *n > 0));
    let integers =
        |shift, below| -> ArrayRef { Arc::new(numbers(shift, below).map(|n| Some(n? as i32 - 4)).collect::<Int32Array>()) };
    let column = |field: &Arc<Field>| {
        let values: ArrayRef = match field.name().as_str() {
            "k" => integers(4, 40),
            "key" => integers(4, 20_000),
            "j" => integers(12, 3),
            "v" => integers(18, 12),
            "n" => Arc::new(numbers(24, 100).map(|n| Some(n.unwrap_or(0) as i32)).collect::<Int32Array>()),
            // Sums of such different magnitudes leave their slots.
            "f" => Arc::new(numbers(30, 5).map(|n| Some([0.0, 0.25, 1e30, -3.5, 1e-20][n? as usize])).collect::<Float64Array>()),
            "s" => Arc::new(
                numbers(36, 9).map(|n| Some(format!("{}{}", n?, " is long".repeat(n? as usize % 4)))).collect::<StringArray>(),
            ),
            "b" => Arc::new(numbers(44, 3).map(|n| Some(n? == 1)).collect::<BooleanArray>()),
            _ => Arc::new(changes.iter().map(|(_, time_us, _)| Some(*time_us)).collect::<TimestampMicrosecondArray>()),
        };
        cast(&values, field.data_type()).unwrap()
    };

    let rows = RecordBatch::try_new(schema.clone(), schema.fields().iter().map(column).collect()).unwrap();
    DeltaBatch::new(rows, Weights::from_vec(changes.iter().map(|(.., weight)| *weight).collect()))
}

fn add(table: &mut Table, batch: &DeltaBatch) {
    for row in 0..batch.num_rows() {
        let cell =
            |column: &ArrayRef| if column.is_null(row) { "NULL".into() } else { array_value_to_string(column, row).unwrap() };
        *table.entry(batch.rows.columns().iter().map(cell).collect()).or_default() += batch.weights.get(row);
    }
    table.retain(|_, weight| *weight != 0);
}

fn owner(query: &Query, cores: usize) -> impl Fn(u64) -> usize + use<> {
    let cores = if query.route.is_empty() { 1 } else { cores };
    move |hash| ((hash >> 48) as usize * cores) >> 16
}

/// Columns are paired by name.
pub(super) fn input_edit(old: &Query, new: &Query) -> InputEdit {
    let sources = new.input.fields().iter().map(|field| old.input.index_of(field.name()).ok()).collect();
    InputEdit::new(vec![ColumnMap::new(old.input.clone(), new.input.clone(), sources)])
}

pub(super) fn fit(old: &Query, new: &Query) -> Fit {
    (new.make)(NodeId(2), CoreId(0)).fit((old.make)(NodeId(1), CoreId(0)).as_ref(), &input_edit(old, new))
}

pub(super) struct Job {
    query: Query,
    node: NodeId,
    has_device: bool,
    pub(super) cores: Vec<(Box<dyn Operator>, Shard)>,
    pub(super) accounts: RowAccounts,
    pub(super) result: Table,
    pub(super) time_us: i64,
    epoch: i64,
}

impl Job {
    pub(super) fn new(query: &Query, cores: usize, has_device: bool) -> Self {
        let query = query.clone();
        let accounts = RowAccounts::default();
        let mut job =
            Self { query, node: NodeId(1), has_device, cores: Vec::new(), accounts, result: Table::new(), time_us: 0, epoch: 0 };
        job.open((0..cores).map(|_| (job.shard(), Vec::new())).collect(), |_| {});
        job
    }

    fn shard(&self) -> Shard {
        if !self.has_device {
            return Shard::new(ShardOptions { budget_bytes: 1 << 30 });
        }
        let options = ShardOptions { budget_bytes: 6 << 20 };
        Shard::with_device(options, TableLayout::for_device(), Box::new(SimDevice::new(1)), StoreOptions::default()).unwrap()
    }

    fn open(&mut self, states: Vec<(Shard, Vec<u64>)>, prepare: impl Fn(&mut dyn Operator)) {
        let owner = owner(&self.query, states.len());
        let open = |(core, (mut shard, saved)): (usize, (Shard, Vec<u64>))| {
            let mut operator = (self.query.make)(self.node, CoreId(core as u16));
            operator.place(&|hash| owner(hash) == core);
            if !saved.is_empty() {
                operator.restore(&saved).unwrap();
            }
            prepare(operator.as_mut());
            operator.open(&mut shard).unwrap();
            (operator, shard)
        };
        self.cores = states.into_iter().enumerate().map(open).collect();
    }

    /// Starts again on the same tables; `prepare` is called between `restore` and `open`.
    pub(super) fn restart(&mut self, prepare: impl Fn(&mut dyn Operator)) {
        let states = std::mem::take(&mut self.cores).into_iter().map(|(operator, shard)| (shard, operator.save())).collect();
        self.open(states, prepare);
    }

    pub(super) fn rescale(&mut self, cores: usize) {
        let states = std::mem::take(&mut self.cores).into_iter().map(|(operator, shard)| (shard, operator.save())).collect();
        self.deal(states, cores);
    }

    fn deal(&mut self, old: Vec<(Shard, Vec<u64>)>, cores: usize) {
        let mut new: Vec<_> = (0..cores).map(|_| (self.shard(), Vec::new())).collect();
        let owner = owner(&self.query, cores);
        for (core, (mut shard, mut saved)) in old.into_iter().enumerate() {
            let core = CoreId(core as u16);
            let parts = new.iter_mut().map(|(shard, saved)| StatePart::new(shard, saved)).collect();
            let to = &mut Redistribution::new(parts, core, &owner);
            (self.query.make)(self.node, core).redistribute(StatePart::new(&mut shard, &mut saved), to).unwrap();
        }

        self.open(new, |_| {});
    }

    /// Goes on with another query, as the verdict says. State that is the same keeps its tables.
    pub(super) fn edit(&mut self, query: &Query, cores: usize) -> Result<()> {
        let edit = input_edit(&self.query, query);
        let is_same = fit(&self.query, query) == Fit::Same;
        self.query = query.clone();
        if is_same {
            self.rescale(cores);
            return Ok(());
        }

        self.node.0 += 1;
        let mut converted = Vec::new();
        for (core, (mut old, mut from)) in std::mem::take(&mut self.cores).into_iter().enumerate() {
            let mut before = old.save();
            let mut shard = self.shard();
            let mut saved = Vec::new();
            let from = StatePart::new(&mut from, &mut before);
            let to = StatePart::new(&mut shard, &mut saved);
            (query.make)(self.node, CoreId(core as u16)).convert(old.as_mut(), &edit, from, to)?;
            converted.push((shard, saved));
        }

        self.deal(converted, cores);
        Ok(())
    }

    fn watermark(epoch: i64) -> Watermark {
        Watermark((epoch * 10 + 2) * SECOND)
    }

    /// Runs an epoch for each list of changes. The last of the script ends the input.
    pub(super) fn run(&mut self, epochs: &[Changes]) {
        for changes in epochs {
            let batch = batch(&self.query.input, changes);
            let mut keys = Keys::default();
            KeyCodec::new(&self.query.input, &self.query.route).unwrap().encode(&batch.rows, &mut keys).unwrap();

            let owner = owner(&self.query, self.cores.len());
            let epoch = Epoch(self.epoch as u64);
            let last = self.epoch + 1 == EPOCHS as i64;
            let watermark = if last { Watermark::MAX } else { Self::watermark(self.epoch + 1) };
            let mark = EpochMark { epoch, time_us: self.time_us + 10 * SECOND, watermark, last };
            for (core, (operator, shard)) in self.cores.iter_mut().enumerate() {
                let own: Vec<u32> = (0..changes.len() as u32).filter(|row| owner(keys.hashes[*row as usize]) == core).collect();
                let watermark = Self::watermark(self.epoch);
                let rows = &mut self.accounts;
                let mut out = Output::default();

                let cx = &mut OpCx {
                    shard,
                    core: CoreId(core as u16),
                    epoch,
                    watermark,
                    time_us: self.time_us,
                    may_wait: false,
                    rows,
                };

                let mut rest = take_delta(&batch, &own).unwrap();
                while !own.is_empty() && operator.on_part(0, &mut rest, cx, &mut out).unwrap() != Progress::Done {}
                while operator.on_mark(&mark, cx, &mut out).unwrap() != Progress::Done {}
                make_room(shard).unwrap();
                for (_, batch) in out.batches.iter().filter(|(port, _)| *port == PORT_MAIN) {
                    add(&mut self.result, batch);
                }
            }

            self.epoch += 1;
            self.time_us = mark.time_us;
        }
    }

    pub(super) fn snapshot(&mut self) -> Option<Table> {
        let mut table = Table::new();
        for (operator, shard) in &mut self.cores {
            let mut emit = |batch| {
                add(&mut table, &batch);
                Ok(())
            };
            operator.has_snapshot().then(|| operator.snapshot(shard, &mut emit).unwrap())?;
        }

        Some(table)
    }

    /// The stored rows of each part.
    pub(super) fn stored(&mut self) -> BTreeMap<String, Table> {
        let mut parts = BTreeMap::<String, Table>::new();
        for (operator, shard) in &mut self.cores {
            let mut emit = |part: &str, rows| {
                add(parts.entry(part.to_owned()).or_default(), &DeltaBatch::append(rows));
                Ok(())
            };
            assert!(operator.stored_rows(shard, &mut emit).unwrap());
        }

        parts
    }

    pub(super) fn records(&self) -> u64 {
        self.cores.iter().map(|(_, shard)| shard.records()).sum()
    }
}
