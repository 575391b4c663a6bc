//! How soon the operator acts, and what it costs.

use std::time::Duration;

use serde_json::json;

use crate::JOBS;
use crate::api_server::{ApiServer, Fault};
use crate::operator::{Cluster, Timeline, condition, is_ready};

const MINUTE: Duration = Duration::from_secs(60);

fn names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("job-{number}")).collect()
}

fn are_ready(server: &ApiServer, names: &[String]) -> bool {
    names.iter().all(|name| is_ready(&server.get(JOBS, name).unwrap()))
}

/// Jobs that run cost the API server no read; and some writes, as their rows move.
#[tokio::test]
async fn jobs_that_run_are_not_read() {
    let mut time = Timeline::new();
    time.world.server.state().workers.rows_move = true;

    let jobs = names(10);
    for name in &jobs {
        time.apply(name, json!({}));
    }

    let took = time.run(5 * MINUTE, |server| are_ready(server, &jobs)).await;
    assert!(took < MINUTE, "{took:?}");
    // Rows are written for the first time after five minutes, when the version of each job is read once.
    time.run(12 * MINUTE, |_| false).await;

    let before = time.world.server.state().asked.len();
    let rows = |time: &Timeline| time.world.server.get(JOBS, "job-7").unwrap()["status"]["rows"]["read"].as_u64().unwrap();
    let rows_before = rows(&time);
    time.run(20 * MINUTE, |_| false).await;
    assert!(rows(&time) > rows_before);

    let state = time.world.server.state();
    let asked = &state.asked[before..];
    let reads: Vec<_> = asked.iter().filter(|a| matches!(a.verb, "get" | "list")).collect();
    assert!(reads.is_empty(), "{reads:?}");

    let writes = asked.iter().filter(|a| a.verb == "patch").count();
    assert!((20..=40).contains(&writes), "{writes} writes for 10 jobs in 20 minutes");
}

/// A bounded job that ends is seen soon, measured by its own time; and a deadline to the second.
#[tokio::test]
async fn ends_and_deadlines_are_seen_in_time() {
    let mut time = Timeline::new();
    time.apply("limited", json!({"activeDeadlineSeconds": 900}));
    time.apply("short", json!({"sql": {"inline": "SELECT ends"}}));
    let reason = |server: &ApiServer, name: &str| condition(&server.get(JOBS, name).unwrap(), "Ready")["reason"].clone();
    let took = time.run(MINUTE, |server| reason(server, "short") == "Finished").await;
    assert!(took < MINUTE / 3, "{took:?}");
    let took = time.run(20 * MINUTE, |server| reason(server, "limited") == "DeadlineExceeded").await;
    assert!(took < Duration::from_secs(910), "{took:?}");
}

/// Jobs whose workers are out of reach are looked at ever more rarely.
#[tokio::test]
async fn lost_nodes_cost_little() {
    let mut time = Timeline::new();
    let jobs = names(10);
    for name in &jobs {
        time.apply(name, json!({}));
    }

    time.run(5 * MINUTE, |server| are_ready(server, &jobs)).await;
    time.world.server.state().workers.lose(|_| true);
    time.run(10 * MINUTE, |_| false).await;

    let before = time.world.server.state().calls;
    time.run(10 * MINUTE, |_| false).await;
    let calls = time.world.server.state().calls - before;
    assert!((10..10 * 10 * 15).contains(&calls), "{calls} calls to the API server for ten jobs in ten minutes");
}

/// Nothing is exported or remembered of jobs that are gone.
#[tokio::test]
async fn deleted_jobs_leave_nothing_behind() {
    let cluster = Cluster::start();
    let jobs = names(3);
    for name in &jobs {
        cluster.apply(name, json!({"inline": "SELECT 1"}));
    }
    cluster.until_ready(&jobs).await;
    assert_eq!(cluster.context.known_jobs(), 3);

    for name in &jobs {
        cluster.server.delete(JOBS, name);
    }
    cluster.until("they are gone", |server| server.names(JOBS).is_empty()).await;
    cluster.until("they are forgotten", |_| cluster.context.known_jobs() == 0).await;

    // Their objects are deleted after them, and the watch events must not bring an entry back for good.
    cluster.until("their objects are gone", |server| server.state().objects.keys().all(|key| key.0 == "events")).await;
    let has_series = || cluster.context.metrics.text().unwrap().contains("job_name=");
    cluster.until("nothing is left", |_| cluster.context.known_jobs() == 0 && !has_series()).await;
}

