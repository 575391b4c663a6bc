//! Each error code is reached: by SQL that is refused, by a job that fails, by a wrong command. A page of `docs/errors/` whose code no
//! case here reaches fails the test, and so does a case that gives another code.

use std::path::Path;
use std::process::{Command, Stdio};

use tiderace_engine::error::Code;
use tiderace_engine::plan::Planner;

use Reach::{Cli, Elsewhere, FullOutput, Plan, Run};

/// How to trigger an error.
enum Reach {
    /// SQL that is refused; the tables of [`TABLES`] are there.
    Plan(&'static str),
    /// A job that fails while it runs; `${dir}` is a folder with the files of [`FILES`].
    Run(&'static str),
    /// A job whose stdout is a full disk.
    FullOutput(&'static str),
    /// A command and its stdin.
    Cli(&'static [&'static str], &'static str),
    /// A fault that no user can trigger: a file in the repository, and the test in it that injects the fault.
    Elsewhere(&'static str, &'static str),
}

const TABLES: &str = "
CREATE TABLE t (id BIGINT, k STRING, v DOUBLE, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND) WITH ('connector' = 'datagen');
CREATE TABLE plain (id BIGINT, ts TIMESTAMP(3)) WITH ('connector' = 'datagen');
CREATE TABLE changes (id BIGINT, k STRING) WITH ('connector' = 'filesystem', 'path' = 'x', 'format' = 'debezium-json');
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'print');
CREATE TABLE files (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'csv');
";

const FILES: &[(&str, &[u8])] = &[
    ("good.json", b"{\"id\": 1, \"k\": \"a\", \"ts\": \"2026-01-01 00:00:00\"}\n"),
    ("cut.json", b"{\"id\": 1, \"k\": \n"),
    ("bytes.json", b"{\"id\": 1, \"k\": \"\xff\xfe\"}\n"),
    ("missing.json", b"{\"id\": 1}\n"),
    ("extra.json", b"{\"id\": 1, \"k\": \"a\", \"ts\": null, \"more\": 2}\n"),
    ("type.json", b"{\"id\": \"one\", \"k\": \"a\"}\n"),
    ("range.json", b"{\"id\": 99999999999999999999, \"k\": \"a\"}\n"),
    ("null.json", b"{\"id\": 1, \"k\": \"a\", \"ts\": null}\n"),
    ("future.json", b"{\"id\": 1, \"k\": \"a\", \"ts\": \"2900-01-01 00:00:00\"}\n"),
    ("delete.json", b"{\"op\": \"d\", \"before\": {\"id\": 1, \"k\": \"a\"}, \"after\": null}\n"),
    ("broken.parquet", b"PAR1 this is no parquet file at all, whatever it says PAR1"),
];

macro_rules! file {
    ($name:literal $(, $option:literal)*) => {
        concat!("CREATE TABLE f (id BIGINT, k STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'filesystem', 'path' = '${dir}/",
            $name, "'", $(", ", $option,)* ", 'format' = 'json');\n")
    };
}

/// Views that each read the one before twice.
macro_rules! doubled {
    ($($new:ident: $old:ident),*) => {
        concat!($("CREATE VIEW ", stringify!($new), " AS SELECT id FROM ", stringify!($old), " UNION ALL SELECT id FROM ", stringify!($old), "; "),*)
    };
}

const CASES: &[(Code, Reach)] = &[
    (Code::Syntax, Plan("SELECT FROM t")),
    (Code::UnknownTable, Plan("SELECT * FROM nowhere")),
    (Code::UnknownColumn, Plan("SELECT idd FROM t")),
    (Code::UnknownFunction, Plan("SELECT frobnicate(id) FROM t")),
    (Code::DuplicateName, Plan("CREATE TABLE t (a INT) WITH ('connector' = 'print')")),
    (
        Code::AmbiguousName,
        Plan(
            "CREATE TABLE \"Tt\" (a INT) WITH ('connector' = 'datagen'); CREATE TABLE \"tT\" (a INT) WITH ('connector' = 'datagen'); SELECT a FROM tt",
        ),
    ),
    (Code::TypeMismatch, Plan("INSERT INTO numbers SELECT k FROM t")),
    (Code::UnknownType, Plan("CREATE TABLE n (a STRNG) WITH ('connector' = 'print')")),
    (Code::ColumnCount, Plan("INSERT INTO numbers SELECT id, id + 1 FROM t")),
    (Code::InvalidArgument, Plan("SELECT string_agg(k, k) FROM t")),
    (Code::UnboundVariable, Plan("SELECT '${nothing}' AS a FROM t")),
    (Code::NothingToRun, Plan("SET 'on_error' = 'skip'")),
    (Code::NotGrouped, Plan("SELECT k, id, count(*) FROM t GROUP BY k")),
    (Code::UnknownConnection, Plan("CREATE TABLE u (id INT) USING CONNECTION missing")),
    (Code::StillInUse, Plan("CREATE VIEW w AS SELECT id FROM t; DROP TABLE t")),
    (Code::Unsupported, Plan("UPDATE t SET id = 1")),
    (Code::UnsupportedJoin, Plan("SELECT t.id FROM t FULL JOIN plain ON t.id + plain.id IN (SELECT id FROM plain)")),
    (
        Code::CrossJoinTooLarge,
        Run("SET 'join.cross.max-rows' = '1'; SELECT a, b FROM (VALUES (1), (2)) AS v (a), (VALUES (1), (2)) AS w (b)"),
    ),
    (Code::SubqueryRows, Run("SELECT (SELECT a FROM (VALUES (1), (2)) AS v (a)) AS b")),
    (
        Code::UnsupportedSession,
        Plan("SELECT count(*) FROM (SELECT k, max(ts) AS ts FROM t GROUP BY k) GROUP BY SESSION(ts, INTERVAL '1' MINUTE)"),
    ),
    (Code::UnsupportedOver, Plan("SELECT count(*) OVER (ORDER BY ts RANGE INTERVAL '1' MONTH PRECEDING) FROM t")),
    (Code::UnsupportedOrder, Plan("SELECT id FROM t ORDER BY id")),
    (
        Code::NoTimeAttribute,
        Plan(
            "SELECT count(*) FROM TUMBLE(plain, ts, INTERVAL '1' MINUTE) GROUP BY window_start, window_end EMIT AFTER WATERMARK",
        ),
    ),
    (
        Code::InvalidWindow,
        Plan("SELECT count(*) FROM HOP(t, ts, INTERVAL '2' MINUTE, INTERVAL '1' MINUTE) GROUP BY window_start, window_end"),
    ),
    (Code::EmitMisplaced, Plan("CREATE VIEW w AS SELECT id FROM t EMIT CHANGES")),
    (Code::EmitNotPossible, Plan("SELECT k, count(*) FROM t GROUP BY k EMIT ON WINDOW CLOSE")),
    (Code::SinkKind, Plan("INSERT INTO files SELECT count(*) FROM t")),
    (Code::UnboundedState, Plan("SET 'state.require_bound' = 'true'; SELECT k, count(*) FROM t GROUP BY k")),
    (Code::NonDeterministic, Plan("SELECT random() + n FROM (SELECT k, count(*) AS n FROM t GROUP BY k) AS c")),
    (Code::UnsupportedSetting, Plan("SET 'engine.tik' = '1 s'; SELECT id FROM t")),
    (Code::SettingWithoutEffect, Elsewhere("worker/tests/it/flink_scripts.rs", "TR-1527")),
    (Code::ReadsOwnOutput, Elsewhere("worker/tests/it/flink_scripts.rs", "TR-1528")),
    (Code::ChangedMeaning, Elsewhere("engine/tests/it/expressions/corrections.rs", "Code::ChangedMeaning")),
    (Code::InvalidFunction, Plan("CREATE FUNCTION countdown(n INT) RETURNS INT RETURN countdown(n - 1)")),
    (
        Code::FunctionFailed,
        Elsewhere("engine/tests/it/user_functions.rs", "faults_of_a_module_are_errors_that_name_the_function"),
    ),
    (Code::UnsupportedJavaClass, Plan("CREATE FUNCTION f AS 'com.example.F'")),
    (Code::UnknownHint, Plan("SELECT /*+ BROADCASD(t) */ id FROM t")),
    (Code::EarlierPlanVersion, Elsewhere("engine/planner/src/job/tests.rs", "Code::EarlierPlanVersion")),
    (Code::OtherInFlink, Elsewhere("node/src/job/plan_check.rs", "what_means_something_else_in_flink_is_a_warning")),
    (Code::InvalidTimeJoin, Plan("SELECT a.id FROM t a ASOF JOIN t b ON a.k = b.k")),
    (
        Code::QueryTooLarge,
        Plan(concat!(
            doubled!(a: t, b: a, c: b, d: c, e: d, f: e, g: f, h: g, i: h, j: i, k: j, l: k, m: l, n: m, o: n),
            "SELECT id FROM o"
        )),
    ),
    (Code::NoRetraction, Plan("SELECT approx_distinct(id) FROM changes")),
    (Code::NoRowOrder, Plan("SELECT last_value(k) FROM changes")),
    (
        Code::RowExpression,
        Run(
            "CREATE TABLE o (a INT NOT NULL) WITH ('connector' = 'print'); INSERT INTO o SELECT a FROM (VALUES (1), (CAST(NULL AS INT))) AS v (a)",
        ),
    ),
    (Code::Overflow, Run("SELECT a + 9223372036854775807 AS b FROM (VALUES (CAST(1 AS BIGINT))) AS v (a)")),
    (
        Code::InvalidPattern,
        Plan("SELECT * FROM t MATCH_RECOGNIZE (ORDER BY ts MEASURES id AS n PATTERN (A*) DEFINE A AS id > 0)"),
    ),
    (Code::PatternFailed, Elsewhere("engine/tests/it/patterns/in_time.rs", "fn too_many_partial_matches_fail_the_job")),
    (Code::DivisionByZero, Run("SELECT 1 / a AS b FROM (VALUES (0)) AS v (a)")),
    (Code::InvalidCast, Run("SELECT CAST(a AS INT) AS b FROM (VALUES ('x')) AS v (a)")),
    (
        Code::NullEventTime,
        Run(concat!(
            file!("null.json"),
            "SELECT count(*) AS n FROM TUMBLE(f, ts, INTERVAL '1' MINUTE) GROUP BY window_start, window_end"
        )),
    ),
    (Code::FutureEventTime, Run(concat!("SET 'time.max_future' = '1 day';", file!("future.json"), "SELECT id, ts FROM f"))),
    (
        Code::NegativeWeight,
        Run(
            "CREATE TABLE f (id BIGINT, k STRING) WITH ('connector' = 'filesystem', 'path' = '${dir}/delete.json', 'format' = 'debezium-json'); SELECT k, count(*) AS n FROM f GROUP BY k",
        ),
    ),
    (Code::LateRow, Elsewhere("worker/src/output/summary.rs", "people_read_every_count")),
    (
        Code::DuplicateKey,
        Run(
            "CREATE TABLE o (k INT, n BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'print'); INSERT INTO o SELECT a, count(*) FROM (VALUES (1, 1), (1, 2)) AS v (a, b) GROUP BY a, b",
        ),
    ),
    (
        Code::MemoryExceeded,
        Run(
            "SET 'engine.memory' = '1 MiB'; CREATE TABLE r (k BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '300000', 'rows-per-second' = '0'); SELECT k, count(*) AS n FROM r GROUP BY k",
        ),
    ),
    (
        Code::ValueTooLong,
        Run("CREATE TABLE o (a VARCHAR(2)) WITH ('connector' = 'print'); INSERT INTO o SELECT a FROM (VALUES ('long')) AS v (a)"),
    ),
    (Code::LookupTooLarge, Elsewhere("engine/tests/it/time_joins/lookup.rs", "a_table_that_cannot_be_held_ends_the_job")),
    (Code::UnknownConnector, Plan("CREATE TABLE n (a INT) WITH ('connector' = 'kafkaa')")),
    (
        Code::UnknownFormat,
        Plan("CREATE TABLE n (a INT) WITH ('connector' = 'filesystem', 'path' = 'x', 'format' = 'jsonn'); SELECT a FROM n"),
    ),
    (Code::UnknownOption, Plan("CREATE TABLE n (a INT) WITH ('connector' = 'datagen', 'rows-per-secnd' = '1'); SELECT a FROM n")),
    (
        Code::InvalidOption,
        Plan("CREATE TABLE n (a INT) WITH ('connector' = 'datagen', 'rows-per-second' = 'many'); SELECT a FROM n"),
    ),
    (Code::MissingOption, Plan("CREATE TABLE n (a INT) WITH ('connector' = 'filesystem', 'format' = 'json'); SELECT a FROM n")),
    (
        Code::UnsupportedSchema,
        Plan(
            "CREATE TABLE n (a INT, b INT) WITH ('connector' = 'filesystem', 'path' = 'x', 'format' = 'raw'); SELECT a, b FROM n",
        ),
    ),
    (
        Code::SourceUnavailable,
        Run(
            "CREATE TABLE n (a STRING) WITH ('connector' = 'filesystem', 'path' = '/proc/self/mem', 'format' = 'raw'); SELECT a FROM n",
        ),
    ),
    (
        Code::SinkUnavailable,
        FullOutput("CREATE TABLE o (a INT) WITH ('connector' = 'print'); INSERT INTO o SELECT a FROM (VALUES (1)) AS v (a)"),
    ),
    (
        Code::PathNotFound,
        Run(
            "CREATE TABLE n (a STRING) WITH ('connector' = 'filesystem', 'path' = '${dir}/nothing', 'format' = 'raw'); SELECT a FROM n",
        ),
    ),
    (Code::NoColumns, Cli(&["query", "SELECT * FROM '/dev/null'"], "")),
    (Code::OutputNotKept, Elsewhere("node/src/job/plan_check.rs", "files_that_go_with_the_pod_are_a_warning")),
    (Code::SinkNotFenced, Elsewhere("engine/connectors/postgres/src/jdbc/fence.rs", "Code::SinkNotFenced")),
    (Code::SinkPoisoned, Elsewhere("engine/connect/src/builtin/filesystem/tests.rs", "Code::SinkPoisoned")),
    (Code::BadRecord, Run(concat!(file!("cut.json"), "SELECT id FROM f"))),
    (Code::BadUtf8, Run(concat!(file!("bytes.json"), "SELECT k FROM f"))),
    (Code::RecordTooLong, Run(concat!(file!("good.json", "'max-record-size' = '16 b'"), "SELECT id FROM f"))),
    (Code::MissingField, Run(concat!(file!("missing.json", "'json.fail-on-missing-field' = 'true'"), "SELECT k FROM f"))),
    (Code::ExtraField, Run(concat!(file!("extra.json", "'json.fail-on-unknown-field' = 'true'"), "SELECT id FROM f"))),
    (Code::FieldType, Run(concat!(file!("type.json"), "SELECT id FROM f"))),
    (Code::FieldRange, Run(concat!(file!("range.json"), "SELECT id FROM f"))),
    (
        Code::CorruptFile,
        Run(
            "CREATE TABLE n (a INT) WITH ('connector' = 'filesystem', 'path' = '${dir}/broken.parquet', 'format' = 'parquet'); SELECT a FROM n",
        ),
    ),
    (Code::PartialRow, Elsewhere("engine/connect/src/format/debezium/tests.rs", "Code::PartialRow")),
    (Code::UntoldEncoding, Elsewhere("engine/connect/src/format/debezium/tests.rs", "Code::UntoldEncoding")),
    (Code::UnknownTopic, Elsewhere("engine/connectors/kafka/src/tests/reading.rs", "Code::UnknownTopic")),
    (Code::RecordsGone, Elsewhere("engine/connectors/kafka/src/tests/reading.rs", "Code::RecordsGone")),
    (Code::BrokerRefuses, Elsewhere("engine/connectors/kafka/src/tests/login.rs", "Code::BrokerRefuses")),
    (Code::SinkFenced, Elsewhere("engine/connectors/kafka/src/tests/exactly_once.rs", "Code::SinkFenced")),
    (Code::UnknownCommit, Elsewhere("engine/connectors/kafka/src/tests/exactly_once.rs", "Code::UnknownCommit")),
    (Code::RegistryRefused, Elsewhere("engine/connectors/schemas/tests/data/jobs.sql", "TR-3250")),
    (Code::UnusableSchema, Elsewhere("engine/connectors/schemas/tests/data/make_cases.py", "TR-3251")),
    (Code::NotOfSchema, Elsewhere("engine/connectors/schemas/tests/data/jobs.sql", "TR-3252")),
    (Code::DatabaseRefused, Elsewhere("engine/connectors/postgres/tests/scenarios/jdbc.txt", "TR-3270")),
    (Code::CaptureNotSetUp, Elsewhere("engine/connectors/postgres/tests/scenarios/capture.txt", "TR-3271")),
    (Code::ChangesGone, Elsewhere("engine/connectors/postgres/tests/scenarios/capture.txt", "TR-3272")),
    (Code::CapturedTableChanged, Elsewhere("engine/connectors/postgres/tests/scenarios/capture.txt", "TR-3273")),
    (Code::CommitMismatch, Elsewhere("engine/connectors/postgres/tests/it/commit.rs", "Code::CommitMismatch")),
    (Code::TableRefused, Elsewhere("worker/tests/it/workers/database_tables.rs", "TR-3275")),
    (Code::TableUnsupported, Elsewhere("engine/connectors/lake/tests/it/delta/refusals.rs", "TR-3300")),
    (Code::TableChanged, Elsewhere("engine/connectors/lake/tests/it/sources/commits.rs", "TR-3301")),
    (Code::SnapshotGone, Elsewhere("engine/connectors/lake/tests/it/sources/commits.rs", "TR-3302")),
    (Code::TableCorrupt, Elsewhere("engine/connectors/lake/tests/it/iceberg/refusals.rs", "TR-3303")),
    (Code::CatalogRefused, Elsewhere("engine/connectors/lake/tests/it/iceberg/catalog.rs", "TR-3304")),
    (Code::TableMismatch, Elsewhere("engine/connectors/lake/tests/it/sinks/columns.rs", "TR-3305")),
    (Code::PreparedFilesGone, Elsewhere("engine/connectors/lake/tests/it/sinks/recovery.rs", "TR-3306")),
    (Code::HttpRefused, Elsewhere("engine/connectors/http/tests/it/sinks.rs", "TR-3350")),
    (Code::StateCorrupt, Elsewhere("engine/base/src/key/tests.rs", "Code::StateCorrupt")),
    (Code::StateUnavailable, Run("SET 'state.directory' = '/proc/state'; SELECT a FROM (VALUES (1)) AS v (a)")),
    (Code::CheckpointMismatch, Elsewhere("engine/tests/it/recovery.rs", "Code::CheckpointMismatch")),
    (Code::CheckpointDamaged, Elsewhere("engine/tests/it/recovery.rs", "Code::CheckpointDamaged")),
    (Code::CheckpointFailed, Run("SET 'checkpoint.directory' = '/proc/checkpoints'; SELECT a FROM (VALUES (1)) AS v (a)")),
    (Code::CheckpointTooLarge, Elsewhere("engine/runtime/src/checkpoint/directory.rs", "Code::CheckpointTooLarge")),
    (Code::CheckpointUnsupported, Elsewhere("engine/tests/it/recovery.rs", "Code::CheckpointUnsupported")),
    (Code::SavepointFailed, Cli(&["savepoint", "no-such-job", "sp"], "")),
    (Code::OutputRepeats, Elsewhere("worker/tests/it/savepoints.rs", "fn a_restore_that_would_repeat_output_needs_consent")),
    (Code::CheckpointsInUse, Elsewhere("worker/tests/it/workers/orders/identity.rs", "TR-4013")),
    (Code::CheckpointStoreUnavailable, Elsewhere("engine/runtime/src/checkpoint/remote/bucket.rs", "an_outage_has_its_own_code")),
    (Code::CheckpointInFuture, Elsewhere("engine/tests/it/clocks.rs", "a_time_from_a_wrong_clock_is_refused_until_it_is_reset")),
    (Code::ReplayImpossible, Elsewhere("worker/tests/it/diff.rs", "TR-4016")),
    (Code::RunInterrupted, Elsewhere("worker/tests/it/workers/local.rs", "a_worker_that_keeps_dying_ends_the_job")),
    (Code::PeerMismatch, Elsewhere("worker/tests/it/workers/serve.rs", "a_worker_with_another_plan_is_refused")),
    (Code::BadFrame, Elsewhere("engine/tests/it/workers.rs", "Code::BadFrame")),
    (Code::StateLost, Elsewhere("worker/tests/it/workers/serve.rs", "an_empty_or_outdated_volume_is_refused")),
    (Code::NeedsOneWorker, Cli(&["run", "-", "--workers", "2"], "EXPLAIN ANALYZE SELECT 1 AS a;")),
    (Code::InputDiffers, Elsewhere("worker/tests/it/workers/serve.rs", "workers_that_list_different_files_read_none")),
    (Code::RaftFailed, Elsewhere("worker/tests/it/workers/serve.rs", "a_raft_directory_that_cannot_be_written_ends_the_process")),
    (
        Code::InvalidManifest,
        Cli(&["check", "-"], "apiVersion: tiderace.dev/v1alpha1\nkind: StreamingJob\nmetadata: {name: a}\nspec: {sqll: {}}\n"),
    ),
    (Code::FileUnreadable, Cli(&["check", "no-such-job.sql"], "")),
    (Code::InvalidConfig, Cli(&["check", "-", "--set", "engine.tick=an hour"], "SELECT 1 AS a;")),
    (Code::UnknownConfig, Cli(&["check", "-", "--set", "engine.tack=1 s"], "SELECT 1 AS a;")),
    (Code::UnknownView, Cli(&["run", "-", "--query", "SELECT * FROM v"], "CREATE MATERIALIZED VIEW w AS SELECT 1 AS a;")),
    (Code::NotEnoughCores, Cli(&["check", "-", "--cores", "4096"], "SELECT 1 AS a;")),
    (
        Code::UnknownSecret,
        Plan(
            "CREATE TABLE n (a INT) WITH ('connector' = 'filesystem', 'path' = SECRET 'nobody', 'format' = 'json'); SELECT a FROM n",
        ),
    ),
    (Code::InputClosed, Elsewhere("engine/tests/it/embed.rs", "Code::InputClosed")),
    (Code::OutputTaken, Elsewhere("engine/tests/it/embed.rs", "Code::OutputTaken")),
    (Code::StaleOperator, Elsewhere("node/src/api/tests.rs", "TR-7016")),
    (Code::InvalidTest, Elsewhere("worker/tests/it/job_tests.rs", "what_is_wrong_with_a_test_file_has_its_place_and_a_hint")),
    (Code::WorkDirectory, Elsewhere("node/src/volume/work_directory.rs", "it_has_one_user")),
    (Code::Certificates, Elsewhere("node/src/http/tls.rs", "Code::Certificates")),
    (Code::PortUnavailable, Elsewhere("node/src/http/listener.rs", "Code::PortUnavailable")),
    (Code::WrongEpoch, Elsewhere("node/src/http/answer.rs", "Code::WrongEpoch")),
    (Code::BadRequest, Elsewhere("node/src/http/answer.rs", "Code::BadRequest")),
    (
        Code::LoginFailed,
        Elsewhere("worker/tests/it/serving/webhook.rs", "requests_are_accepted_or_refused_as_a_whole_and_replayed_alike"),
    ),
    (
        Code::PermissionDenied,
        Elsewhere("worker/tests/it/serving/webhook.rs", "requests_are_accepted_or_refused_as_a_whole_and_replayed_alike"),
    ),
    (
        Code::IngestUnavailable,
        Elsewhere("worker/tests/it/serving/webhook.rs", "requests_are_accepted_or_refused_as_a_whole_and_replayed_alike"),
    ),
    (Code::IngestLogFailed, Elsewhere("worker/tests/it/serving/webhook.rs", "starts_that_would_lose_rows_are_refused")),
    (Code::AcknowledgedRowsMissing, Elsewhere("worker/tests/it/serving/webhook.rs", "starts_that_would_lose_rows_are_refused")),
    (Code::ReadOnly, Elsewhere("worker/tests/it/serving/clients.rs", "TR-6002")),
    (Code::ClientLimit, Elsewhere("worker/tests/it/serving/clients.rs", "TR-6003")),
    (Code::QueryCanceled, Elsewhere("worker/tests/it/serving/clients.rs", "TR-6004")),
    (Code::ViewNotServed, Elsewhere("serving/views/src/views/tests/limits.rs", "the_largest_view_stops_being_served")),
    (
        Code::HistoryGone,
        Elsewhere("serving/views/src/views/tests/limits.rs", "slow_readers_get_errors_and_the_view_stays_served"),
    ),
    (Code::Internal, Elsewhere("engine/tests/it/runtime/ending.rs", "Code::Internal")),
    (Code::Datafusion, Elsewhere("engine/planner/src/diagnostics/mod.rs", "what_has_no_code_of_its_own_is_a_gap_of_ours")),
];

/// Returns the error codes on stderr, and stderr itself.
fn codes_of(arguments: &[&str], stdin: &str, stdout: Stdio) -> (Vec<String>, String) {
    use std::io::Write;

    let mut child = Command::new(env!("CARGO_BIN_EXE_tiderace"))
        .args(arguments)
        .args(["--log", "json"])
        .stdin(Stdio::piped())
        .stdout(stdout)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(stdin.as_bytes()).unwrap();

    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    let codes = text
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok())
        .filter_map(|line| line["code"].as_str().map(str::to_owned))
        .collect();
    (codes, text)
}

fn reached(reach: &Reach, folder: &Path) -> (Vec<String>, String) {
    match reach {
        Plan(sql) => match Planner::new().plan(&format!("{TABLES}{sql};")) {
            Ok(_) => (Vec::new(), "it is planned".into()),
            Err(errors) => {
                let told = errors.to_string();
                let placed = |e: &tiderace_engine::error::Diagnostic| e.span.is_some() || e.code == Code::NothingToRun;
                assert!(errors.0.iter().all(placed), "an error has no place: {told}");
                (errors.0.iter().map(|e| e.code.to_string()).collect(), told)
            }
        },
        Run(sql) | FullOutput(sql) => {
            let job = folder.join("job.sql");
            std::fs::write(&job, format!("{sql};")).unwrap();
            let stdout = match reach {
                FullOutput(_) => std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap().into(),
                _ => Stdio::null(),
            };
            codes_of(&["run", job.to_str().unwrap(), "-D", &format!("dir={}", folder.display())], "", stdout)
        }
        Cli(arguments, stdin) => codes_of(arguments, stdin, Stdio::null()),
        Elsewhere(..) => unreachable!("looked at by itself"),
    }
}

#[test]
fn each_code_is_reached() {
    let folder = tempfile::tempdir().unwrap();
    for (name, bytes) in FILES {
        std::fs::write(folder.path().join(name), bytes).unwrap();
    }

    let mut wrong = Vec::new();
    for (code, reach) in CASES {
        if let Elsewhere(file, test) = reach {
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file);
            if !std::fs::read_to_string(path).unwrap().contains(test) {
                wrong.push(format!("{code}: there is no {test} in {file}"));
            }
            continue;
        }

        let (codes, told) = reached(reach, folder.path());
        if codes.is_empty() || codes.iter().any(|found| *found != code.to_string()) {
            wrong.push(format!("{code} alone was expected, not {codes:?}: {told}"));
        }
    }

