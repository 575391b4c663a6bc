//! The sink's protocol, with a crash or another run at each step.

use std::ops::Range;
use std::process::Command;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int32Array, RecordBatch, StringArray};
use tiderace_engine::connect::{
    ChangelogMode, Changes, Connectors, CoreInit, JobRun, Options, RunCheckpoints, SinkCapabilities, SinkRef, SinkWriter,
    TableSpec, WriteHistory,
};
use tiderace_engine::error::{Code, Result};
use tiderace_engine::ids::{CoreId, Epoch};

use crate::job::assert_fails;
use crate::proxy::Proxy;
use crate::server::Server;

fn rows(keys: Range<i32>, value: &str) -> RecordBatch {
    let values: ArrayRef = Arc::new(StringArray::from(vec![value; keys.len()]));
    RecordBatch::try_from_iter([("k", Arc::new(Int32Array::from_iter_values(keys)) as ArrayRef), ("v", values)]).unwrap()
}

fn start(port: u16, run: &JobRun, options: &[(&str, &str)]) -> Result<SinkRef> {
    let url = format!("redis://127.0.0.1:{port}");
    let schema = rows(0..0, "").schema();
    let usual = [("url", url.as_str()), ("format", "raw"), ("connection.timeout", "10 min")];
    let options = &Options::new(usual.iter().chain(options).map(|(key, value)| ((*key).into(), (*value).into(), None)));
    let table = TableSpec {
        name: "t",
        physical: schema.clone(),
        schema,
        metadata: vec![],
        primary_key: vec![0],
        partitioned_by: vec![],
        options,
    };

    let sink = tiderace_redis::register(Connectors::default()).connector("redis").unwrap().spec().sink.unwrap()(&table)?;
    sink.begin(run).map(|()| sink)
}

fn checkpoints(server: &Server, job: &str, version: u64) -> RunCheckpoints {
    RunCheckpoints { job: job.into(), version, folder: server.home.path().join(job), positions: Vec::new() }
}

fn run_at(server: &Server, job: &str, version: u64) -> JobRun {
    JobRun::default().with_checkpoints(checkpoints(server, job, version))
}

fn write(sink: &SinkRef, keys: Range<i32>, value: &str) -> Box<dyn SinkWriter> {
    let rows = rows(keys, value);
    let mut writer = sink.open(CoreInit { core: CoreId(0), cores: 1 }, rows.schema(), ChangelogMode::Upsert).unwrap();
    writer.write(Epoch(1), &Changes { rows, kinds: None }).unwrap();
    writer
}

fn prepare(sink: &SinkRef, keys: Range<i32>, value: &str) -> Vec<String> {
    write(sink, keys, value).prepare().unwrap()
}

#[test]
fn a_crash_at_each_step_applies_each_row_once() {
    let server = Server::start();
    let resume = |version| start(server.port, &run_at(&server, "job", version), &[]);
    let shell = |line| assert!(Command::new("sh").args(["-c", line]).current_dir(&server.home).status().unwrap().success());

    // Before the manifest.
    prepare(&resume(0).unwrap(), 9000..9001, "abandoned");
    let first = resume(0).unwrap();
    first.remove_uncommitted().unwrap();

    let pieces = prepare(&first, 0..3000, "a");
    shell("cp -r job copy");

    // After the manifest; the first process isn't dead, though.
    let second = resume(1).unwrap();
    assert_fails(first.commit_version(1, &pieces), "TR-3203", "taken over");

    // Between two transactions: keys from 2000 on are forbidden.
    server.run("ACL SETUSER default resetkeys ~__tiderace:* ~? ~?? ~??? ~1???");
    assert_fails(second.commit_version(1, &pieces), "TR-3270", "NOPERM");

    server.run("ACL SETUSER default allkeys; SET 0 foreign");
    assert_eq!(server.keys("[0-9]*").len(), 1024);
    assert_eq!(second.published_version(&run_at(&server, "job", 0)).unwrap(), Some(1));
    assert_fails(resume(0), "TR-3274", "an old copy");
    resume(1).unwrap().commit_version(1, &pieces).unwrap();

    // After the last transaction, which the outbox doesn't know of.
    shell("rm -r job && mv copy job");
    let third = resume(1).unwrap();
    third.commit_version(1, &pieces).unwrap();
    third.commit_version(2, &prepare(&third, 1..2, "b")).unwrap();

    // A start repeats the last two commits.
    resume(2).unwrap().commit_version(1, &pieces).unwrap();
    assert_eq!(["0", "1", "1024", "2999"].map(|key| server.get(key)), ["foreign", "b", "a", "a"]);
    assert_eq!(server.keys("[0-9]*").len(), 3000);
}

#[test]
fn a_delayed_transaction_of_a_deposed_run_is_rejected() {
    let server = Server::start();
    // Without a fence, another revision's late write does replace the newer value.
    for (old_job, new_job, fencing, expected) in
        [("a", "a", "false", "new"), ("b", "c", "true", "new"), ("d", "e", "false", "late")]
    {
        let begin = |port, job, version| {
            let run = run_at(&server, job, version).with_generation(Some("uid"), Some(job), version);
            start(port, &run, &[("sink.fencing", fencing)]).unwrap()
        };
        let proxy = Proxy::start(server.port);
        let mut delayed = None;
        let old = begin(proxy.port, old_job, 0);
        proxy.hold("late", || delayed = Some(std::thread::spawn(move || old.commit_version(1, &prepare(&old, 0..1, "late")))));

        let new = begin(server.port, new_job, 1);
        new.commit_version(2, &prepare(&new, 0..1, "new")).unwrap();
        proxy.release();
        let code = delayed.unwrap().join().unwrap().err().map(|error| error.code);
        assert_eq!((server.get("0").as_str(), code), (expected, (expected == "new").then_some(Code::SinkFenced)));
    }
}

