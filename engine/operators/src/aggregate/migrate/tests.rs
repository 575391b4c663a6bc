//! Rescaled and edited operators against the same operators that ran undisturbed.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::rc::Rc;
use std::sync::Arc;

use arrow::compute::SortOptions;
use arrow::datatypes::{Field, SchemaRef};

use super::test_job::{EPOCHS, Job, Query, SECOND, Table, columns, fit, script};
use crate::aggregate::{AggregateCall, AggregateFunction, DistinctCount, GroupAggregate, GroupPlan};
use crate::error::Code;
use crate::expiry::{Expiring, ExpiryPlan};
use crate::over::{ChangingOver, Frame, FrameUnits, OverCall, OverFunction, OverPlan, RunningOver};
use crate::rank::{Clock, Partitioning};
use crate::session::{SessionPlan, SessionWindows};
use crate::state::{Consistency, Fit};
use crate::window::{WindowAggregate, WindowEmission, WindowPlan, WindowSource, WindowSpec, WindowTime};

const ALL: &str = "k v f s b t";
const MERGING: &str = "count() sum(v) sum(f) var_pop(f) min(v) max(s) arg_max(s,v) bool_or(b)";
const WITH_SETS: &str = "sum(f) max(s) min(v) count(!v) count(!v?b) sum(!v) count(!s) array_agg(s)";

fn indexes(input: &SchemaRef, names: &str) -> Vec<usize> {
    names.split([' ', ',']).filter(|name| !name.is_empty()).map(|name| input.index_of(name).unwrap()).collect()
}

/// `count(!v?b)` is `count(DISTINCT v) FILTER (WHERE b)`.
fn calls(input: &SchemaRef, text: &str) -> Vec<AggregateCall> {
    let call = |text: &str| {
        let (name, inside) = text.trim_end_matches(')').split_once('(').unwrap();
        let (args, filter) = inside.trim_start_matches('!').split_once('?').unwrap_or((inside.trim_start_matches('!'), ""));
        let function = AggregateFunction::from_name(name).unwrap();
        let args = indexes(input, args);
        let kind = function.return_type(&Vec::from_iter(args.iter().map(|at| input.field(*at).data_type().clone()))).unwrap();
        let call = AggregateCall::new(function, args, Arc::new(Field::new(text, kind, function != AggregateFunction::Count)));
        AggregateCall { distinct: inside.starts_with('!'), filter: indexes(input, filter).pop(), ..call }
    };
    text.split_whitespace().map(call).collect()
}

fn group_plan(input: &str, keys: &str, text: &str, append_only: bool) -> GroupPlan {
    let input = columns(input);
    GroupPlan { keys: indexes(&input, keys), calls: calls(&input, text), input, append_only }
}

fn groups(input: &str, keys: &str, text: &str, append_only: bool) -> Query {
    let plan = group_plan(input, keys, text, append_only);
    let input = plan.input.clone();
    let route = plan.keys.clone();
    Query { input, route, make: Rc::new(move |node, core| Box::new(GroupAggregate::new(&plan, node, core).unwrap())) }
}

fn distinct_values(input: &str, text: &str, append_only: bool) -> Query {
    let plan = group_plan(input, "k", text, append_only);
    let input = plan.input.clone();
    let route = indexes(&plan.input, "k v");
    Query { input, route, make: Rc::new(move |node, core| Box::new(DistinctCount::new(&plan, 0, node, core).unwrap())) }
}

#[derive(Clone, Copy)]
enum Windows {
    Tumble,
    Hop,
    Cumulate,
    Late,
    Changing,
}

fn windows(kind: Windows, input: &str, keys: &str, text: &str) -> Query {
    let spec = match kind {
        Windows::Hop => WindowSpec::hop_us(10 * SECOND, 40 * SECOND),
        Windows::Cumulate => WindowSpec::cumulate_us(10 * SECOND, 70 * SECOND),
        _ => WindowSpec::tumble_us(25 * SECOND),
    };

    let GroupPlan { keys, calls, input, .. } = group_plan(input, keys, text, true);
    let plan = WindowPlan {
        windows: WindowSource::Assign { time: WindowTime::Column(input.index_of("t").unwrap()), spec: spec.unwrap() },
        input: input.clone(),
        keys: keys.clone(),
        calls,
        append_only: true,
        emission: if matches!(kind, Windows::Changing) { WindowEmission::Changes } else { WindowEmission::OnClose },
        lateness_us: if matches!(kind, Windows::Late) { 30 * SECOND } else { 0 },
        late_rows: false,
    };
    Query { input, route: keys, make: Rc::new(move |node, core| Box::new(WindowAggregate::new(&plan, node, core).unwrap())) }
}

