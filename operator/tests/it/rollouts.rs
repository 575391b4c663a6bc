//! Defaults, shared cores, and rollouts to many jobs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, from_value, json};

use crate::JOBS;
use crate::api_server::ApiServer;
use crate::operator::{Timeline, condition, context_with_image, is_ready};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
const HOUR: Duration = Duration::from_secs(3600);
const MINUTES: Duration = Duration::from_secs(180);
const SHARED: &str = "CREATE TABLE used (a INT); CREATE TABLE spare (a INT); SELECT 1 GROUP BY a";

/// The operator's settings.
#[derive(Clone)]
struct Chart {
    image: &'static str,
    defaults: Value,
    namespace_defaults: Value,
    max_concurrent: usize,
    is_paused: bool,
}

impl Chart {
    fn with_rollouts(max_concurrent: usize) -> Self {
        Self { image: "tiderace:1", defaults: json!({}), namespace_defaults: json!({}), max_concurrent, is_paused: false }
    }
}

struct Fleet {
    timeline: Timeline,
    server: ApiServer,
    names: &'static [&'static str],
}

impl Fleet {
    async fn start(chart: &Chart, names: &'static [&'static str], more: Value) -> Self {
        let timeline = Timeline::new();
        let server = timeline.world.server.clone();
        server.state().workers.ordered.is_on = true;

        let mut fleet = Self { timeline, server, names };
        fleet.share(SHARED);
        fleet.install(chart);
        for name in names {
            let sql = json!({"include": [{"name": "team", "key": "a.sql"}], "inline": "SELECT * FROM used"});
            fleet.timeline.apply(name, json!({"sql": sql, "storage": {"size": "1Gi"}}));
            fleet.timeline.apply(name, more.clone());
        }

        fleet.until("all jobs run", |jobs| jobs.iter().all(is_ready)).await;
        fleet.wait().await;
        fleet
    }

    /// Another operator takes over, with nothing in its memory.
    fn install(&mut self, chart: &Chart) {
        let world = &mut self.timeline.world;
        let context = Arc::into_inner(context_with_image(&world.server, &world.clock, 6 * HOUR, chart.image)).unwrap();
        let by_namespace: BTreeMap<_, _> = from_value(chart.namespace_defaults.clone()).unwrap();
        let context = context.with_job_defaults(from_value(chart.defaults.clone()).unwrap(), by_namespace);
        world.context = Arc::new(context.with_rollouts(chart.max_concurrent, chart.is_paused, Vec::new()));
        self.timeline.wake_all();
    }

    fn share(&mut self, text: &str) {
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "team"}, "data": {"a.sql": text}});
        self.server.apply("configmaps", map);
        self.timeline.wake_all();
    }

    fn jobs(&self) -> Vec<Value> {
        self.names.iter().map(|name| self.server.get(JOBS, name).unwrap()).collect()
    }

    /// Also checks that at most two jobs ever have a turn.
    async fn until(&mut self, what: &str, done: impl Fn(&[Value]) -> bool) -> Duration {
        let names = self.names;
        let is_done = |server: &ApiServer| {
            let jobs = Vec::from_iter(names.iter().map(|name| server.get(JOBS, name).unwrap()));
            assert!(count(&jobs, "Running") <= 2, "{what}");
            done(&jobs)
        };
        let took = self.timeline.run(HOUR / 2, is_done).await;
        assert!(took < HOUR / 2, "not in time: {what}: {:#}", json!(self.of_each("/status")));
        took
    }

    async fn until_complete(&mut self, before: &[Value]) -> Duration {
        let is_new = |(job, before): (&Value, &Value)| job["status"]["stableRevision"] != *before;
        let is_done = |job: &Value| is_ready(job) && job["status"]["rollout"].is_null();
        self.until("all jobs have the change", |jobs| jobs.iter().zip(before).all(is_new) && jobs.iter().all(is_done)).await
    }

    async fn wait(&mut self) {
        self.timeline.run(MINUTES, |_| false).await;
    }

    fn of_each(&self, pointer: &str) -> Vec<Value> {
        self.jobs().iter().map(|job| job.pointer(pointer).cloned().unwrap_or_default()).collect()
    }

    fn revisions(&self) -> Vec<Value> {
        self.of_each("/status/deployed/revision")
    }

    fn pods(&self) -> Vec<Value> {
        self.names.iter().map(|name| self.pod(name)["metadata"]["uid"].clone()).collect()
    }

    fn pod(&self, job: &str) -> Value {
        self.server.get("pods", &format!("{job}-0")).unwrap()
    }

    fn worker(&self, job: &str) -> Value {
        self.pod(job)["spec"]["containers"][0].clone()
    }

    fn has_kept_state(&self) -> bool {
        let is_loss = |event: &Value| ["StateDropped", "StartedEmpty"].iter().any(|reason| event["reason"] == *reason);
        !self.server.state().events.iter().any(is_loss)
    }
}

