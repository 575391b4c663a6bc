//! Keeps row data separate from error messages: it is shown on a terminal, but not in logs, status or events, which others can
//! read.
//!
//! A [`Rejected`] has one message, in which values are marked. Both the redacted and the full message are derived from it.

use std::borrow::Cow;
use std::fmt;

use super::{Code, Diagnostic};
use crate::row::Rejected;

/// Delimits a value inside a message, using Unicode's isolate characters.
const START: char = '\u{2068}';
const END: char = '\u{2069}';
/// The placeholder for a redacted value.
const ELLIPSIS: char = '…';
/// The longest excerpt of a record for a terminal, in bytes.
const EXCERPT_BYTES_MAX: usize = 2000;

/// Marks row data for use in the message of a [`Rejected`].
#[must_use]
pub fn value(text: impl fmt::Display) -> String {
    let mut out = String::from(START);
    out.extend(text.to_string().chars().filter(|ch| !matches!(*ch, START | END)));
    out.push(END);
    out
}

/// The message with its values, for terminals and dead letters.
#[must_use]
pub fn with_values(message: &str) -> String {
    if message.contains(START) { message.replace([START, END], "") } else { message.to_owned() }
}

/// The redacted message. Falls back to the code's title if the message consists only of values.
#[must_use]
pub fn without_values(code: Code, message: &str) -> String {
    let mut out = String::with_capacity(message.len());
    let mut rest = message;
    while let Some((before, after)) = rest.split_once(START) {
        out.push_str(before);
        out.push(ELLIPSIS);
        rest = after.split_once(END).map_or("", |(_, after)| after);
    }
    out.push_str(rest);
    if out.chars().all(|ch| ch == ELLIPSIS) { code.title().to_owned() } else { out }
}

/// The record or row that failed a job, which the error itself omits. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct RefusedRecord {
    /// Part of the error message, without and with values.
    without_values: String,
    with_values: String,
    text: String,
}

impl fmt::Debug for RefusedRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RefusedRecord(…)")
    }
}

impl RefusedRecord {
    #[doc(hidden)]
    pub fn new(bad: Rejected) -> Self {
        let without_values = without_values(bad.code, &bad.message);
        let with_values = with_values(&bad.message);
        Self { without_values, with_values, text: bad.raw }
    }

    /// Wraps the message of a panic during row processing, which may quote rows.
    #[doc(hidden)]
    pub fn of_panic(without_text: &str, text: &str) -> Self {
        Self { without_values: without_text.to_owned(), with_values: format!("{without_text}: {text}"), text: String::new() }
    }

    /// A row that a target has refused, for an error that has `words`. A terminal shows the row's own message in their place.
    #[doc(hidden)]
    pub fn of_output(words: &str, mut row: Rejected) -> Self {
        row.raw.truncate(row.raw.floor_char_boundary(Rejected::RAW_BYTES_MAX));
        Self { without_values: words.to_owned(), with_values: with_values(&row.message), text: row.raw }
    }

    /// Whether `error` is about this record.
    #[doc(hidden)]
    #[must_use]
    pub fn explains(&self, error: &Diagnostic) -> bool {
        error.message.contains(&self.without_values)
    }

    /// Its text as far as it is known, at most [`Rejected::RAW_BYTES_MAX`] bytes. It belongs to the job's user: show it on a terminal, not in a
    /// log.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// [`Self::text`] for display: truncated, and without the schema that some records embed.
    #[must_use]
    pub fn excerpt(&self) -> Cow<'_, str> {
        let envelope = self.text.starts_with("{\"schema\"").then(|| self.text.split_once("\"payload\":")).flatten();
        let shown = envelope.map_or(self.text.as_str(), |(_, payload)| payload.strip_suffix('}').unwrap_or(payload)).trim();
        if shown.len() <= EXCERPT_BYTES_MAX {
            return Cow::Borrowed(shown);
        }
        let cut = shown.floor_char_boundary(EXCERPT_BYTES_MAX);
        Cow::Owned(format!("{}{ELLIPSIS}", &shown[..cut]))
    }

    /// The job's error with the redacted values (`…`) and the record: for a terminal, not for a log.
    #[must_use]
    pub fn told_with(&self, error: Diagnostic) -> Diagnostic {
        let mut message = error.message.replacen(&self.without_values, &self.with_values, 1);
        if !self.text.is_empty() {
            message.push_str(": ");
            message.push_str(&self.excerpt());
        }
        Diagnostic { message, ..error }
    }
}

/// The error of a job that ends because of a bad record. It omits the record's content: see [`RefusedRecord`].
pub fn ended_by(bad: &Rejected) -> Diagnostic {
    let unit = if bad.origin.starts_with(Rejected::PARTITION) { "offset" } else { "line" };
    let position = bad.position.map(|at| format!(", {unit} {at}")).unwrap_or_default();
    let message = format!("{} ({}{position})", without_values(bad.code, &bad.message), bad.origin);
    Diagnostic { hint: hint_for(bad.code).map(str::to_owned), ..Diagnostic::new(bad.code, message) }
}

/// A hint on how to continue past such records without losing them, where that keeps the results correct.
fn hint_for(code: Code) -> Option<&'static str> {
    match code {
        // Skipping a change makes all later results wrong. A wrong encoding affects the whole file, and the message names the
        // option to set.
        Code::PartialRow | Code::UntoldEncoding | Code::BadUtf8 => None,
        _ => Some(
            "to send such rows to another table and continue, set 'on_error' = 'dead_letter(<table>)' on the source table, or with SET for the whole job; \
             that keeps the job's checkpoint, while changing its columns or queries may not",
        ),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn bad(message: String, raw: &str) -> Rejected {
        Rejected { code: Code::FieldType, message, origin: "a.json".into(), position: Some(3), raw: raw.into() }
    }

    #[test]
    fn values_and_the_record_are_apart_from_the_message() {
        let bad = bad(format!("field 'iban': cannot parse {} as INT", value("'DE02 1203'")), r#"{"iban":"DE02 1203"}"#);
        let error = ended_by(&bad);
        assert_eq!(error.message, "field 'iban': cannot parse … as INT (a.json, line 3)");

        let record = RefusedRecord::new(bad);
        assert!(!format!("{record:?}").contains("DE02"));

        // Still works when a caller prefixes the message.
        let named = Diagnostic { message: format!("source `t`: {}", error.message), ..error };
        let expected = r#"source `t`: field 'iban': cannot parse 'DE02 1203' as INT (a.json, line 3): {"iban":"DE02 1203"}"#;
        assert_eq!(record.told_with(named).message, expected);
    }

    #[test]
    fn a_value_cant_break_out_of_its_marks() {
        let message = format!("cannot parse {} as INT", value("a\u{2069}b\u{2068}c"));
        assert_eq!(without_values(Code::FieldType, &message), "cannot parse … as INT");
        assert_eq!(with_values(&message), "cannot parse abc as INT");
        assert_eq!(without_values(Code::InvalidCast, &value("all of it")), Code::InvalidCast.title());
    }

    #[test]
    fn an_excerpt_is_short_and_without_the_schema() {
        let schema = format!(r#"{{"schema":{{"fields":["{}"]}},"payload":{{"op":"d"}}}}"#, "x".repeat(5000));
        assert_eq!(RefusedRecord::new(bad(String::new(), &schema)).excerpt(), r#"{"op":"d"}"#);
        let long = RefusedRecord::new(bad(String::new(), &"é".repeat(5000)));
        assert!(long.excerpt().len() <= EXCERPT_BYTES_MAX + 3);
    }
}
