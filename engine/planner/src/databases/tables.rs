//! The tables of a copied database as checkpoints store them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::exclusions::{ExcludedColumns, KnownColumns};
use super::statement::DatabaseCopy;
use crate::connect::TableChange;

/// How many dropped tables it remembers.
const GONE_MAX: usize = 10_000;

/// By [`DatabaseCopy::key`].
pub(crate) type CopiedDatabases = BTreeMap<String, CopiedDatabase>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CopiedDatabase {
    pub(super) tables: BTreeMap<String, CopiedTable>,
    /// What is not copied.
    pub warnings: Vec<String>,
    /// The tables that wait for a person, by their names in the job, with the reasons.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub paused: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct CopiedTable {
    /// Names and SQL types.
    pub columns: Vec<(String, String)>,
    /// Empty if it has none.
    pub key: Vec<String>,
    /// What names the table to its connector.
    pub options: Vec<(String, String)>,
    /// Where the database tells: the table's identity, and how many columns it has ever had.
    pub id: Option<String>,
    pub columns_ever: Option<String>,
    /// Where it doesn't: when the table was created or altered.
    pub defined: Option<String>,
    /// Dropped columns, which the target gets NULL for.
    pub cleared: Vec<(String, String)>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub excluded: ExcludedColumns,
    /// The names of all its columns in their order, if some are excluded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub all_columns: Vec<String>,
    /// See [`CopyOptions::defaults`](crate::connect::copy::CopyOptions::defaults).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub defaults: BTreeMap<String, String>,
    /// See [`CopyOptions::column_types`](crate::connect::copy::CopyOptions::column_types).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_types: BTreeMap<String, String>,
    /// The columns that only the target still has, in lower case. Older checkpoints don't know them.
    #[serde(default)]
    pub former_columns: Option<BTreeSet<String>>,
    /// A table of an older checkpoint keeps its state until its next load.
    #[serde(default)]
    pub is_stateless: bool,
    #[serde(default)]
    pub failed_loads: u32,
    pub stage: Stage,
    /// What the source has said of a paused table. No listing repeats it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_history: Option<History>,
    /// Why it is paused, if its target has refused it. It then has no sink either, as that might not even begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<String>,
    /// The last [refusal](crate::connect::TableRefusal::resumed) that a start has followed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_refusal: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    #[default]
    Copied,
    /// It waits for a person. Its sink stays, without input.
    Paused,
    /// It was dropped or excluded. Its sink stays, without input, to publish what it still has.
    Dropped,
    /// Only its name is kept, as the target still has its rows.
    Gone,
}

/// What has happened to a table since the checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct History {
    pub change: TableChange,
    /// The table exists, but the listing lacks it.
    pub is_hidden: bool,
}

impl Stage {
    pub(super) fn is_included(self) -> bool {
        matches!(self, Self::Copied | Self::Paused)
    }
}

impl CopiedTable {
    pub(super) fn known_columns(&self) -> KnownColumns<'_> {
        KnownColumns {
            copied: Some(self.columns.iter().map(|(name, _)| name.as_str()).collect()),
            excluded: self.excluded.clone(),
        }
    }

    /// Its name in patterns, given that in the target.
    pub(super) fn full_name(&self, name: &str) -> String {
        let own = self.options.iter().find(|(key, _)| key == "table-name").map_or(name, |(_, own)| own);
        let schema = name.strip_suffix(own).and_then(|rest| rest.strip_suffix('_'));
        schema.map_or_else(|| name.to_owned(), |schema| format!("{schema}.{own}"))
    }
}

impl CopiedDatabase {
    /// `names` are the options that name a table.
    pub(super) fn placeholder(names: &[&str]) -> Self {
        const NAME: &str = "each_table";
        let columns = vec![("key".to_owned(), "BIGINT".to_owned())];
        let key = vec!["key".to_owned()];
        let options = names.iter().map(|key| ((*key).to_owned(), NAME.to_owned())).collect();
        let table = CopiedTable { columns, key, options, ..CopiedTable::default() };
        Self { tables: [(NAME.to_owned(), table)].into(), ..Self::default() }
    }

    /// `table` has its name in the job.
    pub(super) fn note_paused(&mut self, table: String, verb: &str, why: &str) {
        let text = format!("table `{table}` {verb}: {why}");
        self.warnings.push(text.clone());
        self.paused.insert(table, text);
    }

    /// The names in the job of the sources and sinks of the tables that wait for a person.
    pub(crate) fn paused_names(&self, copy: &DatabaseCopy) -> impl Iterator<Item = [String; 2]> {
        let paused = self.tables.iter().filter(|(_, table)| table.stage == Stage::Paused);
        paused.map(|(name, _)| [copy.source.of(name), copy.target.of(name)])
    }

    /// Removes the sinks of dropped tables, unless they `have_output` that is not published yet.
    pub(crate) fn forget_dropped(&mut self, copy: &DatabaseCopy, have_output: impl Fn(&str) -> bool) {
        let mut count = 0;
        self.tables.retain(|name, table| {
            if table.stage == Stage::Dropped && !have_output(&copy.target.of(name)) {
                *table = CopiedTable { stage: Stage::Gone, last_refusal: table.last_refusal, ..CopiedTable::default() };
            }
            count += usize::from(table.stage == Stage::Gone);
            table.stage != Stage::Gone || count <= GONE_MAX
        });
    }
}
