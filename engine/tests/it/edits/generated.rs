//! Generated edits of generated queries: each is refused, or gives the rows that its verdicts promise.
//!
//! A job reads half of its input, stops, and resumes with one step of its query replaced, on another number of cores. The rows of
//! its sink are compared with those of [`model`]. `TIDERACE_SEED` selects the cases, `TIDERACE_EDITS` is their number, and
//! `TIDERACE_CASE` runs one of them alone.

mod model;
mod replays;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::Int64Type;
use tiderace_engine::error::{Code, Diagnostics};
use tiderace_engine::plan::{OperatorVerdict, Planner, PreviousJob, Verdict};
use tiderace_engine::{InputBatch, Pipeline};

use self::model::{CHANGING, COLUMNS, Call, Condition, Item, Moment, Query, Row, Rows, Step, TABLES, net, without_times};
use crate::data::Rng;
use tiderace_testing::rounds;

/// The changes of each table in one run.
const CHANGES: usize = 14;
const CORES_MAX: u64 = 3;
const FAILURES_SHOWN_MAX: usize = 5;

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// A condition that reads no key.
fn condition(rng: &mut Rng) -> Option<Condition> {
    let is_above = rng.below(2) == 0;
    let bound = if is_above { rng.between(0, 3) } else { rng.between(4, 9) };
    let column = pick(rng, &[1, 2]);
    (rng.below(2) == 0).then_some(Condition { column, is_above, bound })
}

/// A condition that the optimizer moves below groupings and ranks, and across joins.
fn key_condition(rng: &mut Rng) -> Option<Condition> {
    let is_above = rng.below(2) == 0;
    let bound = if is_above { rng.between(0, 1) } else { rng.between(2, 3) };
    (rng.below(2) == 0).then_some(Condition { column: 0, is_above, bound })
}

fn item(rng: &mut Rng, column: usize) -> Item {
    match column {
        0 => pick(rng, &[Item::Column(0), Item::Column(0), Item::Column(0), Item::Modulo(0, 2)]),
        _ if rng.below(2) == 0 => Item::Column(column),
        _ => pick(rng, &[Item::Column(3 - column), Item::Plus(column, 1), Item::Modulo(column, 3), Item::Sum]),
    }
}

fn select(rng: &mut Rng) -> Step {
    Step::Select(condition(rng), [0, 1, 2].map(|column| item(rng, column)))
}

fn call(rng: &mut Rng) -> Call {
    let at = pick(rng, &[1, 2]);
    pick(rng, &[Call::Rows, Call::Count(at), Call::Distinct(at), Call::Sum(at), Call::Sum(at), Call::Min(at), Call::Max(at)])
}

/// A step with one input.
fn operator(rng: &mut Rng, has_time: bool) -> Step {
    match rng.below(8) {
        0 => Step::Nothing,
        1 | 2 => Step::Top { count: pick(rng, &[1, 2, 3]), descending: rng.below(2) == 0 },
        kind => Step::Group((has_time && kind < 5).then(|| pick(rng, &[10, 20])), [call(rng), call(rng)]),
    }
}

/// Appends a table and `depth` operators, with a select list after each.
fn grow(rng: &mut Rng, query: &mut Query, depth: u64) {
    let is_join = depth > 0 && rng.below(4) == 0;
    let right = is_join.then(|| {
        let depth = rng.below(2);
        grow(rng, query, depth);
        query.last()
    });

    let step = if depth == 0 {
        Step::Table(pick(rng, &[0, 0, 1, CHANGING]))
    } else {
        grow(rng, query, depth - 1);
        match right {
            Some(right) => Step::Join { right, is_outer: rng.below(3) == 0 },
            None => operator(rng, query.has_time(query.last())),
        }
    };
    query.0.extend([step, select(rng)]);
}

