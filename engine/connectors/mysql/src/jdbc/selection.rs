//! The condition for the rows of a [`KeySelection`].

use arrow::array::RecordBatch;
use arrow::array::timezone::Tz;
use arrow::datatypes::DataType;
use tiderace_connect::connect::key_selection::{KeyColumn, KeySelection, Spelling};

use super::values::{Printer, has_key, print_row};
use crate::client::identifier;
use crate::column::Column;

const INTEGERS: [&str; 5] = ["tinyint", "smallint", "mediumint", "int", "bigint"];

/// `None` if all rows must be read. `columns` are those that are read, and `zone` is the one by which their times are converted.
pub fn condition(keys: &KeySelection, columns: &[Column], zone: Option<Tz>) -> Option<String> {
    let stored = |key: &KeyColumn| {
        let name = key.name.to_lowercase();
        columns.iter().find(|column| column.name.to_lowercase() == name).filter(|column| finds_all(key, column, zone))
    };
    let usable = Vec::from_iter(keys.columns().iter().filter_map(|key| Some((key, stored(key)?))));
    if usable.is_empty() {
        return None;
    }

    let rows = RecordBatch::try_from_iter(usable.iter().map(|(key, _)| (&key.name, key.values.clone()))).ok()?;
    let printers = usable.iter().enumerate().map(|(at, (_, column))| Printer::of(&rows, at, column, None, true).ok());
    let printers = printers.collect::<Option<Vec<_>>>()?;
    let mut printed = vec![String::new(); rows.num_rows()];
    for (row, key) in printed.iter_mut().enumerate() {
        print_row(&printers, row, key).ok()?;
    }

    let names = Vec::from_iter(usable.iter().map(|(_, column)| identifier(&column.name)));
    Some(has_key(&names, &names, printed.iter().map(String::as_str)))
}

/// Whether the printed keys equal all stored values that are read as them.
fn finds_all(key: &KeyColumn, column: &Column, zone: Option<Tz>) -> bool {
    let kind = column.kind.as_str();
    let is_padded = matches!(kind, "char" | "binary");
    if key.spelling == Spelling::Uuid || key.spelling == Spelling::Padded && !is_padded {
        return false;
    }

    let has_no_finer_digits = |scale: usize| INTEGERS.contains(&kind) || kind == "decimal" && column.size(1) <= scale;
    let has_no_finer_times = column.size(0) <= usize::from(key.time_digits);
    match key.values.data_type() {
        of_key if of_key.is_integer() => has_no_finer_digits(0),
        of_key if of_key.is_string() => (matches!(kind, "char" | "varchar") || kind.ends_with("text")) && can_spell(key, column),
        DataType::Decimal128(_, scale) => usize::try_from(*scale).is_ok_and(has_no_finer_digits),
        DataType::Date32 => kind == "date",
        DataType::Time64(_) => kind == "time" && has_no_finer_times,
        DataType::Timestamp(_, of_instant) => {
            // A change of the clocks gives two times the same conversion.
            let is_converted = zone.is_some() && (kind == "timestamp") != of_instant.is_some();
            matches!(kind, "datetime" | "timestamp") && has_no_finer_times && !is_converted
        }
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => kind.ends_with("binary") || kind.ends_with("blob"),
        _ => false,
    }
}

/// Other character sets have several codes for some letters, and the server refuses a letter that a set lacks.
fn can_spell(key: &KeyColumn, column: &Column) -> bool {
    match column.charset.as_str() {
        "utf8mb4" => true,
        "utf8mb3" | "utf8" => key.all_texts(|text| text.chars().all(|letter| letter.len_utf8() <= 3)),
        "latin1" | "ascii" => key.all_texts(str::is_ascii),
        _ => false,
    }
}
