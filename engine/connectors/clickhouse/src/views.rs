//! Materialized views of the target. They also get an insert that the target drops as a repeat.

use std::collections::HashSet;

use serde::Deserialize;
use tiderace_http::client::Attempt;

use crate::client::Client;
use crate::column::{Column, partition_inputs};
use crate::sql;
use crate::window::Window;

/// The engines outside the MergeTree family in which a repeated row changes nothing.
const IDEMPOTENT_ENGINES: [&str; 4] = ["Null", "Set", "EmbeddedRocksDB", "KeeperMap"];

#[derive(Deserialize)]
struct Relation {
    uuid: String,
    engine: String,
    engine_full: String,
    create_table_query: String,
    as_select: String,
    views: Vec<(String, String)>,
}

/// A table or view that gets the sink's rows.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Receiver {
    database: String,
    name: String,
    /// The columns that it gets.
    written: Vec<String>,
    /// The names of the values that may differ in a retry.
    varying: Vec<String>,
}

/// The tables that get the sink's rows, and that the user may see.
#[derive(Default)]
pub(crate) struct Receivers {
    /// Of those in the MergeTree family.
    pub(crate) windows: Vec<Window>,
    /// A clause for each that can't recognize a repeated insert.
    pub(crate) hazards: Vec<String>,
}

/// Fails if one of the tables has no deduplication window.
pub(crate) fn check(client: &Client) -> Attempt<Receivers> {
    let settings = &client.settings;
    let written = settings.schema.fields().iter().map(|field| field.name().clone()).collect();
    let mut pending =
        vec![Receiver { database: settings.database.clone(), name: settings.table.clone(), written, varying: Vec::new() }];
    let mut seen = HashSet::new();
    let mut found = Receivers::default();

    while let Some(receiver) = pending.pop() {
        let Some(relation) = receiver.describe(client)? else { continue };
        let columns = Column::of_table(client, &receiver.database, &receiver.name)?;
        let mut varying = receiver.varying.clone();
        let mut next = relation.views.clone();
        if relation.engine == "MaterializedView" {
            add_varying_aliases(&relation.as_select, &mut varying);
            let inner = || (receiver.database.clone(), format!(".inner_id.{}", relation.uuid));
            next.push(target(&relation.create_table_query).unwrap_or_else(inner));
        } else {
            receiver.check(client, &relation, &columns, &mut found)?;
            varying.extend(columns.iter().filter(|column| receiver.varies(column)).map(|column| column.name.clone()));
        }

        // Views may form a cycle, in which the names must stop growing.
        varying.sort();
        varying.dedup();
        let written = Vec::from_iter(columns.into_iter().map(|column| column.name));
        for (database, name) in next {
            let next = Receiver { database, name, written: written.clone(), varying: varying.clone() };
            if seen.insert(next.clone()) {
                pending.push(next);
            }
        }
    }

    Ok(found)
}

impl Receiver {
    fn describe(&self, client: &Client) -> Attempt<Option<Relation>> {
        let mut found = client.query(format!(
            "SELECT uuid, engine, engine_full, create_table_query, as_select, \
             arrayZip(dependencies_database, dependencies_table) AS views FROM system.tables WHERE database = {} AND name = {}",
            sql::text(&self.database),
            sql::text(&self.name)
        ))?;
        Ok(found.pop())
    }

    fn check(&self, client: &Client, table: &Relation, columns: &[Column], found: &mut Receivers) -> Attempt<()> {
        let name = format!("{}.{}", sql::name(&self.database), sql::name(&self.name));
        let engine = table.engine.as_str();
        let why = if engine.ends_with("MergeTree") {
            found.windows.push(Window::read(client, &self.database, &self.name, &sql::split(&table.engine_full, ' '))?);
            let inputs = partition_inputs(columns, &|column| self.written.contains(&column.name));
            let varying = inputs.into_iter().find(|column| self.varies(column));
            varying.map(|column| format!("is partitioned by '{}', whose value may differ each time", column.name))
        } else {
            (!IDEMPOTENT_ENGINES.contains(&engine)).then(|| format!("has the engine {engine}, which has no deduplication"))
        };
        found.hazards.extend(why.map(|why| format!("a materialized view fills ClickHouse table {name}, which {why}")));
        Ok(())
    }

    fn varies(&self, column: &Column) -> bool {
        if self.written.contains(&column.name) {
            self.varying.contains(&column.name)
        } else {
            sql::varies(&column.default_expression)
        }
    }
}

/// Adds the aliases of a query's expressions that call a varying function, or read one of `varying`.
fn add_varying_aliases(query: &str, varying: &mut Vec<String>) {
    for item in sql::split(query, ',') {
        let words = sql::split(item, ' ');
        for word in &words {
            if let Some(subquery) = word.strip_prefix('(').and_then(|rest| rest.strip_suffix(')')) {
                add_varying_aliases(subquery, varying);
            }
        }

        for (at, pair) in words.windows(2).enumerate().filter(|(_, pair)| pair[0] == "AS") {
            let expression = words[..at].join(" ");
            if sql::varies(&expression) || varying.iter().any(|name| sql::mentions(&expression, name)) {
                varying.push(sql::unquoted(pair[1]));
            }
        }
    }
}

/// The table in `CREATE MATERIALIZED VIEW name TO database.table`.
fn target(statement: &str) -> Option<(String, String)> {
    let [_, _, _, _, "TO", target, ..] = sql::split(statement, ' ')[..] else { return None };
    let [database, table] = sql::split(target, '.')[..] else { return None };
    Some((sql::unquoted(database), sql::unquoted(table)))
}