/// A variant of step `at`.
fn edited(rng: &mut Rng, query: &Query, at: usize) -> Step {
    let mut step = query.0[at].clone();
    match &mut step {
        Step::Table(_) => {}
        Step::Select(filter, _) if rng.below(2) == 0 => *filter = condition(rng),
        Step::Select(_, items) => match pick(rng, &[0, 1, 1, 2, 2]) {
            // The second column becomes a copy of the first, so that less is stored.
            2 if rng.below(2) == 0 => items[2] = items[1],
            column => items[column] = item(rng, column),
        },
        Step::Group(_, calls) if rng.below(4) > 0 => match rng.below(4) {
            0 => calls.swap(0, 1),
            1 => calls[1] = calls[0],
            _ => calls[rng.below(2) as usize] = call(rng),
        },
        Step::Join { is_outer, .. } => *is_outer = !*is_outer,
        Step::Nothing | Step::Group(..) | Step::Top { .. } => return operator(rng, query.has_time(at - 1)),
    }

    step
}

/// A row with its primary key, and its weight.
type Change = (i64, Row, i64);

/// The changes of each table in both runs. Times are odd, so that none is at a window's end.
fn changes(rng: &mut Rng) -> [Vec<Change>; 3] {
    [0, 1, CHANGING].map(|table| {
        let mut all = Vec::new();
        let mut current = Vec::<Change>::new();
        for id in 0..2 * CHANGES as i64 {
            let mut value = |most: i64| {
                let number = rng.between(0, most);
                (rng.below(10) > 0).then_some(number)
            };
            let row = [value(3), value(7), value(7), (table != CHANGING).then_some(2 * id + 1)];
            if table == CHANGING && !current.is_empty() && rng.below(3) == 0 {
                let (id, row, _) = current.swap_remove(rng.below(current.len() as u64) as usize);
                all.push((id, row, -1));
            } else {
                all.push((id, row, 1));
                current.push((id, row, 1));
            }
        }

        all
    })
}

struct Case {
    old: Query,
    new: Query,
    /// The step in which they differ, if at all.
    step: usize,
    cores: [usize; 2],
    changes: [Vec<Change>; 3],
}

impl Case {
    fn new(rng: &mut Rng) -> Self {
        let mut old = Query(Vec::new());
        let depth = pick(rng, &[0, 1, 1, 1, 2, 2, 2, 3]);
        grow(rng, &mut old, depth);

        let mut new = old.clone();
        let mut step = 0;
        let is_respelled = rng.below(10) == 0;
        while !is_respelled && (new == old || !new.is_valid()) {
            new = old.clone();
            step = rng.below(old.0.len() as u64) as usize;
            new.0[step] = edited(rng, &old, step);
        }

        Self { old, new, step, cores: [(); 2].map(|()| 1 + rng.below(CORES_MAX) as usize), changes: changes(rng) }
    }

    /// An edit of a condition on the key, which is written before, between or after two operators.
    fn of_key_condition(rng: &mut Rng) -> Self {
        let filter = |condition| Step::Select(condition, [0, 1, 2].map(Item::Column));
        // The position of the join, if it is 0 or 1.
        let join = rng.below(4);
        let mut old = Query(if join < 2 { vec![Step::Table(1), filter(None)] } else { Vec::new() });
        old.0.extend([Step::Table(pick(rng, &[0, 0, 0, CHANGING])), filter(key_condition(rng))]);
        let mut editable = vec![old.last()];
        for position in 0..2 {
            if position == join {
                // A join removes the stored rows that fail a stricter filter before it, which the model doesn't.
                editable.pop();
                old.0.push(Step::Join { right: 1, is_outer: false });
            } else {
                old.0.push(operator(rng, old.has_time(old.last())));
            }
            old.0.push(filter(key_condition(rng)));
            editable.push(old.last());
        }

        let step = pick(rng, &editable);
        let mut new = old.clone();
        while new == old {
            new.0[step] = filter(key_condition(rng));
        }
        Self { old, new, step, cores: [(); 2].map(|()| 1 + rng.below(CORES_MAX) as usize), changes: changes(rng) }
    }

    /// The input after one run or both.
    fn input(&self, runs: usize) -> Moment {
        let table = |changes: &Vec<Change>| net(changes[..runs * CHANGES].iter().map(|(_, row, weight)| (*row, *weight)));
        Moment {
            tables: self.changes.each_ref().map(table),
            watermark: (2 * runs * CHANGES - 1) as i64,
            unknown: BTreeMap::new(),
        }
    }

