//! What a change of a job in a cluster does to its state, in the terms of the admin API.

use std::path::Path;

use tiderace_crds::admin::v1::{StateDiff, StateOutcome};
use tiderace_engine::connect::Secrets;
use tiderace_engine::error::Diagnostics;
use tiderace_engine::plan::{JobPlan, PlanVersion, PreviousJob, Verdict};
use tiderace_engine::runtime::graph::Role;
use tiderace_runner::order::changes::{ALL_OPERATORS, change, changes, outcome};

use super::planning::{self, Given};
use super::{checkpoints, plan_check};
use crate::job_file::JobFile;

/// The revision that wrote a job's state.
#[derive(Clone, Debug)]
pub struct Previous {
    pub file: JobFile,
    /// As its worker reported it. Workers that report none used version 1, and had no checkpoints by default.
    pub plan_version: Option<u32>,
}

impl Previous {
    /// Reads a mounted ConfigMap, which may be missing or empty.
    pub fn read(directory: &Path, plan_version: Option<u32>) -> Result<Option<Self>, Diagnostics> {
        let file = directory.join("job.yaml").exists().then(|| JobFile::read(directory)).transpose();
        Ok(file.map_err(|unusable| unusable.diagnostics)?.map(|file| Self { file, plan_version }))
    }

    /// With the secrets of `present`, and placeholders for the ones that the present job no longer mounts.
    pub fn given(&self, present: &Given) -> Given {
        let Given { connectors, secrets: present, .. } = present;
        let value = |name: &String| (name.clone(), present.value(name).unwrap_or(Secrets::UNKNOWN).to_owned());
        let values = self.file.secret_names.iter().map(value);
        let others = present.names().filter_map(|name| Some((name.to_owned(), present.value(name)?.to_owned())));
        Given::new(connectors.clone(), Secrets::new(values.chain(others).collect()))
    }
}

/// What `file` would do to the state of `previous`; `None` if that has no checkpoints. `plan` is that of `file`.
pub fn compare(file: &JobFile, given: &Given, plan: &JobPlan, previous: &Previous) -> Option<StateDiff> {
    let all_cores = |file: &JobFile| file.replicas * plan_check::planned_cores(file);
    let refused = |name: &str, reason: &str| {
        Some(StateDiff::new(StateOutcome::Refused, vec![change(name, Verdict::Refuse, reason, &given.secrets)]))
    };
    let old = &previous.file;
    let version = previous.plan_version.map_or(Some(PlanVersion::FIRST), PlanVersion::new);
    let Some(version) = version else { return refused(ALL_OPERATORS, "a newer version of Tiderace has planned the running job") };

    let planner = planning::planner(old, &previous.given(given), all_cores(old)).version(version);
    let old_plan = match planner.plan(&old.sql) {
        Ok(plan) => plan,
        Err(errors) => {
            return refused(ALL_OPERATORS, &format!("cannot plan the running job: {}", planning::first_error(errors).message));
        }
    };

    let old_directory =
        checkpoints::directory(&old_plan, old.replicas, old.has_checkpoint_volume() && previous.plan_version.is_some())?;
    let Some(directory) = checkpoints::directory(plan, file.replicas, file.has_checkpoint_volume()) else {
        return refused(ALL_OPERATORS, "the changed job has no checkpoints");
    };

    if !checkpoints::is_same_directory(&old_directory, &directory) {
        let (from, to) = (old_directory.display(), directory.display());
        return refused(ALL_OPERATORS, &format!("'checkpoint.directory' changes from {from} to {to}"));
    }

    let (from, to) = (all_cores(old), all_cores(file));
    if (from != to || from > 1 && old.max_parallelism != file.max_parallelism)
        && let Some((sink, option)) = sink_tied_to_cores(&old_plan, plan)
    {
        return refused(sink, &format!("it has {option}, so a rescale would put later changes of a row into another partition"));
    }

    match planning::planner(file, given, to).diff(&file.sql, &PreviousJob::new(planner, &old.sql)) {
        Ok(restore) => Some(StateDiff::new(outcome(&restore.verdicts), changes(&restore.verdicts, &given.secrets))),
        Err(errors) => refused(ALL_OPERATORS, &planning::first_error(errors).message),
    }
}

/// The result for a previous job whose manifest has these errors.
pub fn unreadable(errors: &Diagnostics) -> StateDiff {
    let reason = format!("cannot read the running job: {}", errors.0.first().map_or("", |error| error.message.as_str()));
    StateDiff::new(StateOutcome::Refused, vec![change(ALL_OPERATORS, Verdict::Refuse, &reason, &Secrets::default())])
}

/// A sink of both plans whose target depends on which core writes a key, and the option that makes it so.
fn sink_tied_to_cores<'a>(old: &JobPlan, new: &'a JobPlan) -> Option<(&'a str, String)> {
    let was_written = |target: Option<String>| {
        old.graph.nodes.iter().any(|node| matches!(&node.role, Role::Sink(spec) if spec.sink.planned().target() == target))
    };
    new.graph.nodes.iter().find_map(|node| {
        let Role::Sink(spec) = &node.role else { return None };
        let option = spec.sink.capabilities().places_by_core.filter(|_| was_written(spec.sink.planned().target()))?;
        Some((node.name.as_str(), option.to_string()))
    })
}
