//! An operator whose state is converted and moved to other cores gives the result of one that had the new columns all along.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, AsArray, Int64Array, RecordBatch};
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef, TimeUnit};
use datafusion::common::JoinType;
use datafusion::logical_expr::Operator as Comparison;
use datafusion::physical_expr::expressions::{BinaryExpr, Column};
use tiderace_storage::{Shard, ShardOptions, SimDevice, StoreOptions, TableId, TableLayout};

use super::{ColumnMap, Consistency, Fit, InputEdit, Redistribution, StatePart, hash_of_part, make_room};
use crate::batch::{DeltaBatch, Weights};
use crate::chain::{FusedChain, Step};
use crate::changelog::{RestoreMetadata, SinkInput, UpsertMaterialize};
use crate::emit::{EmitAfterWatermark, EmitEvery};
use crate::ids::{CoreId, Epoch, NodeId};
use crate::join::{Alone, EquiJoin, JoinColumn, JoinKind, JoinPlan, JoinSide, JoinWindow, Residual};
use crate::key::{KeyCodec, Keys};
use crate::known_rows::KnownRows;
use crate::rank::{Clock, FinalSort, Partitioning, RankFunction, Ranks, Ties, TimeSort, TopN, TopNPlan, take_delta};
use crate::time_join::{self, AsOfJoin, AsOfPlan, Direction, IntervalJoin, IntervalPlan, JoinInput, Versions};
use crate::upsert_normalize::UpsertNormalize;
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Progress, RowAccounts, Watermark};

type Row = Vec<Option<i64>>;
type Bag = BTreeMap<Row, i64>;
/// Makes the operator for inputs with these columns.
type Make<'m> = &'m dyn Fn(&SchemaRef, NodeId) -> Box<dyn Operator>;

const KEY: usize = 0;
const TIME: usize = 1;
const ALL: [usize; 4] = [KEY, TIME, 2, 3];
const EPOCHS: i64 = 6;

fn schema(columns: &[usize]) -> SchemaRef {
    let kind = |at: usize| if at == TIME { DataType::Timestamp(TimeUnit::Microsecond, None) } else { DataType::Int64 };
    Arc::new(Schema::new(columns.iter().map(|at| Field::new(format!("c{at}"), kind(*at), true)).collect::<Vec<_>>()))
}

fn side_by_side(input: &SchemaRef, sides: usize) -> Vec<Field> {
    input.fields().iter().cycle().take(sides * input.fields().len()).map(|field| field.as_ref().clone()).collect()
}

fn add(bag: &mut Bag, row: Row, weight: i64) {
    let sum = bag.remove(&row).unwrap_or(0) + weight;
    bag.extend((sum != 0).then_some((row, sum)));
}

fn add_batch(bag: &mut Bag, batch: &DeltaBatch) {
    let columns: Vec<_> = batch.rows.columns().iter().map(|column| cast(column, &DataType::Int64).unwrap()).collect();
    for at in 0..batch.num_rows() {
        let row = columns.iter().map(|column| column.is_valid(at).then(|| column.as_primitive::<Int64Type>().value(at)));
        add(bag, row.collect(), batch.weights.get(at));
    }
}

/// The inputs of an operator.
#[derive(Clone, Copy)]
struct Input {
    ports: usize,
    retracts: bool,
    /// How many inputs' columns its output begins with.
    shown: usize,
    rows: u64,
    keys: u64,
}

impl Input {
    fn new(ports: usize, retracts: bool, shown: usize) -> Self {
        Self { ports, retracts, shown, rows: 60, keys: 30 }
    }