fn count(jobs: &[Value], stage: &str) -> usize {
    jobs.iter().filter(|job| job["status"]["rollout"]["stage"] == stage).count()
}

#[tokio::test]
async fn without_rollouts_a_new_image_and_new_defaults_come_with_the_next_edit() {
    let mut chart = Chart::with_rollouts(0);
    let mut fleet = Fleet::start(&chart, &NAMES[..2], json!({})).await;
    let pods = fleet.pods();

    chart.image = "tiderace:2";
    chart.defaults =
        json!({"resources": {"cpuRequest": "100m", "memory": "256Mi"}, "template": {"spec": {"priorityClassName": "low"}}});
    chart.namespace_defaults = json!({crate::api_server::NAMESPACE: {"resources": {"cpuRequest": "50m"}}});
    fleet.install(&chart);
    fleet.wait().await;
    assert_eq!((fleet.pods(), count(&fleet.jobs(), "Outdated")), (pods.clone(), 2));

    fleet.timeline.apply("a", json!({"resources": {"memory": "512Mi"}}));
    fleet.wait().await;
    let worker = fleet.worker("a");
    let resources = json!({"requests": {"cpu": "50m", "memory": "512Mi"}, "limits": {"cpu": "1", "memory": "512Mi"}});
    assert_eq!((&worker["image"], &worker["resources"]), (&json!("tiderace:2"), &resources));
    assert!(worker["env"].as_array().unwrap().contains(&json!({"name": "TIDERACE_SHARES_CORES", "value": "true"})));
    assert_eq!(fleet.pod("a")["spec"]["priorityClassName"], "low");
    assert_eq!((&fleet.pods()[1], count(&fleet.jobs(), "Outdated")), (&pods[1], 1));

    let stored = fleet.server.get("configmaps", fleet.revisions()[0].as_str().unwrap()).unwrap();
    assert!(!stored["data"]["job.yaml"].as_str().unwrap().contains("cpuRequest"), "an older image would refuse it");

    // The defaults are taken back, and the job restarts from its stored revision.
    fleet.install(&Chart::with_rollouts(0));
    fleet.server.delete("statefulsets.apps", "a");
    fleet.wait().await;
    assert_eq!(fleet.worker("a")["resources"], resources);
}

#[tokio::test]
async fn an_edit_that_is_refused_and_reverted_brings_no_new_defaults() {
    let mut chart = Chart::with_rollouts(0);
    let mut fleet = Fleet::start(&chart, &NAMES[..1], json!({})).await;
    let pods = fleet.pods();
    let sql = fleet.of_each("/spec/sql");

    chart.defaults = json!({"resources": {"cpuRequest": "100m"}});
    fleet.install(&chart);
    fleet.timeline.apply("a", json!({"sql": {"inline": "SELECT nope"}}));
    fleet.until("refused", |jobs| condition(&jobs[0], "Stalled")["reason"] == "PlanInvalid").await;
    fleet.timeline.apply("a", json!({"sql": sql[0]}));
    fleet.wait().await;
    assert!(is_ready(&fleet.jobs()[0]) && fleet.pods() == pods);
}

