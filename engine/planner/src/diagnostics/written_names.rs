//! Makes an error about a call name the function that the user wrote, not the one that it was rewritten to.

use crate::error::{Code, Diagnostic};

/// Synonyms, each with the function that gets its arguments.
const SYNONYMS: &[(&str, &str)] = &[
    ("strptime", "to_timestamp"),
    ("try_strptime", "try_to_timestamp"),
    ("strftime", "date_format"),
    ("dayname", "date_format"),
    ("monthname", "date_format"),
    ("weekday", "dayofweek"),
    ("isodow", "dayofweek"),
    ("strlen", "octet_length"),
    ("string_split", "string_to_array"),
    ("str_split", "string_to_array"),
    ("regexp_matches", "regexp_like"),
    ("epoch_ms", "to_timestamp_millis"),
    ("time_bucket", "date_bin"),
    ("approx_count_distinct", "approx_distinct"),
];

/// `error` in terms of `sql`, the statement that caused it.
pub(crate) fn as_written(mut error: Diagnostic, sql: impl FnOnce() -> String) -> Diagnostic {
    if !matches!(error.code, Code::UnknownFunction | Code::InvalidArgument | Code::TypeMismatch) {
        return error;
    }

    let has = |text: &str, name: &str| {
        text.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| word.eq_ignore_ascii_case(name))
    };
    let sql = sql();

    let is_meant = |(written, ours): &&(&str, &str)| has(&error.message, ours) && has(&sql, written) && !has(&sql, ours);
    if let [(written, ours)] = SYNONYMS.iter().filter(is_meant).collect::<Vec<_>>()[..] {
        error.message = error.message.replace(ours, written);
        error.hint = error.hint.map(|hint| format!("`{written}` passes its arguments to `{ours}`; {hint}"));
    }

    error
}