    let is_covered = |code: &&Code| CASES.iter().any(|(covered, _)| covered == *code);
    wrong.extend(
        Code::ALL.iter().filter(|c| !is_covered(c)).map(|code| format!("{code} ({}) is reached by no case", code.title())),
    );
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn what_a_sink_gathers_of_an_epoch_counts_against_the_memory() {
    let folder = tempfile::tempdir().unwrap();
    let row =
        |n: usize| format!("{{\"op\": \"c\", \"before\": null, \"after\": {{\"id\": {n}, \"k\": \"{}\"}}}}\n", "x".repeat(80));
    std::fs::write(folder.path().join("rows.json"), (0..30_000).map(row).collect::<String>()).unwrap();

    // One epoch for all rows; nothing else of the job keeps any.
    let sql = format!(
        "SET 'engine.tick' = '10 s'; SET 'engine.memory' = '1 MiB';
         CREATE TABLE f (id BIGINT, k STRING) WITH ('connector' = 'filesystem', 'path' = '{}/rows.json', 'format' = 'debezium-json');
         CREATE TABLE o (id BIGINT, k STRING) WITH ('connector' = 'blackhole');
         INSERT INTO o SELECT id, k FROM f;",
        folder.path().display()
    );

    let job = folder.path().join("job.sql");
    std::fs::write(&job, sql).unwrap();

    let (codes, told) = codes_of(&["run", "--cores", "1", job.to_str().unwrap()], "", Stdio::null());
    assert_eq!(codes, ["TR-2009"], "{told}");
    assert!(told.contains("`o`"), "{told}");
}
