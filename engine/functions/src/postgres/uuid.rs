//! The text of a UUID.

use crate::error::{Code, Diagnostic, Result};

const DIGITS: usize = 32;

/// Appends the usual spelling. Returns false, appending nothing, if `text` is not a UUID.
pub fn try_canonical(text: &str, out: &mut String) -> bool {
    let digits = text.trim_matches(['{', '}']).bytes().filter(|byte| *byte != b'-');
    if digits.clone().count() != DIGITS || !digits.clone().all(|digit| digit.is_ascii_hexdigit()) {
        return false;
    }

    for (at, digit) in digits.enumerate() {
        out.extend(matches!(at, 8 | 12 | 16 | 20).then_some('-'));
        out.push(char::from(digit.to_ascii_lowercase()));
    }
    true
}

/// Appends the usual spelling: lower case, with hyphens.
pub fn canonical(text: &str, out: &mut String) -> Result<()> {
    if try_canonical(text, out) {
        return Ok(());
    }
    Err(Diagnostic::new(Code::InvalidCast, format!("'{text:.80}' is not a valid uuid"))
        .hint("a UUID has 32 hexadecimal digits, as in a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"))
}
