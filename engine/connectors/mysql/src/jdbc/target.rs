//! What the server says of a sink's table, and whether the sink can keep it right.

use arrow::datatypes::{DataType, Field, Schema};
use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::format::columns::sql_type;

use super::changes::Layout;
use super::url::TableName;
use super::values::spelling;
use crate::client::{Attempt, Connection, Fault, identifier, literal};
use crate::column::Column;

const MISSING_HINT: &str = "check the names, and the user's privileges on the table";

pub fn refusal(table: &TableName, why: &str, hint: &str) -> Fault {
    Diagnostic::new(Code::DatabaseRefused, format!("table {table} {why}")).hint(hint.to_owned()).into()
}

/// The columns of `schema`, and how many of the table's columns aren't generated.
pub fn declared_columns(connection: &mut Connection, table: &TableName, schema: &Schema) -> Attempt<(Vec<Column>, usize)> {
    let all = Column::of_table(connection, &table.condition())?;
    if all.is_empty() {
        return Err(refusal(table, "does not exist", MISSING_HINT));
    }

    let find = |name: &String| {
        all.get(&name.to_lowercase()).cloned().ok_or_else(|| refusal(table, &format!("has no column '{name}'"), MISSING_HINT))
    };
    let columns = schema.fields().iter().map(|field| find(field.name())).collect::<Attempt<_>>()?;
    Ok((columns, all.values().filter(|column| !column.is_generated).count()))
}

/// Fails unless the table has transactions. Returns when it was created or rebuilt.
pub fn check_engine(connection: &mut Connection, table: &TableName) -> Attempt<String> {
    let query = format!("SELECT engine, unix_timestamp(create_time) FROM information_schema.tables WHERE {}", table.condition());
    match connection.rows(&query)?.pop() {
        Some([engine, created]) if engine == "InnoDB" => Ok(created),
        None => Err(refusal(table, "does not exist", MISSING_HINT)),
        _ => Err(refusal(table, "is a view, or has another engine than InnoDB", "write to a table that has transactions")),
    }
}

/// Whether different values of the field are stored as different values, apart from the collation.
fn keeps_keys(field: &Field, column: &Column) -> bool {
    let kind = column.kind.as_str();
    match field.data_type() {
        DataType::Decimal128(_, scale @ 1..) => kind == "decimal" && column.size(1) >= *scale as usize,
        DataType::Float32 | DataType::Float64 => false,
        DataType::Date32 => matches!(kind, "date" | "datetime"),
        DataType::Time32(_) | DataType::Time64(_) => kind == "time",
        DataType::Timestamp(..) => matches!(kind, "datetime" | "timestamp"),
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => matches!(kind, "binary" | "varbinary"),
        text if text.is_string() => matches!(kind, "char" | "varchar" | "varbinary" | "enum"),
        _ => matches!(
            kind,
            "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "bit" | "year" | "char" | "varchar"
        ),
    }
}

/// A sink's table at the start of a run.
#[derive(Serialize, Deserialize)]
pub struct Target {
    pub name: TableName,
    /// The declared columns, by their names in the job; those of the key come first.
    columns: Vec<(String, Column)>,
    key_count: usize,
    stored_count: usize,
    /// The other tables that its foreign keys refer to.
    pub parents: Vec<TableName>,
    is_referenced: bool,
}

impl Target {
    pub fn read(connection: &mut Connection, name: &TableName, schema: &Schema, key: &[usize]) -> Attempt<Self> {
        let (found, stored_count) = declared_columns(connection, name, schema)?;
        if let Some(at) = key.iter().copied().find(|at| !keeps_keys(schema.field(*at), &found[*at])) {
            let field = schema.field(at);
            let column = &found[at];
            let why = format!(
                "can't tell keys of type {} apart in its column '{}' of type {}",
                sql_type(field),
                column.name,
                column.full_type
            );

            return Err(refusal(
                name,
                &why,
                "declare the column with its type in the table; a key can't be a floating-point number",
            ));
        }

        let order = key.iter().copied().chain((0..found.len()).filter(|at| !key.contains(at)));
        let database = literal(&name.database);
        let table = literal(&name.table);
        let constraints = "FROM information_schema.referential_constraints WHERE";
        let parents = connection.rows(&format!(
            "SELECT unique_constraint_schema, referenced_table_name {constraints} constraint_schema = {database} AND table_name = {table}"
        ))?;
        let children = connection.rows::<1>(&format!(
            "SELECT 1 {constraints} unique_constraint_schema = {database} AND referenced_table_name = {table} LIMIT 1"
        ))?;

        Ok(Self {
            name: name.clone(),
            columns: order.map(|at| (schema.field(at).name().clone(), found[at].clone())).collect(),
            key_count: key.len(),
            stored_count,
            parents: parents.into_iter().map(|[database, table]| TableName { database, table }).filter(|of| of != name).collect(),
            is_referenced: !children.is_empty(),
        })
    }

