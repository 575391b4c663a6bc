//! Many small jobs that share cores, and rollouts to them.

use anyhow::{Context, Result, ensure};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::plugin::plugin;
use crate::install;
use crate::job::{API_VERSION, Job, condition, manifest, with};
use crate::namespace::Namespace;
use crate::wait::{secs, until};

const JOBS: usize = 20;
const AT_A_TIME: usize = 3;
/// Prints how many rows it has read, and their sum.
const TOTALS: &str = "\
    CREATE TABLE numbers (n BIGINT) WITH (connector = 'datagen', 'rows-per-second' = '1', 'fields.n.kind' = 'sequence', \
    'fields.n.start' = '1', 'fields.n.end' = '1000000');
    CREATE TABLE out (totals STRING) WITH (connector = 'print');
    INSERT INTO out SELECT concat('totals ', CAST(count(*) AS STRING), ' ', CAST(sum(n) AS STRING), ' .') FROM numbers;";
/// The program in the operator's image is no worker.
const BROKEN_IMAGE: [&str; 1] = ["workerImage.repository=localhost/tiderace-operator"];
/// Plans are valid with it, but no worker starts.
const BROKEN_DEFAULTS: [&str; 3] = [
    "jobs.defaults.template.spec.containers[0].name=worker",
    "jobs.defaults.template.spec.containers[0].env[0].name=TIDERACE_FAILOVER_TIMEOUT",
    "jobs.defaults.template.spec.containers[0].env[0].value=soon",
];

/// Twenty jobs with state fit a quota of two cores. Broken changes reach only the first of them, and a good one reaches all,
/// although the operator is killed.
pub async fn small_jobs_are_patched_a_few_at_a_time(ns: Namespace) -> Result<()> {
    let outcome = patch(&ns).await;
    install::operator(ns.cluster(), install::TAG, &install::usual_values()).await?;
    outcome
}

async fn patch(ns: &Namespace) -> Result<()> {
    install::tag_next_images(ns.cluster()).await?;
    configure(ns, &[]).await?;
    let quota = json!({"hard": {"requests.cpu": "2"}});
    ns.apply(&json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "small"}, "spec": quota})).await?;

    let mut jobs = Vec::new();
    for number in 0..JOBS {
        let small = with(manifest(&format!("small{number}"), TOTALS), "/storage", json!({"size": "1Gi", "retention": "Delete"}));
        let mut small = with(small, "/upgrade", json!({"progressDeadlineSeconds": 120}));
        small["spec"].as_object_mut().context("no spec")?.remove("resources");
        jobs.push(Job::apply(ns, &small).await?);
    }

    settle(ns, "all jobs run", |jobs| jobs.iter().all(|job| job["status"]["state"]["checkpointFormat"].is_number())).await?;
    let pods = pod_uids(&jobs).await?;

    configure(ns, &BROKEN_IMAGE).await?;
    until_halted(ns).await?;
    ensure!(pod_uids(&jobs).await? == pods, "an image that cannot plan has stopped a worker");

    configure(ns, &BROKEN_DEFAULTS).await?;
    settle(ns, "the first jobs have rolled back", |jobs| {
        let has_rolled_back = |job: &&Value| job["status"]["history"].as_array().is_some_and(|history| history.len() == 3);
        count(jobs, "Running") == 0 && (1..=AT_A_TIME).contains(&jobs.iter().filter(has_rolled_back).count())
    })
    .await?;
    until_halted(ns).await?;
    let replaced = pod_uids(&jobs).await?.iter().zip(&pods).filter(|(now, before)| now != before).count();
    ensure!(replaced <= AT_A_TIME, "{replaced} jobs were restarted");

    let mut counts = Vec::new();
    for job in &jobs {
        counts.push(rows_read(job).await?);
    }

    configure(ns, &[&format!("workerImage.tag={}", install::NEXT_TAG)]).await?;
    let has_image = |job: &&Value| job["status"]["stableImage"].as_str().is_some_and(|image| image.ends_with(install::NEXT_TAG));
    observe(ns, "the first jobs have the image", |jobs| jobs.iter().filter(has_image).count() >= AT_A_TIME).await?;
    ns.cluster().kill_in_pod(&install::leader(ns.cluster()).await?.uid().unwrap_or_default(), "tiderace-operat")?;
    settle(ns, "all jobs have the image", |jobs| jobs.iter().all(|job| has_image(&job) && job["status"]["rollout"].is_null()))
        .await?;

    for (job, before) in jobs.iter().zip(counts) {
        let source = job.get().await?["status"]["state"]["resumedFrom"]["source"].clone();
        ensure!(source == "Checkpoint" && rows_read(job).await? > before, "{} has resumed from {source}", job.name());
    }
    ensure!(plugin(ns, &["rollout"], None).await?.status.success(), "the plugin still reports a failure");
    Ok(())
}

