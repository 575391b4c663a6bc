//! `kubectl tiderace top`: the current resource usage and activity of jobs.

use std::io::Write;
use std::time::Duration;

use futures::StreamExt;
use kube::{Api, ResourceExt};
use tiderace_crds::v1alpha1::StreamingJob;

use super::cli::TopArgs;
use super::format::{bytes, short, table};
use super::status::{self, jobs, leader, pods, rate};
use super::{Outcome, Session, explain_error};

/// How many jobs are scraped concurrently.
const CONCURRENCY: usize = 16;

/// Runs the command.
pub(crate) async fn run(session: &Session, arguments: &TopArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    loop {
        let text = measure(session, arguments).await?;
        if arguments.watch {
            out.write_all(b"\x1b[2J\x1b[H")?;
        }
        out.write_all(text.as_bytes())?;
        out.flush()?;
        if !arguments.watch {
            return Ok(Outcome::Done);
        }
    }
}

async fn measure(session: &Session, arguments: &TopArgs) -> anyhow::Result<String> {
    let found = match &arguments.job {
        Some(name) => {
            let api: Api<StreamingJob> = Api::namespaced(session.client.clone(), &session.namespace);
            vec![api.get(name).await.map_err(|error| explain_error(error, &format!("the StreamingJob {name}")))?]
        }
        None => jobs(session, arguments.all_namespaces).await?,
    };

    let apart = Duration::from_secs(arguments.interval);
    let rows: Vec<Vec<Vec<String>>> = futures::stream::iter(found)
        .map(|job| async move { rows_of(session, &job, apart).await })
        .buffered(CONCURRENCY)
        .collect()
        .await;

    let head = ["WORKER", "ROWS IN/S", "ROWS OUT/S", "CORES", "STATE", "BUDGET", "LAG", "ROLE", "VNODES", "PARTITIONS"];
    let mut all = vec![head.map(str::to_owned).to_vec()];
    all.extend(rows.into_iter().flatten());
    if all.len() == 1 {
        return Ok("no workers found\n".to_owned());
    }

    if all.iter().any(|row| row.len() > head.len()) {
        all[0].push("STANDBYS".to_owned());
    }

    Ok(table(&all))
}

async fn rows_of(session: &Session, job: &StreamingJob, apart: Duration) -> Vec<Vec<String>> {
    let namespace = job.namespace().unwrap_or_default();
    let there = Session { namespace, ..session.clone() };
    let mut rows = Vec::new();
    let pods = status::measure(&there, pods(&there, &job.name_any()).await.unwrap_or_default(), apart).await;
    let leader = leader(&pods);
    for pod in &pods {
        let name = pod.pod.name_any();
        let Some((first, second, apart)) = &pod.pages else {
            rows.push(vec![name, "no response".to_owned()]);
            continue;
        };

        let rate = |metric| rate(first, second, metric, *apart);
        let count = |metric| pod.metric(metric).map_or_else(|| "-".to_owned(), |count| count.to_string());
        let role = match pod.metric("tiderace_raft_has_leader") {
            _ if leader.as_ref() == Some(&name) => "leader",
            Some(0.0) => "no leader",
            Some(_) => "follower",
            None => "-",
        };

        let amount = |metric| second.sum(metric).unwrap_or(0.0);
        let lag = second.max_with("tiderace_lag_seconds", "kind", "source");
        let standbys = status::standbys(job, &name);
        let moving = pod.metric("tiderace_moving_vnodes").filter(|vnodes| *vnodes > 0.0);
        let row = [
            name,
            short(rate("tiderace_rows_in_total")),
            short(rate("tiderace_rows_out_total")),
            format!("{:.2} of {:.0}", rate("tiderace_core_busy_seconds_total"), amount("tiderace_cores")),
            bytes(amount("tiderace_state_bytes")),
            bytes(amount("tiderace_state_budget_bytes")),
            lag.map_or_else(|| "-".to_owned(), |lag| format!("{lag:.1}s")),
            role.to_owned(),
            count("tiderace_worker_vnodes") + &moving.map(|vnodes| format!(" (the job moves {vnodes})")).unwrap_or_default(),
            count("tiderace_source_partitions"),
        ];
        rows.push(row.into_iter().chain(standbys).collect());
    }

    rows
}
