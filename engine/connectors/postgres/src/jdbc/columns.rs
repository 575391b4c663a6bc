//! How the database stores a sink's columns, where that differs from their declared types.

use std::sync::Arc;
use std::time::SystemTime;

use arrow::array::{ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, Schema, TimestampMicrosecondType};
use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::time::Zone;
use tiderace_base::types::time_digits;
use tiderace_connect::connect::LOCAL_TIME_ZONE;

use super::block::Target;
use crate::catalog::describe;
use crate::connection::{Connection, identifier, literal, parsed};
use crate::fault::{Fault, PgResult};
use crate::values::{Printer, TextForm};

const HALF_YEAR_US: i64 = 183 * 86_400 * 1_000_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Column {
    /// In the job, and quoted in the database.
    declared: String,
    name: String,
    form: TextForm,
    is_instant: bool,
    /// Values that differ in the job may be equal in the database.
    merges_values: bool,
    /// Equal values may be stored with different spellings.
    keeps_spelling: bool,
}

/// A sink's table.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Columns {
    table: String,
    all: Vec<Column>,
    key: Vec<usize>,
}

impl Columns {
    pub fn read(connection: &mut Connection, table: &str, schema: &Schema, key: &[usize]) -> PgResult<Self> {
        let (table, attributes) = describe(connection, table, schema)?;
        // A domain is resolved to its base type.
        let types = connection.rows::<5>(&format!(
            "WITH RECURSIVE types(name, kind, modifier, coll) AS ( \
               SELECT attname, atttypid, atttypmod, attcollation FROM pg_attribute WHERE attrelid = {}::regclass AND attnum > 0 \
               UNION ALL SELECT name, typbasetype, typtypmod, coll FROM types JOIN pg_type ON oid = kind WHERE typtype = 'd') \
             SELECT name, typname, typtype, modifier, (SELECT collisdeterministic FROM pg_collation WHERE oid = coll) \
             FROM types JOIN pg_type ON oid = kind WHERE typtype <> 'd'",
            literal(&table)
        ))?;

        let mut all = Vec::new();
        for (field, attribute) in schema.fields().iter().zip(attributes) {
            let found = types.iter().find(|[name, ..]| *name == attribute.name);
            let [_, kind, class, modifier, is_deterministic] = found.ok_or_else(Fault::protocol)?;
            let keeps_spelling = kind == "citext" || is_deterministic == "f";
            all.push(Column {
                declared: field.name().clone(),
                name: identifier(&attribute.name),
                form: attribute.form,
                is_instant: kind == "timestamptz",
                merges_values: keeps_spelling || class != "e" && merges_values(field, kind, parsed(modifier)?),
                keeps_spelling,
            });
        }

        Ok(Self { table, all, key: key.to_vec() })
    }

    /// For a worker that gets no rows.
    pub fn none(table: String) -> Self {
        Self { table, all: Vec::new(), key: Vec::new() }
    }

    fn key(&self) -> impl Iterator<Item = &Column> {
        self.key.iter().map(|at| &self.all[*at])
    }

    /// Whether keys that differ in the job may be one key in the database.
    pub fn merges_keys(&self) -> bool {
        self.key().any(|column| column.merges_values)
    }

    /// The target of a statement that writes all columns.
    pub fn target(&self) -> Target {
        let name = |column: &Column| column.name.clone();
        Target {
            table: self.table.clone(),
            columns: self.all.iter().map(name).collect(),
            key: self.key().map(name).collect(),
            spelled: self.key().filter(|column| column.keeps_spelling).map(name).collect(),
        }
    }

    /// The target of a statement that writes the columns of `schema`, and how each is printed.
    pub fn select(&self, schema: &Schema) -> Result<(Target, Vec<Conversion>)> {
        let mut columns = Vec::new();
        let mut conversions = Vec::new();
        for field in schema.fields() {
            let column = self.all.iter().find(|column| column.declared == *field.name());
            let column =
                column.ok_or_else(|| Diagnostic::internal(format!("{} has no column '{}'", self.table, field.name())))?;
            let zone = field.metadata().get(LOCAL_TIME_ZONE).and_then(|name| Zone::parse(name)).filter(|_| column.is_instant);
            columns.push(column.name.clone());
            conversions.push(Conversion { column: format!("{}.{}", self.table, column.name), form: column.form, zone });
        }

        Ok((Target { columns, ..self.target() }, conversions))
    }
}

/// Whether the base type `kind` parses or rounds different values of `field` to one.
fn merges_values(field: &Field, kind: &str, modifier: i32) -> bool {
    match field.data_type() {
        text if text.is_string() => !matches!(kind, "text" | "varchar"),
        // The modifier holds the scale as a signed number of 11 bits.
        DataType::Decimal128(_, scale) if kind == "numeric" => modifier >= 4 && ((modifier - 4) << 21) >> 21 < i32::from(*scale),
        DataType::Float32 | DataType::Float64 if kind == "numeric" => modifier >= 4,
        DataType::Decimal128(..) | DataType::Float64 => kind == "float4",
        DataType::Timestamp(..) | DataType::Time32(_) | DataType::Time64(_) => {
            kind == "date" || (0..i32::from(time_digits(field).unwrap_or(6))).contains(&modifier)
        }
        _ => false,
    }
}

/// How one column of a statement is printed.
pub struct Conversion {
    column: String,
    form: TextForm,
    /// Set if its values are instants as local times of this zone, and the database stores instants.
    zone: Option<Zone>,
}

impl Conversion {
    pub fn printer(&self, field: &Field, array: &ArrayRef) -> Result<Printer> {
        let Some((zone, times)) = self.zone.zip(array.as_primitive_opt::<TimestampMicrosecondType>()) else {
            return Printer::new(field, array, self.form);
        };

        // Sessions are in UTC.
        let in_utc = times.try_unary::<_, TimestampMicrosecondType, _>(|local_us| {
            let instant_us = zone.instant_us(local_us).filter(|first| Some(*first) == zone.last_instant_us(local_us));
            instant_us.ok_or_else(|| self.ambiguous(zone, "got a TIMESTAMP that occurs twice"))
        })?;
        Printer::new(field, &(Arc::new(in_utc) as ArrayRef), self.form)
    }

    /// Warns now of the error that the end of summer time will cause.
    pub fn warn_of_summer_time(&self) {
        let now_us = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as i64);
        let changes = |zone: &Zone| (1..4).any(|step| zone.ahead_us(now_us + step * HALF_YEAR_US / 2) != zone.ahead_us(now_us));
        if let Some(zone) = self.zone.filter(changes) {
            let warning = self.ambiguous(zone, "will stop the job at a TIMESTAMP that occurs twice");
            tracing::warn!(code = %warning.code, hint = warning.hint.as_deref(), "{}", warning.message);
        }
    }

    fn ambiguous(&self, zone: Zone, what: &str) -> Diagnostic {
        let message = format!("timestamptz column {} {what} in {zone}, when clocks are set back", self.column);
        Diagnostic::new(Code::UnsupportedSchema, message).hint(
            "declare the column as TIMESTAMP_LTZ and write the instant itself; `tiderace diff` shows what state the changed job keeps",
        )
    }
}
