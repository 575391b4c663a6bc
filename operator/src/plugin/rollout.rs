//! `rollout`: the jobs that do not run with the newest default image, defaults and includes.

use std::collections::BTreeMap;
use std::io::Write;

use kube::ResourceExt;
use tiderace_crds::v1alpha1::{Rollout, RolloutStage, StreamingJob};

use super::cli::RolloutArgs;
use super::format::table;
use super::status::jobs;
use super::{Outcome, Session};
use crate::controller::rollout::halting_change;
use crate::model::conditions::find;

/// Runs the command.
pub(crate) async fn run(session: &Session, arguments: &RolloutArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let (text, outcome) = report(&jobs(session, arguments.all_namespaces).await?);
    out.write_all(text.as_bytes())?;
    Ok(outcome)
}

fn name_of(job: &StreamingJob) -> String {
    format!("{}/{}", job.namespace().unwrap_or_default(), job.name_any())
}

fn report(jobs: &[StreamingJob]) -> (String, Outcome) {
    let mut pending = Vec::from_iter(jobs.iter().filter_map(|job| Some((job, job.status.as_ref()?.rollout.as_ref()?))));
    pending.sort_by_key(|(_, rollout)| rollout.stage);
    let failed = Vec::from_iter(pending.iter().copied().filter(|(_, rollout)| rollout.stage == RolloutStage::Failed));

    let mut rows = vec![["JOB", "STAGE", "CHANGES", "MESSAGE"].map(str::to_owned).to_vec()];
    let mut counts = BTreeMap::<RolloutStage, usize>::new();
    for (job, rollout) in &pending {
        *counts.entry(rollout.stage).or_default() += 1;
        rows.push(vec![name_of(job), format!("{:?}", rollout.stage), rollout.changes.join(", "), message(job, rollout, &failed)]);
    }

    let mut text = if pending.is_empty() { String::new() } else { table(&rows) + "\n" };
    text += &format!("{} of {} jobs have nothing to roll out", jobs.len() - pending.len(), jobs.len());
    text.extend(counts.iter().map(|(stage, count)| format!("; {count} {stage:?}")));
    text.push('\n');

    let Some((job, _)) = failed.first() else { return (text, Outcome::Done) };
    let namespace = job.namespace().unwrap_or_default();
    text += "The rollout is halted. Correct or revert the change, or try it again with:\n";
    text += &format!("  kubectl tiderace restart {} -n {namespace}\n", job.name_any());
    (text, Outcome::Unhealthy)
}

fn message(job: &StreamingJob, rollout: &Rollout, failed: &[(&StreamingJob, &Rollout)]) -> String {
    let halting = failed.iter().find(|(_, failed)| halting_change(&rollout.changes, &failed.changes).is_some());
    let ready = job.status.as_ref().and_then(|status| find(&status.conditions, "Ready"));
    let is_ready = ready.is_some_and(|ready| ready.status == "True");
    match (rollout.stage, halting) {
        (RolloutStage::Waiting, Some((other, _))) => format!("halted by {}", name_of(other)),
        (RolloutStage::Waiting, None) if !is_ready => "the job must be ready first".to_owned(),
        (RolloutStage::Running, _) if is_ready => "waiting until the change has proven that it runs".to_owned(),
        (RolloutStage::Running, _) => ready.map(|ready| ready.message.replace('\n', " ")).unwrap_or_default(),
        (RolloutStage::Outdated, _) => "rollouts are off; it comes with the job's next edit".to_owned(),
        _ => rollout.message.clone().unwrap_or_default().replace('\n', " "),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use serde_json::{Value, from_value, json};

    use super::*;

    #[test]
    fn a_failure_comes_first_and_names_the_jobs_that_it_halts() {
        let job = |name: &str, rollout: Value| {
            let metadata = json!({"name": name, "namespace": "shop"});
            from_value(json!({"metadata": metadata, "spec": {"sql": {"inline": "SELECT 1"}}, "status": {"rollout": rollout}}))
                .unwrap()
        };
        let jobs = [
            job("a", Value::Null),
            job("b", json!({"stage": "Waiting", "changes": ["image t:2"], "revision": "b-1"})),
            job("c", json!({"stage": "Waiting", "changes": ["defaults 01"], "revision": "c-1"})),
            job("d", json!({"stage": "Failed", "changes": ["image t:2"], "revision": "d-1", "message": "no such image"})),
        ];

        let (text, outcome) = report(&jobs);
        let lines = Vec::from_iter(text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")));
        let expected = [
            "JOB STAGE CHANGES MESSAGE",
            "shop/d Failed image t:2 no such image",
            "shop/b Waiting image t:2 halted by shop/d",
            "shop/c Waiting defaults 01 the job must be ready first",
            "",
            "1 of 4 jobs have nothing to roll out; 1 Failed; 2 Waiting",
        ];
        assert_eq!((&lines[..6], outcome), (&expected.map(str::to_owned)[..], Outcome::Unhealthy));
        assert_eq!(report(&jobs[..1]), ("1 of 1 jobs have nothing to roll out\n".to_owned(), Outcome::Done));
    }
}