fn sessions(input: &str, text: Option<&str>, emits_open: bool) -> Query {
    let input = columns(input);
    let plan = SessionPlan {
        by: Partitioning { input: input.clone(), keys: indexes(&input, "k"), order: Vec::new() },
        clock: Clock { column: input.index_of("t").unwrap(), delay_us: 1, is_processing: false, emits_late: false },
        gap_us: 5 * SECOND,
        calls: text.map(|text| calls(&input, text)),
        emits_open,
        lateness_us: 0,
    };

    let route = plan.by.keys.clone();
    Query { input, route, make: Rc::new(move |node, core| Box::new(SessionWindows::new(&plan, node, core).unwrap())) }
}

/// Aggregates over all earlier rows, and over the last four.
fn over(is_running: bool, input: &str, keys: &str, unbounded: &str, sliding: &str) -> Query {
    let input = columns(input);
    let over = |text: &str, start: Option<i128>| {
        let frame = Frame { units: FrameUnits::Rows, start, end: Some(0) };
        calls(&input, text).into_iter().map(move |call| OverCall {
            output: call.output.clone(),
            function: OverFunction::Aggregate(call),
            frame,
        })
    };

    let order = if is_running { Vec::new() } else { vec![(input.index_of("t").unwrap(), SortOptions::default())] };
    let by = Partitioning { input: input.clone(), keys: indexes(&input, keys), order };
    let plan = OverPlan { calls: over(unbounded, None).chain(over(sliding, Some(-3))).collect(), by };

    Query {
        input: input.clone(),
        route: plan.by.keys.clone(),
        make: Rc::new(move |node, core| match is_running {
            true => Box::new(RunningOver::new(&plan, None, node, core).unwrap()),
            false => Box::new(ChangingOver::new(&plan, None, Consistency::Strict, node, core).unwrap()),
        }),
    }
}

fn with_ttl(query: Query, seconds: i64, keeps_rows: bool) -> Query {
    let input = query.input.clone();
    let keys = query.route.clone();
    let inner = query.make.clone();
    let plan = ExpiryPlan { input, keys, ttl_us: seconds * SECOND, renews: true, retracts: true, keeps_rows };
    Query { make: Rc::new(move |node, core| Box::new(Expiring::new(inner(node, core), &plan, node).unwrap())), ..query }
}

fn check_rescales(query: &Query, retracts: bool, rows: usize, has_device: bool) {
    let script = script(rows, retracts);
    let mut plain = Job::new(query, 1, false);
    let mut job = Job::new(query, 3, has_device);
    for (epochs, cores) in script.chunks(2).zip([1, 7, 2, 5, 1]) {
        plain.run(epochs);
        job.run(epochs);
        job.rescale(cores);
        assert_eq!(job.result, plain.result, "before {cores} cores");
        assert_eq!(job.stored(), plain.stored());
        assert!(job.snapshot().is_none_or(|rows| rows == plain.result));
    }

    assert!(!plain.result.is_empty());
    assert_eq!(job.accounts.late, plain.accounts.late);
}

#[test]
fn groups_survive_rescales() {
    for (keys, append_only) in [("k", true), ("k", false), ("", true), ("", false), ("k s", true)] {
        for calls in [MERGING, WITH_SETS] {
            check_rescales(&groups(ALL, keys, calls, append_only), !append_only, 60, false);
        }
    }
    check_rescales(&groups(ALL, "k", "approx_distinct(s)", true), false, 60, false);
    check_rescales(&groups(ALL, "k s", "", false), true, 60, false);
}

#[test]
fn groups_on_a_device_survive_rescales() {
    let query = groups("key v s", "key", "count(!v) max(s) array_agg(s) approx_distinct(v)", true);
    let script = script(500, false);
    let mut plain = Job::new(&query, 1, false);
    let mut job = Job::new(&query, 2, true);
    for (epochs, cores) in script.chunks(3).zip([1, 3, 1]) {
        plain.run(epochs);
        job.run(epochs);
        job.rescale(cores);
    }

    assert!(plain.cores[0].1.used_bytes() > 2 * job.cores[0].1.budget_bytes());
    assert_eq!(job.result, plain.result);
    assert_eq!(job.snapshot().unwrap(), plain.result);
}