#[tokio::test]
async fn an_include_restarts_only_for_what_the_job_uses_and_keeps_its_image() {
    let mut chart = Chart::with_rollouts(0);
    let mut fleet = Fleet::start(&chart, &NAMES[..1], json!({})).await;
    let pods = fleet.pods();
    let revisions = fleet.revisions();

    chart.image = "tiderace:2";
    fleet.install(&chart);
    fleet.share(&format!("-- a comment\n{}", SHARED.replace("spare (a INT)", "spare (a INT, b INT)")));
    fleet.wait().await;
    assert!(is_ready(&fleet.jobs()[0]) && fleet.pods() == pods);

    fleet.share(&SHARED.replace("used (a INT)", "used (a INT, b INT)"));
    fleet.wait().await;
    assert!(is_ready(&fleet.jobs()[0]) && fleet.revisions() != revisions);
    assert_eq!(fleet.worker("a")["image"], "tiderace:1");
}

#[tokio::test]
async fn a_rollout_reaches_all_jobs_two_at_a_time_whenever_the_operator_is_replaced() {
    let mut chart = Chart::with_rollouts(0);
    let mut fleet = Fleet::start(&chart, &NAMES, json!({"upgrade": {"mode": "Stateless"}})).await;
    let pods = fleet.pods();
    let revisions = fleet.revisions();

    chart.max_concurrent = 2;
    fleet.install(&chart);
    fleet.wait().await;
    assert_eq!(fleet.pods(), pods, "there is nothing to roll out");

    chart.image = "tiderace:2";
    for waiting in [3, 2, 1] {
        fleet.install(&chart);
        fleet.until("more jobs have had a turn", |jobs| count(jobs, "Running") > 0 && count(jobs, "Waiting") <= waiting).await;
    }

    assert!(fleet.until_complete(&revisions).await < MINUTES);
    assert!(NAMES.iter().all(|name| fleet.worker(name)["image"] == "tiderace:2") && fleet.has_kept_state());

    let pods = fleet.pods();
    fleet.install(&chart);
    fleet.wait().await;
    assert_eq!((fleet.pods(), fleet.of_each("/status/defaults/1")), (pods, vec![Value::Null; 5]));
}

