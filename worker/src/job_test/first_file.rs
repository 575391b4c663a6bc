//! `--init`: a first test file with the job's own sources and sinks.

use arrow::datatypes::{DataType, TimeUnit};
use tiderace_engine::plan::JobTable;

use super::cells::key_for_yaml as key;
use super::job::{TestedJob, given_columns};

/// How many rows each source gets.
const ROWS: usize = 2;

/// The text of a file for `job`, which is called `name`.
pub(super) fn text(job: &TestedJob, name: &str) -> String {
    let mut text = format!(
        "# Tests of {name}: `tiderace test` runs them, `tiderace test --update` replaces the expected rows with the actual ones.\n\
         cases:\n  - name: two rows\n    given:"
    );

    let mut has_sources = false;
    for table in job.inputs().map(|input| input.table) {
        has_sources = true;
        text += &format!("\n      {}:\n", key(&table.name));
        let rows: Vec<_> = (0..ROWS).map(|row| format!("        - {}", example(table, row))).collect();
        text += &rows.join("\n");
    }

    text += if has_sources { "\n    expect:" } else { " {}\n    expect:" };
    for sink in job.outputs().keys() {
        text += &format!("\n      {}: []", key(sink));
    }
    text.push('\n');
    text
}

fn example(table: &JobTable, row: usize) -> String {
    let (columns, _) = given_columns(table);
    let cells = columns.fields().iter().map(|field| format!("{}: {}", key(field.name()), value(field.data_type(), row)));
    format!("{{{}}}", cells.collect::<Vec<_>>().join(", "))
}

/// A sample value of the given type, different in each row.
fn value(kind: &DataType, row: usize) -> String {
    let number = row + 1;
    match kind {
        DataType::Boolean => row.is_multiple_of(2).to_string(),
        kind if kind.is_integer() => number.to_string(),
        DataType::Float16 | DataType::Float32 | DataType::Float64 => format!("{number}.5"),
        DataType::Decimal32(precision, scale)
        | DataType::Decimal64(precision, scale)
        | DataType::Decimal128(precision, scale)
        | DataType::Decimal256(precision, scale) => match usize::try_from(*scale) {
            Ok(digits) if digits > 0 && digits < usize::from(*precision) => format!("{number}.{}", "0".repeat(digits)),
            Ok(0) => number.to_string(),
            _ => "0".to_owned(),
        },
        DataType::Date32 => "2026-01-01".to_owned(),
        DataType::Time32(_) | DataType::Time64(_) => format!("12:00:0{row}"),
        DataType::Timestamp(TimeUnit::Second | TimeUnit::Millisecond | TimeUnit::Microsecond | TimeUnit::Nanosecond, _) => {
            format!("2026-01-01 12:00:0{row}")
        }
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => ["a", "b"][row % 2].to_owned(),
        DataType::List(inner) | DataType::LargeList(inner) => format!("[{}]", value(inner.data_type(), row)),
        DataType::Struct(fields) => {
            let fields = fields.iter().map(|field| format!("{}: {}", key(field.name()), value(field.data_type(), row)));
            format!("{{{}}}", fields.collect::<Vec<_>>().join(", "))
        }
        DataType::Map(..) => "{}".to_owned(),
        _ => "NULL".to_owned(),
    }
}