#[test]
fn windows_survive_rescales() {
    for kind in [Windows::Tumble, Windows::Hop, Windows::Cumulate, Windows::Late, Windows::Changing] {
        check_rescales(&windows(kind, ALL, "k", MERGING), false, 40, false);
        check_rescales(&windows(kind, ALL, "k", WITH_SETS), false, 40, false);
        check_rescales(&windows(kind, ALL, "", MERGING), false, 10, false);
    }
}

#[test]
fn sessions_over_and_expiry_survive_rescales() {
    for (calls, emits_open) in [(None, false), (Some(MERGING), false), (Some(MERGING), true), (Some(WITH_SETS), true)] {
        check_rescales(&sessions(ALL, calls, emits_open), false, 80, false);
    }

    for keys in ["k", ""] {
        check_rescales(&over(true, ALL, keys, MERGING, "max(s) count(!v)"), false, 30, false);
        check_rescales(&over(false, ALL, keys, "sum(f) max(s)", "count(!v)"), true, 20, false);
    }
    check_rescales(&with_ttl(groups(ALL, "k", WITH_SETS, true), 15, false), false, 30, false);
    check_rescales(&with_ttl(groups(ALL, "k", WITH_SETS, false), 15, true), true, 30, false);
}

#[test]
fn a_total_is_emitted_once_wherever_it_goes() {
    let plan = group_plan("k j", "k j", "count()", true);
    let input = plan.input.clone();
    let route = plan.keys.clone();
    let total = move |node, core| GroupAggregate::new(&plan, node, core).unwrap().with_totals(&[7]).unwrap();

    let totals = Query { input, route, make: Rc::new(move |node, core| Box::new(total(node, core))) };
    for query in [totals, groups("k", "", "count()", true)] {
        let mut job = Job::new(&query, 2, false);
        // The first rescale comes before the first mark.
        for cores in [3, 7, 1, 6] {
            job.rescale(cores);
            job.run(&[Vec::new()]);
            assert_eq!(Vec::from_iter(job.result.values().copied()), [1]);
            assert_eq!(job.snapshot().unwrap(), job.result);
        }
    }
}

/// After an edit, the job must have the state and make the changes of one that always ran the new query.
#[track_caller]
fn check_exact(old: &Query, new: &Query, retracts: bool) -> Fit {
    let verdict = fit(old, new);
    assert!(matches!(verdict, Fit::Same | Fit::Convert(_)), "{verdict:?}");

    let script = script(60, retracts);
    let mut plain = Job::new(new, 1, false);
    let mut job = Job::new(old, 2, false);
    let (before, after) = script.split_at(4);
    plain.run(before);
    job.run(before);
    job.edit(new, 3).unwrap();
    assert!(job.snapshot().is_none_or(|rows| rows == plain.result));
    assert_eq!(job.stored(), plain.stored());

    for job in [&mut plain, &mut job] {
        job.result.clear();
        job.run(after);
    }
    assert!(!plain.result.is_empty());
    assert_eq!(job.result, plain.result);

    verdict
}

#[test]
fn groups_convert_exactly() {
    let edits = [
        (ALL, "k", MERGING, "b s f v k", "k", "bool_or(b) max(s) sum(f) count()"),
        (ALL, "k", WITH_SETS, "s v b k", "k", "array_agg(s) count(!s) count(!v?b) min(v)"),
        (ALL, "k", WITH_SETS, "k v", "k", "min(v)"),
        (ALL, "k", WITH_SETS, "k:bigint v:bigint f s b", "k", WITH_SETS),
        (ALL, "k", MERGING, "k v:bigint f s b", "k", MERGING),
        (ALL, "k", "sum(v) max(v) count(!v)", "k v:whole", "k", "sum(v) max(v) count(!v)"),
        (ALL, "k s", "avg(v) avg(f) var_pop(v)", ALL, "s k", "count(v) sum(v) sum(f) count() stddev(v)"),
        (ALL, "", "sum(v) bool_and(b) sum(!v)", ALL, "", "avg(v) bool_or(b) avg(!v) count(!v)"),
        (ALL, "k s", WITH_SETS, "k s", "k s", ""),
    ];

    for append_only in [true, false] {
        for (input, keys, calls, new_input, new_keys, new_calls) in edits {
            let old = groups(input, keys, calls, append_only);
            let new = groups(new_input, new_keys, new_calls, append_only);
            assert_ne!(check_exact(&old, &new, !append_only), Fit::Same, "{new_calls}");
        }
        let moved = groups("t b s f v k", "k", WITH_SETS, append_only);
        assert_eq!(check_exact(&groups(ALL, "k", WITH_SETS, append_only), &moved, !append_only), Fit::Same);
    }

    check_exact(&groups(ALL, "k", "min(v) min(s)", false), &groups(ALL, "k", "max(v) max(s) min(s)", false), true);
    let calls = "sum(v) avg(v) min(v) arg_min(s,v)";
    check_exact(&groups("k v:bigint s", "k", calls, true), &groups("k v:decimal s", "k", calls, true), false);
    check_exact(&groups("k v:whole s", "k", calls, true), &groups("k v:decimal s", "k", calls, true), false);
}

