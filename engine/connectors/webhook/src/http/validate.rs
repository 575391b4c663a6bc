//! Checks and decodes a request that has arrived completely.

use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use tiderace_access::HttpError;
use tiderace_base::error::Code;

use super::body::decompress;
use super::errors::{bad_body, bad_record, error, no_line_end};
use crate::metadata::joined_headers;
use crate::options::IDEMPOTENCY_KEY;
use crate::queue::Request;
use crate::record::{Headers, Key, Receipt, RequestRecord, header_bytes};
use crate::source::{Run, Table};

const ROWS_MAX: usize = 100_000;
const HEADER_BYTES_MAX: usize = 64 << 10;
/// Limits rows times headers, because each row gets all of them.
const HEADER_ENTRIES_MAX: usize = 1_000_000;

pub(super) fn validate(
    table: &Table,
    run: &Run,
    role: &str,
    sent_headers: &HeaderMap,
    sent: Vec<u8>,
) -> Result<Request, HttpError> {
    if let Some(signature) = &table.settings.signature {
        signature.verify(&table.format.hints, sent_headers, &sent)?;
    }

    let body = decompress(sent_headers, sent)?;
    let key = idempotency_key(table, role, sent_headers, &body)?;
    let headers = if table.format.reads_headers() { stored_headers(table, sent_headers)? } else { Headers::new() };
    let rows_max = ROWS_MAX.min(HEADER_ENTRIES_MAX / headers.len().max(1));
    let decoded = table.format.decode(&body, rows_max).map_err(|failure| match failure.code {
        Code::ClientLimit => HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, failure),
        _ => failure.into(),
    })?;
    if table.format.lacks_line_ends(&body, &decoded) {
        return Err(no_line_end(&table.name));
    }

    if !run.skips_bad_records
        && let Some(bad) = table.format.first_bad_record(&decoded, &headers)?
    {
        return Err(bad_record(&table.name, &bad));
    }

    let receipt = Receipt { rows: decoded.rows.num_rows(), rejected: decoded.rejected.len(), key, ..Receipt::default() };
    Ok(Request { record: RequestRecord { receipt, headers, body: body.into_boxed_slice().into() }, decoded })
}

fn idempotency_key(table: &Table, role: &str, headers: &HeaderMap, body: &[u8]) -> Result<Option<Key>, HttpError> {
    let name = &table.settings.key_header;
    let Some(key) = headers.get(name) else { return Ok(None) };
    if key.is_empty() {
        return Err(bad_body(format!("header `{name}` is empty"), Code::BadRecord));
    }
    // Services with a delivery ID of their own may change the body of a retry, to count attempts.
    Ok(Some(Key::new(role, key.as_bytes(), if name == IDEMPOTENCY_KEY { body } else { &[] })))
}

/// The headers without credentials.
fn stored_headers(table: &Table, sent: &HeaderMap) -> Result<Headers, HttpError> {
    let is_credential = |name: &HeaderName| {
        [header::AUTHORIZATION, header::PROXY_AUTHORIZATION, header::COOKIE].contains(name)
            || table.settings.signature.as_ref().is_some_and(|signature| signature.header == name)
    };
    let headers = joined_headers(sent, |name| !is_credential(name));
    if header_bytes(&headers) > HEADER_BYTES_MAX {
        let message = format!("the headers are larger than {} KiB", HEADER_BYTES_MAX >> 10);
        return Err(error(
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Code::ClientLimit,
            message,
            "send large values in the body",
        ));
    }

    Ok(headers)
}