    fn answer(&self, query: &Query, runs: usize) -> Rows {
        without_times(query.rows(query.last(), &self.input(runs), None))
    }

    /// What `forward` promises: the edited step keeps the rows that it has emitted, and adds those of the new SQL from then on. A
    /// column that the old job didn't read is NULL in earlier rows.
    /// The aggregates `in_open_windows`, by step and column, are NULL for the groups that were open.
    fn forwarded(&self, in_open_windows: &[(usize, usize)]) -> Rows {
        let needed = self.old.needed();
        let edit_time = self.input(1).watermark;
        let as_stored = |mut input: Moment| {
            for (table, rows) in input.tables.iter_mut().enumerate().filter(|(table, _)| *table != CHANGING) {
                let scans = self.old.0.iter().zip(&needed).filter(|(step, _)| **step == Step::Table(table));
                let read: BTreeSet<usize> = scans.flat_map(|(_, columns)| columns.iter().copied()).collect();
                *rows = net(rows.iter().map(|(row, weight)| {
                    let is_lost = |column: usize| column < COLUMNS.len() && row[3] <= Some(edit_time) && !read.contains(&column);
                    ([0, 1, 2, 3].map(|column| row[column].filter(|_| !is_lost(column))), *weight)
                }));
            }
            input
        };

        let unknown: BTreeMap<_, _> = in_open_windows.iter().map(|place| (*place, edit_time)).collect();
        let [before, after] = [1, 2].map(|runs| Moment { unknown: unknown.clone(), ..self.input(runs) });
        let new_rows = |input: &Moment| self.new.rows(self.step, &as_stored(input.clone()), None);
        let replaced = new_rows(&before).into_iter().map(|(row, weight)| (row, -weight));
        let mixed = net(self.old.rows(self.step, &self.input(1), None).into_iter().chain(replaced).chain(new_rows(&after)));
        without_times(self.new.rows(self.new.last(), &after, Some((self.step, &mixed))))
    }

    /// The results that `forward` allows: an added aggregate is NULL in open windows, unless it follows from the stored ones.
    fn all_forwarded(&self) -> Vec<Rows> {
        let needed = self.old.needed();
        let mut added = Vec::new();
        for (at, steps) in self.old.0.iter().zip(&self.new.0).enumerate() {
            if let (Step::Group(Some(_), old), Step::Group(Some(_), new)) = steps {
                let had = |call: Call| [1, 2].iter().any(|column| needed[at].contains(column) && old[column - 1] == call);
                added.extend([1, 2].into_iter().filter(|column| !had(new[column - 1])).map(|column| (at, column)));
            }
        }

        vec![self.forwarded(&added), self.forwarded(&[])]
    }
}

/// A job's text. `sources` has the options of the growing tables, then those of the changing one.
fn job(query: &str, sources: [&str; 2], sink: &str) -> String {
    let columns = "id BIGINT, k BIGINT, a BIGINT, b BIGINT";
    let growing =
        |name: &str| format!("CREATE TABLE {name} ({columns}, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ({});", sources[0]);

    format!(
        "SET 'engine.tick' = '5 ms'; {} {}
         CREATE TABLE {} ({columns}, PRIMARY KEY (id) NOT ENFORCED) WITH ({});
         CREATE TABLE results (k BIGINT, a BIGINT, b BIGINT) WITH ({sink});
         INSERT INTO results {query}",
        growing(TABLES[0]),
        growing(TABLES[1]),
        TABLES[CHANGING],
        sources[1]
    )
}

/// The verdicts, as `tiderace diff` gives them for the same queries over files.
fn verdicts(queries: &[String; 2], cores: [usize; 2]) -> Result<Vec<OperatorVerdict>, String> {
    let [plain, changelog, sink] = ["json", "debezium-json", "changelog-json"]
        .map(|format| format!("connector = 'filesystem', path = '{format}', format = '{format}'"));
    let [old, new] = queries.each_ref().map(|query| job(query, [&plain, &changelog], &sink));
    let previous = PreviousJob::new(Planner::new().cores(cores[0]), old);
    Planner::new().cores(cores[1]).diff(&new, &previous).map(|plan| plan.verdicts).map_err(|errors| errors.to_string())
}