#[test]
fn first_phases_keep_their_distinct_values() {
    for append_only in [true, false] {
        let old = distinct_values(ALL, "count(!v) count(!v?b)", append_only);
        let new = distinct_values("b k:bigint v:bigint", "count(!v?b)", append_only);
        assert!(matches!(fit(&old, &new), Fit::Convert(_)));

        let script = script(200, !append_only);
        let mut plain = Job::new(&new, 1, false);
        let mut job = Job::new(&old, 2, false);
        plain.run(&script[..4]);
        job.run(&script[..4]);
        job.edit(&new, 1).unwrap();

        for job in [&mut plain, &mut job] {
            job.result.clear();
            job.run(&script[4..5]);
        }
        assert!(!plain.result.is_empty());
        assert_eq!(job.result, plain.result);
    }
}

#[test]
fn windows_sessions_and_over_convert_exactly() {
    let wider = "t k v:bigint s f";
    let fewer = "avg(v) arg_max(s,v) sum(f)";
    for kind in [Windows::Tumble, Windows::Hop, Windows::Cumulate, Windows::Late, Windows::Changing] {
        check_exact(&windows(kind, ALL, "k", MERGING), &windows(kind, "t k:bigint v:bigint s f", "k", fewer), false);
        check_exact(&windows(kind, ALL, "k", WITH_SETS), &windows(kind, wider, "k", "avg(!v) array_agg(s)"), false);
    }

    check_exact(&sessions(ALL, Some(MERGING), false), &sessions(wider, Some(fewer), false), false);
    check_exact(&sessions(ALL, Some(MERGING), true), &sessions(wider, Some("max(s) min(v)"), true), false);
    check_exact(&sessions("k t v f s b", Some(WITH_SETS), false), &sessions(wider, Some("array_agg(v) max(f)"), false), false);
    check_exact(&sessions(ALL, None, false), &sessions("t k v:bigint", None, false), false);

    for calls in [fewer, "count()"] {
        check_exact(&sessions("k t v f s b", Some(WITH_SETS), false), &sessions(wider, Some(calls), false), false);
    }

    let running = over(true, ALL, "k", MERGING, "max(s) count(!v)");
    check_exact(&running, &over(true, wider, "k", fewer, "count(!v) min(s)"), false);
    check_exact(&running, &over(true, wider, "k", "", "max(s)"), false);
    check_exact(&running, &over(true, wider, "k", "sum(v)", ""), false);
    check_exact(&over(false, ALL, "k", "sum(f)", "max(s)"), &over(false, "t k v:bigint f", "k", "count(!v)", "sum(f)"), true);

    let expiring = |input, calls| with_ttl(groups(input, "k", calls, false), 15, true);
    check_exact(&expiring(ALL, WITH_SETS), &expiring("v:bigint k:bigint", "max(v)"), true);
}

#[test]
fn overlapping_windows_stay_whole_when_their_sets_are_dropped() {
    for kind in [Windows::Hop, Windows::Cumulate] {
        let [first, second, third] =
            ["count(!v) max(s) sum(v)", "max(s) sum(v)", "avg(v)"].map(|calls| windows(kind, ALL, "k", calls));
        let script = script(60, false);
        let mut plain = Job::new(&third, 1, false);
        let mut job = Job::new(&first, 2, false);
        for (epochs, query) in script[..4].chunks(2).zip([&second, &third]) {
            plain.run(epochs);
            job.run(epochs);
            job.edit(query, 3).unwrap();
        }

        for job in [&mut plain, &mut job] {
            job.result.clear();
            job.run(&script[4..]);
        }
        assert!(!plain.result.is_empty());
        assert_eq!(job.result, plain.result);
    }
}