#[tokio::test]
async fn a_change_whose_workers_fail_is_rolled_back_and_reaches_no_further_job() {
    let chart = Chart::with_rollouts(2);
    let mut fleet = Fleet::start(&chart, &NAMES, json!({})).await;
    let pods = fleet.pods();
    let revisions = fleet.revisions();

    fleet.share(&format!("SELECT fails; {SHARED}"));
    fleet.until("two jobs have failed, and run again", |jobs| count(jobs, "Failed") == 2 && jobs.iter().all(is_ready)).await;
    fleet.install(&chart);
    fleet.wait().await;
    assert_eq!((fleet.revisions(), count(&fleet.jobs(), "Waiting")), (revisions.clone(), 3));
    assert_eq!(fleet.pods()[2..], pods[2..]);
    assert_eq!(condition(&fleet.jobs()[0], "Warning")["reason"], "RolloutFailed");
    let metrics = fleet.timeline.world.context.metrics.text().unwrap();
    assert_eq!(metrics.matches(r#"stage="Failed"} 1"#).count(), 2, "{metrics}");

    fleet.share(&format!("SELECT 2; {SHARED}"));
    fleet.until_complete(&revisions).await;
    assert!(fleet.has_kept_state());
}

#[tokio::test]
async fn an_image_that_cannot_be_pulled_stops_no_worker_and_a_restart_tries_it_again() {
    let mut chart = Chart::with_rollouts(1);
    let mut fleet = Fleet::start(&chart, &NAMES[..2], json!({"upgrade": {"progressDeadlineSeconds": 60}})).await;
    let pods = fleet.pods();
    let is_halted = |jobs: &[Value]| count(jobs, "Failed") == 1 && jobs.iter().all(is_ready);

    chart.image = "missing:2";
    fleet.install(&chart);
    fleet.until("the rollout is halted", is_halted).await;
    fleet.wait().await;
    assert_eq!((fleet.pods(), count(&fleet.jobs(), "Waiting")), (pods, 1));

    let mut failed = fleet.jobs().remove(0);
    failed["metadata"]["annotations"]["tiderace.dev/restart"] = json!("1");
    fleet.server.apply(JOBS, failed);
    fleet.timeline.wake_all();
    fleet.until("a job has a turn again", |jobs| count(jobs, "Running") == 1).await;
    fleet.until("the rollout is halted again", is_halted).await;

    let pods = fleet.pods();
    fleet.install(&Chart::with_rollouts(1));
    fleet.wait().await;
    assert_eq!((fleet.pods(), fleet.of_each("/status/rollout")), (pods, vec![Value::Null; 2]));
}

#[tokio::test]
async fn new_defaults_reach_one_job_of_a_namespace_at_a_time_as_they_may_need_its_quota() {
    let mut chart = Chart::with_rollouts(2);
    let mut fleet = Fleet::start(&chart, &NAMES[..2], json!({"upgrade": {"mode": "Stateless"}})).await;
    let revisions = fleet.revisions();

    chart.defaults = json!({"resources": {"cpu": 2}});
    fleet.install(&chart);
    fleet.until("one waits for the other", |jobs| count(jobs, "Running") == 1 && count(jobs, "Waiting") == 1).await;
    fleet.until_complete(&revisions).await;
    assert!(fleet.worker("b")["resources"]["limits"]["cpu"] == "2" && fleet.has_kept_state());
}

#[tokio::test]
async fn a_paused_rollout_begins_with_no_job() {
    let mut chart = Chart::with_rollouts(2);
    let mut fleet = Fleet::start(&chart, &NAMES[..2], json!({})).await;
    let pods = fleet.pods();
    let revisions = fleet.revisions();

    chart.image = "tiderace:2";
    fleet.install(&Chart { is_paused: true, ..chart.clone() });
    fleet.wait().await;
    assert_eq!((fleet.pods(), count(&fleet.jobs(), "Paused")), (pods, 2));

    fleet.install(&chart);
    fleet.until_complete(&revisions).await;
}

#[tokio::test]
async fn a_rollout_leaves_out_a_job_whose_state_it_would_drop_until_that_agrees() {
    let mut fleet = Fleet::start(&Chart::with_rollouts(1), &NAMES[..2], json!({"upgrade": {"mode": "Stateless"}})).await;
    let pods = fleet.pods();

    fleet.share(&SHARED.replace("GROUP BY a", "GROUP BY b"));
    fleet.until("both are left out", |jobs| count(jobs, "NeedsConsent") == 2 && jobs.iter().all(is_ready)).await;
    fleet.wait().await;
    assert!(fleet.pods() == pods && fleet.has_kept_state());

    let revision = fleet.of_each("/status/rollout/revision").remove(0);
    fleet.timeline.apply("a", json!({"upgrade": {"mode": "Stateless", "allowDroppedState": revision}}));
    fleet.until("one has agreed", |jobs| jobs[0]["status"]["stableRevision"] == revision).await;
    assert_eq!(fleet.pods()[1], pods[1]);
}

#[tokio::test]
async fn chosen_labels_of_a_job_are_on_its_metrics() {
    let mut fleet = Fleet::start(&Chart::with_rollouts(0), &NAMES[..2], json!({})).await;
    let metrics = fleet.timeline.world.context.metrics.clone();
    metrics.set_job_labels(vec!["example.com/team".to_owned()]);

    let mut job = fleet.jobs().remove(0);
    job["metadata"]["labels"] = json!({"example.com/team": "ads", "tier": "gold"});
    fleet.server.apply(JOBS, job);
    fleet.timeline.wake_all();
    fleet.wait().await;

    let text = metrics.text().unwrap();
    let of = |job: &str| Vec::from_iter(text.lines().filter(|line| line.contains(&format!(r#"job_name="{job}""#))));
    assert!(of("a").len() > 5 && of("a").iter().all(|line| line.contains(r#"example_com_team="ads""#)), "{text}");
    assert!(of("b").iter().all(|line| !line.contains("team")) && !text.contains("gold"), "{text}");
}