fn start(query: &str, cores: usize, directory: &Path, allows_loss: bool) -> Result<Pipeline, Diagnostics> {
    const MEMORY: &str = "connector = 'memory'";
    let builder =
        Pipeline::builder(&job(query, [MEMORY; 2], MEMORY)).changelog(TABLES[CHANGING]).cores(cores).checkpoints(directory);
    if allows_loss { builder.allow_dropped_state() } else { builder }.start()
}

/// Pushes the changes of run number `run` and stops the job. Adds its output to `sink`, which must never have a negative weight.
fn feed(pipeline: &Pipeline, case: &Case, run: usize, sink: &mut Rows) -> Result<(), String> {
    let mut output = pipeline.subscribe("results").map_err(|error| error.to_string())?;
    for part in 0..2 {
        for (table, changes) in case.changes.iter().enumerate().filter(|(table, _)| case.old.0.contains(&Step::Table(*table))) {
            let changes = &changes[(2 * run + part) * CHANGES / 2..][..CHANGES / 2];
            let numbers =
                |of: &dyn Fn(&Change) -> Option<i64>| Arc::new(changes.iter().map(of).collect::<Int64Array>()) as ArrayRef;
            let mut columns = vec![("id", numbers(&|change| Some(change.0)))];
            columns.extend(COLUMNS.iter().enumerate().map(|(at, name)| (*name, numbers(&|change| change.1[at]))));

            if table != CHANGING {
                let times: TimestampMicrosecondArray = changes.iter().map(|change| Some(change.1[3]? * 1_000_000)).collect();
                columns.push(("ts", Arc::new(times)));
            }

            let batch = InputBatch::new(RecordBatch::try_from_iter(columns).unwrap()).at(2 * run + part);
            let batch = batch.weights(changes.iter().map(|change| change.2).collect());
            pipeline.input(TABLES[table]).and_then(|input| input.push(batch)).map_err(|error| error.to_string())?;
        }

        pipeline.flush().map_err(|error| error.to_string())?;
    }

    pipeline.stop().map_err(|error| error.to_string())?;
    while let Some(batch) = output.try_next() {
        let batch = batch.map_err(|error| error.to_string())?;
        let column = |at: usize| batch.rows.column(at).as_primitive::<Int64Type>().iter();
        let rows = column(0).zip(column(1)).zip(column(2)).enumerate();
        *sink = net(std::mem::take(sink).into_iter().chain(rows.map(|(at, ((k, a), b))| ([k, a, b, None], batch.weight(at)))));
        if let Some((row, _)) = sink.iter().find(|(_, weight)| **weight < 0) {
            return Err(format!("run {run} retracts {row:?}, which the sink doesn't have"));
        }
    }

    Ok(())
}

/// Runs a case, and compares its rows with what `found` promises.
fn check(case: &Case, queries: &[String; 2], found: &[Verdict]) -> Result<(), String> {
    let directory = tempfile::tempdir().unwrap();
    let mut sink = Rows::new();
    let resume = |query: &str, allows_loss: bool| start(query, case.cores[1], directory.path(), allows_loss);
    feed(&start(&queries[0], case.cores[0], directory.path(), false).map_err(|errors| errors.to_string())?, case, 0, &mut sink)?;

    compare(&sink, &[case.answer(&case.old, 1)]).map_err(|problem| format!("before the edit, {problem}"))?;

    let is_refused = found.contains(&Verdict::Refuse);
    let needs_consent = found.contains(&Verdict::Partial) || found.contains(&Verdict::Dropped);
    if is_refused || needs_consent {
        match resume(&queries[1], is_refused) {
            Err(errors) if errors.0[0].code == Code::CheckpointMismatch => {}
            other => return Err(format!("expected TR-4002, got {:?}", other.map(drop))),
        }
    }

    // After a refusal, the old SQL must run on as if nothing had happened.
    let resumed =
        resume(&queries[usize::from(!is_refused)], needs_consent && !is_refused).map_err(|errors| errors.to_string())?;
    let at_start: Vec<Verdict> = resumed.verdicts().iter().map(|one| one.verdict).collect();
    if !is_refused && at_start != found {
        return Err(format!("the start has other verdicts: {at_start:?}"));
    }

    feed(&resumed, case, 1, &mut sink)?;
    let allowed = match [Verdict::Refuse, Verdict::Partial, Verdict::Forward].into_iter().find(|worst| found.contains(worst)) {
        Some(Verdict::Refuse) => vec![case.answer(&case.old, 2)],
        Some(Verdict::Partial) => return Ok(()),
        Some(_) => case.all_forwarded(),
        None => vec![case.answer(&case.new, 2)],
    };
    compare(&sink, &allowed)
}

