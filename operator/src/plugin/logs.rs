//! `kubectl tiderace logs`: the logs of a job's workers, as text.

use std::io::Write;
use std::time::Duration;

use futures::{AsyncBufReadExt, StreamExt};
use k8s_openapi::api::core::v1::Pod;
use kube::api::LogParams;
use kube::{Api, ResourceExt};
use serde_json::{Map, Value};

use super::cli::LogsArgs;
use super::status::pods;
use super::{Outcome, Session, explain_error};
use crate::model::names::WORKER_CONTAINER;

/// How long `--follow` waits for a worker to start, and how often it polls.
const WORKER_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The job's workers. Right after `kubectl apply` none has started yet, so `--follow` waits for them.
async fn workers(session: &Session, arguments: &LogsArgs) -> anyhow::Result<Vec<Pod>> {
    let deadline = tokio::time::Instant::now() + WORKER_WAIT;
    loop {
        let pods = pods(session, &arguments.job).await?;
        if !arguments.follow || (!pods.is_empty() && pods.iter().all(has_begun)) || tokio::time::Instant::now() >= deadline {
            return Ok(pods);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn has_begun(pod: &Pod) -> bool {
    let states =
        pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten()).filter_map(|one| one.state.as_ref());
    states.into_iter().any(|state| state.running.is_some() || state.terminated.is_some())
}

/// Runs the command.
pub(crate) async fn run(session: &Session, arguments: &LogsArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let pods = workers(session, arguments).await?;
    anyhow::ensure!(
        !pods.is_empty(),
        "{} has no worker pods: run `kubectl tiderace status {}` for details",
        arguments.job,
        arguments.job
    );

    let api: Api<Pod> = Api::namespaced(session.client.clone(), &session.namespace);
    let parameters = LogParams {
        container: Some(WORKER_CONTAINER.to_owned()),
        follow: arguments.follow,
        previous: arguments.previous,
        tail_lines: Some(arguments.tail),
        ..LogParams::default()
    };

    let mut streams = Vec::new();
    let mut errors = Vec::new();
    for pod in &pods {
        let name = pod.name_any();
        match api.log_stream(&name, &parameters).await {
            Ok(stream) => streams.push(Box::pin(stream.lines()).map(move |line| (name.clone(), line))),
            Err(error) => errors.push(explain_error(error, &format!("the log of the pod {name}"))),
        }
    }

    // A pod that has not started, or has no previous process, must not hide the logs of the others.
    if streams.is_empty()
        && let Some(error) = errors.pop()
    {
        return Err(error);
    }

    for error in errors {
        writeln!(std::io::stderr(), "warning: {error:#}")?;
    }

    let mut lines = futures::stream::select_all(streams);
    while let Some((pod, line)) = lines.next().await {
        let line = line?;
        let text = match (arguments.raw, pods.len() > 1) {
            (true, false) => line,
            (true, true) => with_pod(&line, &pod),
            (false, false) => readable(&line),
            (false, true) => format!("{pod}  {}", readable(&line)),
        };
        writeln!(out, "{text}")?;
        if arguments.follow {
            out.flush()?;
        }
    }

    Ok(Outcome::Done)
}

/// Adds the pod's name to a line; as a field if the line is JSON, so that it stays JSON.
fn with_pod(line: &str, pod: &str) -> String {
    let Ok(mut event) = serde_json::from_str::<Map<String, Value>>(line) else { return format!("{pod}  {line}") };
    event.insert("pod".to_owned(), pod.into());
    Value::Object(event).to_string()
}

/// A line of the worker's JSON as text; any other line as it is.
pub(crate) fn readable(line: &str) -> String {
    let Ok(mut event) = serde_json::from_str::<Map<String, Value>>(line) else { return line.to_owned() };
    let mut take = |key: &str| event.remove(key).and_then(|value| value.as_str().map(str::to_owned));
    let (Some(time), Some(level)) = (take("timestamp"), take("level")) else { return line.to_owned() };

    let message = take("message").unwrap_or_default();
    let _source: Option<String> = take("target");
    let clock = time.split_once('T').map_or(time.as_str(), |(_, clock)| clock);
    let clock = clock.split_once('.').map_or(clock, |(seconds, _)| seconds);

    let rest: Vec<String> = event
        .iter()
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| match value {
            Value::String(text) => format!("{key}={text}"),
            other => format!("{key}={other}"),
        })
        .collect();
    format!("{clock} {level:<5} {message}{}{}", if rest.is_empty() { "" } else { "  " }, rest.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_becomes_text_and_anything_else_stays() {
        let line = r#"{"timestamp":"2026-11-21T19:08:32.360834Z","level":"INFO","message":"state","job":"orders","epoch":3,"target":"x"}"#;
        assert_eq!(readable(line), "19:08:32 INFO  state  epoch=3 job=orders");
        assert_eq!(readable("+I[1, a]"), "+I[1, a]");
        assert_eq!(readable(r#"{"a":1}"#), r#"{"a":1}"#);
    }
}
