//! A join's time to live across restarts.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use arrow::array::{Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use tiderace_storage::{Shard, ShardOptions};

use super::{Alone, EquiJoin, JoinColumn, JoinKind, JoinPlan, JoinSide};
use crate::batch::DeltaBatch;
use crate::ids::{CoreId, Epoch, NodeId};
use crate::state::Consistency;
use crate::{EpochMark, OpCx, Operator, Output, Progress, RowAccounts, Watermark};

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("k", DataType::Int64, true)]))
}

/// An inner join on one column, whose left rows expire after `ttl_us`.
fn join(ttl_us: i64, append_only: bool) -> EquiJoin {
    let side = |ttl_us| JoinSide { input: schema(), values: 0, append_only, alone: Alone::Never, ttl_us };
    let plan = JoinPlan {
        kind: JoinKind::Pairs,
        sides: [side(Some(ttl_us)), side(None)],
        null_safe: vec![false],
        residual: None,
        columns: vec![JoinColumn::Key(0, 0)],
        output: schema(),
        window: None,
        retracts_expired: true,
        cross_rows_max: 0,
        consistency: Consistency::Strict,
    };
    EquiJoin::new(&plan, NodeId(1)).unwrap()
}

struct Job {
    join: EquiJoin,
    append_only: bool,
    shard: Shard,
}

impl Job {
    fn new(ttl_us: i64, append_only: bool) -> Self {
        Self { join: join(ttl_us, append_only), append_only, shard: Shard::new(ShardOptions { budget_bytes: 1 << 30 }) }
    }

    fn restart(&mut self, ttl_us: i64, saved: &[u64]) {
        self.join = join(ttl_us, self.append_only);
        self.join.restore(saved).unwrap();
    }

    /// Gives both sides each of `keys` at `time_us` and ends the epoch; returns the net number of result rows.
    fn epoch(&mut self, time_us: i64, keys: &[i64]) -> i64 {
        let epoch = Epoch(1);
        let watermark = Watermark::MIN;
        let mut rows = RowAccounts::default();

        let mut out = Output::default();
        let mut cx =
            OpCx { shard: &mut self.shard, core: CoreId(0), epoch, watermark, time_us, may_wait: false, rows: &mut rows };
        for key in keys {
            let batch = RecordBatch::try_new(schema(), vec![Arc::new(Int64Array::from(vec![*key]))]).unwrap();
            for side in 0..2 {
                self.join.on_delta(side, DeltaBatch::append(batch.clone()), &mut cx, &mut out).unwrap();
            }
        }

        let mark = EpochMark { epoch, time_us, watermark, last: false };
        while self.join.on_mark(&mark, &mut cx, &mut out).unwrap() != Progress::Done {}
        out.batches.iter().flat_map(|(_, batch)| (0..batch.num_rows()).map(|row| batch.weights.get(row))).sum()
    }
}

#[test]
fn a_changed_ttl_applies_to_stored_rows() {
    for append_only in [true, false] {
        for (first, second) in [(40, 1000), (1000, 40), (i64::MAX, 40)] {
            let mut job = Job::new(first, append_only);
            assert_eq!(job.epoch(100, &[1]), 1);
            job.restart(500, &job.join.save());
            assert_eq!(job.epoch(110, &[2]), 1);
            job.restart(second, &job.join.save());
            assert_eq!(job.epoch(120, &[3]), 1);
            for arrival in [100, 110, 120] {
                let due = arrival + second;
                assert_eq!((job.epoch(due - 1, &[]), job.epoch(due, &[])), (0, -1), "{first} to {second}, row of {arrival}");
            }
        }
    }
}

#[test]
fn a_checkpoint_without_numbers_keeps_its_deadlines() {
    let mut job = Job::new(40, true);
    assert_eq!(job.epoch(100, &[1]), 1);
    job.restart(40, &[]);
    assert_eq!((job.epoch(139, &[]), job.epoch(140, &[])), (0, -1));
}
