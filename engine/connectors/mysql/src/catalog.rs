//! What the server says of itself and of a table, and whether its changes can be captured.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tiderace_base::error::{Code, Diagnostic};

use crate::client::{Attempt, Connection, Fault, START_OVER, Server, identifier, literal};
use crate::gtid::GtidSet;
use crate::offset::Key;
use crate::options::{ALLOW_CASCADES, Settings, Start};
use crate::rows::{Form, Row};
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

#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub struct Column {
    pub name: String,
    pub kind: String,
    pub full_type: String,
    pub charset: String,
    pub collation: String,
    pub is_generated: bool,
}

impl Column {
    /// The columns of the table that `condition` selects in `information_schema`, by their names in lower case.
    pub fn of_table(connection: &mut Connection, condition: &str) -> Attempt<HashMap<String, Self>> {
        let fields = "column_name, data_type, concat(column_type, if(extra LIKE '%auto_increment%', ' auto_increment', '')), \
                      character_set_name, collation_name, generation_expression";
        let all = connection.rows(&format!("SELECT {fields} FROM information_schema.columns WHERE {condition}"))?;
        let column = |[name, kind, full_type, charset, collation, expression]: [String; 6]| {
            (name.to_lowercase(), Self { name, kind, full_type, charset, collation, is_generated: !expression.is_empty() })
        };
        Ok(all.into_iter().map(column).collect())
    }

    /// One of the numbers in its type's parentheses, or 0.
    pub fn size(&self, at: usize) -> usize {
        self.full_type.split(['(', ',', ')']).nth(1 + at).and_then(|number| number.parse().ok()).unwrap_or(0)
    }

    pub fn form(&self) -> Option<Form> {
        match self.kind.as_str() {
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "float" | "double" | "year" => {
                Some(Form::Number)
            }
            "date" | "datetime" => Some(Form::Local),
            "timestamp" => Some(Form::Instant),
            "bit" => Some(Form::Bits),
            "time" | "json" => Some(Form::UTF8),
            _ => Form::of_charset(&self.charset),
        }
    }

    /// The server would pad some numbers with zeros, and round others.
    pub fn expression(&self) -> String {
        match (self.kind.as_str(), identifier(&self.name)) {
            ("float" | "double", name) => format!("CAST({name} AS DOUBLE)"),
            (kind, name) if kind == "year" || self.form() == Some(Form::Number) && self.full_type.contains("zerofill") => {
                format!("{name} + 0")
            }
            (_, name) => name,
        }
    }

    fn literal(&self, form: Form, value: &[u8]) -> String {
        let hex = || {
            String::from_iter(
                value.iter().flat_map(|byte| [byte >> 4, byte & 15]).filter_map(|digit| char::from_digit(digit.into(), 16)),
            )
        };

        match form {
            Form::Number => value.iter().map(|byte| char::from(*byte)).filter(|c| matches!(c, '0'..='9' | '.' | '-')).collect(),
            Form::Local | Form::Instant => literal(&String::from_utf8_lossy(value)),
            Form::Bits | Form::Bytes => format!("_binary x'{}'", hex()),
            Form::Text(_) => format!("_{} x'{}' COLLATE {}", self.charset, hex(), self.collation),
        }
    }
}

/// A table as the catalog has it now.
#[derive(Default)]
pub struct Description {
    /// Those that the job reads; during a snapshot, followed by the other columns of the primary key.
    columns: Vec<Column>,
    pub forms: Arc<[Form]>,
    key: Vec<usize>,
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

        if settings.start != Start::Snapshot && !settings.allows_cascades && variables.get("innodb_native_foreign_keys") != "OFF"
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
        let mut key = Vec::new();
        if needs_key {
            let hint = "give it another primary key, or set 'scan.startup.mode' = 'latest-offset'";
            let parts = connection.rows::<3>(&format!(
                "SELECT column_name, sub_part, collation FROM information_schema.statistics WHERE {of_table} AND index_name = 'PRIMARY' \
                 ORDER BY seq_in_index"
            ))?;
            let Some([.., first_direction]) = parts.first() else { return Err(refuse("has no primary key", hint)) };

            for [name, prefix, direction] in &parts {
                let column = find(name)?;
                let is_unordered = matches!(column.kind.as_str(), "enum" | "set" | "float" | "double" | "bit" | "time");
                if is_unordered || !prefix.is_empty() || direction != first_direction {
                    return Err(refuse(&format!("cannot be read in chunks by its key's column '{name}'"), hint));
                }
                key.push(columns.iter().position(|other| other.name == column.name).unwrap_or(columns.len()));
                columns.extend((key.last() == Some(&columns.len())).then_some(column));
            }
        }

        let form = |column: &Column| {
            let why = format!("has the column '{}' in the unsupported character set {}", column.name, column.charset);
            column.form().ok_or_else(|| refuse(&why, "convert the column to utf8mb4, or don't read it"))
        };
        Ok(Self { forms: columns.iter().map(form).collect::<Attempt<_>>()?, columns, key, lists })
    }

    /// The columns of a [`Row`].
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|column| column.name.as_str())
    }

    /// See [`crate::offset::TableOffset::types`].
    pub fn types(&self, settings: &Settings) -> BTreeMap<String, String> {
        let read = self.columns.iter().take(settings.columns.len());
        read.map(|column| (column.name.to_lowercase(), column.full_type.clone())).collect()
    }

    /// See [`crate::offset::TableOffset::order`].
    pub fn order(&self) -> Vec<String> {
        self.key.iter().map(|at| format!("{} {}", self.columns[*at].name, self.columns[*at].collation)).collect()
    }

    pub fn key_of(&self, row: &Row) -> Key {
        self.key.iter().map(|at| self.columns[*at].literal(self.forms[*at], row.cell(*at).unwrap_or_default())).collect()
    }

    /// The query for the rows that follow the key `last`.
    pub fn select(&self, settings: &Settings, last: Option<&Key>, rows: usize) -> String {
        let key = Vec::from_iter(self.key.iter().map(|at| identifier(&self.columns[*at].name)));
        // A comparison of whole rows would not use the index.
        let follows = key.iter().zip(last.map_or(&[][..], Vec::as_slice)).rfold(None, |rest, (column, value)| match rest {
            Some(rest) => Some(format!("({column} > {value} OR {column} = {value} AND {rest})")),
            None => Some(format!("{column} > {value}")),
        });

        format!(
            "SELECT {} FROM {} FORCE INDEX (PRIMARY) WHERE {} ORDER BY {} LIMIT {rows}",
            Vec::from_iter(self.columns.iter().map(Column::expression)).join(", "),
            quoted_name(settings),
            follows.as_deref().unwrap_or("TRUE"),
            key.join(", ")
        )
    }
}

fn quoted_name(settings: &Settings) -> String {
    format!("{}.{}", identifier(&settings.database), identifier(&settings.table))
}
