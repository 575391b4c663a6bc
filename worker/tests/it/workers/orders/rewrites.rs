//! Edits that convert the state or make rows from it, of which each worker does its share.

use std::time::Duration;

use serde_json::json;

use super::{Deployment, Numbers, ROWS_PER_FILE, await_rows, holds, until};
use crate::object_stores::start_s3;
use crate::workers::FAST_CHECKPOINTS;

const GROUPS: u64 = 101;

/// Revision `n` of a job. Each changes the rows of its sink, and the third also the type of the key, and so its hashes.
fn revision(numbers: &Numbers, settings: &str, n: u64) -> String {
    let root = numbers.root.display();
    let key = if n < 2 { "INT" } else { "BIGINT" };
    format!(
        "{FAST_CHECKPOINTS} {settings}
         CREATE TABLE t (id {key}) WITH (connector = 'filesystem', path = '{root}/in', format = 'csv', 'source.monitor-interval' = '50 ms');
         CREATE SINK totals WITH (connector = 'filesystem', path = '{root}/totals', format = 'changelog-json') AS
           SELECT k, total + {n} AS total FROM (SELECT mod(id, {GROUPS}) AS k, sum(CAST(id AS BIGINT)) AS total FROM t GROUP BY 1);"
    )
}

#[track_caller]
fn make_progress(numbers: &mut Numbers, n: u64) {
    for _ in 0..3 {
        numbers.feed();
    }
    let total = |key: u64| (0..numbers.files * ROWS_PER_FILE).filter(|id| id % GROUPS == key).sum::<u64>();
    await_rows(&numbers.root.join("totals"), (0..GROUPS).map(|key| (json!({"k": key, "total": total(key) + n}), 1)));
}

fn rewrites(job: &Deployment, worker: usize) -> usize {
    job.pods.log(worker).matches("rewriting this worker's share").count()
}

fn edit_and_kill(mut job: Deployment, settings: &str, shapes: &[(usize, usize)]) {
    let mut numbers = Numbers::new(&job);
    job.change(&revision(&numbers, settings, 0), (3, 1), "Keep");
    make_progress(&mut numbers, 0);

    for (n, shape) in (1..).zip(shapes) {
        job.drain();
        let victim = n as usize % shape.0;
        let before = Vec::from_iter((0..shape.0).map(|worker| rewrites(&job, worker)));

        job.launch(&revision(&numbers, settings, n), *shape, json!({"state": "Keep"}));
        until("the rewrite", || holds(rewrites(&job, victim) > before[victim], job.pods.log(0)));
        std::thread::sleep(Duration::from_millis(n * 40));
        job.pods.kill(victim);
        job.pods.start(victim);
        job.commit();
        assert!((0..shape.0).all(|worker| rewrites(&job, worker) > before[worker]));
        make_progress(&mut numbers, n);
    }
}

#[test]
fn each_worker_rewrites_its_share_of_the_state_and_may_restart_meanwhile() {
    edit_and_kill(Deployment::new(), "", &[(3, 1), (3, 1), (2, 2)]);
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn with_a_bucket_each_worker_rewrites_its_share_too() {
    let Some((_s3, environment)) = start_s3() else { return };
    edit_and_kill(
        Deployment::on_s3(&environment),
        "SET 'checkpoint.directory' = 's3://tiderace/job';",
        &[(3, 1), (2, 1), (2, 1)],
    );
}
