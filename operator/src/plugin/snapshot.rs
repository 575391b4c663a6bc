//! `snapshot create` and `snapshot list`.

use std::io::Write;
use std::time::Duration;

use kube::api::{ListParams, PostParams};
use kube::{Api, ResourceExt};
use tiderace_crds::v1alpha1::{DeletionPolicy, SnapshotPhase, StreamingSnapshot, StreamingSnapshotSpec};

use super::change::POLL_INTERVAL;
use super::cli::{SnapshotArgs, SnapshotListArgs};
use super::format::{age, bytes, table};
use super::status::one_line;
use super::{Outcome, Session, explain_error};
use crate::controller::snapshots::{Trigger, message_of, phase_of, trigger_of};

/// Takes a snapshot.
pub(crate) async fn create(session: &Session, arguments: &SnapshotArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let job = session.job(&arguments.change.job).await?.name_any();
    let name = arguments.name.clone().unwrap_or_else(|| format!("{job}-{}", (session.now)().strftime("%Y%m%d-%H%M%S")));
    let mut spec = StreamingSnapshotSpec::new(&job);
    spec.uri = arguments.uri.clone();
    spec.storage_class_name = arguments.storage_class.clone();
    spec.deletion_policy = arguments.retain.then_some(DeletionPolicy::Retain);

    let api = Api::<StreamingSnapshot>::namespaced(session.client.clone(), &session.namespace);
    let what = format!("the StreamingSnapshot {}/{name}", session.namespace);
    let parameters = PostParams { field_manager: Some("kubectl-tiderace".to_owned()), ..PostParams::default() };
    api.create(&parameters, &StreamingSnapshot::new(&name, spec)).await.map_err(|error| explain_error(error, &what))?;
    if arguments.change.no_wait {
        writeln!(out, "{name}: requested; run `kubectl tiderace snapshot list {job}` to see the progress")?;
        return Ok(Outcome::Done);
    }

    let deadline = tokio::time::Instant::now() + Duration::from_secs(arguments.change.timeout);
    let mut printed = String::new();
    loop {
        let snapshot = api.get(&name).await.map_err(|error| explain_error(error, &what))?;
        let phase = phase_of(&snapshot);
        let line = format!("{name}: {:?}: {}", phase_of(&snapshot), message_of(&snapshot));
        if line != printed {
            writeln!(out, "{line}")?;
            printed = line;
        }

        match phase {
            SnapshotPhase::Complete => return Ok(Outcome::Done),
            SnapshotPhase::Failed => return Ok(Outcome::Unhealthy),
            _ if tokio::time::Instant::now() >= deadline => {
                writeln!(out, "{name}: not complete after {} s; the operator goes on with it", arguments.change.timeout)?;
                return Ok(Outcome::Unhealthy);
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Lists snapshots.
pub(crate) async fn list(session: &Session, arguments: &SnapshotListArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let api = Api::<StreamingSnapshot>::namespaced(session.client.clone(), &session.namespace);
    let mut snapshots = api.list(&ListParams::default()).await.map_err(|error| explain_error(error, "StreamingSnapshots"))?.items;
    snapshots.retain(|snapshot| arguments.job.as_ref().is_none_or(|job| *job == snapshot.spec.job_ref.name));
    if snapshots.is_empty() {
        writeln!(out, "no StreamingSnapshots found in the namespace {}", session.namespace)?;
        return Ok(Outcome::Done);
    }

    snapshots.sort_by_key(|snapshot| (snapshot.creation_timestamp().map(|at| at.0), snapshot.name_any()));
    let mut rows =
        vec![["SNAPSHOT", "JOB", "TRIGGER", "PHASE", "AGE", "SIZE", "REVISION", "DETAILS"].map(str::to_owned).to_vec()];
    for snapshot in &snapshots {
        let status = snapshot.status.clone().unwrap_or_default();
        let is_deleting = snapshot.metadata.deletion_timestamp.is_some();
        rows.push(vec![
            snapshot.name_any(),
            snapshot.spec.job_ref.name.clone(),
            trigger_of(snapshot).map_or("Manual", Trigger::word).to_owned(),
            if is_deleting { "Deleting".to_owned() } else { format!("{:?}", phase_of(snapshot)) },
            age(snapshot.creation_timestamp().as_ref(), (session.now)()),
            status.bytes.map_or_else(|| "-".to_owned(), |size| bytes(size as f64)),
            status.source.map_or_else(|| "-".to_owned(), |source| source.revision),
            one_line(message_of(snapshot)),
        ]);
    }

    out.write_all(table(&rows).as_bytes())?;
    Ok(Outcome::Done)
}
