//! Checkpoints record their owner and their restores, so a job can be deleted, applied again and copied.

use serde_json::{Value, json};

use super::super::FAST_CHECKPOINTS;
use super::{Deployment, Numbers, assert_says};
use crate::object_stores::start_s3;

fn restore(id: &str, uri: &str) -> Value {
    json!({"restore": {"id": id, "portableId": "anywhere", "uri": uri, "mode": "Rewind"}})
}

#[test]
fn a_restore_is_not_applied_again_after_other_changes_and_a_deletion() {
    let mut job = Deployment::new();
    let mut numbers = Numbers::new(&job);
    let sql = numbers.sql();
    job.change(&sql, (1, 1), "Keep");
    numbers.make_progress();
    job.drain();
    job.launch(&sql, (1, 1), json!({"pin": "good"}));
    job.commit();
    job.drain();
    job.launch(&sql, (1, 1), restore("first", "pin:good"));
    assert_says(&job.commit(), "Savepoint", "restored");

    numbers.make_progress();
    job.launch(&sql, (2, 1), json!({"appliedRestores": ["known to the operator"]}));
    job.commit();
    job.change(&sql, (1, 1), "Keep");

    // The snapshot may be gone by now, and the volume may have been copied to another namespace.
    let of_the_operator = json!({"restore": {"id": "known to the operator", "uri": "pin:good", "mode": "Rewind"}});
    for (uid, order) in [("b", restore("first", "pin:good")), ("c", restore("elsewhere", "")), ("d", of_the_operator)] {
        job.recreate(uid);
        job.launch(&sql, (1, 1), order);
        assert_says(&job.commit(), "Checkpoint", "resumed");
    }
    numbers.make_progress();

    job.launch(&sql, (1, 1), json!({"restore": {"id": "second", "uri": "", "mode": "Rewind"}}));
    job.await_status(0, |status| status["standingStill"].as_str().is_some_and(|why| why.contains("spec.restoreFrom")));
}

#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_bucket_is_taken_over_only_on_request_and_from_a_job_that_has_stopped() {
    let Some((_s3, environment)) = start_s3() else { return };
    let mut job = Deployment::on_s3(&environment);
    let mut copy = Deployment::on_s3(&environment);
    let mut numbers = Numbers::new(&job);

    let on_s3 = |sql: String| format!("SET 'checkpoint.directory' = 's3://tiderace/job'; {sql}");
    let sql = on_s3(numbers.sql());
    job.launch(&sql, (1, 1), json!({"owner": "shop/orders"}));
    job.commit();
    numbers.make_progress();

    copy.pods.uid = "copy";
    // The long interval gives a busy machine time for the owner's next checkpoint.
    let patient = on_s3(numbers.sql_with_maximum().replace(FAST_CHECKPOINTS, "SET 'checkpoint.interval' = '1 min';"));

    let take_over = json!({"owner": "new/orders", "takeOverFrom": "shop/orders"});
    for (order, words) in [
        (json!({"owner": "shop/clicks", "state": "KeepOrEmpty"}), "takeOverFrom to shop/orders"),
        (json!({"owner": "new/orders", "takeOverFrom": "old/orders", "restore": {"id": "1", "uri": "pin:a"}}), "job shop/orders"),
        (json!({"owner": "shop/orders", "state": "KeepOrEmpty"}), "shop/orders is still writing"),
        (take_over.clone(), "shop/orders is still writing"),
    ] {
        let refusal = copy.refusal(&patient, order);
        assert!(refusal.starts_with("TR-4013") && refusal.contains(words), "{refusal}");
    }

    numbers.make_progress();
    assert_eq!(job.pods.status(0)["startedFrom"]["source"], "Empty", "the owner has never restarted");

    job.recreate("again");
    job.launch(&sql, (1, 1), json!({"owner": "shop/orders"}));
    assert_says(&job.commit(), "Checkpoint", "resumed");

    job.drain();
    job.kill();
    copy.launch(&sql, (1, 1), take_over);
    assert_says(&copy.commit(), "Checkpoint", "resumed");

    numbers.make_progress();
    assert!(job.refusal(&sql, json!({"owner": "shop/orders"})).contains("the checkpoints of the job new/orders"));
}

#[cfg(feature = "postgres")]
#[test]
#[cfg_attr(not(feature = "full"), ignore = "needs S3: FEATURES=full")]
fn a_lost_job_is_recovered_from_its_newest_snapshot() {
    use super::super::postgres::Server;
    use super::super::{holds, until};
    use super::{KEYS, ROWS_PER_FILE};

    let Some((_s3, environment)) = start_s3() else { return };
    let database = Server::start();
    let mut job = Deployment::on_s3(&environment);
    database.run("sql", "CREATE TABLE totals (k bigint PRIMARY KEY, total bigint)");

    let mut numbers = Numbers::new(&job);
    let sql = format!(
        "{FAST_CHECKPOINTS}
         CREATE TABLE t (id BIGINT) WITH (connector = 'filesystem', path = '{}/in', format = 'csv', 'source.monitor-interval' = '50 ms');
         CREATE TABLE totals (k BIGINT, total BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'jdbc',
           'url' = 'jdbc:postgresql://127.0.0.1:{}/tiderace', 'username' = 'tiderace', 'password' = 'tiderace', 'table-name' = 'totals');
         INSERT INTO totals {};",
        numbers.root.display(),
        database.port,
        Numbers::TOTALS
    );

    let mut make_progress = || {
        numbers.feed();
        let total = |key: u64| (0..numbers.files * ROWS_PER_FILE).filter(|id| id % KEYS == key).sum::<u64>();
        let expected = (0..KEYS).map(|key| total(key).to_string()).collect::<Vec<_>>().join("\n");
        until("the totals", || {
            let found = database.run("sql", "SELECT total FROM totals ORDER BY k");
            holds(found == expected, found)
        });
    };

    job.change(&sql, (1, 1), "Keep");
    for (name, owner) in [("z", "shop/orders"), ("newest", "shop/orders"), ("other", "shop/clicks")] {
        make_progress();
        let request =
            json!({"name": name, "epoch": job.pods.epoch, "uri": format!("s3://tiderace/backups/{name}"), "owner": owner});
        until("a snapshot", || {
            let reply = job.pods.call(0, "POST", "/v1/snapshots", &request.to_string());
            holds(reply["state"] == "Complete", reply)
        });
    }

    job.kill();
    let mut list = std::process::Command::new(env!("CARGO_BIN_EXE_tiderace"));
    let listed = list.args(["inspect", "savepoints", "s3://tiderace/backups"]).envs(environment.clone()).output().unwrap();
    let listed = String::from_utf8(listed.stdout).unwrap();
    let names: Vec<&str> = listed.lines().filter_map(|line| Some(line.trim_end().rsplit_once('/')?.1)).collect();
    assert_eq!(names, ["other", "newest", "z"], "{listed}");

    let mut job = Deployment::on_s3(&environment);
    job.pods.uid = "recovered";

    let order = |consent: bool| json!({"restore": {"id": "1", "uri": "s3://tiderace/backups", "newestOf": "orders", "mode": "Rewind", "allowStaleRows": consent}});
    let refusal = job.refusal(&sql, order(false));
    assert!(refusal.starts_with("TR-3203") && refusal.contains("allowStaleRows"), "{refusal}");

    job.launch(&sql, (1, 1), order(true));
    assert_says(&job.commit(), "Savepoint", "s3://tiderace/backups/newest");

    // Later starts need no consent.
    assert_says(&job.change(&sql, (1, 1), "Keep"), "Checkpoint", "resumed");
    make_progress();
}
