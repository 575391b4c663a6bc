//! What a checkpoint stores about its job: enough to plan it again, and to check that this gives the same state.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::outline::Outline;
use super::redact::{Redacted, redact};
use crate::connect::Secrets;
use crate::databases::tables::CopiedDatabases;
use crate::error::{Code, Diagnostic, Diagnostics, Result};
use crate::job::JobPlan;
use crate::job::planner::{Inherited, KeptChoices, Planner};
use crate::settings::edition::Edition;
use crate::settings::resync::ResyncRequest;
use crate::settings::roles::is_secret;
use crate::settings::version::PlanVersion;
use crate::stream::aggregate::group::split_distincts;
use crate::stream::io::prefilter::Prefilter;
use crate::stream::join::order::{JoinStep, Strategies};
use crate::stream::phrase::digest;
use crate::user_functions::modules::Modules;

/// Raised when older builds would misread a record. They ignore new fields.
const FORMAT: u32 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct JobRecord {
    format: u32,
    sql: String,
    secrets: BTreeSet<String>,
    /// The variables whose values are not stored.
    withheld_variables: BTreeSet<String>,
    settings: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Modules::is_empty")]
    pub modules: Modules,
    /// Whether an earlier run could skip changing rows for which a module failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_have_skipped: bool,
    /// The digests of the targets that the job has updated and no longer writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_targets: Vec<String>,
    /// The requests that the job had at its start, all of which it has begun to follow.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub resynced: BTreeSet<ResyncRequest>,
    /// The tables that it copies with `CREATE DATABASE … AS DATABASE`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub databases: CopiedDatabases,
    edition: u32,
    plan_version: u32,
    pub cores: usize,
    collects_results: bool,
    /// For each grouping with DISTINCT, by its position among the groupings: whether it has two phases.
    split_distincts: BTreeMap<usize, bool>,
    /// For each join whose keys have another order than in the SQL, by its position among the joins: that order.
    #[serde(default)]
    join_keys: BTreeMap<usize, Vec<usize>>,
    /// The order of each region of three or more joined inputs, by its position among the regions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    join_orders: BTreeMap<usize, Vec<JoinStep>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    join_strategies: Strategies,
    /// Which rows of a changelog are stored, by table.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    prefilters: BTreeMap<String, Prefilter>,
    #[serde(default, skip_serializing_if = "KeptChoices::is_empty")]
    kept_choices: KeptChoices,
    /// The columns of sink nodes that may be NULL although no live row has NULL there.
    padded_columns: BTreeMap<usize, BTreeSet<usize>>,
    /// The number of nodes of the plan.
    nodes: usize,
    operators: Vec<OperatorRecord>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct OperatorRecord {
    node: usize,
    id: String,
    /// The digest of its descriptor. The text may have the value of a withheld variable.
    descriptor: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    incomplete_since_us: Option<i64>,
}

fn newer(what: String) -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, format!("the checkpoint has {what}, which this version of Tiderace does not know"))
        .hint("resume with the version of Tiderace that wrote it, or a later one")
}

impl JobRecord {
    /// The record of a job that `planner` has planned from `sql`.
    pub(super) fn new(planner: &Planner, sql: &str, outline: &Outline<'_>) -> Self {
        let Redacted { sql, secrets, variables } = redact(sql, &planner.variables);
        let job = outline.job;
        let is_stored = |(key, value): &(&String, &String)| !is_secret(key, value) && !key.to_lowercase().ends_with(".directory");

        let operators = outline.entries().filter(|entry| !entry.is_repeated).map(|entry| OperatorRecord {
            node: entry.node,
            id: entry.id.clone(),
            descriptor: digest(&entry.text),
            incomplete_since_us: job.incomplete.get(&entry.node).copied(),
        });

        Self {
            format: FORMAT,
            sql,
            secrets,
            withheld_variables: variables,
            settings: planner.config.iter().filter(is_stored).map(|(key, value)| (key.clone(), value.clone())).collect(),
            modules: job.modules.clone(),
            may_have_skipped: false,
            former_targets: Vec::new(),
            resynced: BTreeSet::new(),
            databases: planner.databases.clone(),
            edition: match job.edition() {
                Edition::First => 1,
                Edition::Second => 2,
            },
            plan_version: job.version().number(),
            cores: planner.cores.max(1),
            collects_results: planner.collect_results,
            split_distincts: split_distincts(&job.stream),
            join_keys: job.join_keys.clone(),
            join_orders: job
                .join_orders
                .iter()
                .map(|order| order.steps.clone())
                .enumerate()
                .filter(|(_, steps)| steps.len() > 1)
                .collect(),
            join_strategies: job.join_orders.iter().map(|order| order.paths.clone()).enumerate().collect(),
            prefilters: job.prefilters.clone(),
            kept_choices: job.kept_choices().clone(),
            padded_columns: job.padded_columns.clone(),
            nodes: job.stream.nodes.len(),
            operators: operators.collect(),
        }
    }

    pub(super) fn encode(&self) -> Result<String> {
        serde_json::to_string(self).map_err(Diagnostic::internal)
    }