    /// The changes of an epoch: new rows, and deletes of a third of those of the epoch before.
    fn changes(self, port: usize, epoch: i64, columns: &[usize]) -> DeltaBatch {
        let row = |epoch: i64, n: u64| {
            let random = |salt: u64, end: u64| (hash_of_part(n << 16 | (epoch as u64) << 8 | port as u64, salt) % end) as i64;
            let key = Some(random(0, self.keys)).filter(|key| *key > 0);
            [key, Some(epoch * 10 + random(1, 4) * 7), Some(random(2, 2) * 1000), Some(random(3, 2))]
        };

        let mut rows: Vec<_> = (0..self.rows).map(|n| (row(epoch, n), 1)).collect();
        rows.extend((0..self.rows).step_by(3).filter(|_| self.retracts && epoch > 0).map(|n| (row(epoch - 1, n), -1)));

        let schema = schema(columns);
        let columns = columns.iter().zip(schema.fields());
        let columns =
            columns.map(|(at, field)| cast(&Int64Array::from_iter(rows.iter().map(|row| row.0[*at])), field.data_type()));
        let batch = RecordBatch::try_new(schema.clone(), columns.map(Result::unwrap).collect()).unwrap();
        DeltaBatch::new(batch, Weights::from_vec(rows.iter().map(|row| row.1).collect()))
    }
}

struct Job {
    input: Input,
    columns: Vec<usize>,
    cores: Vec<(Box<dyn Operator>, Shard)>,
    result: Bag,
    late: u64,
}

fn shard(input: Input) -> Shard {
    if input.rows < 1000 {
        return Shard::new(ShardOptions { budget_bytes: 1 << 30 });
    }
    let budget = ShardOptions { budget_bytes: 1 << 20 };
    let device = Box::new(SimDevice::new(1));
    Shard::with_device(budget, TableLayout::for_device(), device, StoreOptions::default()).unwrap()
}

fn owner(hash: u64, cores: usize) -> usize {
    ((hash >> 48) as usize * cores) >> 16
}

impl Job {
    fn new(make: Make<'_>, input: Input, columns: &[usize], cores: usize) -> Self {
        let cores = (0..cores).map(|_| (make(&schema(columns), NodeId(1)), shard(input))).collect();
        Self { input, columns: columns.to_vec(), cores, result: Bag::new(), late: 0 }
    }

    /// The epoch [`EPOCHS`] ends the input.
    fn run(&mut self, epochs: impl IntoIterator<Item = i64>) {
        let count = self.cores.len();
        for epoch in epochs {
            let changes: Vec<_> = (0..self.input.ports).map(|port| self.input.changes(port, epoch, &self.columns)).collect();
            let time_us = epoch * 10;
            let last = epoch == EPOCHS;
            let watermark = if last { Watermark::MAX } else { Watermark(time_us + 10) };
            let mark = EpochMark { epoch: Epoch(epoch as u64), time_us: time_us + 10, watermark, last };
            for (core, (operator, shard)) in self.cores.iter_mut().enumerate() {
                let rows = &mut RowAccounts::default();
                let mut out = Output::default();
                let mut keys = Keys::default();
                let epoch = mark.epoch;
                let watermark = Watermark(time_us);

                let mut cx = OpCx { shard, core: CoreId(core as u16), epoch, watermark, time_us, may_wait: false, rows };
                for (port, batch) in changes.iter().enumerate() {
                    KeyCodec::new(batch.rows.schema_ref(), &[KEY]).unwrap().encode(&batch.rows, &mut keys).unwrap();
                    let own: Vec<u32> =
                        (0..).zip(&keys.hashes).filter(|row| owner(*row.1, count) == core).map(|row| row.0).collect();
                    let mut rest = take_delta(batch, &own).unwrap();
                    while !own.is_empty() && operator.on_part(port, &mut rest, &mut cx, &mut out).unwrap() != Progress::Done {
                        make_room(cx.shard).unwrap();
                    }
                }

                while operator.on_mark(&mark, &mut cx, &mut out).unwrap() != Progress::Done {}
                make_room(cx.shard).unwrap();
                self.late += cx.rows.late;
                for (_, batch) in out.batches.iter().filter(|(port, _)| *port == PORT_MAIN) {
                    add_batch(&mut self.result, batch);
                }
            }
        }
    }

    fn edit(&self, columns: &[usize]) -> InputEdit {
        let sources = columns.iter().map(|column| self.columns.iter().position(|old| old == column)).collect();
        let mut map = ColumnMap::new(schema(&self.columns), schema(columns), sources);
        map.is_append_only = !self.input.retracts;
        InputEdit::new(vec![map; self.input.ports])
    }

    fn fit(&self, make: Make<'_>, columns: &[usize]) -> Fit {
        make(&schema(columns), NodeId(2)).fit(self.cores[0].0.as_ref(), &self.edit(columns))
    }

