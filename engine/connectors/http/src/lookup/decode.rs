//! Turns responses into rows. One that can't be decoded fails the job whatever `on_error` says: skipped, it would look like a
//! missing row.

use std::collections::HashMap;

use arrow::array::{Array, RecordBatch, UInt32Array, make_comparator};
use arrow::compute::{SortOptions, filter_record_batch, take};
use arrow::error::ArrowError;
use serde_json::value::RawValue;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::format::records::RecordDecoder;

use super::fetch::Answer;
use super::settings::Settings;
use crate::options::{NO_ROW_CODES, RESULT_TYPE};

/// `sent` has the columns of the keys that were in the requests, and `unsent` names the others.
pub(super) fn rows(
    settings: &Settings,
    decoder: &mut dyn RecordDecoder,
    sent: &RecordBatch,
    unsent: &[&str],
    answers: &[Answer],
) -> Result<RecordBatch> {
    let invalid = |code, why: &str| {
        Diagnostic::new(code, format!("invalid response from {} for table `{}`: {why}", settings.endpoint.origin, settings.name))
    };

    let mut keys = Vec::new();
    for answer in answers {
        let objects = objects(settings, answer).map_err(|why| {
            invalid(Code::BadRecord, &why)
                .hint(format!("check '{RESULT_TYPE}'; a status that means no row belongs in '{NO_ROW_CODES}'"))
        })?;
        for (key, object) in objects {
            if let Some(name) = unsent.iter().find(|name| !has_field(object, name)) {
                let why = format!("the join compares '{name}', which is neither in the request nor in the response");
                return Err(invalid(Code::MissingField, &why)
                    .hint(format!("add {{{{{name}}}}} to the URL or the body, or have the server return it")));
            }
            decoder.push(keys.len() as u64, object.get().as_bytes());
            keys.push(key);
        }
    }

    let decoded = decoder.finish()?;
    let hint = "declare the columns as the server returns them";
    if let Some(bad) = decoded.rejected.first() {
        return Err(invalid(bad.code, &bad.message).hint(hint));
    }

    let keys = decoded.lines.iter().map(|ordinal| keys[*ordinal as usize]).collect();
    let rows = with_keys(&decoded.rows, sent, &keys).map_err(Diagnostic::internal)?;
    let mut columns = settings.schema.fields().iter().zip(rows.columns());
    if let Some((field, _)) = columns.find(|(field, array)| !field.is_nullable() && array.null_count() > 0) {
        return Err(invalid(Code::MissingField, &format!("field '{}' is missing, but is NOT NULL", field.name())).hint(hint));
    }

    RecordBatch::try_new(settings.schema.clone(), rows.columns().to_vec()).map_err(Diagnostic::internal)
}

fn has_field(object: &RawValue, name: &str) -> bool {
    let fields = serde_json::from_str::<HashMap<String, &RawValue>>(object.get());
    fields.is_ok_and(|fields| fields.keys().any(|field| field.eq_ignore_ascii_case(name)))
}

/// The objects of a response, each with the key that it answers.
fn objects<'a>(settings: &Settings, answer: &'a Answer) -> Result<Vec<(u32, &'a RawValue)>, String> {
    let elements = |array: &'a RawValue| serde_json::from_str::<Vec<&RawValue>>(array.get()).map_err(|_| "expected a JSON array");
    let body = answer.body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&answer.body);
    let whole: &RawValue = serde_json::from_slice(body).map_err(|error| format!("cannot parse it as JSON: {error}"))?;
    let is_batch = settings.batch_keys.is_some();
    let results = if is_batch { elements(whole)? } else { vec![whole] };
    if results.len() != answer.keys.len() {
        return Err(format!("expected a result for each of {} keys, got {}", answer.keys.len(), results.len()));
    }

    let mut objects = Vec::new();
    for (key, result) in answer.keys.iter().zip(results).filter(|(_, result)| !is_batch || result.get() != "null") {
        let rows = if settings.is_array { elements(result)? } else { vec![result] };
        objects.extend(rows.into_iter().map(|row| (*key, row)));
    }
    if objects.iter().all(|(_, row)| row.get().starts_with('{')) { Ok(objects) } else { Err("expected a JSON object".to_owned()) }
}

/// Fills in the key columns that responses omit. A row with another key doesn't answer its request, and would repeat the answer
/// of that key.
fn with_keys(rows: &RecordBatch, sent: &RecordBatch, keys: &UInt32Array) -> Result<RecordBatch, ArrowError> {
    let mut columns = rows.columns().to_vec();
    let mut matches = vec![true; rows.num_rows()];
    for (field, column) in rows.schema_ref().fields().iter().zip(&mut columns) {
        let Some(asked) = sent.column_by_name(field.name()) else { continue };
        let returned = std::mem::replace(column, take(asked, keys, None)?);
        let compare = make_comparator(&returned, &*column, SortOptions::default())?;
        for (row, is_match) in matches.iter_mut().enumerate() {
            *is_match &= returned.is_null(row) || compare(row, row).is_eq();
        }
    }

    filter_record_batch(&RecordBatch::try_new(rows.schema(), columns)?, &matches.into())
}
