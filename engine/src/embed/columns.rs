//! Converts a program's rows to the columns that a table declares.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field, SchemaRef};
use arrow::json::ReaderBuilder;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::connect::memory::project::{fits, project};
use crate::error::{Code, Diagnostic, Result};
use crate::sql::types::data_type_name;

/// `rows` with the columns of `table`, found by name. Nothing is copied where types are the same.
pub(super) fn fit(table: &str, columns: &SchemaRef, rows: &RecordBatch) -> Result<RecordBatch> {
    let given = rows.schema_ref();
    let refuse = |what: String| Err(Diagnostic::new(Code::UnsupportedSchema, what));
    let names = |schema: &SchemaRef| schema.fields().iter().map(|f| f.name().as_str()).collect::<Vec<_>>().join(", ");
    for column in columns.fields() {
        let Some((_, found)) = given.fields().find(column.name()) else {
            return refuse(format!("table `{table}`: the rows have no column `{}`", column.name()))
                .map_err(|e| e.hint(format!("the table has columns {}; the rows have {}", names(columns), names(given))));
        };

        if !may_be(found.data_type(), column.data_type()) {
            return refuse(format!(
                "table `{table}`: column `{}` is {}, but the rows have {} ({})",
                column.name(),
                data_type_name(column.data_type()),
                data_type_name(found.data_type()),
                found.data_type(),
            ));
        }

        if !column.is_nullable()
            && let Some(nulls) = rows.column_by_name(column.name()).and_then(arrow::array::Array::logical_nulls)
            && let Some(row) = (0..nulls.len()).find(|row| nulls.is_null(*row))
        {
            return refuse(format!("table `{table}`: column `{}` is NOT NULL, but row {row} has no value", column.name()));
        }
    }

    if let Some(extra) = given.fields().iter().find(|field| columns.fields().find(field.name()).is_none()) {
        return refuse(format!("table `{table}`: the rows have a column `{}` that the table lacks", extra.name()))
            .map_err(|e| e.hint(format!("the table has columns {}", names(columns))));
    }

    project(rows, columns)
}

/// Whether values of type `from` can be passed as `to` unchanged.
fn may_be(from: &DataType, to: &DataType) -> bool {
    match (from, to) {
        (DataType::Dictionary(_, values), to) => may_be(values, to),
        // An instant, whatever zone it is shown in.
        (DataType::Timestamp(_, Some(_)), DataType::Timestamp(_, Some(_))) => true,
        _ => fits(from, to),
    }
}

/// Serializes structs or maps into rows of `table`, matching fields by name.
pub(super) fn from_serde<T: Serialize>(table: &str, columns: &SchemaRef, rows: &[T]) -> Result<RecordBatch> {
    if rows.is_empty() {
        return Ok(RecordBatch::new_empty(columns.clone()));
    }

    let refused = |e: arrow::error::ArrowError| {
        let text = e.to_string();
        let why = text.strip_prefix("Json error: ").unwrap_or(&text);
        let columns: Vec<String> =
            columns.fields().iter().map(|f| format!("{} {}", f.name(), data_type_name(f.data_type()))).collect();
        Diagnostic::new(Code::UnsupportedSchema, format!("table `{table}`: cannot convert the values: {why}"))
            .hint(format!("the table has {}", columns.join(", ")))
    };

    let mut decoder = ReaderBuilder::new(columns.clone()).with_strict_mode(true).build_decoder().map_err(refused)?;
    decoder.serialize(rows).map_err(refused)?;
    let batch = decoder.flush().map_err(refused)?;
    Ok(batch.unwrap_or_else(|| RecordBatch::new_empty(columns.clone())))
}

/// Deserializes rows into structs or maps, matching columns to fields by name.
///
/// ```no_run
/// # fn main() -> tiderace_engine::error::Result<()> {
/// # let pipeline: tiderace_engine::Pipeline = todo!();
/// #[derive(serde::Deserialize)]
/// struct Total { customer: String, total: i64 }
/// let totals: Vec<Total> = tiderace_engine::embed::to_serde(&pipeline.rows("totals")?)?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// When a row doesn't fit `T`: the message names the field.
pub fn to_serde<T: DeserializeOwned>(rows: &RecordBatch) -> Result<Vec<T>> {
    if rows.num_rows() == 0 {
        return Ok(Vec::new());
    }

    let refused =
        |why: String| Diagnostic::new(Code::UnsupportedSchema, format!("cannot convert the rows to the requested type: {why}"));
    let mut writer =
        arrow::json::WriterBuilder::new().with_explicit_nulls(true).build::<_, arrow::json::writer::JsonArray>(Vec::new());
    writer.write(rows).and_then(|()| writer.finish()).map_err(|e| refused(e.to_string()))?;
    serde_json::from_slice(&writer.into_inner()).map_err(|e| refused(e.to_string()))
}

/// The statement that creates an in-memory table with these columns.
pub(super) fn create_table(table: &str, columns: &SchemaRef) -> String {
    let quoted = |name: &str| format!("`{}`", name.replace('`', "``"));
    let column = |field: &Arc<Field>| {
        let not_null = if field.is_nullable() { "" } else { " NOT NULL" };
        format!("{} {}{not_null}", quoted(field.name()), data_type_name(plain(field.data_type())))
    };
    let columns: Vec<String> = columns.fields().iter().map(column).collect();
    format!("CREATE TABLE {} ({}) WITH ('connector' = 'memory');\n", quoted(table), columns.join(", "))
}

fn plain(data_type: &DataType) -> &DataType {
    match data_type {
        DataType::Dictionary(_, values) => plain(values),
        other => other,
    }
}
