//! `history` and `rollback`. A rollback is an ordinary change of the manifest, back to the fields of an earlier revision.

use std::io::Write;

use anyhow::Context as _;
use serde_json::{Map, Value, json};
use tiderace_crds::v1alpha1::{HistoryEntry, StreamingJob, StreamingJobSpec, StreamingJobStatus};

use super::change::change;
use super::cli::{HistoryArgs, PlanningArgs, RollbackArgs};
use super::diff::{assess, read_revision, resolved, statements};
use super::format::{age, table};
use super::manifests::Texts;
use super::status::one_line;
use super::{Outcome, Session};
use crate::controller::revisions;
use crate::controller::rollout::without_defaults;

/// Lists the revisions that a job has run.
pub(crate) async fn list(session: &Session, arguments: &HistoryArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let status = session.job(&arguments.job).await?.status.unwrap_or_default();
    if status.history.is_empty() {
        writeln!(out, "{} has no history yet: it begins with the job's next start", arguments.job)?;
        return Ok(Outcome::Done);
    }

    let mut rows = vec![["REVISION", "AGE", "IMAGE", "WORKERS", "STATE", "STARTED FROM"].map(str::to_owned).to_vec()];
    let deployed = status.deployed.as_ref().and_then(|d| status.history.iter().rposition(|entry| entry.revision == d.revision));
    for (index, entry) in status.history.iter().enumerate() {
        let state = match (deployed == Some(index), entry.was_ready) {
            (true, _) => "deployed",
            (false, true) => "replaced",
            (false, false) => "never ready",
        };

        rows.push(vec![
            entry.revision.clone(),
            age(entry.at.as_ref(), (session.now)()),
            entry.image.clone(),
            format!("{}{}", entry.replicas, if entry.autoscaled { " (autoscaled)" } else { "" }),
            state.to_owned(),
            entry.resumed_from.as_deref().map_or_else(|| "-".to_owned(), one_line),
        ]);
    }

    out.write_all(table(&rows).as_bytes())?;
    Ok(Outcome::Done)
}

/// Returns a job to an earlier revision.
pub(crate) async fn roll_back(session: &Session, arguments: &RollbackArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let name = &arguments.change.job;
    let live = session.job(name).await?;
    let mut status = live.status.clone().unwrap_or_default();

    // A job that an earlier operator started has no history.
    if let Some(deployed) = status.deployed.clone().filter(|_| status.history.is_empty()) {
        let mut entry = HistoryEntry::default();
        entry.revision = deployed.revision;
        entry.image = deployed.image;
        entry.at = Some(deployed.at);
        entry.was_ready = deployed.was_ready;
        status.history.push(entry);
    }

    // The ConfigMap may be the very thing that is broken.
    let current_sql = statements(session, &live.spec, &Texts::new()).await.unwrap_or_default();
    let (job, current_sql) = resolved(session, &live, &status, &current_sql).await?;
    let current = revisions::revision(&job, &status, &current_sql);
    let entry = choose(&status, &current, arguments.to.as_deref())
        .with_context(|| format!("{name} has no such revision to return to: see `kubectl tiderace history {name}`"))?;
    writeln!(out, "{name}: returning to {}, which started {} ago", entry.revision, age(entry.at.as_ref(), (session.now)()))?;

    let (old, old_sql) = read_revision(session, &entry.revision).await?;
    let old = without_defaults(old, &live.spec, &status.defaults);
    let mut wanted = StreamingJob::new(name, with_workers_of(&live.spec, old));
    let maps = Vec::from_iter(wanted.spec.sql_config_maps().map(|at| at.name.as_str())).join(" or ");
    if !maps.is_empty() && statements(session, &wanted.spec, &Texts::new()).await.ok().as_ref() != Some(&old_sql) {
        writeln!(out, "note: the ConfigMap {maps} has changed since, so the old SQL goes into spec.sql.inline")?;
        if let Some(at) = wanted.spec.sql.config_map_key_ref.take() {
            // Applying a manifest doesn't remove a field that another client has set, and the API server refuses the two together.
            let back = json!({"spec": {"sql": {"inline": null, "configMapKeyRef": at}}});
            writeln!(
                out,
                "note: your manifest can't be applied until you have corrected the ConfigMap and run: kubectl -n {} patch sj {name} \
             --type merge -p '{back}'",
                session.namespace
            )?;
        }

        wanted.spec.sql.inline = Some(old_sql);
        wanted.spec.sql_include = Vec::new();
    }

    if wanted.spec.image.is_none() && status.deployed.as_ref().is_some_and(|deployed| deployed.image != entry.image) {
        writeln!(out, "note: spec.image is set to {}, which was the operator's default then", entry.image)?;
        wanted.spec.image = Some(entry.image.clone());
    }

    let planning = PlanningArgs { image: Some(entry.image.clone()), timeout: arguments.change.timeout };
    match assess(session, Some(&live), &wanted, &Texts::new(), &planning, out).await? {
        (Outcome::Done, _) => {}
        (Outcome::DropsState, revision) if arguments.allow_dropped_state => {
            wanted.spec.upgrade.get_or_insert_default().allow_dropped_state = Some(revision);
        }
        (outcome, _) => {
            let hint = if outcome == Outcome::DropsState { "; pass --allow-dropped-state to accept this" } else { "" };
            writeln!(out, "{name} was not changed{hint}")?;
            return Ok(outcome);
        }
    }

    let patch = json!({"spec": merge_patch(&json!(live.spec), &json!(wanted.spec))});
    if arguments.dry_run {
        let fields: Vec<&str> = patch["spec"].as_object().into_iter().flat_map(Map::keys).map(String::as_str).collect();
        writeln!(out, "dry run: {name} was not changed; a rollback would change these fields: {}", fields.join(", "))?;
        return Ok(Outcome::Done);
    }

    let generation = session.job(name).await?.metadata.generation;
    anyhow::ensure!(generation == live.metadata.generation, "{name} was changed in the meantime: run the command again");
    change(session, &arguments.change, patch, "rolled back", None, |_| true, out).await
}

