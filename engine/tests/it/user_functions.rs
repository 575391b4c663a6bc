//! User functions: refusals, faults of their code, and edits. The worker's tests have their results in jobs and queries.

use std::fs;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int32Array, Int64Array, RecordBatch};
use arrow::datatypes::Int64Type;
use tiderace_engine::error::{Code, Diagnostic};
use tiderace_engine::plan::{Planner, PreviousJob};
use tiderace_engine::{InputBatch, Pipeline, PipelineBuilder, RustFunction, TableRows};

#[path = "../../examples/own_functions.rs"]
mod own_functions;

const MODULE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/functions.wat");
const WASM: &str = "LANGUAGE wasm USING FILE '${module}'";

fn builder(sql: &str) -> PipelineBuilder {
    Pipeline::builder(&format!("CREATE TABLE t (n BIGINT) WITH ('connector' = 'memory'); {sql}")).variable("module", MODULE)
}

fn numbers(values: impl IntoIterator<Item = i64>) -> RecordBatch {
    RecordBatch::try_from_iter([("n", Arc::new(Int64Array::from_iter_values(values)) as ArrayRef)]).unwrap()
}

/// The first column of the view `v`, sorted.
fn values(job: &Pipeline) -> Vec<i64> {
    let mut values = job.rows("v").unwrap().column(0).as_primitive::<Int64Type>().values().to_vec();
    values.sort_unstable();
    values
}

/// The error with which a job ends on one row.
fn failure(job: PipelineBuilder) -> Diagnostic {
    let job = job.start().unwrap();
    job.input("t").unwrap().push(numbers([1])).unwrap();
    job.finish().unwrap_err()
}

fn refusal(sql: &str) -> Diagnostic {
    let mut errors = builder(sql).start().map(drop).expect_err(sql).0;
    assert_eq!(errors.len(), 1, "{sql}: {errors:?}");
    errors.remove(0)
}

#[test]
fn the_example_runs() {
    own_functions::main().unwrap();
}

