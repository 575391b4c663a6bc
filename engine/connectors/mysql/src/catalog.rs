//! What the server says of itself and of a table, and whether its changes can be captured.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tiderace_base::error::{Code, Diagnostic};

use crate::client::{Attempt, Connection, Fault, START_OVER, Server, identifier, literal};
use crate::column::Column;
use crate::gtid::GtidSet;
use crate::jdbc::selection;
use crate::key::{Index, Order};
use crate::options::{ALLOW_CASCADES, Settings, Start};
use crate::rows::Form;
use crate::statements::{PartitionLists, has_cascading_key};

/// A server that lacks one of these variables has it under its other name.
const REQUIRED: [(&str, &str); 7] = [
    ("log_bin", "ON"),
    ("gtid_mode", "ON"),
    ("binlog_format", "ROW"),
    ("binlog_row_image", "FULL"),
    ("binlog_row_metadata", "FULL"),
    ("binlog_row_value_options", ""),
    ("log_slave_updates", "ON"),
];
const OTHER_VARIABLES: [&str; 4] = ["server_uuid", "lower_case_table_names", "innodb_native_foreign_keys", "read_only"];

pub struct Variables(HashMap<String, String>);

impl Variables {
    pub fn read(connection: &mut Connection) -> Attempt<Self> {
        let names = Vec::from_iter(REQUIRED.iter().map(|(name, _)| name).chain(&OTHER_VARIABLES).map(|name| literal(name)));
        let rows = connection.rows(&format!("SHOW GLOBAL VARIABLES WHERE variable_name IN ({})", names.join(", ")))?;
        Ok(Self(rows.into_iter().map(|[name, value]| (name, value)).collect()))
    }

    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    /// Whether the server ignores the case of the names of databases and tables.
    pub fn ignores_case(&self) -> bool {
        self.get("lower_case_table_names") != "0"
    }

    /// Whether the log lacks the rows that foreign keys change.
    pub fn hides_cascades(&self) -> bool {
        self.get("innodb_native_foreign_keys") != "OFF"
    }

    pub fn check_log(&self, server: &Server) -> Attempt<()> {
        let wrong = REQUIRED.iter().filter(|(name, wanted)| self.0.get(*name).is_some_and(|value| value != wanted));
        let (found, wanted): (Vec<_>, Vec<_>) =
            wrong.map(|(name, wanted)| (format!("{name} = {}", self.get(name)), format!("{name} = '{wanted}'"))).unzip();
        if found.is_empty() {
            return Ok(());
        }
        let error = Diagnostic::new(Code::CaptureNotSetUp, format!("{server} has {}", found.join(", ")));
        Err(error.hint(format!("set {} on the server", wanted.join(", "))).into())
    }
}

/// The transactions that every new snapshot sees, and those that the log no longer has.
pub fn executed_and_purged(connection: &mut Connection) -> Attempt<(GtidSet, GtidSet)> {
    let [executed, purged] = connection.row("SELECT @@global.gtid_executed, @@global.gtid_purged")?;
    GtidSet::parse(&executed).zip(GtidSet::parse(&purged)).ok_or(Fault::Malformed("set of GTIDs"))
}

/// The name of each collation's character set, by the collation's id.
pub fn charsets(connection: &mut Connection) -> Attempt<HashMap<usize, String>> {
    let rows = connection.rows("SELECT id, character_set_name FROM information_schema.collations")?;
    Ok(rows.into_iter().filter_map(|[id, name]| Some((id.parse().ok()?, name))).collect())
}

/// A table as the catalog has it now.
#[derive(Default)]
pub struct Description {
    /// Those that the job reads; during a snapshot, followed by the other columns of the key.
    columns: Vec<Column>,
    /// The key's columns that have labels. Their numbers are the last cells of a row.
    pub numbered: Vec<String>,
    pub forms: Arc<[Form]>,
    pub order: Order,
    pub lists: PartitionLists,
}

