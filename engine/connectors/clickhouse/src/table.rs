//! The target table as the server describes it, checked against the sink.

use std::collections::BTreeSet;

use arrow::array::Array;
use arrow::datatypes::{DataType, FieldRef, Schema};
use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::format::columns::sql_type;
use tiderace_http::client::Attempt;

use crate::client::Client;
use crate::column::{Column, partition_inputs};
use crate::options::Settings;
use crate::types::Domain;
use crate::window::Window;
use crate::{sql, views};

#[derive(Deserialize)]
struct Description {
    uuid: String,
    engine_full: String,
    sorting_key: String,
    total_rows: Option<u64>,
    zone: String,
    now_ns: u64,
    needs_deduplicate_insert: u8,
}

pub(crate) struct Table {
    pub(crate) id: String,
    /// The server's time when it described the table.
    pub(crate) now_ns: u64,
    /// It has no rows, and none can have expired.
    pub(crate) is_empty: bool,
    pub(crate) mode: Mode,
    pub(crate) is_replicated: bool,
    /// The server has the setting `deduplicate_insert`, which supersedes `insert_deduplicate`, and the profile doesn't fix it to a
    /// value that works. Older servers refuse its name.
    pub(crate) needs_deduplicate_insert: bool,
    pub(crate) columns: Columns,
}

/// What a table can store.
#[derive(Serialize, Deserialize)]
pub(crate) struct Columns {
    all: Vec<Column>,
    /// The server's time zone.
    zone: String,
}

pub(crate) enum Mode {
    Append(Window),
    /// The arguments of `ReplacingMergeTree`.
    Upsert {
        version: String,
        deleted: String,
    },
}

impl Mode {
    fn is_replicated(&self, engine: &str) -> bool {
        match self {
            Self::Append(window) => window.seconds.is_some(),
            Self::Upsert { .. } => sql::is_replicated(engine),
        }
    }
}

/// A column of the sink, with what the table's column can store.
pub(crate) struct Binding {
    pub(crate) domain: Domain,
    pub(crate) is_key: bool,
    /// The start of the message for a value outside the domain.
    flaw: String,
}

impl Binding {
    /// Why the value in this row is outside the domain.
    pub(crate) fn flaw(&self, column: &dyn Array, row: usize) -> String {
        format!("{}: {}", self.flaw, self.domain.broken_rule(column, row))
    }
}

impl Table {
    pub(crate) fn describe(client: &Client) -> Attempt<Self> {
        let settings = &*client.settings;
        let found = client.query::<Description>(format!(
            "SELECT uuid, engine_full, sorting_key, total_rows, timezone() AS zone, toUnixTimestamp64Nano(now64(9)) AS now_ns, \
             (SELECT count() FROM system.settings WHERE name = 'deduplicate_insert' AND (value = 'disable' OR readonly = 0)) \
             AS needs_deduplicate_insert FROM system.tables {}",
            sql::filter(&settings.database, "name", &settings.table)
        ))?;

        let missing = || unfit(settings, "does not exist", "create it, or grant the user INSERT and SELECT on it");
        let found = found.into_iter().next().ok_or_else(missing)?;
        let columns = Column::of_table(client, &settings.database, &settings.table)?;
        let words = sql::split(&found.engine_full, ' ');
        let (engine, arguments) = sql::call(words.first().unwrap_or(&"View"));
        let feeds_views = sql::unquoted(engine) == "Null" && settings.key.is_empty();
        if !engine.ends_with("MergeTree") && !feeds_views {
            let why = format!("has the engine {engine}, which cannot recognize a repeated insert");
            return Err(unfit(
                settings,
                &why,
                "write to a table of the MergeTree family; for a Distributed table, to one shard's",
            )
            .into());
        }

        let mode = if feeds_views {
            let nowhere =
                || unfit(settings, "has the engine Null, and fills no MergeTree table", "create its materialized views first");
            Mode::Append(Window::of_views(views::check(client)?.windows).ok_or_else(nowhere)?)
        } else if settings.key.is_empty() {
            check_partitions(settings, &columns)?;
            Mode::Append(Window::read(client, &settings.database, &settings.table, &words)?)
        } else {
            let [version, deleted] = upsert_columns(settings, engine, &arguments, &columns)?;
            check_key(settings, &found.sorting_key, &columns)?;
            check_ttl(settings, &words, &columns, &deleted)?;
            Mode::Upsert { version, deleted }
        };

        let may_expire = words.iter().any(|word| *word == "TTL" || word.contains("replacing_merge_with_cleanup"));
        Ok(Self {
            id: found.uuid,
            now_ns: found.now_ns,
            is_empty: found.total_rows == Some(0) && !may_expire,
            is_replicated: mode.is_replicated(engine),
            mode,
            needs_deduplicate_insert: found.needs_deduplicate_insert != 0,
            columns: Columns { all: columns, zone: found.zone },
        })
    }

    /// `None` for upserts.
    pub(crate) fn window(&self) -> Option<&Window> {
        match &self.mode {
            Mode::Append(window) => Some(window),
            Mode::Upsert { .. } => None,
        }
    }
}

