//! What final rows don't show: when rows are emitted, and what state is kept. The planned operators are called by hand, one batch
//! or mark at a time.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::DataType;
use tiderace_engine::batch::{DeltaBatch, Weights};
use tiderace_engine::error::{Code, Result};
use tiderace_engine::ids::{CoreId, Epoch};
use tiderace_engine::operators::{EpochMark, OpCx, Operator, Output, Progress, RowAccounts, SLICE_ROWS, Watermark};
use tiderace_engine::plan::Planner;
use tiderace_engine::runtime::graph::{Graph, Role};
use tiderace_storage::{Shard, ShardOptions};

use crate::data::net_rows;

const SECOND: i64 = 1_000_000;
const NOTHING: [&str; 0] = [];

pub struct Steps {
    graph: Graph,
    operators: Vec<Option<Box<dyn Operator>>>,
    pub shard: Shard,
    pub accounts: RowAccounts,
    last: EpochMark,
    written: Vec<DeltaBatch>,
    /// The most rows that one call has emitted, and how many calls there were.
    most_rows: usize,
    calls: usize,
}

impl Steps {
    /// `a` and `b` are append-only; `c` and `d` change.
    pub fn new(sql: &str) -> Self {
        let tables = [("a", "json"), ("b", "json"), ("c", "debezium-json"), ("d", "debezium-json")].map(|(name, format)| {
            format!(
                "CREATE TABLE {name} (k STRING, v STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
                 WITH ('connector' = 'filesystem', 'path' = '.', 'format' = '{format}');"
            )
        });

        let graph = Planner::new().plan(&(tables.concat() + sql)).unwrap_or_else(|e| panic!("{e}")).graph;
        let mut shard = Shard::new(ShardOptions { budget_bytes: 1 << 30 });
        let operators = graph.nodes.iter().map(|node| {
            let Role::Operator(make) = &node.role else { return None };
            let mut operator = make(CoreId(0)).unwrap();
            operator.open(&mut shard).unwrap();
            Some(operator)
        });

        let operators = operators.collect();
        let last = EpochMark { epoch: Epoch(0), time_us: 0, watermark: Watermark::MIN, last: false };
        Self { graph, operators, shard, accounts: RowAccounts::default(), last, written: Vec::new(), most_rows: 0, calls: 0 }
    }

    /// Keeps only what a checkpoint would.
    pub fn restart(&mut self) {
        for (node, operator) in self.graph.nodes.iter().zip(&mut self.operators) {
            if let (Role::Operator(make), Some(operator)) = (&node.role, operator) {
                let saved = std::mem::replace(operator, make(CoreId(0)).unwrap()).save();
                operator.restore(&saved).unwrap();
                operator.open(&mut self.shard).unwrap();
            }
        }
    }

    /// Rows are `k,v` or `k,v,second`.
    pub fn try_push(&mut self, table: &str, weight: i64, rows: &[impl AsRef<str>]) -> Result<()> {
        let at = self.graph.nodes.iter().position(|node| node.name == table).unwrap();
        let schema = self.graph.nodes[at].schema.clone();
        let columns = schema.fields().iter().map(|field| {
            let place = ["k", "v", "ts"].iter().position(|name| name == field.name()).unwrap_or(3);
            let cells = rows.iter().map(|row| row.as_ref().split(',').nth(place).unwrap_or("0"));
            let column: ArrayRef = match place {
                2 => {
                    cast(&StringArray::from_iter_values(cells.map(|second| format!("{second}000000"))), &DataType::Int64).unwrap()
                }
                _ => Arc::new(cells.map(|cell| (cell != "NULL").then_some(cell)).collect::<StringArray>()),
            };
            cast(&column, field.data_type()).unwrap()
        });

        let batch = RecordBatch::try_new(schema.clone(), columns.collect()).unwrap();
        self.send(at, 0, &DeltaBatch::new(batch, Weights::from_vec(vec![weight; rows.len()])))
    }

    pub fn insert(&mut self, table: &str, rows: &[impl AsRef<str>]) -> &mut Self {
        self.try_push(table, 1, rows).unwrap();
        self
    }

    pub fn delete(&mut self, table: &str, rows: &[impl AsRef<str>]) -> &mut Self {
        self.try_push(table, -1, rows).unwrap();
        self
    }

