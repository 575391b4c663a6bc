//! Flink's `ignore-parse-errors`, which is `'on_error' = 'skip_unreadable'` here.

use crate::connect::Options;
use crate::connect::table_options::ON_ERROR;
use crate::error::{Code, Diagnostic, Result};
use crate::format::records::FORMAT_KEYS;
use crate::settings::OnError;

/// Replaces the option where it is true, and returns a note on the difference. A table that is only written parses nothing.
pub(super) fn translate(options: &mut Options, is_read: bool) -> Result<Option<Diagnostic>> {
    let get = |key: &str| options.iter().find(|(own, _)| *own == key).map(|(_, value)| value.to_lowercase());
    let keys = FORMAT_KEYS.iter().filter_map(|(format, prefix)| Some(format!("{prefix}{}.ignore-parse-errors", get(format)?)));
    let keys = Vec::from_iter(keys.filter(|key| get(key).as_deref() == Some("true")));
    let Some(key) = keys.first() else { return Ok(None) };

    let policy = get(ON_ERROR);
    if is_read && policy.as_deref() == Some("fail") {
        return Err(options.invalid(key, "contradicts 'on_error' = 'fail'").hint("remove one of them"));
    }

    let note = (is_read && policy.is_none()).then(|| {
        Diagnostic::new(
            Code::OtherInFlink,
            format!("'{key}' skips and counts each bad record; Flink keeps one with a bad field as NULL"),
        )
        .at(options.span(key))
        .hint("to keep the bad records, set 'on_error' = 'dead_letter(table)'")
    });

    let rest = std::mem::take(options).without(&Vec::from_iter(keys.iter().map(String::as_str)));
    *options = if note.is_some() { rest.with(ON_ERROR, OnError::SKIP_UNREADABLE) } else { rest };
    Ok(note)
}