/// The named revision, or else the last one that was ready and that the manifest doesn't ask for. After a change that never
/// started, that is the one which is still running.
fn choose<'a>(status: &'a StreamingJobStatus, current: &str, named: Option<&str>) -> Option<&'a HistoryEntry> {
    if let Some(named) = named {
        return status.history.iter().rfind(|entry| entry.revision == named);
    }
    // The sizes that the autoscaler has given one manifest count as one revision.
    let manifests = status.history.chunk_by(|_, next| next.autoscaled);
    let others = manifests.filter(|sizes| sizes.iter().all(|entry| entry.revision != current));
    others.flatten().rfind(|entry| entry.was_ready)
}

/// `live`, with the fields of a revision that can change.
fn with_workers_of(live: &StreamingJobSpec, old: StreamingJobSpec) -> StreamingJobSpec {
    let mut spec = live.clone();
    // A revision's template includes `serviceAccount.name`.
    if live.pod_template() != old.template {
        spec.template = old.template;
        if let Some(account) = &mut spec.service_account {
            account.name = None;
        }
    }

    spec.sql = old.sql;
    spec.image = old.image;
    spec.image_pull_secrets = old.image_pull_secrets;
    spec.config = old.config;
    spec.resources = old.resources;
    spec.seccomp = old.seccomp;

    if spec.autoscale.is_none() {
        spec.replicas = old.replicas;
    }

    spec.peer_port = old.peer_port;
    spec.sql_include = old.sql_include;
    spec
}

/// The JSON merge patch that turns `from` into `to`.
fn merge_patch(from: &Value, to: &Value) -> Value {
    let (Value::Object(from), Value::Object(to)) = (from, to) else { return to.clone() };
    let removed = from.keys().filter(|key| !to.contains_key(*key)).map(|key| (key.clone(), Value::Null));
    let changed = to.iter().filter(|(key, value)| from.get(*key) != Some(value));

    Value::Object(
        changed
            .map(|(key, value)| (key.clone(), merge_patch(from.get(key).unwrap_or(&Value::Null), value)))
            .chain(removed)
            .collect(),
    )
}