    /// Continues with other columns on another number of cores, as a restore does.
    fn migrate(mut self, make: Make<'_>, columns: &[usize], cores: usize) -> Self {
        let edit = self.edit(columns);
        let make = || make(&schema(columns), NodeId(2));

        let mut new: Vec<_> = (0..cores).map(|_| (shard(self.input), Vec::new())).collect();
        for (core, (old, from)) in self.cores.iter_mut().enumerate() {
            let mut converted = shard(self.input);
            let mut saved = Vec::new();
            let mut old_saved = old.save();
            let from = StatePart::new(from, &mut old_saved);
            let to = StatePart::new(&mut converted, &mut saved);
            make().convert(old.as_mut(), &edit, from, to).unwrap();
            let owner = |hash| owner(hash, cores);
            let parts = new.iter_mut().map(|(shard, saved)| StatePart::new(shard, saved)).collect();
            let to = &mut Redistribution::new(parts, CoreId(core as u16), &owner);
            make().redistribute(StatePart::new(&mut converted, &mut saved), to).unwrap();
        }

        let start = |(mut shard, saved): (Shard, Vec<u64>)| {
            let mut operator = make();
            operator.restore(&saved).and_then(|()| operator.open(&mut shard)).unwrap();
            (operator, shard)
        };

        let width = self.columns.len();
        let mut result = Bag::new();
        for (row, weight) in self.result {
            let (sides, rest) = row.split_at(self.input.shown * width);
            let sides = sides.chunks(width).flat_map(|side| edit.inputs[0].sources.iter().map(|at| side[(*at)?]));
            add(&mut result, sides.chain(rest.iter().copied()).collect(), weight);
        }

        Self { columns: columns.to_vec(), cores: new.into_iter().map(start).collect(), result, ..self }
    }

    /// Also reads its stored rows, which must change nothing.
    fn check_snapshot(&mut self, name: &str) {
        let mut snapshot = Bag::new();
        for (operator, shard) in &mut self.cores {
            assert!(operator.stored_rows(shard, &mut |_, _| Ok(())).unwrap(), "{name}");
            if !operator.has_snapshot() {
                return;
            }
            let mut emit = |batch| {
                add_batch(&mut snapshot, &batch);
                Ok(())
            };
            operator.snapshot(shard, &mut emit).unwrap();
        }

        assert!(snapshot == self.result, "{name}: its snapshot");
    }
}

fn check(name: &str, make: Make<'_>, input: Input, columns: &[usize]) {
    let mut job = Job::new(make, input, &ALL, 3);
    job.run(0..3);
    assert!(matches!(job.fit(make, columns), Fit::Convert(_)), "{name}: {:?}", job.fit(make, columns));

    let mut job = job.migrate(make, columns, 2);
    job.check_snapshot(name);
    job.run(3..=EPOCHS);

    let mut wanted = Job::new(make, input, columns, 1);
    wanted.run(0..=EPOCHS);
    assert!(!wanted.result.is_empty() && job.result == wanted.result, "{name}");
}

fn join_plan(input: &SchemaRef, kind: JoinKind, alone: [Alone; 2], append_only: bool) -> JoinPlan {
    let values = input.fields().len() - 1;
    let shown = if kind == JoinKind::Pairs { 2 } else { 1 };
    let of_side = |side| std::iter::once(JoinColumn::Key(side, 0)).chain((0..values).map(move |at| JoinColumn::Value(side, at)));

    let side = |at: usize| {
        // A subquery stores only what its condition reads.
        let values = if at < shown { values } else { 1 };
        JoinSide { input: input.clone(), values, append_only, alone: alone[at], ttl_us: None }
    };

    JoinPlan {
        kind,
        sides: [side(0), side(1)],
        null_safe: vec![false],
        residual: None,
        columns: (0..shown).flat_map(of_side).collect(),
        output: Arc::new(Schema::new(side_by_side(input, shown))),
        window: None,
        retracts_expired: true,
        cross_rows_max: 0,
        consistency: Consistency::Strict,
    }
}