    fn send(&mut self, from: usize, port: usize, batch: &DeltaBatch) -> Result<()> {
        for at in from..self.graph.nodes.len() {
            let inputs = self.graph.nodes[at].inputs.clone();
            for (input, _) in inputs.iter().enumerate().filter(|(_, input)| (input.from.0 as usize, input.port) == (from, port)) {
                let mut rest = batch.clone();
                match self.graph.nodes[at].role {
                    Role::Sink(_) => self.written.push(rest),
                    Role::Union => self.send(at, 0, &rest)?,
                    _ => self.call(at, &mut |operator, cx, out| operator.on_part(input, &mut rest, cx, out))?,
                }
            }
        }

        Ok(())
    }

    fn call(
        &mut self,
        at: usize,
        work: &mut dyn FnMut(&mut dyn Operator, &mut OpCx<'_>, &mut Output) -> Result<Progress>,
    ) -> Result<()> {
        while let Some(operator) = &mut self.operators[at] {
            let EpochMark { epoch, watermark, time_us, .. } = self.last;
            let shard = &mut self.shard;
            let rows = &mut self.accounts;
            let mut out = Output::default();
            let mut cx = OpCx { shard, core: CoreId(0), epoch: epoch.next(), watermark, time_us, may_wait: false, rows };
            let progress = work(operator.as_mut(), &mut cx, &mut out)?;
            self.calls += 1;
            self.most_rows = self.most_rows.max(out.batches.iter().map(|(_, batch)| batch.num_rows()).sum());

            for (port, batch) in &out.batches {
                self.send(at, *port, batch)?;
            }

            if progress == Progress::Done {
                break;
            }
        }

        Ok(())
    }

    /// Ends the epoch with the job's time and the watermark at `second`; returns the epoch's net changes at the sinks.
    fn try_tick(&mut self, second: i64) -> Result<Vec<String>> {
        let time_us = second * SECOND;
        self.mark(EpochMark { epoch: self.last.epoch.next(), time_us, watermark: Watermark(time_us), last: false })
    }

    /// Ends the input.
    fn try_end(&mut self) -> Result<Vec<String>> {
        self.mark(EpochMark { epoch: self.last.epoch.next(), watermark: Watermark::MAX, last: true, ..self.last })
    }

    fn mark(&mut self, mark: EpochMark) -> Result<Vec<String>> {
        for at in 0..self.operators.len() {
            self.call(at, &mut |operator, cx, out| operator.on_mark(&mark, cx, out))?;
        }
        self.last = mark;
        let weights = |batch: &DeltaBatch| (0..batch.num_rows()).map(|row| batch.weights.get(row)).collect();
        let net = net_rows(self.written.drain(..).map(|batch| (batch.rows.clone(), Some(weights(&batch)))));
        Ok(net.iter().map(|(row, weight)| format!("{weight:+} {row}")).collect())
    }

    pub fn tick(&mut self, second: i64) -> Vec<String> {
        self.try_tick(second).unwrap()
    }
}

#[test]
fn an_outer_row_comes_back_with_the_last_delete_and_nothing_is_left() {
    for rest in ["", "AND c.v < d.v"] {
        let mut job = Steps::new(&format!("SELECT c.v, d.v FROM c LEFT JOIN d ON c.k = d.k {rest}"));
        assert_eq!(job.insert("c", &["1,l"]).tick(1), ["+1 l|NULL"]);
        assert_eq!(job.insert("d", &["1,x", "1,y"]).tick(2), ["-1 l|NULL", "+1 l|x", "+1 l|y"]);
        assert_eq!(job.delete("d", &["1,x"]).tick(3), ["-1 l|x"]);
        assert_eq!(job.delete("d", &["1,y"]).tick(4), ["+1 l|NULL", "-1 l|y"]);
        assert_eq!(job.delete("c", &["1,l"]).tick(5), ["-1 l|NULL"]);
        assert_eq!(job.shard.records(), 0);
    }
}

#[test]
fn a_delete_may_come_before_its_row_but_not_without_it() {
    let sql = "SELECT a.v, c.v FROM a LEFT JOIN c ON a.k = c.k";
    let mut job = Steps::new(sql);
    assert_eq!(job.insert("a", &["1,l"]).delete("c", &["1,x"]).insert("c", &["1,x"]).tick(1), ["+1 l|NULL"]);
    assert_eq!(job.insert("c", &["1,y"]).delete("c", &["1,x"]).try_tick(2).unwrap_err().code, Code::NegativeWeight);
    let mut job = Steps::new("SELECT a.v, c.v FROM a FULL JOIN c ON a.k = c.k");
    assert_eq!(job.delete("c", &["NULL,x"]).try_tick(1).unwrap_err().code, Code::NegativeWeight);

    let mut job = Steps::new(&format!("SET 'consistency' = 'lenient'; {sql}"));
    assert_eq!(job.insert("a", &["1,l"]).delete("c", &["1,x"]).tick(1), ["+1 l|NULL"]);
    assert_eq!(job.accounts.rejected, [(Code::NegativeWeight, 1)]);
    assert_eq!(job.insert("c", &["1,x"]).tick(2), ["-1 l|NULL", "+1 l|x"]);
}

#[test]
fn hostile_keys() {
    let mut job = Steps::new("SELECT a.v, c.v, length(c.k) FROM a JOIN c ON a.k = c.k");
    let long = "x".repeat(1 << 20);
    let rows = [",empty".to_owned(), "NULL,null".to_owned(), format!("{long}a,a"), format!("{long}b,b")];
    assert_eq!(job.insert("a", &rows).insert("c", &rows[..3]).tick(1), ["+1 a|a|1048577", "+1 empty|empty|0"]);

    let floats = |table: &str| format!("(SELECT CAST(k AS DOUBLE) AS f FROM {table})");
    let mut job = Steps::new(&format!("SELECT x.f, y.f FROM {} x JOIN {} y ON x.f = y.f", floats("c"), floats("d")));
    assert_eq!(job.insert("c", &["-0.0", "NaN"]).insert("d", &["0.0", "-NaN"]).tick(1), ["+1 -0|0", "+1 NaN|NaN"]);
    assert_eq!(job.delete("c", &["-0.0"]).tick(2), ["-1 -0|0"]);
    let mut job = Steps::new(&format!("{} EXCEPT {}", floats("a"), floats("b")));
    assert_eq!(job.insert("a", &["-0.0"]).insert("b", &["0.0"]).tick(1), NOTHING);
}

fn hot_rows(count: usize) -> Vec<String> {
    (0..count).map(|row| format!("hot,{row}")).collect()
}

#[test]
fn a_row_with_many_matches_comes_out_in_parts() {
    let mut job = Steps::new("SELECT count(a.v), count(c.v) FROM a LEFT JOIN c ON a.k = c.k");
    for rows in hot_rows(100_000).chunks(1000) {
        job.insert("a", rows);
    }
    job.tick(1);
    assert_eq!(job.insert("c", &["hot,x", "hot,y"]).tick(2), ["-1 100000|0", "+1 200000|200000"]);
    assert!(job.most_rows < 3 * SLICE_ROWS, "{} rows at once", job.most_rows);
}

#[test]
fn a_hot_key_is_not_read_for_each_of_its_changes() {
    for test in ["NOT EXISTS (SELECT 1 FROM d WHERE d.k = c.k)", "k NOT IN (SELECT k FROM d)"] {
        let mut job = Steps::new(&format!("SELECT count(v) FROM c WHERE {test}"));
        let rows = hot_rows(20_000);
        assert_eq!(job.insert("c", &rows).insert("d", &["cold"]).tick(1), ["+1 20000"]);
        assert!(job.shard.records() > 1000, "a change rewrites one small bucket");

        let calls_for = |job: &mut Steps, row: &str| {
            job.calls = 0;
            job.insert("d", &[row]).calls
        };
        let [cold, first, second] = ["cold", "hot", "hot"].map(|row| calls_for(&mut job, row));
        assert!(first > cold && second == cold, "{cold}, {first} and {second} calls");
        assert_eq!(job.delete("c", &rows[7..]).delete("d", &["hot", "hot"]).tick(2), ["-1 20000", "+1 7"]);
        assert!(job.shard.records() < 20, "{} records are left", job.shard.records());
    }
}

#[test]
fn results_of_expired_rows_are_retracted() {
    let mut job = Steps::new("SELECT /*+ STATE_TTL('a' = '10s', 'x' = '3s') */ a.v, x.v FROM a LEFT JOIN c x ON a.k = x.k");
    assert_eq!(job.insert("a", &["1,l"]).insert("c", &["1,r"]).tick(2), ["+1 l|r"]);
    assert_eq!(job.insert("a", &["1,l"]).tick(3), ["+2 l|NULL", "-1 l|r"]);
    assert_eq!(job.delete("c", &["1,r"]).tick(9), NOTHING);
    assert_eq!(job.accounts.rejected, [(Code::NegativeWeight, 1)], "the delete of an expired row is counted");
    assert_eq!(job.tick(10), ["-1 l|NULL"], "equal rows expire one by one");
    assert_eq!(job.tick(12), ["-1 l|NULL"]);
    assert_eq!(job.shard.records(), 0);
}

#[test]
fn results_of_expired_rows_may_stay() {
    let mut job = Steps::new(
        "SET 'join.state-ttl' = '3 s'; SET 'join.state-ttl.retract' = 'false';
         SELECT /*+ STATE_TTL('c' = '0') */ c.v, b.v FROM c LEFT JOIN b ON c.k = b.k",
    );
    assert_eq!(job.insert("c", &["1,l"]).insert("b", &["1,x"]).tick(5), ["+1 l|x"]);
    assert_eq!(job.insert("c", &["1,m"]).tick(6), ["+1 m|NULL"]);
    assert_eq!(job.insert("b", &["1,y"]).tick(20), ["+1 l|y", "-1 m|NULL", "+1 m|y"]);
    assert_eq!(job.delete("c", &["1,l", "1,m"]).tick(21), NOTHING, "no row is retracted that isn't in the result");
    assert_eq!(job.shard.records(), 0);
}

#[test]
fn a_window_join_waits_with_unmatched_rows_and_keeps_late_ones() {
    let mut job = Steps::new(
        "SET 'state.require_bound' = 'true';
         CREATE TABLE late (v STRING, watermark TIMESTAMP(3)) WITH ('connector' = 'blackhole');
         SELECT x.v, y.v FROM TUMBLE(a, ts, INTERVAL '10' SECOND) x FULL JOIN TUMBLE(b, ts, INTERVAL '10' SECOND) y
         ON x.k = y.k AND x.window_start = y.window_start AND x.window_end = y.window_end EMIT ON WINDOW CLOSE LATE DATA TO late",
    );

    assert_eq!(job.insert("a", &["1,l,-19", "2,m,-18"]).tick(-15), NOTHING);
    assert_eq!(job.insert("b", &["1,x,-17", "2,y,-10"]).tick(-11), ["+1 l|x"]);
    assert_eq!(job.tick(-10), ["+1 m|NULL"]);
    assert_eq!(job.insert("b", &["2,z,-11"]).tick(0), ["+1 NULL|y", "+1 z|1969-12-31T23:59:50"]);
    assert_eq!((job.accounts.late, job.shard.records()), (1, 0));

    for rows in hot_rows(30_000).chunks(1000) {
        job.insert("a", rows);
    }
    assert_eq!((job.tick(10).len(), job.shard.records()), (30_000, 0));
    assert!(job.most_rows < 2 * SLICE_ROWS, "{} rows at once", job.most_rows);
}

#[test]
fn one_side_of_a_cross_join_must_stay_small() {
    let mut job = Steps::new("SET 'join.cross.max-rows' = '2'; SELECT a.v, c.v FROM a, c");
    assert_eq!(job.insert("a", &hot_rows(50)).insert("c", &hot_rows(2)).tick(1).len(), 100);
    assert_eq!(job.try_push("c", 1, &["one,more"]).unwrap_err().code, Code::CrossJoinTooLarge);
}

#[test]
fn a_scalar_subquery_must_not_have_two_rows() {
    let mut job = Steps::new("SELECT v, (SELECT v FROM c WHERE c.k = a.k) AS other FROM a");
    assert_eq!(job.insert("a", &["1,l", "2,m"]).insert("c", &["1,x", "3,y", "3,z"]).tick(1), ["+1 l|x", "+1 m|NULL"]);
    assert_eq!(job.insert("c", &["1,y"]).delete("c", &["1,x"]).tick(2), ["-1 l|x", "+1 l|y"]);
    assert_eq!(job.insert("c", &["1,z"]).try_end().unwrap_err().code, Code::SubqueryRows);
}

#[test]
fn nothing_is_divided_by_the_total_of_the_epoch_before() {
    for sql in [
        "SELECT 100 / (SELECT count(*) FROM a) FROM a",
        "SELECT 100 / (SELECT count(*) FROM a x WHERE x.k = a.k) FROM a",
        "SELECT 50 FROM a WHERE length(v) * 100 / (SELECT count(*) FROM a) > 1",
    ] {
        let mut job = Steps::new(sql);
        assert_eq!(job.tick(1), NOTHING);
        assert_eq!(job.insert("a", &["1,l", "1,m"]).tick(2), ["+2 50"], "{sql}");
    }
}

#[test]
fn no_expression_fails_for_half_an_update() {
    let difference = "abs(CAST(CAST(c.v AS INT) - CAST(d.v AS INT) AS SMALLINT))";
    for sql in [
        format!("SELECT {difference} FROM c JOIN d ON c.k = d.k"),
        format!("SELECT max({difference}) FROM c JOIN d ON c.k = d.k"),
        format!("SELECT d.k FROM c LEFT JOIN d ON c.k = d.k AND {difference} = 1"),
        format!("SELECT k FROM c WHERE EXISTS (SELECT 1 FROM d WHERE c.k = d.k AND {difference} = 1)"),
    ] {
        let mut job = Steps::new(&sql);
        assert_eq!(job.insert("c", &["1,1"]).insert("d", &["1,0"]).tick(1), ["+1 1"], "{sql}");
        job.delete("c", &["1,1"]).insert("c", &["1,70001"]).delete("d", &["1,0"]).insert("d", &["1,70000"]);
        assert_eq!(job.tick(2), NOTHING, "{sql}");
        assert!(job.insert("d", &["1,5"]).try_end().is_err(), "{sql}: this pair stays");
    }
}

#[test]
fn failed_pairs_are_held_within_a_limit_and_all_counted() {
    let mut job = Steps::new("SELECT CAST(left(c.v || d.v, 1) AS INT) FROM c JOIN d ON c.k = d.k");
    job.accounts.policy = tiderace_engine::operators::RowPolicy::Skip;
    let long: Vec<String> = (0..20).map(|n| format!("1,{}{n}", "x".repeat(1 << 20))).collect();
    job.insert("d", &["1,0"]).insert("c", &long);
    assert!(matches!(job.accounts.rejected[..], [(_, 1..20)]), "{:?}", job.accounts.rejected);
    assert_eq!((job.tick(1).len(), job.accounts.rejected[0].1), (0, 20));
}

#[test]
fn a_pair_whose_condition_fails_goes_to_the_row_policy() {
    let mut job = Steps::new("SELECT a.v, b.v FROM a JOIN b ON a.k = b.k AND CAST(a.v AS INT) / CAST(b.v AS INT) > 1");
    job.accounts.policy = tiderace_engine::operators::RowPolicy::Skip;
    assert_eq!(job.insert("a", &["1,6"]).insert("b", &["1,2", "1,0", "1,3", "1,6"]).tick(1), ["+1 6|2", "+1 6|3"]);
    assert_eq!(job.accounts.rejected, [(Code::DivisionByZero, 1)]);
}

#[test]
fn state_is_little_more_than_the_columns() {
    // Like the bids of Nexmark's q20: 200 bytes each, 15 per key, in three batches.
    let mut job = Steps::new("SELECT a.v, b.v FROM a JOIN b ON a.k = b.k");
    let text = "x".repeat(200);
    for batch in 0..120 {
        job.insert("a", &(0..1500).map(|row| format!("{},{text}", batch * 100 + row % 300)).collect::<Vec<_>>());
    }

    let ratio = job.shard.used_bytes() as f64 / f64::from(120 * 1500 * 204);
    println!("{ratio:.3} times the columns");
    assert!(ratio < 1.2, "{ratio}");
}
