//! How long the tables that store the sink's rows remember the tokens of inserts.

use tiderace_base::error::{Code, Diagnostic};
use tiderace_http::client::Attempt;

use crate::client::Client;
use crate::sql;

pub(crate) struct Window {
    pub(crate) parts: u64,
    /// Only replicated tables have a time limit.
    pub(crate) seconds: Option<u64>,
    /// Whether an insert that has made no part has changed nothing. Views may also fill tables without parts.
    pub(crate) counts_all_parts: bool,
    tables: Vec<Stored>,
}

struct Stored {
    /// Selects its rows in `system.parts`.
    filter: String,
    is_replicated: bool,
}

impl Window {
    /// `words` are those of the engine's definition, which is of the MergeTree family.
    pub(crate) fn read(client: &Client, database: &str, table: &str, words: &[&str]) -> Attempt<Self> {
        let setting = |name: &str| {
            let own = words
                .windows(3)
                .find(|words| words[..2] == [name, "="])
                .and_then(|words| words[2].trim_matches([',', '\'']).parse().ok());
            own.map_or_else(|| client.number("any(value)", &format!("system.merge_tree_settings WHERE name = '{name}'")), Ok)
        };

        let is_replicated = sql::is_replicated(words[0]);
        let name = if is_replicated { "replicated_deduplication_window" } else { "non_replicated_deduplication_window" };
        let parts = setting(name)?;
        if parts == 0 {
            let table = format!("{}.{}", sql::name(database), sql::name(table));
            let hint = format!("run ALTER TABLE {table} MODIFY SETTING {name} = 10000");
            let message = format!(
                "ClickHouse table {table} gets the sink's rows but has no deduplication window, so a retry would repeat them"
            );
            return Err(Diagnostic::new(Code::DatabaseRefused, message).hint(hint).into());
        }

        Ok(Self {
            parts,
            seconds: is_replicated.then(|| setting("replicated_deduplication_window_seconds")).transpose()?,
            counts_all_parts: true,
            tables: vec![Stored { filter: sql::filter(database, "table", table), is_replicated }],
        })
    }

    /// For a table that stores nothing itself: the shortest of the windows of the tables that its views fill.
    pub(crate) fn of_views(windows: Vec<Self>) -> Option<Self> {
        Some(Self {
            parts: windows.iter().map(|window| window.parts).min()?,
            seconds: windows.iter().filter_map(|window| window.seconds).min(),
            counts_all_parts: false,
            tables: windows.into_iter().flat_map(|window| window.tables).collect(),
        })
    }

    /// Grows by at least one with each part that anybody inserts. Replicated tables number each partition's parts separately.
    pub(crate) fn inserted_parts(&self, client: &Client) -> Attempt<u64> {
        let of_table = |Stored { filter, is_replicated }: &Stored| {
            let partitions = format!("(SELECT max(max_block_number) AS n FROM system.parts {filter} GROUP BY partition_id)");
            client.number(if *is_replicated { "sum(n + 1)" } else { "max(n)" }, &partitions)
        };
        self.tables.iter().map(of_table).sum()
    }
}