fn left_is_earlier() -> Residual {
    let number = Field::new("pair", DataType::UInt32, false);
    let input = Arc::new(Schema::new([side_by_side(&schema(&[TIME]), 2), vec![number.clone()]].concat()));
    let time = |at| Arc::new(Column::new("c1", at));
    let predicate = Arc::new(BinaryExpr::new(time(0), Comparison::Lt, time(1)));
    let step = Step::Filter { predicate, keep: vec![2], schema: Arc::new(Schema::new(vec![number])) };
    let columns = vec![JoinColumn::Value(0, 0), JoinColumn::Value(1, 0)];
    Residual { columns, filter: FusedChain::new(&input, vec![step], false), input }
}

fn joining(change: impl Fn(&SchemaRef) -> JoinPlan) -> impl Fn(&SchemaRef, NodeId) -> Box<dyn Operator> {
    move |input, node| Box::new(EquiJoin::new(&change(input), node).unwrap())
}

#[test]
fn joins_drop_a_column() {
    use Alone::{Matched, Never, Unmatched};

    let kinds = [
        (JoinKind::Pairs, [Never, Never]),
        (JoinKind::Pairs, [Unmatched, Unmatched]),
        (JoinKind::Existence, [Matched, Never]),
        (JoinKind::Existence, [Unmatched, Never]),
    ];

    for (kind, alone) in kinds {
        for (retracts, has_residual) in [(false, false), (false, true), (true, false), (true, true)] {
            let make = joining(|input| JoinPlan {
                residual: has_residual.then(left_is_earlier),
                ..join_plan(input, kind, alone, !retracts)
            });
            let input = Input::new(2, retracts, if kind == JoinKind::Pairs { 2 } else { 1 });
            check(&format!("{alone:?}, {retracts}, {has_residual}"), &make, input, &[KEY, TIME, 3]);
        }
    }
}

#[test]
fn a_join_converts_within_its_memory() {
    let make = joining(|input| join_plan(input, JoinKind::Pairs, [Alone::Never; 2], true));
    let input = Input { rows: 2500, keys: 100_000, ..Input::new(2, false, 2) };
    let mut job = Job::new(&make, input, &ALL, 1);
    job.run(0..3);
    let mut job = job.migrate(&make, &[KEY, TIME, 3], 1);
    job.check_snapshot("on a device");
    let shard = &job.cores[0].1;
    assert!(shard.used_bytes() <= shard.budget_bytes() && shard.store_counts().pages_written > 0 && !job.result.is_empty());
}

#[test]
fn a_new_column_is_null_in_stored_rows_unless_they_may_be_retracted() {
    let make = |append_only| joining(move |input| join_plan(input, JoinKind::Pairs, [Alone::Never; 2], append_only));
    assert!(matches!(Job::new(&make(false), Input::new(2, true, 2), &ALL[..3], 1).fit(&make(false), &ALL), Fit::Incompatible(_)));

    let mut job = Job::new(&make(true), Input::new(2, false, 2), &ALL[..3], 2);
    job.run(0..1);
    assert!(matches!(job.fit(&make(true), &ALL), Fit::Forward(_)));

    let mut job = job.migrate(&make(true), &ALL, 3);
    job.run(1..2);
    job.check_snapshot("a new column");
    assert!(job.result.keys().any(|row| row[3].is_none() && row[7].is_some()));
}

#[test]
fn a_join_gains_and_loses_its_time_to_live() {
    for (retracts, alone) in [(false, Alone::Never), (true, Alone::Never), (true, Alone::Unmatched)] {
        let make = |ttl_us: Option<i64>| {
            joining(move |input| {
                let mut plan = join_plan(input, JoinKind::Pairs, [alone; 2], !retracts);
                for side in &mut plan.sides {
                    side.ttl_us = ttl_us;
                }
                plan
            })
        };

        let mut job = Job::new(&make(None), Input::new(2, retracts, 2), &ALL, 2);
        job.run(0..2);
        assert!(matches!(job.fit(&make(Some(25)), &ALL), Fit::Forward(_)));
        let mut job = job.migrate(&make(Some(25)), &ALL, 3);
        let before = job.result.clone();

        // Stored rows count as arriving at 100, however old they are. Ten of the 25 don't count.
        job.input.rows = 0;
        job.run([10]);
        for (join, _) in &mut job.cores {
            join.skip_downtime(10);
        }

        let mut job = job.migrate(&make(Some(25)), &ALL, 1);
        job.run([12]);
        assert_eq!(job.result, before);
        assert_eq!(matches!(job.fit(&make(None), &ALL), Fit::Incompatible(_)), retracts);

        job.run([13]);
        assert!(!before.is_empty() && job.result.is_empty());
    }
}

