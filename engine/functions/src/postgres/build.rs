//! Puts JSON texts together into arrays and objects.

use super::check_length;
use crate::error::{Code, Diagnostic, Result};
use crate::format::cells::write_json_string;

/// What stands around and between the parts.
#[derive(Clone, Copy)]
pub struct Punctuation {
    open: char,
    /// Follows the first of each pair.
    link: &'static str,
    separator: &'static str,
    close: char,
}

/// As in `json_build_array`.
pub const ARRAY: Punctuation = Punctuation { open: '[', link: ", ", separator: ", ", close: ']' };
/// As in `json_build_object`.
pub const OBJECT: Punctuation = Punctuation { open: '{', link: " : ", separator: ", ", close: '}' };
/// As in `row_to_json`.
pub const ROW: Punctuation = Punctuation { open: '{', link: ":", separator: ",", close: '}' };

/// Writes elements, or keys and values in turn.
pub fn write_parts<'a>(
    punctuation: Punctuation,
    parts: impl ExactSizeIterator<Item = Option<&'a str>>,
    out: &mut String,
) -> Result<()> {
    let Punctuation { open, link, separator, close } = punctuation;
    let count = parts.len();
    out.push(open);

    for (at, part) in parts.enumerate() {
        let text = part.unwrap_or("null");
        let is_key = open == '{' && at.is_multiple_of(2);
        out.extend((at > 0).then_some(if at.is_multiple_of(2) { separator } else { link }));

        if is_key && (text.starts_with(['n', '[', '{']) || at + 1 == count) {
            return Err(Diagnostic::new(
                Code::InvalidArgument,
                "a JSON object needs plain keys that are not NULL, each with a value",
            ));
        } else if is_key && !text.starts_with('"') {
            write_json_string(text, out);
        } else {
            out.push_str(text);
        }

        check_length(out.len())?;
    }

    out.push(close);
    Ok(())
}

/// Joins arrays, or objects, into one. None of them is empty, and `out` must be.
pub fn concatenate<'a>(parts: impl Iterator<Item = &'a str>, out: &mut String) {
    for part in parts {
        let is_continued = out.pop().is_some();
        out.extend(if is_continued { [", ", part.get(1..).unwrap_or_default()] } else { ["", part] });
    }
}
