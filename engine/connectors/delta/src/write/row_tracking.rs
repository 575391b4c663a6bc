//! Gives IDs to the rows of new files.

use arrow::datatypes::{DataType, Field};
use serde_json::json;
use tiderace_base::error::Result;

use crate::log::action::{Action, Domain, FileAction};
use crate::metadata::features::features_of;
use crate::metadata::{TableMetadata, properties};
use crate::state::State;

const DOMAIN: &str = "delta.rowTracking";
const HIGHEST_ID: &str = "rowIdHighWaterMark";
const COLUMN_PROPERTIES: [&str; 2] =
    ["delta.rowTracking.materializedRowIdColumnName", "delta.rowTracking.materializedRowCommitVersionColumnName"];

/// The hidden columns of copied rows, if the table promises stable IDs.
pub(crate) fn columns(metadata: &TableMetadata) -> Option<[Field; 2]> {
    let [id, version] =
        COLUMN_PROPERTIES.map(|key| metadata.properties().get(key).map(|name| Field::new(name, DataType::Int64, true)));
    properties::is_true(metadata.properties(), "delta.enableRowTracking").then_some([id?, version?])
}

/// Takes files with their numbers of rows. Returns the action that records the highest ID, if that has changed.
pub(super) fn assign<'a>(state: &State, files: impl Iterator<Item = (&'a mut FileAction, u64)>) -> Result<Option<Action>> {
    // The feature demands IDs even before the property enables it.
    if !features_of(state.metadata.config.protocol()).contains("rowTracking")
        || properties::is_true(state.metadata.properties(), "delta.rowTrackingSuspended")
    {
        return Ok(None);
    }

    let stored = state.domain(DOMAIN)?;
    let invalid = || state.log.corrupt("the highest row ID is invalid");
    let before = if stored.is_null() { -1 } else { stored[HIGHEST_ID].as_i64().ok_or_else(invalid)? };

    let mut highest = before;
    for (action, rows) in files {
        action.default_row_commit_version.get_or_insert((state.version + 1).cast_signed());
        if action.base_row_id.is_none() {
            action.base_row_id = highest.checked_add(1);
            highest = highest.checked_add_unsigned(rows).ok_or_else(invalid)?;
        }
    }

    let configuration = Some(json!({HIGHEST_ID: highest}).to_string());
    Ok((highest > before).then(|| Action::DomainMetadata(Domain { domain: DOMAIN.to_owned(), configuration, removed: false })))
}