#[test]
fn wrong_definitions_and_calls_are_refused() {
    for line in include_str!("../data/refused/functions.txt").lines().skip(1) {
        let [code, words, sql] = line.splitn(3, " | ").collect::<Vec<_>>()[..] else { panic!("{line}") };
        let error = refusal(&format!(
            "CREATE FUNCTION twice(n BIGINT) RETURNS BIGINT RETURN n + n;
             CREATE FUNCTION slowly(n BIGINT) RETURNS BIGINT {WASM};
             CREATE FUNCTION items(list ARRAY<BIGINT>) RETURNS TABLE (item BIGINT) AS 'same' {WASM}; {sql}"
        ));
        assert!(error.code.to_string() == code && error.message.contains(words), "{line}: {error}");
    }

    for body in ["previous(b) = previous(b)", "coalesce(previous(b), true)"] {
        let body = |i| if i == 0 { "b".to_owned() } else { body.replace("previous", &format!("f{}", i - 1)) };
        let sql: String =
            (0..40).map(|i| format!("CREATE FUNCTION f{i}(b BOOLEAN) RETURNS BOOLEAN RETURN {};", body(i))).collect();
        assert!(refusal(&sql).message.contains("more than 5000 operations"));
    }

    let file = tempfile::NamedTempFile::new().unwrap();
    for (module, words) in [
        (&br#"(module (import "env" "clock" (func)))"#[..], "imports `env.clock`"),
        (b"(module (func (loop (br 0))) (start 0))", "out of fuel"),
        (b"\0asm\x01\0\0\0", "must export `memory`"),
        (b"\0asm\x01\0\0\0\x01", "unexpected end"),
    ] {
        fs::write(&file, module).unwrap();
        let path = file.path().display();
        let error = refusal(&format!("CREATE FUNCTION f() RETURNS INT LANGUAGE wasm USING FILE '{path}' WITH ('fuel' = '999')"));
        assert!(error.code == Code::InvalidFunction && error.message.contains(words), "{error}");
    }
}

#[test]
fn faults_of_a_module_are_errors_that_name_the_function() {
    for (export, from, to, argument, words) in [
        ("endless", "INT", "INT", "n", "out of fuel"),
        ("recursive", "INT", "INT", "n", "call stack exhausted"),
        ("greedy", "INT", "INT", "n", "out of memory"),
        ("null_pointer", "INT", "INT", "n", "null pointer"),
        ("wild_values", "INT", "INT", "n", "outside of its memory"),
        ("wild_validity", "INT", "INT", "n", "outside of its memory"),
        ("descending", "STRING", "STRING", "'a'", "offsets"),
        ("overlong", "ARRAY<BIGINT>", "ARRAY<BIGINT>", "ARRAY[n]", "outside of its memory"),
        ("same", "STRING", "STRING", "repeat('a', n * 300000)", "outside of its memory"),
        ("same", "BYTES", "STRING", "x'ff'", "UTF-8"),
        ("same", "DECIMAL(9)", "DECIMAL(2)", "100", "out of range"),
        ("same", "BIGINT", "TIME", "-n", "out of range"),
        ("same", "BIGINT", "TIMESTAMP", "9000000000000000000", "out of range"),
    ] {
        let error = failure(builder(&format!(
            "CREATE FUNCTION f(a {from}) RETURNS {to} AS '{export}' {WASM} WITH ('fuel' = '500000', 'memory' = '1 MiB');
             SELECT f({argument}) FROM t"
        )));
        assert_eq!(error.code, Code::FunctionFailed, "{export}: {error}");
        assert!(error.message.contains("function `f`") && error.message.contains(words), "{export}: {error}");
    }
}

#[test]
fn faults_of_rust_code_are_errors_without_the_rows_values() {
    let ints = |count| Arc::new(Int32Array::from(vec![1; count])) as ArrayRef;
    for (returns, function, words) in [
        ("INT", RustFunction::scalar(|_| Err("hunter2".into())), "function `f` failed"),
        ("INT", RustFunction::scalar(|_| panic!("hunter2")), "failed"),
        ("INT", RustFunction::scalar(move |_| Ok(ints(2))), "2 values instead of 1"),
        ("DATE", RustFunction::scalar(move |_| Ok(ints(1))), "INT instead of DATE"),
        ("TABLE (a INT)", RustFunction::table(move |_| Ok(TableRows::new(vec![3], vec![ints(2)]))), "2 values instead of 3"),
        ("TABLE (a INT)", RustFunction::table(move |_| Ok(TableRows::new(vec![], vec![ints(0)]))), "0 counts instead of 1"),
    ] {
        let query = if returns.starts_with("TABLE") { "SELECT a FROM t, LATERAL f(n)" } else { "SELECT f(n) FROM t" };
        let error = failure(
            builder(&format!("CREATE FUNCTION f(n INT) RETURNS {returns} LANGUAGE rust; {query}")).function("f", function),
        );
        assert!(error.code.to_string().starts_with("TR-20") && error.message.contains(words), "{error}");
        assert!(!error.message.contains("hunter2"), "{error}");
    }
}

#[test]
fn a_rust_table_function_has_several_columns() {
    let repeated = RustFunction::table(|batch| {
        let counts = batch.column(0).as_primitive::<Int64Type>().values();
        let column = |factor: i64| numbers(counts.iter().flat_map(|n| (1..=*n).map(move |i| i * factor))).column(0).clone();
        Ok(TableRows::new(counts.iter().map(|n| *n as usize).collect(), vec![column(10), column(100)]))
    });

    let sql = "CREATE FUNCTION f(n BIGINT) RETURNS TABLE (a BIGINT, b BIGINT) LANGUAGE rust AS 'repeated';
        CREATE MATERIALIZED VIEW v AS SELECT n + coalesce(b - a, -1) FROM t LEFT JOIN LATERAL TABLE(f(n)) ON TRUE";
    let job = builder(sql).function("repeated", repeated).start().unwrap();
    job.input("t").unwrap().push(numbers([2, 0, 1])).unwrap();
    assert_eq!(values(&job), [-1, 91, 92, 182]);
}

#[test]
fn whether_a_row_fails_does_not_depend_on_its_batch() {
    let job = builder(&format!(
        "SET 'on_error' = 'skip';
         CREATE FUNCTION slowly(n BIGINT) RETURNS BIGINT IMMUTABLE {WASM} WITH ('fuel' = '2000');
         CREATE MATERIALIZED VIEW v AS SELECT slowly(n) FROM t"
    ));

    let job = job.changelog("t").start().unwrap();
    let input = job.input("t").unwrap();

    // Together the rows need far more fuel than a call has, and far less than a call for each would have.
    input.push(numbers((0..60).chain([2001]))).unwrap();
    let doubled = |end| (1..end).filter(|n| *n != 13).map(|n| 2 * n).collect::<Vec<i64>>();
    assert_eq!(values(&job), doubled(60));

    input.push(InputBatch::new(numbers([2001, 59])).weights(vec![-1, -1])).unwrap();
    assert_eq!(values(&job), doubled(59));
}

#[test]
fn a_restore_sees_a_changed_module_and_retracts_with_the_old_one() {
    let folder = tempfile::tempdir().unwrap();
    let module = folder.path().join("module.wat");
    let source = fs::read_to_string(MODULE).unwrap();

    let sql = format!(
        "CREATE FUNCTION slowly(n BIGINT) RETURNS BIGINT IMMUTABLE STRICT {WASM};
         CREATE MATERIALIZED VIEW v AS SELECT slowly(sum(n)) AS x FROM t;
         SELECT slowly(sum(n)) AS x FROM t"
    );

    let mut written = 0;
    let mut identities = Vec::new();
    let tripling = source.replace("(i64.const 2)", "(i64.const 3)");
    for (text, expected) in [(source.clone(), 10), (source + ";; a comment", 20), (tripling, 45)] {
        fs::write(&module, text).unwrap();
        let job =
            builder(&sql).variable("module", module.to_str().unwrap()).checkpoints(folder.path().join("state")).start().unwrap();
        let changes = job.results().unwrap();
        job.input("t").unwrap().push(numbers([5])).unwrap();
        assert_eq!(values(&job), [expected], "{:?}", job.verdicts());

        job.stop().unwrap();
        for batch in changes.map(Result::unwrap) {
            let column = batch.rows.column(0).as_primitive::<Int64Type>();
            written += column.iter().enumerate().map(|(row, x)| x.unwrap_or(0) * batch.weight(row)).sum::<i64>();
        }
        assert_eq!(written, expected);
        identities.push((job.plan().identity().to_owned(), job.plan().fingerprint()));
    }

    assert!(identities[0] == identities[1] && identities[1].0 != identities[2].0 && identities[1].1 != identities[2].1);
}

#[test]
fn only_a_change_of_a_functions_code_is_an_edit() {
    let same = RustFunction::scalar(|batch| Ok(batch.column(0).clone()));
    let planner = Planner::new().variable("module", MODULE).function("v1", same.clone()).function("v2", same);
    for (argument, old, new) in [
        ("n", "RETURN a % 2".to_owned(), "RETURN a % 3".to_owned()),
        ("n + 1", "RETURN a % 2".to_owned(), "RETURN a % 3".to_owned()),
        ("n", format!("AS 'same' {WASM}"), format!("AS 'slowly' {WASM}")),
        ("n", "LANGUAGE rust AS 'v1'".to_owned(), "LANGUAGE rust AS 'v2'".to_owned()),
    ] {
        let job = |name: &str, code: &str| {
            format!(
                "CREATE TABLE t (n BIGINT) WITH ('connector' = 'datagen');
                 CREATE FUNCTION {name}(a BIGINT) RETURNS BIGINT IMMUTABLE {code};
                 SELECT {name}({argument}) AS k, count(*) FROM t GROUP BY 1"
            )
        };
        let previous = PreviousJob::new(planner.clone(), job("f", &old));
        assert!(planner.diff(&job("renamed", &old), &previous).unwrap().is_unchanged(), "{old}");
        assert!(!planner.diff(&job("f", &new), &previous).unwrap().is_unchanged(), "{new}");
    }
}

#[test]
fn limits_change_only_if_rows_and_their_retractions_keep_the_same_outcome() {
    let start = |folder: &tempfile::TempDir, is_changelog: bool, policy: &str, limit: &str| {
        let job = builder(&format!(
            "SET 'on_error' = '{policy}';
             CREATE FUNCTION slowly(n BIGINT) RETURNS BIGINT IMMUTABLE {WASM} WITH ({limit});
             CREATE FUNCTION wrapped(n BIGINT) RETURNS BIGINT RETURN -slowly(n);
             CREATE MATERIALIZED VIEW v AS SELECT DISTINCT abs(wrapped(n + 1)) AS x FROM t"
        ));
        let job = if is_changelog { job.changelog("t") } else { job };
        job.checkpoints(folder.path()).start().map_err(|errors| errors.to_string())
    };

    for (is_changelog, policies, limit, refusal) in [
        (true, &["skip"][..], "fuel = '900000'", Some("`slowly` has a higher limit")),
        (true, &["skip", "fail", "fail"], "fuel = '900000'", Some("`slowly` has a higher limit")),
        (true, &["fail"], "fuel = '2000', memory = '8 MiB'", Some("`slowly` has a lower limit")),
        (true, &["fail"], "fuel = '900000'", None),
        (false, &["skip"], "fuel = '900000'", None),
    ] {
        let folder = tempfile::tempdir().unwrap();
        for policy in policies {
            let job = start(&folder, is_changelog, policy, "fuel = '2000'").unwrap();
            job.input("t").unwrap().push(numbers([1, if *policy == "skip" { 2000 } else { 1 }])).unwrap();
            assert_eq!(values(&job), [4]);
            job.stop().unwrap();
        }

        let resumed = start(&folder, is_changelog, "skip", limit);
        if let Some(reason) = refusal {
            let error = resumed.map(drop).expect_err(reason);
            assert!(error.contains(reason), "{error}");
        } else {
            let job = resumed.unwrap();
            job.input("t").unwrap().push(numbers([2000])).unwrap();
            assert_eq!(values(&job), [4, 4002]);
        }
    }
}