#[test]
fn runs_without_checkpoints_are_fenced_by_their_uid() {
    let server = Server::start();
    let begin = || start(server.port, &JobRun::default().with_generation(Some("uid"), None, 0), &[]).unwrap();
    let old = begin();
    write(&old, 0..1, "old").finish().unwrap();
    write(&begin(), 0..1, "new").finish().unwrap();
    assert_fails(write(&old, 0..1, "late").finish(), "TR-3203", "taken over");
    assert_eq!(server.get("0"), "new");
}

#[test]
fn of_several_workers_only_the_first_publishes_and_a_lower_run_gives_up() {
    let server = Server::start();
    let begin = |worker, run| {
        start(server.port, &run_at(&server, "job", 0).on_worker(worker, 3, 0).with_generation(None, Some("job"), run), &[])
    };
    let first = begin(0, 2).unwrap();
    let other = begin(1, 2).unwrap();
    assert_fails(begin(0, 1), "TR-3203", "taken over");

    other.commit_version(1, &[]).unwrap();
    first.commit_version(1, &prepare(&first, 0..1, "a")).unwrap();
    assert_eq!(server.get("0"), "a");
}

#[test]
fn a_rewind_behind_the_last_update_is_refused() {
    let server = Server::start();
    let history = Arc::new(WriteHistory::new("job", (0, 1), None, Vec::new()));
    let sink = start(server.port, &run_at(&server, "job", 0).with_write_history(history.clone(), true), &[]).unwrap();
    history.begin_publishing(200);
    sink.commit_version(2, &prepare(&sink, 0..1, "a")).unwrap();

    let rewind = |time_us, version, options: &[(&str, &str)]| {
        let job = WriteHistory::descendant_id("job", "rewound");
        let history = WriteHistory::new(&job, (0, 1), Some((time_us, version)), Vec::new()).beside(Vec::new(), true);
        start(server.port, &run_at(&server, &job, version).with_write_history(Arc::new(history), true).with_new_target(), options)
    };
    assert_fails(rewind(100, 1, &[]), "TR-3203", "wrote after the checkpoint");

    rewind(200, 2, &[]).unwrap();
    rewind(100, 1, &[("key-prefix", "*")]).unwrap();
    server.run("DEL __tiderace:stamp:job:");
    assert_fails(rewind(100, 1, &[]), "TR-3203", "no record");
    rewind(100, 1, &[("sink.fencing", "false")]).unwrap();
}

#[test]
fn held_rows_survive_a_restart_and_a_later_revision_publishes_what_is_left() {
    let server = Server::start();
    let begin = |job, version, options: &[(&str, &str)]| start(server.port, &run_at(&server, job, version), options).unwrap();
    let pieces = prepare(&begin("job", 0, &[]), 0..1, "a");
    assert!(!begin("job", 1, &[("sink.allow-partial-commits", "true")]).holds_back(&pieces).unwrap());

    let sink = begin("job", 1, &[]);
    assert!(sink.holds_back(&pieces).unwrap());
    sink.remove_uncommitted().unwrap();

    for (prefix, expected) in [("other:", ""), ("", "a")] {
        begin("changed", 0, &[("key-prefix", prefix)]).commit_earlier(&checkpoints(&server, "job", 1), &pieces).unwrap();
        assert_eq!(server.get("0"), expected);
    }
}

#[test]
fn a_row_that_is_too_large_is_rejected() {
    let server = Server::start();
    let sink = start(server.port, &JobRun::default(), &[]).unwrap();
    assert_eq!(write(&sink, 0..1, &"x".repeat(32 << 20)).take_rejected()[0].code, Code::RecordTooLong);
    write(&sink, 0..3, &"x".repeat(2 << 20)).finish().unwrap();
    assert_eq!((server.query::<i64>("STRLEN 2"), sink.status().behind), (2 << 20, Some(0)));
}

#[test]
fn a_resync_that_is_cut_off_among_its_deletes_is_completed() {
    let server = Server::start();
    let sink = start(server.port, &run_at(&server, "job", 0), &[("key-prefix", "t:")]).unwrap();
    let proxy = Proxy::start(server.port);
    sink.commit_version(1, &prepare(&sink, 0..3000, "old")).unwrap();

    let resync = |port, version| {
        start(port, &run_at(&server, "job", version).with_resync(true), &[("key-prefix", "t:"), ("sink.max-retries", "0")])
            .unwrap()
    };
    let cut_off = resync(proxy.port, 1);
    let pieces = [vec![SinkCapabilities::REPLACE_ROWS.to_owned()], prepare(&cut_off, 0..2, "new")].concat();
    std::thread::scope(|scope| {
        let mut late = None;
        proxy.hold("t:2999", || late = Some(scope.spawn(|| cut_off.commit_version(2, &pieces))));
        assert_eq!(server.get("t:2999"), "old");
        let next = resync(server.port, 2);
        next.commit_version(2, &pieces).unwrap();
        next.commit_version(3, &prepare(&next, 2999..3000, "back")).unwrap();
        proxy.release();
        assert_eq!(late.unwrap().join().unwrap().unwrap_err().code, Code::SinkFenced);
    });

    assert_eq!(server.keys("t:*"), ["t:0", "t:1", "t:2999"]);
}