impl Description {
    /// `has_rows`: the job has begun to read the table. `needs_key`: it takes a snapshot.
    pub fn read(
        connection: &mut Connection,
        settings: &Settings,
        variables: &Variables,
        has_rows: bool,
        needs_key: bool,
    ) -> Attempt<Self> {
        let table = settings.full_name();
        let refuse = |why: &str, hint: &str| -> Fault {
            Diagnostic::new(Code::CaptureNotSetUp, format!("table {table} {why}")).hint(hint.to_owned()).into()
        };

        let missing = |why: &str| -> Fault {
            let (code, hint) = match has_rows {
                true => (Code::CapturedTableChanged, format!("check the user's privileges; {START_OVER}")),
                false => (Code::DatabaseRefused, "check the names, and that the user may SELECT from the table".to_owned()),
            };
            Diagnostic::new(code, format!("table {table} {why}")).hint(hint).into()
        };

        let of_table = format!("table_schema = {} AND table_name = {}", literal(&settings.database), literal(&settings.table));
        let mut found =
            connection.rows(&format!("SELECT engine, create_options FROM information_schema.tables WHERE {of_table}"))?;
        let lists = match found.pop() {
            None => return Err(missing("does not exist")),
            Some([engine, _]) if engine != "InnoDB" => {
                return Err(refuse("is a view, or has another engine than InnoDB", "read a table that has transactions"));
            }
            Some([_, options]) if options.contains("partitioned") => PartitionLists::new(&connection.rows(&format!(
                "SELECT partition_name, partition_description FROM information_schema.partitions \
                 WHERE {of_table} AND partition_method LIKE 'LIST%'"
            ))?),
            Some(_) => PartitionLists::default(),
        };

        if settings.start != Start::Snapshot
            && !settings.allows_cascades
            && !settings.watches_cascades()
            && variables.hides_cascades()
        {
            let [_, definition] = connection.row(&format!("SHOW CREATE TABLE {}", quoted_name(settings)))?;
            if has_cascading_key(&definition) {
                let hint = format!("remove its CASCADE or SET NULL; if that never takes effect, set '{ALLOW_CASCADES}' = 'true'");
                return Err(refuse("has a foreign key that changes its rows, and the server doesn't log such changes", &hint));
            }
        }

        let all = Column::of_table(connection, &of_table)?;
        let find =
            |name: &String| all.get(&name.to_lowercase()).cloned().ok_or_else(|| missing(&format!("has no column '{name}'")));

        let mut columns = settings.columns.iter().map(find).collect::<Attempt<Vec<_>>>()?;
        let keyless = || {
            refuse(
                "has no primary key",
                "add one, or a unique key of NOT NULL columns; or set 'scan.startup.mode' = 'latest-offset'",
            )
        };
        let read_index = || Index::keys(connection, &of_table)?.into_values().next().ok_or_else(keyless);
        let index = needs_key.then(read_index).transpose()?;

        let parts = index.iter().flat_map(|index| &index.parts);
        let key = parts.map(|part| find(&part.column)).collect::<Attempt<Vec<_>>>()?;
        for column in &key {
            if columns.iter().all(|other| other.name != column.name) {
                columns.push(column.clone());
            }
        }

        let form = |column: &Column| {
            let why = format!("has the column '{}' in the unsupported character set {}", column.name, column.charset);
            column.form().ok_or_else(|| refuse(&why, "convert the column to utf8mb4, or don't read it"))
        };
        let forms = columns.iter().map(form).collect::<Attempt<_>>()?;
        let read = &columns[..settings.columns.len()];
        let selected = settings.selected_keys.as_ref().and_then(|keys| selection::condition(keys, read, settings.zone));
        let description = Self { columns, forms, lists, ..Self::default() };
        Ok(match index {
            Some(index) => description.ordered_by(index, key, selected),
            None => description,
        })
    }

    /// `key` has the columns of the index. `selected` is the condition for the rows to read, unless all are.
    fn ordered_by(mut self, index: Index, key: Vec<Column>, selected: Option<String>) -> Self {
        let mut forms = self.forms.to_vec();
        let mut cells = Vec::new();
        for column in key {
            let cell = if column.has_labels() {
                self.numbered.push(column.name.clone());
                forms.push(Form::Number);
                forms.len() - 1
            } else {
                self.names().take_while(|name| *name != column.name).count()
            };
            cells.push((column, cell, forms[cell]));
        }

        Self { forms: forms.into(), order: Order::new(index, cells, selected), ..self }
    }

    /// The columns of a [`Row`](crate::rows::Row).
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|column| column.name.as_str())
    }

    /// See [`crate::offset::TableOffset::types`].
    pub fn types(&self, settings: &Settings) -> BTreeMap<String, String> {
        let read = self.columns.iter().take(settings.columns.len());
        read.map(|column| (column.name.to_lowercase(), column.full_type.clone())).collect()
    }

    /// The select list for the cells of a row.
    pub fn cells(&self) -> String {
        let numbers = self.numbered.iter().map(|name| format!("CAST({} AS UNSIGNED)", identifier(name)));
        Vec::from_iter(self.columns.iter().map(Column::expression).chain(numbers)).join(", ")
    }
}

pub fn quoted_name(settings: &Settings) -> String {
    format!("{}.{}", identifier(&settings.database), identifier(&settings.table))
}