fn by(input: &SchemaRef) -> Partitioning {
    Partitioning { input: input.clone(), keys: vec![KEY], order: vec![(TIME, SortOptions::default())] }
}

fn top_n(input: &SchemaRef, function: RankFunction, append_only: bool) -> TopNPlan {
    let ranks = Ranks { function, from: 2, to: 3, are_shown: true };
    TopNPlan { by: by(input), ranks, ties: Ties::ByRow, append_only, window: None, consistency: Consistency::Strict }
}

#[test]
fn a_top_n_drops_a_column_unless_that_reorders_ties() {
    for function in [RankFunction::RowNumber, RankFunction::Rank, RankFunction::DenseRank] {
        for retracts in [false, true] {
            let make: Make<'_> = &|input, node| Box::new(TopN::new(&top_n(input, function, !retracts), node).unwrap());
            let name = format!("{function:?}, {retracts}");
            let input = Input { keys: 8, ..Input::new(1, retracts, 1) };
            check(&name, make, input, &ALL[..3]);
            if function != RankFunction::RowNumber {
                check(&name, make, input, &[KEY, TIME, 3]);
            } else if retracts {
                assert!(matches!(Job::new(make, input, &ALL, 1).fit(make, &[KEY, TIME, 3]), Fit::Incompatible(_)));
            }
        }
    }
}

#[test]
fn a_window_operator_that_starts_late_drops_the_windows_that_had_begun() {
    let clock = Clock { column: TIME, delay_us: 0, is_processing: false, emits_late: false };
    let top: Make<'_> = &|input, node| {
        let mut plan = TopNPlan { window: Some(clock), ..top_n(input, RankFunction::Rank, true) };
        plan.by.keys = vec![KEY, TIME];
        plan.ranks.from = 1;
        Box::new(TopN::new(&plan, node).unwrap().with_window_start(Some((TIME, 20))))
    };

    let join: Make<'_> = &|input, node| {
        let mut plan = join_plan(input, JoinKind::Pairs, [Alone::Never; 2], true);
        plan.null_safe = vec![false; 2];
        plan.window = Some(JoinWindow { end: TIME, is_processing: false, late: None });
        for side in &mut plan.sides {
            side.values -= 1;
        }
        plan.columns = vec![JoinColumn::Key(0, KEY), JoinColumn::Key(0, TIME), JoinColumn::Value(0, 0), JoinColumn::Value(1, 1)];
        plan.output = input.clone();
        Box::new(EquiJoin::new(&plan, node).unwrap().with_window_start(Some((TIME, 20))))
    };

    for (make, ports) in [(top, 1), (join, 2)] {
        let [mut job, mut wanted] = [(); 2].map(|()| Job::new(make, Input::new(ports, false, 1), &ALL, 1));
        job.cores[0].0.start_after(11);
        job.run(0..2);
        let mut job = job.migrate(make, &ALL, 1);
        job.run(2..=EPOCHS);
        wanted.run(0..=EPOCHS);
        wanted.result.retain(|row, _| row[TIME] > Some(31));
        assert!(!wanted.result.is_empty() && job.result == wanted.result && job.late > wanted.late);
    }
}