fn compare(sink: &Rows, allowed: &[Rows]) -> Result<(), String> {
    if allowed.contains(sink) {
        return Ok(());
    }
    let surplus = net(sink.clone().into_iter().chain(allowed[0].iter().map(|(row, weight)| (*row, -weight))));
    Err(format!("surplus (+) and missing (-) rows: {surplus:?}"))
}

/// Enough edits for every verdict to occur.
const EDITS: u64 = 80;

#[test]
fn an_edit_is_refused_or_gives_the_rows_that_its_verdicts_promise() {
    check_cases(Case::new, rounds(6, EDITS), &["keep", "convert", "forward", "rebuild", "partial", "dropped", "refuse"]);
}

#[test]
fn a_condition_on_a_key_counts_where_it_is_written() {
    check_cases(Case::of_key_condition, rounds(12, EDITS), &["keep", "forward", "rebuild", "partial"]);
}

/// The verdicts `expected` must occur among [`EDITS`] cases.
fn check_cases(generate: fn(&mut Rng) -> Case, count: u64, expected: &[&str]) {
    let variable = |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let seed = variable("TIDERACE_SEED", 1);
    let count = variable("TIDERACE_EDITS", count);
    let mut failures = Vec::new();
    let mut seen = BTreeMap::<String, u64>::new();
    let only: Option<u64> = std::env::var("TIDERACE_CASE").ok().map(|text| text.parse().unwrap());

    for number in only.map_or(0..count, |number| number..number + 1) {
        let case = generate(&mut Rng::new(seed << 32 | number));
        let queries = [case.old.sql("step"), case.new.sql("part").replace("sum(", "SUM(")];
        let verdicts = verdicts(&queries, case.cores).unwrap_or_else(|error| panic!("{}\n{}\n{error}", queries[0], queries[1]));
        let found: Vec<Verdict> = verdicts.iter().map(|one| one.verdict).collect();
        for name in found.iter().map(Verdict::to_string).collect::<BTreeSet<_>>() {
            *seen.entry(name).or_default() += 1;
        }

        let outcome = match case.old == case.new && found.iter().any(|verdict| *verdict != Verdict::Keep) {
            true => Err("only the spelling and the cores have changed".to_owned()),
            false => check(&case, &queries, &found),
        };
        if let Err(problem) = outcome {
            let reasons: Vec<String> =
                verdicts.iter().map(|one| format!("{} {}: {}", one.verdict, one.name, one.reason)).collect();
            let [old, new] = &queries;
            let reasons = reasons.join("\n");
            failures
                .push(format!("case {number}, step {}, cores {:?}: {problem}\n{old}\n{new}\n{reasons}", case.step, case.cores));
        }
    }

    println!("TIDERACE_SEED={seed}: of {count} edits, these many have each verdict: {seen:?}");
    failures.sort_by_key(String::len);
    let shown = failures[..failures.len().min(FAILURES_SHOWN_MAX)].join("\n\n");
    assert!(failures.is_empty(), "TIDERACE_SEED={seed}: {} of {count} edits fail\n\n{shown}", failures.len());

    for verdict in expected {
        assert!(
            only.is_some() || count < EDITS || seen.contains_key(*verdict),
            "TIDERACE_SEED={seed}: no edit has the verdict {verdict}"
        );
    }
}