#[test]
fn a_new_aggregate_counts_from_the_edit_on() {
    let added = "max(v) avg(v) min(n) avg(n) sum(f) bool_and(b) max(s) count(!s) array_agg(v)";
    let input = "k v n f s b";
    let old = groups(input, "k", "count(v) count(f) count(b)", true);
    let new = groups(input, "k", &format!("count(v) {added}"), true);
    assert!(matches!(fit(&old, &new), Fit::Partial(_)));

    let script = script(25, false);
    let mut job = Job::new(&old, 2, true);
    let mut plain = Job::new(&new, 1, false);
    let mut late = Job::new(&new, 1, false);

    job.run(&script[..6]);
    job.edit(&new, 3).unwrap();
    job.result = job.snapshot().unwrap();
    job.run(&script[6..7]);

    // A second edit must remember what the first has left out.
    let new = groups("b s f n v k", "k", &format!("count(v) {added} sum(v)"), true);
    job.edit(&new, 2).unwrap();
    job.result = job.snapshot().unwrap();
    job.run(&script[7..]);
    plain.run(&script);
    late.run(&script[6..]);

    let nothing = ["NULL", "NULL", "NULL", "NULL", "NULL", "NULL", "NULL", "0", "NULL"].map(String::from);
    assert!(late.result.len() < plain.result.len());
    assert_eq!(job.result.len(), plain.result.len());

    for ((row, weight), whole) in job.result.iter().zip(plain.result.keys()) {
        let since = late.result.keys().find(|since| since[0] == row[0]).map_or(&nothing[..], |since| &since[2..]);
        assert_eq!((&row[..2], &row[2..11], *weight), (&whole[..2], since, 1));
        assert_eq!(row[11] == "NULL", row[3] == "NULL", "the sum covers the rows of the average");
    }
}

#[test]
fn a_new_aggregate_is_null_in_open_windows() {
    let (before, after) = ("count(v)", "count(v) sum(v) max(s) var_pop(f)");
    let kinds = [Windows::Tumble, Windows::Hop, Windows::Cumulate]
        .map(|kind| [before, after].map(|calls| windows(kind, ALL, "k", calls)));
    for [old, new] in kinds.into_iter().chain([[before, after].map(|calls| sessions(ALL, Some(calls), false))]) {
        assert!(matches!(fit(&old, &new), Fit::Forward(_)));
        let script = script(100, false);
        let mut plain = Job::new(&new, 1, false);
        let mut job = Job::new(&old, 2, false);
        plain.run(&script[..4]);
        job.run(&script[..4]);
        job.edit(&new, 3).unwrap();

        for job in [&mut plain, &mut job] {
            job.result.clear();
            job.run(&script[4..]);
        }
        assert_eq!(job.result.len(), plain.result.len());

        let differing: Vec<_> = job.result.keys().zip(plain.result.keys()).filter(|(row, whole)| row != whole).collect();
        assert!((1..job.result.len()).contains(&differing.len()));

        for (row, whole) in differing {
            assert_eq!((&row[..5], &row[5..]), (&whole[..5], &["NULL"; 3].map(String::from)[..]));
        }
    }
}

#[test]
fn a_count_is_not_taken_from_a_sum_that_open_windows_lack() {
    let [first, second, third] = ["count()", "sum(v)", "count(v)"].map(|calls| windows(Windows::Tumble, ALL, "k", calls));
    let mut job = Job::new(&first, 1, false);
    job.run(&script(20, false)[..1]);
    job.edit(&second, 1).unwrap();
    assert_eq!(job.edit(&third, 1).unwrap_err().code, Code::CheckpointMismatch);
}