#[test]
fn joins_by_time_drop_a_column() {
    let inputs = |input: &SchemaRef| {
        let side = JoinInput {
            schema: input.clone(),
            width: input.fields().len(),
            keys: vec![KEY],
            nulls_match: false,
            time: Some(TIME),
        };
        [side.clone(), side]
    };

    let clock = time_join::Clock::Event;
    let input = Input::new(2, false, 2);
    for (kind, shown, keys) in
        [(JoinType::Inner, 2, 30), (JoinType::Full, 2, 30), (JoinType::LeftSemi, 1, 30), (JoinType::Left, 2, 2)]
    {
        let make: Make<'_> = &|input, node| {
            let inputs = inputs(input);
            let output = Arc::new(Schema::new(side_by_side(input, shown)));
            let plan =
                IntervalPlan { inputs, kind, distance_us: 22..=60, condition: None, clock, slack_us: 0, late: None, output };
            Box::new(IntervalJoin::new(&plan, node).unwrap())
        };
        check(&format!("{kind}"), make, Input { shown, keys, ..input }, &[KEY, TIME, 3]);
    }

    for direction in [Direction::Backward, Direction::Forward, Direction::Nearest] {
        let make: Make<'_> = &|input, node| {
            let plan = AsOfPlan {
                inputs: inputs(input),
                direction,
                versions: Versions::Events,
                offsets_us: vec![0],
                shows_offsets: false,
                is_outer: true,
                condition: None,
                clock,
                slack_us: 0,
                late: None,
                output: Arc::new(Schema::new(side_by_side(input, 2))),
            };
            Box::new(AsOfJoin::new(&plan, node).unwrap())
        };
        check(&format!("{direction:?}"), make, input, &[KEY, TIME, 3]);
    }
}

#[test]
fn buffers_and_changelog_operators_drop_a_column() {
    let all = |input: &SchemaRef| Vec::from_iter(0..input.fields().len());
    let clock = Clock { column: TIME, delay_us: 1, is_processing: false, emits_late: false };
    let table = |node: NodeId| TableId(u64::from(node.0) << 16);
    let operators: [(&str, bool, Make<'_>); 8] = [
        ("time sort", false, &|input, node| Box::new(TimeSort::new(&by(input), clock, node).unwrap())),
        ("final sort", false, &|input, node| Box::new(FinalSort::new(&by(input), Consistency::Strict, node).unwrap())),
        ("emit every", true, &|input, node| Box::new(EmitEvery::new(input, 50, table(node)).unwrap())),
        ("emit after watermark", true, &|input, node| Box::new(EmitAfterWatermark::new(input, TIME, table(node)).unwrap())),
        ("upserts", true, &|input, node| Box::new(UpsertNormalize::new(node, input, &[KEY]).unwrap())),
        ("known rows", true, &|input, node| {
            Box::new(KnownRows::by(input, &[KEY], &all(input), Consistency::Strict, node).unwrap())
        }),
        ("metadata", true, &|input, node| {
            let identity: Vec<usize> = all(input).into_iter().filter(|at| *at != TIME).collect();
            Box::new(RestoreMetadata::new(input, &[KEY], &identity, &[TIME], node).unwrap())
        }),
        ("keyed sink", false, &|input, node| {
            Box::new(UpsertMaterialize::new(input, &[KEY], &[SinkInput::new(all(input), true)], node).unwrap())
        }),
    ];

    for (name, retracts, make) in operators {
        // Which of two rows that become equal is the oldest decides the metadata, so they only change places.
        let columns: &[usize] = if name == "metadata" { &[KEY, TIME, 3, 2] } else { &[KEY, TIME, 3] };
        check(name, make, Input::new(1, retracts, 1), columns);
    }
}

#[test]
fn rows_of_a_keyed_sink_that_become_equal_are_all_retracted() {
    let make: Make<'_> = &|input, node| {
        let statement = SinkInput::new((0..input.fields().len()).collect(), false);
        Box::new(UpsertMaterialize::new(input, &[KEY], &[statement], node).unwrap())
    };
    let mut job = Job::new(make, Input { keys: 3, ..Input::new(1, true, 1) }, &ALL, 2);
    job.run(0..3);

    let mut job = job.migrate(make, &[KEY, TIME], 3);
    job.check_snapshot("converted");
    job.run(3..5);
    job.check_snapshot("continued");

    let mut copies = 0;
    for (operator, shard) in &mut job.cores {
        let mut count = |_: &str, rows: RecordBatch| {
            copies += rows.column(2).as_primitive::<Int64Type>().values().iter().sum::<i64>();
            Ok(())
        };
        operator.stored_rows(shard, &mut count).unwrap();
    }

    assert_eq!(copies, 5 * 60 - 4 * 20);
}