impl Columns {
    /// Fails unless the table has these columns, with types that fit.
    pub(crate) fn bind(&self, settings: &Settings, schema: &Schema) -> Result<Vec<Binding>> {
        let bind = |field: &FieldRef| {
            let name = field.name();
            let Some(Column { r#type, default_kind, .. }) = self.all.iter().find(|column| column.name == *name) else {
                return Err(unfit(settings, &format!("has no column '{name}'"), "add it, or correct the name; case matters"));
            };
            if ["MATERIALIZED", "ALIAS"].contains(&default_kind.as_str()) {
                return Err(unfit(settings, &format!("computes its column '{name}'"), "remove the column from the sink"));
            }

            let domain = Domain::new(field.data_type(), r#type, &self.zone).ok_or_else(|| {
                let hint = match field.data_type() {
                    DataType::Timestamp(_, None) => {
                        "use DateTime64(6, 'UTC'); for another time zone, declare the column as TIMESTAMP_LTZ"
                    }
                    _ => "change one of the types; docs/guide/clickhouse.md lists those that fit",
                };

                unfit(
                    settings,
                    &format!("has the type {type} for column '{name}', which cannot store {} unchanged", sql_type(field)),
                    hint,
                )
            })?;

            Ok(Binding {
                domain,
                is_key: settings.key.contains(name),
                flaw: format!("column '{name}' has a value that the type {type} cannot store"),
            })
        };
        schema.fields().iter().map(bind).collect()
    }
}

fn upsert_columns(settings: &Settings, engine: &str, arguments: &[&str], columns: &[Column]) -> Result<[String; 2]> {
    // The texts are the path and the name of a replica.
    let names: Vec<_> = arguments.iter().filter(|argument| !argument.starts_with('\'')).map(|name| sql::unquoted(name)).collect();
    let is_version = |name: &String| columns.iter().any(|column| column.name == *name && column.r#type == "UInt64");
    match &names[..] {
        [version, deleted] if engine.ends_with("ReplacingMergeTree") && is_version(version) => {
            match names.iter().find(|name| settings.schema.index_of(name).is_ok()) {
                Some(name) => Err(unfit(
                    settings,
                    &format!("uses its column '{name}' to replace rows"),
                    "remove the column from the sink, which fills it",
                )),
                None => Ok([version.clone(), deleted.clone()]),
            }
        }
        _ => Err(unfit(
            settings,
            "cannot take upserts",
            "use ReplacingMergeTree(version, deleted) with `version UInt64` and `deleted UInt8`; to append rows, remove the sink's PRIMARY KEY",
        )),
    }
}

/// Rows replace each other if they have the same sorting key and partition.
fn check_key(settings: &Settings, sorting_key: &str, columns: &[Column]) -> Result<()> {
    let parts = match sql::call(sorting_key) {
        ("", parts) => parts,
        _ => sql::split(sorting_key, ','),
    };
    if parts.into_iter().map(sql::unquoted).collect::<BTreeSet<_>>() != settings.key.iter().cloned().collect() {
        let why = format!("is ordered by ({sorting_key}), but the sink's key is ({})", settings.key.join(", "));
        return Err(unfit(settings, &why, "give ORDER BY and PRIMARY KEY the same columns"));
    }

    match columns.iter().find(|column| column.is_in_partition_key != 0 && !settings.key.contains(&column.name)) {
        Some(Column { name, .. }) => Err(unfit(
            settings,
            &format!("is partitioned by '{name}', so an update could leave the old row"),
            "partition it only by columns of the key",
        )),
        None => Ok(()),
    }
}

/// A delete has only its key, so a rule that reads other columns would remove it at once, and leave the deleted row.
fn check_ttl(settings: &Settings, words: &[&str], columns: &[Column], deleted: &str) -> Result<()> {
    let rules = words.iter().copied().skip_while(|word| *word != "TTL").skip(1).take_while(|word| *word != "SETTINGS");
    for rule in sql::split(&Vec::from_iter(rules).join(" "), ',') {
        let words = sql::split(rule, ' ');
        let keeps_deletes = words.iter().any(|word| ["TO", "RECOMPRESS"].contains(word))
            || matches!(words[..], [.., "WHERE", name, "=", "0"] if sql::unquoted(name) == deleted);
        if !keeps_deletes
            && columns.iter().any(|column| !settings.key.contains(&column.name) && sql::mentions(rule, &column.name))
        {
            let hint = format!("end that rule with WHERE {} = 0, by ALTER TABLE … MODIFY TTL", sql::name(deleted));
            return Err(unfit(settings, &format!("has the TTL {rule}, which would bring deleted rows back"), &hint));
        }
    }

    Ok(())
}

/// A repeated insert is recognized only if its rows go to the same partitions.
fn check_partitions(settings: &Settings, columns: &[Column]) -> Result<()> {
    let is_written = |column: &Column| settings.schema.index_of(&column.name).is_ok();
    let inputs = partition_inputs(columns, &is_written);
    let Some(Column { name, default_expression, .. }) =
        inputs.into_iter().find(|column| !is_written(column) && sql::varies(&column.default_expression))
    else {
        return Ok(());
    };

    let why =
        format!("is partitioned by '{name}', whose default {default_expression} could differ in a retry and so repeat rows");
    Err(unfit(settings, &why, "add that column to the sink, and compute it in the query"))
}

fn unfit(settings: &Settings, why: &str, hint: &str) -> Diagnostic {
    Diagnostic::new(Code::DatabaseRefused, format!("{} {why}", settings.target())).hint(hint)
}