/// It leaves out the webhook, whose planner would not start with a broken image.
async fn configure(ns: &Namespace, more: &[&str]) -> Result<()> {
    let at_a_time = format!("jobs.rollout.maxConcurrent={AT_A_TIME}");
    let small = ["jobs.defaults.resources.cpuRequest=50m", "jobs.defaults.resources.memory=256Mi", &at_a_time];
    install::operator(ns.cluster(), install::TAG, &[&small, more].concat()).await
}

fn count(jobs: &[Value], stage: &str) -> usize {
    jobs.iter().filter(|job| job["status"]["rollout"]["stage"] == stage).count()
}

/// Waits until `is_done`, and fails if too many jobs have had a turn at once.
async fn observe(ns: &Namespace, what: &str, is_done: impl Fn(&[Value]) -> bool) -> Result<()> {
    let mut most = 0;
    until(what, secs(420), async || {
        let jobs = ns.list(API_VERSION, "StreamingJob", "").await?;
        most = most.max(count(&jobs, "Running"));
        let rollouts = Value::from_iter(jobs.iter().map(|job| json!([job["status"]["phase"], job["status"]["rollout"]])));
        ensure!(jobs.len() == JOBS && is_done(&jobs), "the jobs are at {rollouts}");
        Ok(())
    })
    .await?;

    ensure!(most <= AT_A_TIME, "{most} jobs had a turn at once");
    Ok(())
}

/// Also waits until all jobs are ready.
async fn settle(ns: &Namespace, what: &str, is_done: impl Fn(&[Value]) -> bool) -> Result<()> {
    let is_ready = |job: &Value| condition(job, "Ready").is_some_and(|ready| ready.status == "True");
    observe(ns, what, |jobs| is_done(jobs) && jobs.iter().all(is_ready)).await
}

async fn until_halted(ns: &Namespace) -> Result<()> {
    let is_halted = |jobs: &[Value]| {
        (1..=AT_A_TIME).contains(&count(jobs, "Failed")) && count(jobs, "Failed") + count(jobs, "Waiting") == JOBS
    };
    settle(ns, "the rollout is halted", is_halted).await?;

    let output = plugin(ns, &["rollout"], None).await?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.code() == Some(1) && text.contains("halted by"), "{text}");
    Ok(())
}

async fn pod_uids(jobs: &[Job]) -> Result<Vec<Option<String>>> {
    let mut uids = Vec::new();
    for job in jobs {
        uids.push(job.worker().await?.uid());
    }
    Ok(uids)
}

/// How many rows a job has counted. Fails unless their sum shows that it has counted each once.
async fn rows_read(job: &Job) -> Result<u64> {
    let (count, sum): (u64, u64) = until(format!("{} prints its totals", job.name()), secs(60), async || {
        let log = job.log().await?;
        let (_, last) = log.rsplit_once("totals ").context("it has printed none")?;
        let mut words = last.split(' ');
        Ok((words.next().unwrap_or_default().parse()?, words.next().unwrap_or_default().parse()?))
    })
    .await?;

    ensure!(sum == count * (count + 1) / 2, "{} has counted {count} rows, with the sum {sum}", job.name());
    Ok(count)
}