    /// The declared columns.
    pub fn columns(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().map(|(_, column)| column)
    }

    fn key(&self) -> impl Iterator<Item = &Column> {
        self.columns[..self.key_count].iter().map(|(_, column)| column)
    }

    /// The key's columns whose collation takes different texts for equal, if only by their trailing spaces.
    pub fn merging_columns(&self) -> impl Iterator<Item = &Column> {
        self.key().filter(|column| !matches!(column.collation.as_str(), "" | "utf8mb4_0900_bin"))
    }

    /// The layout of rows with some of the declared columns, and for each of its values the field and the column.
    pub fn select(&self, schema: &Schema) -> (Layout, Vec<(usize, Column)>) {
        let columns =
            Vec::from_iter(self.columns.iter().filter_map(|(name, column)| Some((schema.index_of(name).ok()?, column.clone()))));
        let names = columns.iter().map(|(_, column)| identifier(&column.name)).collect();
        (Layout { columns: names, has_all_columns: columns.len() == self.stored_count, ..self.key_layout() }, columns)
    }

    /// The layout of rows that have only the key.
    pub fn key_layout(&self) -> Layout {
        let is_spelled = |column: &Column| column.kind != "enum" && self.merging_columns().any(|other| other.name == column.name);
        Layout {
            table: self.name.to_string(),
            columns: self.key().map(|column| identifier(&column.name)).collect(),
            key: self.key().map(|column| if is_spelled(column) { spelling(column) } else { identifier(&column.name) }).collect(),
            has_all_columns: false,
            is_referenced: self.is_referenced,
        }
    }

    /// Keeps the table's definition from changing until the transaction ends, and checks it and the user's privileges. Returns when
    /// the table was created or rebuilt.
    pub fn open(&self, connection: &mut Connection) -> Attempt<String> {
        let name = &self.name;
        let first = self.columns.first().map(|(_, column)| identifier(&column.name)).unwrap_or_default();
        let update = if self.key_count > 0 { format!("ON DUPLICATE KEY UPDATE {first} = {first}") } else { String::new() };
        let columns = Vec::from_iter(self.columns.iter().map(|(_, column)| identifier(&column.name))).join(", ");
        let nulls = vec!["NULL"; self.columns.len()].join(", ");
        let tried = connection.execute(&format!("INSERT INTO {name} ({columns}) SELECT {nulls} FROM DUAL WHERE FALSE {update}"));

        // Another engine is the better explanation of a failure.
        let created = check_engine(connection, name)?;
        tried?;

        let key = Vec::from_iter(self.key().map(|column| literal(&column.name))).join(", ");
        let index = format!(
            "SELECT 1 FROM information_schema.statistics WHERE {} AND non_unique = 0 GROUP BY index_name \
             HAVING count(*) = {count} AND sum(column_name IN ({key}) AND sub_part IS NULL) = {count}",
            name.condition(),
            count = self.key_count
        );

        if self.key_count > 0 && connection.rows::<1>(&index)?.is_empty() {
            let why = format!("has no primary key or unique index of exactly the whole columns {key}");
            return Err(refusal(name, &why, "add one, or declare the table's own key as the PRIMARY KEY"));
        }

        Ok(created)
    }

    /// A hash of the greatest key; `None` if the table is empty.
    pub fn last_key(&self, connection: &mut Connection) -> Attempt<Option<String>> {
        let order = Vec::from_iter(self.key().map(|column| format!("{} DESC", identifier(&column.name)))).join(", ");
        let query = format!("SELECT {} FROM {} ORDER BY {order} LIMIT 1", self.key_hash(), self.name);
        Ok(connection.rows(&query)?.pop().map(|[hash]| hash))
    }

    /// Whether the table has any row; with a [hash](Self::last_key), that row, for which it may be scanned.
    pub fn has_row(&self, connection: &mut Connection, hash: Option<&str>) -> Attempt<bool> {
        let condition = hash.map_or("TRUE".to_owned(), |hash| format!("{} = {}", self.key_hash(), literal(hash)));
        Ok(!connection.rows::<1>(&format!("SELECT 1 FROM {} WHERE {condition} LIMIT 1", self.name))?.is_empty())
    }

    pub fn key_hash(&self) -> String {
        let parts = self.key().map(|column| format!("hex(CAST({} AS BINARY))", identifier(&column.name)));
        format!("sha2(concat_ws(' ', {}), 256)", Vec::from_iter(parts).join(", "))
    }
}
