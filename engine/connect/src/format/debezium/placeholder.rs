//! Debezium's placeholder for a long value that an update didn't change, and which the database therefore left out.

use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use md5::{Digest as _, Md5};
use memchr::memmem::Finder;

use crate::connect::Options;
use crate::error::Result;

/// A shorter one could be mistaken for a value.
const LENGTH: RangeInclusive<usize> = 4..=1000;
/// What surrounds a placeholder in JSON.
const PUNCTUATION: [char; 6] = ['[', ']', '{', '}', '"', '\\'];

/// The value of the connector's `unavailable.value.placeholder`.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct Placeholder(Arc<Forms>);

/// The placeholder in each type of column, without punctuation: as a text, in base64, in hexadecimal, as a UUID and as a list of
/// numbers. A map has the text twice.
#[derive(Debug)]
struct Forms {
    texts: [String; 5],
    finders: [Finder<'static>; 5],
}

impl Default for Placeholder {
    fn default() -> Self {
        static DEFAULT: LazyLock<Placeholder> = LazyLock::new(|| Placeholder::new(Placeholder::DEFAULT));
        DEFAULT.clone()
    }
}

impl PartialEq for Placeholder {
    fn eq(&self, other: &Self) -> bool {
        self.text() == other.text()
    }
}

impl Placeholder {
    /// Debezium's default.
    pub const DEFAULT: &str = "__debezium_unavailable_value";
    /// The description of the option.
    pub const DOC: &str =
        "The connector's `unavailable.value.placeholder`, which stands for a long value that an update left out.";

    /// Reads the option `key`.
    pub fn read(options: &Options, key: &str) -> Result<Self> {
        let parse = |given: &str| {
            let text = match given.strip_prefix("hex:") {
                Some(digits) => String::from_utf8(hex::decode(digits).ok()?).ok()?,
                None => given.to_owned(),
            };
            let is_plain = text.chars().all(|one| (one == ' ' || one.is_ascii_graphic()) && !PUNCTUATION.contains(&one));
            (is_plain && LENGTH.contains(&text.len())).then(|| Self::new(&text))
        };

        let expected = "4 to 1000 printable ASCII characters without brackets, braces, double quotes or backslashes";
        options.parsed(key, expected, parse).map(Option::unwrap_or_default)
    }

    fn new(text: &str) -> Self {
        // Java's `UUID.nameUUIDFromBytes`: version 3, without a namespace.
        let mut id = Md5::digest(text.as_bytes()).to_vec();
        id[6] = id[6] & 0x0f | 0x30;
        id[8] = id[8] & 0x3f | 0x80;
        let uuid = [0..4, 4..6, 6..8, 8..10, 10..16].map(|part| hex::encode(&id[part])).join("-");
        let numbers = text.bytes().map(|byte| byte.to_string()).collect::<Vec<_>>().join(",");
        let texts = [text.to_owned(), BASE64_STANDARD.encode(text), hex::encode(text), uuid, numbers];
        Self(Arc::new(Forms { finders: texts.each_ref().map(|form| Finder::new(form).into_owned()), texts }))
    }

    /// As it is in a column of text.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0.texts[0]
    }

    /// As it is in a column of bytes that is sent as base64 or hexadecimal text, and in an array of UUIDs.
    #[must_use]
    pub fn encoded(&self) -> &[String] {
        &self.0.texts[1..4]
    }

    /// Whether no number, binary decimal, boolean or time can be taken for it.
    pub(super) fn is_only_text(&self) -> bool {
        self.text().contains('_') && self.text().len() > size_of::<i128>()
    }

    /// Whether the inside of a JSON string may be it. Most are ruled out by their first bytes.
    pub(super) fn may_be(&self, string: &[u8]) -> bool {
        let is_marked = |start: &[u8; 4]| {
            PUNCTUATION.contains(&start[0].into()) || self.0.texts.iter().any(|form| form.as_bytes().starts_with(start))
        };
        string.first_chunk().is_some_and(is_marked) && std::str::from_utf8(string).is_ok_and(|text| self.is(text))
    }

    /// Whether a JSON text may have it anywhere.
    pub(super) fn may_occur_in(&self, json: &str) -> bool {
        self.0.finders.iter().any(|finder| finder.find(json.as_bytes()).is_some())
    }

    /// Whether a JSON value is the placeholder, and not just a text that mentions it.
    pub(super) fn is(&self, value: &str) -> bool {
        let bare = value.trim_matches(PUNCTUATION);
        let between = bare.strip_prefix(self.text()).and_then(|rest| rest.strip_suffix(self.text()));
        self.0.texts.iter().any(|form| form == bare)
            || between.is_some_and(|between| between.trim_matches(['"', '\\', ' ']) == ":")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_has_the_forms_that_debezium_sends() {
        let sent = [
            "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
            "5f5f646562657a69756d5f756e617661696c61626c655f76616c7565",
            "b68a35a7-17ad-35b3-af2a-ae46edb4545a",
        ];
        assert_eq!(Placeholder::default().encoded(), sent);
    }
}
