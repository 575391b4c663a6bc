//! The settings `resync` and `resync.<table>`. Each value that a checkpoint hasn't seen asks for one resynchronization.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::assignments::Assignments;

pub(crate) const SETTING: &str = "resync";

/// A request to resynchronize a table. A job follows each request once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ResyncRequest {
    /// A source to read again, or a sink to write again. `None`: all sources that begin with a snapshot.
    pub table: Option<String>,
    /// Tells it from other requests for that table.
    pub id: String,
}

impl ResyncRequest {
    /// With these fields.
    #[must_use]
    pub fn new(table: Option<&str>, id: &str) -> Self {
        Self { table: table.map(str::to_owned), id: id.to_owned() }
    }

    /// The request of a setting, if it is one of these.
    pub(crate) fn of_setting(key: &str, value: &str) -> Option<Self> {
        let (name, table) = key.split_once('.').map_or((key, None), |(name, table)| (name, Some(table)));
        name.eq_ignore_ascii_case(SETTING).then(|| Self::new(table, value))
    }
}

/// The requests of a job's configuration and of its `SET` statements.
pub(crate) fn requests<'a>(
    config: impl IntoIterator<Item = (&'a String, &'a String)>,
    assignments: &'a Assignments,
) -> BTreeSet<ResyncRequest> {
    let settings = config.into_iter().chain(assignments.iter().map(|set| (&set.key, &set.value)));
    settings.filter_map(|(key, value)| ResyncRequest::of_setting(key, value)).collect()
}