/// A pass that waits for a worker gives up its permit. Calls to four workers never return, and there are two permits.
#[tokio::test]
async fn lost_nodes_delay_nobody() {
    let cluster = Cluster::start_with(2);
    let jobs = names(5);
    for name in &jobs {
        cluster.apply(name, json!({"inline": "SELECT 1"}));
    }

    cluster.until_ready(&jobs).await;
    cluster.server.state().workers.silent_calls_hang = true;
    assert_eq!(cluster.server.state().workers.lose(|job| job != "job-0"), 4);

    cluster.until("all four calls hang", |server| server.state().workers.silent_calls >= 4).await;
    cluster.apply("job-0", json!({"inline": "SELECT 2"}));
    cluster.until_ready(&jobs[..1]).await;
}

/// Statements in a user's ConfigMap are watched.
#[tokio::test]
async fn a_changed_config_map_is_noticed_at_once() {
    let cluster = Cluster::start();
    let map =
        |text: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "sql"}, "data": {"job.sql": text}});
    cluster.server.apply("configmaps", map("SELECT 1"));
    cluster.apply("orders", json!({"configMapKeyRef": {"name": "sql", "key": "job.sql"}}));
    cluster.until_ready(&["orders".to_owned()]).await;

    // Until nothing but the worker's health is polled.
    cluster.until("it rests", |_| cluster.context.is_idle(&("shop".to_owned(), "orders".to_owned()))).await;
    cluster.server.apply("configmaps", map("SELECT 2"));
    let runs_new = |server: &ApiServer| server.state().workers.running().iter().any(|worker| worker.1 == "SELECT 2");

    // The next full pass of an idle job is hours away, so only the watch can have caused this.
    cluster.until("the new statements run", runs_new).await;
}

#[tokio::test]
async fn a_changed_include_is_an_edit_and_a_missing_one_is_waited_for() {
    let cluster = Cluster::start();
    let apply = |name: &str, text: &str| {
        cluster.server.apply(
            "configmaps",
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a.sql": text}}),
        );
    };
    apply("company", "SELECT 1");

    let include = ["company", "team"].map(|name| json!({"name": name, "key": "a.sql"}));
    cluster.apply("orders", json!({"include": include, "inline": "SELECT 3"}));

    let names_it =
        |server: &ApiServer| server.get(JOBS, "orders").unwrap().to_string().contains("team (spec.sql.include) not found");
    cluster.until("the missing ConfigMap is named", names_it).await;
    apply("team", "SELECT 2");
    cluster.until_ready(&["orders".to_owned()]).await;
    cluster.until("it rests", |_| cluster.context.is_idle(&("shop".to_owned(), "orders".to_owned()))).await;
    apply("company", "SELECT 4");

    let is_new = |sql: &str| sql.chars().filter(char::is_ascii_digit).eq("423".chars());
    cluster
        .until("the new statements run", |server| server.state().workers.running().iter().any(|worker| is_new(worker.1)))
        .await;
}

/// A call that is never answered ends, its job says why, and others go on meanwhile.
#[tokio::test]
async fn a_call_without_an_answer_is_given_up_and_said() {
    let cluster = Cluster::start();
    cluster.apply("first", json!({"inline": "SELECT 1"}));
    cluster.until_ready(&["first".to_owned()]).await;
    cluster.server.state().fault = Fault::Hangs("persistentvolumeclaims", "list");

    let mut job = crate::operator::new_job("second");
    job["spec"]["storage"] = json!({"size": "1Gi"});
    cluster.server.apply(JOBS, job);
    cluster.until("it is said", |server| server.get(JOBS, "second").unwrap().to_string().contains("ReadFailed")).await;
    cluster.apply("first", json!({"inline": "SELECT 2"}));
    cluster.until_ready(&["first".to_owned()]).await;
    cluster.server.state().fault = Fault::None;
    cluster.until_ready(&["second".to_owned()]).await;
}