    pub(super) fn decode(json: &str) -> Result<Self> {
        #[derive(Deserialize)]
        struct Format {
            format: u32,
        }

        let damaged = |error: serde_json::Error| {
            Diagnostic::new(Code::CheckpointDamaged, format!("cannot read the checkpoint's record of its job: {error}"))
        };
        let Format { format } = serde_json::from_str(json).map_err(damaged)?;
        if format > FORMAT {
            return Err(newer(format!("a job record of format {format}")));
        }

        serde_json::from_str(json).map_err(damaged)
    }

    pub(super) fn rules(&self) -> Result<(Edition, PlanVersion)> {
        let edition = match self.edition {
            1 => Edition::First,
            2 => Edition::Second,
            other => return Err(newer(format!("edition {other}"))),
        };
        Ok((edition, PlanVersion::new(self.plan_version).ok_or_else(|| newer(format!("plan version {}", self.plan_version)))?))
    }

    pub(super) fn ids(&self) -> BTreeMap<usize, String> {
        self.operators.iter().map(|one| (one.node, one.id.clone())).collect()
    }

    pub(super) fn incomplete(&self) -> BTreeMap<usize, i64> {
        self.operators.iter().filter_map(|one| Some((one.node, one.incomplete_since_us?))).collect()
    }

    pub(super) fn inherited(&self) -> Inherited {
        Inherited {
            split_distincts: self.split_distincts.clone(),
            join_keys: self.join_keys.clone(),
            join_orders: self.join_orders.clone(),
            join_strategies: self.join_strategies.clone(),
            table_rows: BTreeMap::new(),
            prefilters: self.prefilters.clone(),
            padded_columns: self.padded_columns.clone(),
            kept: self.kept_choices.clone(),
        }
    }

    /// Whether `job` has the recorded descriptors, at the recorded nodes.
    pub(super) fn describes(&self, job: &JobPlan) -> bool {
        let outline = Outline::with_ids(job, &self.ids());
        let planned = outline.entries().filter(|entry| !entry.is_repeated).map(|entry| (entry.node, digest(&entry.text)));
        job.stream.nodes.len() == self.nodes
            && split_distincts(&job.stream) == self.split_distincts
            && planned.eq(self.operators.iter().map(|one| (one.node, one.descriptor.clone())))
    }

    /// Plans the stored job again, with the connectors of `present`, and its secrets where it has them.
    pub(super) fn plan(&self, present: &Planner) -> Result<JobPlan, Diagnostics> {
        let (edition, version) = self.rules()?;
        // The other references came with the values of variables, and stand for themselves.
        let references = self.sql.split("${").skip(1).filter_map(|rest| rest.split_once('}')).map(|(name, _)| name);
        let variable = |name: &str| {
            let value = present.variables.get(name).filter(|_| self.withheld_variables.contains(name));
            (name.to_owned(), value.cloned().unwrap_or_else(|| format!("${{{name}}}")))
        };

        let secret = |name: &String| (name.clone(), present.secrets.value(name).unwrap_or(Secrets::UNKNOWN).to_owned());
        let mut planner = present
            .clone()
            .variables(references.map(variable).collect())
            .secrets(Secrets::new(self.secrets.iter().map(secret).collect()))
            .config(self.settings.clone())
            .cores(self.cores)
            .collect_results(self.collects_results)
            .edition(edition)
            .version(version);
        planner.inherited = self.inherited();
        planner.functions.modules = self.modules.clone();
        planner.databases = self.databases.clone();

        let mut job = planner.plan(&self.sql)?;
        job.incomplete = self.incomplete();
        if !self.describes(&job) {
            let message = "it now gives other operators than those that wrote the checkpoint";
            return Err(Diagnostic::new(Code::CheckpointMismatch, message).into());
        }

        Ok(job)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const SQL: &str = "CREATE TABLE t (k INT, v INT) WITH ('connector' = 'filesystem', 'path' = '${path}', 'format' = 'csv');
        SELECT k % 2, count(DISTINCT v), max('${token}' || CAST(v AS STRING)) FROM t GROUP BY k % 2";

    fn record(planner: &Planner) -> String {
        JobRecord::new(planner, SQL, &Outline::with_ids(&planner.plan(SQL).unwrap(), &BTreeMap::new())).encode().unwrap()
    }

    #[test]
    fn a_record_is_planned_again_and_checked() {
        let planner =
            Planner::new().cores(2).variable("path", "in${x}").variable("token", "hunter2").variable("unused", "hunter3");
        let json = record(&planner);
        assert!(!json.contains("hunter"), "{json}");
        let stored = JobRecord::decode(&json).unwrap();
        let again = stored.plan(&Planner::new().variable("token", "hunter2")).unwrap();
        assert!(again.has_same_operators(&planner.plan(SQL).unwrap()));
        assert!(stored.plan(&Planner::new().variable("token", "other")).is_err());
    }

    #[test]
    fn a_newer_record_is_not_taken_for_damage() {
        assert_eq!(JobRecord::decode(r#"{"format": 2, "sql": []}"#).unwrap_err().code, Code::CheckpointMismatch);
        assert_eq!(JobRecord::decode(r#"{"format": 1, "sql": []}"#).unwrap_err().code, Code::CheckpointDamaged);
    }
}
