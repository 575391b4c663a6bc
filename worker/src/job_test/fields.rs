//! Reads the keys of a map in a test file. Any key that is never looked up is an error.

use tiderace_crds::yaml::{Entry, Node};
use tiderace_engine::error::Diagnostic;
use tiderace_engine::sql::closest_name;

use super::test_file::invalid;

/// The entries of a map while they are read.
pub(super) struct Fields<'n> {
    entries: &'n [Entry],
    /// The name of the map, for messages.
    of: String,
    known: Vec<&'static str>,
}

impl<'n> Fields<'n> {
    /// The entries of `node`; fails if it is not a map.
    pub fn of(node: &'n Node, of: impl Into<String>) -> Result<Self, Diagnostic> {
        let of = of.into();
        match node.entries() {
            Some(entries) => Ok(Self { entries, of, known: Vec::new() }),
            None => Err(invalid(format!("{of} must be a map, not {}", node.kind()), &node.span)),
        }
    }

    /// The value of `key`, if it is there and not NULL.
    pub fn get(&mut self, key: &'static str) -> Option<&'n Node> {
        self.known.push(key);
        self.entries.iter().find(|entry| entry.key == key).map(|entry| &entry.value).filter(|node| !node.is_null())
    }

    /// The value of `key` as `parse` reads it; `wanted` completes "must be …".
    pub fn parsed<T>(
        &mut self,
        key: &'static str,
        wanted: &str,
        problems: &mut Vec<Diagnostic>,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let node = self.get(key)?;
        let value = node.text().and_then(parse);
        if value.is_none() {
            let found = node.text().map_or_else(|| node.kind().to_owned(), |text| format!("'{text}'"));
            problems.push(invalid(format!("`{key}` must be {wanted}, not {found}"), &node.span));
        }
        value
    }

    /// `true` or `false`; false when it isn't there.
    pub fn flag(&mut self, key: &'static str, problems: &mut Vec<Diagnostic>) -> bool {
        let parse = |text: &str| match text {
            "true" => Some(true),
            "false" => Some(false),
            _ => None,
        };
        self.parsed(key, "true or false", problems, parse).unwrap_or(false)
    }

    /// Reports the keys that were never looked up.
    pub fn finish(self, problems: &mut Vec<Diagnostic>) {
        for entry in self.entries.iter().filter(|entry| !self.known.contains(&entry.key.as_str())) {
            let error = invalid(format!("unknown key `{}` in {}", entry.key, self.of), &entry.key_span);
            problems.push(error.hint(match closest_name(&entry.key, self.known.iter().copied()) {
                Some(near) => format!("did you mean `{near}`?"),
                None => format!("expected one of: {}", self.known.join(", ")),
            }));
        }
    }
}