#[test]
fn what_cannot_be_converted_says_so() {
    let sum = |input, append_only| groups(input, "k", "sum(v)", append_only);
    let incompatible = [
        (sum(ALL, false), groups(ALL, "k", "sum(v) max(v)", false)),
        (sum(ALL, true), sum(ALL, false)),
        (sum("k v:bigint", false), sum("k v:decimal", false)),
        (sum("k:bigint v", true), sum("k v", true)),
        (sum(ALL, true), groups(ALL, "k s", "sum(v)", true)),
        (groups(ALL, "k", "count(!v)", true), groups(ALL, "k", "sum(!v)", true)),
        (sum(ALL, false), with_ttl(sum(ALL, false), 5, true)),
        (with_ttl(sum(ALL, false), 5, true), sum(ALL, false)),
        (windows(Windows::Hop, ALL, "k", "sum(v)"), windows(Windows::Hop, ALL, "k", "count(!v)")),
        (windows(Windows::Tumble, ALL, "k", "sum(v)"), windows(Windows::Late, ALL, "k", "sum(v)")),
        (sessions(ALL, Some("sum(v)"), true), sessions(ALL, Some("count(s)"), true)),
        (over(true, ALL, "k", "sum(v)", ""), over(true, ALL, "k", "max(v)", "")),
        (over(true, ALL, "k", "sum(v)", ""), over(true, ALL, "k", "", "sum(v)")),
        (over(false, ALL, "k", "sum(f)", ""), over(false, "k f t", "k", "sum(f)", "")),
    ];

    for (at, (old, new)) in incompatible.iter().enumerate() {
        assert!(matches!(fit(old, new), Fit::Incompatible(_)), "{at}: {:?}", fit(old, new));
    }

    let tumble = |input, calls| windows(Windows::Tumble, input, "k", calls);
    let sketch = |input| groups(input, "k", "approx_distinct(v)", true);
    let partial = [
        (tumble(ALL, "count()"), tumble(ALL, "count(v)")),
        (tumble("k v:bigint t", "max(v)"), tumble("k v t", "max(v)")),
        (sketch("k v"), sketch("k v:bigint")),
    ];

    for (at, (old, new)) in partial.iter().enumerate() {
        assert!(matches!(fit(old, new), Fit::Partial(_)), "{at}: {:?}", fit(old, new));
    }
}

#[test]
fn a_time_to_live_is_added_changed_and_removed() {
    let plain = groups(ALL, "k", "max(s) count(!v)", true);
    let start = |query: &Query, then: &Query| {
        assert!(matches!(fit(query, then), Fit::Forward(_)));
        let mut job = Job::new(query, 2, false);
        job.run(&script(50, false)[..1]);
        job.edit(then, 3).unwrap();
        job
    };

    let idle_epochs = |mut job: Job| {
        (1..EPOCHS).find(|_| {
            job.run(&[Vec::new()]);
            job.result.is_empty()
        })
    };

    let ttl = |seconds| with_ttl(plain.clone(), seconds, false);
    assert_eq!(idle_epochs(start(&plain, &ttl(25))), Some(4), "from the first mark after the edit");
    assert_eq!(idle_epochs(start(&ttl(15), &ttl(55))), Some(5));
    assert_eq!(idle_epochs(start(&ttl(55), &ttl(15))), Some(1));
    assert_eq!(idle_epochs(start(&ttl(15), &plain)), None);

    let mut job = start(&ttl(15), &ttl(35));
    for _ in 0..2 {
        job.time_us += 1000 * SECOND;
        job.restart(|operator| operator.skip_downtime(1000 * SECOND));
        job.rescale(2);
    }
    assert_eq!(idle_epochs(job), Some(3), "downtime doesn't count");
}

#[test]
fn an_added_operator_drops_windows_that_began_before_it() {
    let script = script(100, false);
    let after_us = script[..3].iter().flatten().map(|(_, time_us, _)| *time_us).max().unwrap();
    let kinds = [Windows::Tumble, Windows::Hop, Windows::Cumulate].map(|kind| windows(kind, ALL, "k", "count()"));
    let sessions = [("count()", false), ("count()", true), ("count() count(!v)", false)]
        .map(|(calls, open)| sessions(ALL, Some(calls), open));
    for (at, query) in kinds.into_iter().chain(sessions).enumerate() {
        let mut plain = Job::new(&query, 1, false);
        let mut job = Job::new(&query, 2, false);
        plain.run(&script);
        job.run(&[Vec::new(), Vec::new(), Vec::new()]);
        job.restart(|operator| operator.start_after(after_us));
        job.run(&script[3..4]);
        job.rescale(3);
        job.run(&script[4..]);

        let first_us = after_us + if at < 3 { 0 } else { 5 * SECOND };
        let first = format!("1970-01-01T00:{:02}:{:02}", first_us / SECOND / 60, first_us / SECOND % 60);
        let complete: Table = plain.result.into_iter().filter(|(row, _)| row[1] > first).collect();
        assert!(!complete.is_empty());
        assert_eq!(job.result, complete, "{at}");

        if !matches!(at, 1 | 2) {
            let counted: u64 = job.result.keys().map(|row| row[4].parse::<u64>().unwrap()).sum();
            assert_eq!(counted + job.accounts.late, 600, "{at}: each row is in a result, or late");
        }
        assert!(job.records() <= 3 || at == 5, "{at}: only the time of closing stays");
    }
}
