//! Pods that read and write S3, and keep their checkpoints there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use serde_json::json;

use super::{Fault, Proxy, WATCHED, csv, put, rows, table};
use crate::workers::failover::{ON_S3, await_all_at_home, await_takeover, lose_with_volume, order, pods_with_s3};
use crate::workers::pods::Pods;
use crate::workers::{FAST_CHECKPOINTS, holds, until};

#[test]
fn the_target_equals_the_batch_answer_after_kills_a_failover_and_a_rescale_beside_another_writer() {
    let Some((server, mut pods)) = pods_with_s3(3) else { return };
    let endpoint = pods.environment[0].1.clone();
    let is_down = Arc::new(AtomicBool::new(false));
    let flag = is_down.clone();

    // Only one partition is refused, so commits stop halfway, while checkpoints go on.
    let proxy = Proxy::start(&endpoint, move |request| {
        (flag.load(SeqCst) && request.starts_with("PUT") && request.contains("odd/part-")).then_some(Fault::Throttle)
    });
    put(&endpoint, "names.csv", b"0,even\n1,odd\n");

    let tables = [
        table("i (id BIGINT, pad STRING, k AS id % 2, seen AS PROCTIME())", "in", "csv", WATCHED),
        table("names (k BIGINT, name STRING)", "names.csv", "csv", ""),
        table("o (id BIGINT, p STRING) PARTITIONED BY (p)", "out", "csv", &format!(", 's3.endpoint' = '{}'", proxy.endpoint())),
    ];

    let sql = format!(
        "{ON_S3} {FAST_CHECKPOINTS} {}
         INSERT INTO o SELECT id, name FROM i JOIN names FOR SYSTEM_TIME AS OF i.seen AS n ON n.k = i.k",
        tables.concat()
    );
    pods.set_job(&sql);

    let mut expected = Vec::new();
    let mut feed = || {
        // Enough files for every worker to get some, each with an earlier key than the last.
        for _ in 0..12 {
            let ids = expected.len() as i64..expected.len() as i64 + 20;
            put(&endpoint, &format!("in/{}.csv", 9999 - ids.start), &csv(ids.clone()));
            expected.extend(ids.map(|id| format!("{id},p={}", ["even", "odd"][id as usize % 2])));
        }
        put(&endpoint, &format!("out/p%3Dodd/part-other-{}-v99999.csv", expected.len()), b"-1\n");
        expected.push("-1,p=odd".to_owned());
        expected.len()
    };

    let await_rows = |count: usize| until("all rows", || holds(rows(&server).len() >= count, (rows(&server).len(), count)));
    pods.start_all();
    await_rows(feed());

    for worker in [pods.leader(), 2] {
        let count = feed();
        pods.kill(worker);
        pods.start(worker);
        await_rows(count);
        await_all_at_home(&pods);
    }

    let mut block_commit = |pods: &Pods, worker: usize| {
        let waits = || pods.log(worker).matches("is waiting for s3://tiderace/out").count();
        let before = waits();
        is_down.store(true, SeqCst);
        let count = feed();
        until("a blocked commit", || holds(waits() > before, pods.log(worker)));
        count
    };

    let count = block_commit(&pods, 1);
    lose_with_volume(&mut pods, 1);
    is_down.store(false, SeqCst);
    await_takeover(&pods, 1);
    await_rows(count);
    pods.start(1);
    await_all_at_home(&pods);

    block_commit(&pods, 2);
    for worker in pods.all() {
        lose_with_volume(&mut pods, worker);
    }

    is_down.store(false, SeqCst);
    pods.resize(2);
    pods.set_job(&sql);
    pods.epoch += 1;

    order(&mut pods, json!({"id": "rescale", "state": "AllowDropped", "expectsState": true}));
    pods.start_all();
    await_rows(feed());
    pods.terminate_all();
    expected.sort_unstable();
    assert_eq!(rows(&server), expected);
}
