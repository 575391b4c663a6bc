//! The web console on real jobs. The browser's steps are in `serving/console/tests/browser.cjs`.

use std::fs::File;
use std::process::Command;

use serde_json::Value;

use super::{Served, send};
use crate::workers::{holds, until};

const MARKUP: &str = "<img src=x onerror=alert(1)>";
const ENDLESS: &str = "CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '0');";

fn api(job: &Served, name: &str) -> Value {
    serde_json::from_str(&send(job.request("GET", &format!("/console/api/{name}"))).unwrap().1).unwrap()
}

#[test]
fn the_slow_operator_is_named_among_cheap_ones() {
    let slow = (0..4).fold("CAST(n AS STRING)".to_owned(), |inner, _| format!("MD5({inner})"));
    let mut sql = format!("{ENDLESS} CREATE TABLE nowhere (s STRING) WITH ('connector' = 'blackhole');");
    for value in ["CAST(n % 7 AS STRING)", &slow, "CAST(n % 9 AS STRING)"] {
        sql += &format!("INSERT INTO nowhere SELECT {value} FROM numbers;");
    }

    let folder = tempfile::tempdir().unwrap();
    let job = Served::start(folder.path(), &sql, &[]);
    let named = until("a bottleneck", || {
        let status = api(&job, "status");
        status["diagnosis"]["node"].as_u64().filter(|_| status["job"]["uptime_ms"].as_u64() > Some(1500)).ok_or(status)
    });
    let node = &api(&job, "plan")["nodes"][named as usize];
    assert!(node["details"].to_string().contains("md5"), "{node}");
}

#[test]
fn the_example_shows_rates_and_watermarks() {
    let folder = tempfile::tempdir().unwrap();
    let job = Served::start(folder.path(), include_str!("../../../../examples/console.sql"), &[]);
    until("rows to reach the views", || {
        let total = &api(&job, "status")["total"];
        holds(total["rate_out"].as_f64() > Some(0.0) && total["lag_ms"].is_i64(), total.clone())
    });
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs Chromium: FEATURES=full")]
fn every_page_works_in_chromium_and_markup_stays_text() {
    let browser = || Command::new(crate::root().join("e2e/services/browser.sh"));
    if browser().arg("available").status().unwrap().code() == Some(77) {
        return;
    }

    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    std::fs::create_dir(folders[0].path().join("in")).unwrap();
    std::fs::write(folders[0].path().join(format!("in/{MARKUP}.csv")), format!("{MARKUP},9007199254740993\nbad,row\n")).unwrap();

    let sql = format!(
        "SET 'checkpoint.interval' = '1 s';
        CREATE TABLE `t{MARKUP}` (`c{MARKUP}` STRING, n BIGINT)
        WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'on_error' = 'skip');
        CREATE MATERIALIZED VIEW `v\"{MARKUP}` AS SELECT `c{MARKUP}`, MAX(n) AS n FROM `t{MARKUP}` GROUP BY `c{MARKUP}`;
        CREATE TABLE ticks (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen', 'rows-per-second' = '3000');
        CREATE MATERIALIZED VIEW seconds AS SELECT COUNT(*) AS n FROM ticks GROUP BY TUMBLE(ts, INTERVAL '1' SECOND);"
    );

    let healthy = Served::start(folders[0].path(), &sql, &["--workers=3", "--checkpoint-dir=checkpoints"]);
    healthy.await_rows(&format!("SELECT n FROM \"v\"\"{MARKUP}\""), &["9007199254740993"]);

    let mut subscriber = healthy.connect().unwrap();
    subscriber.query("BEGIN; DECLARE s CURSOR FOR SUBSCRIBE seconds").unwrap();

    // Nobody reads the second job's output.
    let pipe = folders[1].path().join("stdout");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());

    let _unread = File::options().read(true).write(true).open(pipe).unwrap();
    let mut sql = ENDLESS.to_owned();
    for at in 0..50 {
        let (connector, filter) = if at == 31 { ("print", "<>") } else { ("blackhole", "=") };
        sql += &format!("CREATE TABLE out{at} (n BIGINT) WITH ('connector' = '{connector}');");
        sql += &format!("INSERT INTO out{at} SELECT n FROM numbers WHERE n {filter} {at};");
    }

    let stuck = Served::start(folders[1].path(), &sql, &[]);

    let script = crate::root().join("serving/console/tests/browser.cjs");
    let output = browser().arg("node").arg(script).args([&healthy.console, &stuck.console, MARKUP]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
