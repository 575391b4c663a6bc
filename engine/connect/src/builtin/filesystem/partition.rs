//! Folders `column=value`, as Hive and Flink name them.

use std::fmt::Write as _;

/// The folder's value for NULL and the empty string.
pub const DEFAULT_NAME: &str = "__DEFAULT_PARTITION__";

/// Characters that must be escaped in a folder name, as in Hive.
fn is_escaped(c: char) -> bool {
    c.is_control()
        || matches!(c, '"' | '#' | '%' | '\'' | '*' | '/' | ':' | '=' | '?' | '\\' | '{' | '}' | '[' | ']' | '^' | '\u{7f}')
}

/// Escapes a value for a folder name, using `%XX`.
pub fn escape(value: &str) -> String {
    let mut out = String::with_capacity(value.len());
    for c in value.chars() {
        if is_escaped(c) {
            let mut bytes = [0; 4];
            for byte in c.encode_utf8(&mut bytes).bytes() {
                let _infallible = write!(out, "%{byte:02X}");
            }
        } else {
            out.push(c);
        }
    }

    out
}

/// Also escapes a final dot, which Azure forbids in names.
pub(super) fn escape_for_azure(value: &str) -> String {
    value.strip_suffix('.').map_or_else(|| escape(value), |rest| format!("{}%2E", escape(rest)))
}

/// Also escapes a leading dot, which would hide the folder.
pub(super) fn escape_column(name: &str) -> String {
    name.strip_prefix('.').map_or_else(|| escape(name), |rest| format!("%2E{}", escape(rest)))
}

/// Unescapes part of a folder name. Invalid escapes are kept literally.
pub fn unescape(text: &str) -> String {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((byte, tail)) = rest.split_first() {
        let hex = tail.get(..2).and_then(|d| std::str::from_utf8(d).ok()).filter(|d| d.bytes().all(|b| b.is_ascii_hexdigit()));
        match hex.and_then(|d| u8::from_str_radix(d, 16).ok()).filter(|_| *byte == b'%') {
            Some(value) => {
                out.push(value);
                rest = &tail[2..];
            }
            None => {
                out.push(*byte);
                rest = tail;
            }
        }
    }

    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_value_comes_back_and_is_one_folder(value in "\\PC{0,12}|[\\x00-\\x7f]{0,12}") {
            let escaped = escape(&value);
            prop_assert!(!escaped.contains('/') && !escaped.contains('='));
            prop_assert_eq!(unescape(&escaped), value);
        }
    }
}
