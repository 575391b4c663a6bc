//! The final rows of a query as a table.

use std::sync::Arc;
use std::time::Duration;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions};
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Schema};
use arrow::row::{RowConverter, SortField};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::functions::with_interval_texts;
use tiderace_engine::plan::{QueryResult, ViewQuery};
use tiderace_engine::time::Zone;

use crate::output::progress::counted;
use crate::output::text_table::TextTable;

/// How long a view may take to answer when its job has ended.
const VIEW_TIMEOUT: Duration = Duration::from_secs(10);

/// Rows with their multiplicity, in the order in which they are shown.
#[derive(Debug)]
pub struct ResultTable {
    rows: RecordBatch,
    /// Indexes into `rows`; a repeated index shows its row repeatedly.
    order: Vec<usize>,
}

impl ResultTable {
    /// The final result of a bare query, in its own order or else sorted by its columns.
    pub fn of_sink(result: &QueryResult) -> Result<Self> {
        let ordered = result.ordered_rows()?;
        let is_ordered = ordered.is_some();
        let net = ordered.map_or_else(|| result.rows(), Ok)?;

        let indexes = if is_ordered { (0..net.num_rows()).collect() } else { sorted(&net.rows) };
        let mut order = Vec::new();
        for index in indexes {
            let weight = usize::try_from(net.weights.get(index))
                .map_err(|_| Diagnostic::new(Code::NegativeWeight, "the result retracts a row that was never inserted"))?;
            order.extend(std::iter::repeat_n(index, weight));
        }

        Ok(Self { rows: to_local_time(&net.rows, result.zone)?, order })
    }

    /// The result of a query over materialized views, in its own order.
    pub fn of_query(query: &ViewQuery) -> Result<Self> {
        let rows = to_local_time(&query.run(VIEW_TIMEOUT)?, query.zone())?;
        Ok(Self { order: (0..rows.num_rows()).collect(), rows })
    }

    /// The table and the number of its rows. On a terminal, long cells are cut.
    pub fn render(&self, is_terminal: bool) -> Result<String> {
        let rows = with_interval_texts(&self.rows).map_err(Diagnostic::internal)?;
        let schema = rows.schema();
        let formatters = formatters(&rows)?;
        let numeric = schema.fields().iter().enumerate().filter(|(_, f)| f.data_type().is_numeric()).map(|(i, _)| i);

        let mut table = TextTable::new(schema.fields().iter().map(|f| f.name().as_str())).numeric(numeric);
        if is_terminal {
            table = table.for_terminal();
        }

        for index in &self.order {
            table.row(formatters.iter().map(|formatter| formatter.value(*index).to_string()));
        }

        Ok(format!("{}({})\n\n", table.with_rule(), counted(self.order.len() as u64, "row")))
    }
}

/// Formats the values of each column for a table.
pub(crate) fn formatters(rows: &RecordBatch) -> Result<Vec<ArrayFormatter<'_>>> {
    const OPTIONS: FormatOptions<'_> = FormatOptions::new()
        .with_null("NULL")
        .with_display_error(true)
        .with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.f"))
        .with_timestamp_tz_format(Some("%Y-%m-%d %H:%M:%S%.f%:z"));
    rows.columns().iter().map(|column| ArrayFormatter::try_new(column, &OPTIONS).map_err(Diagnostic::internal)).collect()
}

/// Converts the instants in `rows` to local time in `zone`.
pub(crate) fn to_local_time(rows: &RecordBatch, zone: Zone) -> Result<RecordBatch> {
    if zone.is_utc() {
        return Ok(rows.clone());
    }

    let failed = |error| Diagnostic::new(Code::Internal, format!("cannot convert to time zone {zone}: {error}"));
    let zone: Arc<str> = zone.to_string().into();
    let fields = rows.schema().fields().iter().map(|field| in_zone(field, &zone)).collect::<Vec<_>>();
    let columns = rows.columns().iter().zip(&fields).map(|(column, field)| cast(column, field.data_type()));
    let columns = columns.collect::<std::result::Result<Vec<_>, _>>().map_err(failed)?;
    let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options).map_err(failed)
}

/// Sets the time zone of a column's instants, including nested ones.
fn in_zone(field: &FieldRef, zone: &Arc<str>) -> FieldRef {
    let moved = match field.data_type() {
        DataType::Timestamp(unit, Some(_)) => DataType::Timestamp(*unit, Some(zone.clone())),
        DataType::List(inner) => DataType::List(in_zone(inner, zone)),
        DataType::LargeList(inner) => DataType::LargeList(in_zone(inner, zone)),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(|inner| in_zone(inner, zone)).collect()),
        DataType::Map(entries, sorted) => DataType::Map(in_zone(entries, zone), *sorted),
        _ => return field.clone(),
    };
    Arc::new(field.as_ref().clone().with_data_type(moved))
}

/// The indexes of the rows in ascending order of the columns, NULLs last; unsorted if a type has no order.
fn sorted(rows: &RecordBatch) -> Vec<usize> {
    let mut order: Vec<usize> = (0..rows.num_rows()).collect();
    let options = arrow::compute::SortOptions { descending: false, nulls_first: false };
    let fields: Vec<_> =
        rows.columns().iter().map(|c: &ArrayRef| SortField::new_with_options(c.data_type().clone(), options)).collect();
    if fields.is_empty() || !RowConverter::supports_fields(&fields) {
        return order;
    }

    let encoded = RowConverter::new(fields).and_then(|converter| converter.convert_columns(rows.columns()));
    if let Ok(encoded) = encoded {
        order.sort_by(|a, b| encoded.row(*a).cmp(&encoded.row(*b)));
    }

    order
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use arrow::array::{Int64Array, StringArray, TimestampMicrosecondArray};

    use super::*;

    #[test]
    fn rows_are_sorted_repeated_and_aligned() {
        let rows = RecordBatch::try_from_iter_with_nullable([
            ("at", Arc::new(TimestampMicrosecondArray::from(vec![1_500_000, 0, 0])) as ArrayRef, true),
            ("k", Arc::new(StringArray::from(vec![Some("b"), None, Some("a")])) as ArrayRef, true),
            ("n", Arc::new(Int64Array::from(vec![10, 5, 7])) as ArrayRef, true),
        ])
        .unwrap();

        let order = sorted(&rows);
        assert_eq!(order, [2, 1, 0], "NULL behind every text");

        let table = ResultTable { rows, order: vec![2, 1, 0, 0] };
        insta::assert_snapshot!(table.render(false).unwrap(), @r"
         at                      | k    |  n
        -------------------------+------+----
         1970-01-01 00:00:00     | a    |  7
         1970-01-01 00:00:00     | NULL |  5
         1970-01-01 00:00:01.500 | b    | 10
         1970-01-01 00:00:01.500 | b    | 10
        (4 rows)
        ");
    }
}
