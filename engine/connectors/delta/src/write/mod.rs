//! Changes a table.

pub(crate) mod checkpoint;
pub(crate) mod commit;
pub(crate) mod definition;
mod expiry;
pub(crate) mod row_tracking;

use serde_json::Value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_lake::table::Outcome;

use crate::log::action::Action;
use crate::log::{Log, now_ms};
use crate::metadata::{TableMetadata, features, properties};
use crate::state::State;

pub(crate) fn check_features(log: &Log, metadata: &TableMetadata, deletes_rows: bool) -> Result<()> {
    features::unsupported(&metadata.config, &metadata.layout.schema, deletes_rows).map_or(Ok(()), |what| Err(refusal(log, &what)))
}

/// Clustering columns need statistics, which the sink has only for top-level columns.
pub(crate) fn check_clustering(state: &State) -> Result<()> {
    if features::features_of(state.metadata.config.protocol()).contains("clustering")
        && let Some(paths) = state.domain("delta.clustering")?["clusteringColumns"].as_array()
        && paths.iter().any(|path| path.get(1).is_some())
    {
        return Err(refusal(&state.log, "clustering by a nested field"));
    }
    Ok(())
}

fn refusal(log: &Log, what: &str) -> Diagnostic {
    Diagnostic::new(Code::TableUnsupported, format!("cannot write {log}: the sink does not support {what}"))
        .hint("write to a table without it")
}

/// Writes the version after `state`, if that is still the newest.
fn publish_next(state: &State, mut info: Value, actions: &[Action]) -> Result<Outcome> {
    info["readVersion"] = state.version.into();
    if properties::is_true(state.metadata.properties(), properties::IN_COMMIT_TIMESTAMPS) {
        let previous = state.log.read_commit(state.version)?.and_then(|actions| actions.in_commit_timestamp);
        info["inCommitTimestamp"] = now_ms().max(previous.unwrap_or(0).saturating_add(1)).into();
    }

    if !state.is_in_log()? {
        return Ok(Outcome::Unconfirmed);
    }

    state.log.publish(state.version + 1, info, actions)
}
