//! What a running query has, and its limits.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use regex::{Regex, RegexBuilder};
use tiderace_base::error::Code;

use crate::catalog::Catalog;
use crate::catalog::objects::Objects;
use crate::catalog::value::{Row, Value};
use crate::error::{Error, Result};

/// It has a planning thread, and cannot be canceled.
const TIME_MAX: Duration = Duration::from_secs(10);
/// All rows and values that it builds, whether or not it keeps them.
const BYTES_MAX: usize = 32 << 20;
pub(super) const VALUE_BYTES_MAX: usize = 256 << 10;
const PATTERN_BYTES_MAX: usize = 64 << 10;
const PATTERNS_MAX: usize = 16;

/// A setting, its value, and whether that ends with the transaction.
pub(crate) type Assignment = (String, String, bool);

pub(super) struct State {
    pub objects: Objects,
    pub parameters: Vec<Value>,
    /// An empty row stands for NULLs.
    pub slots: Vec<Row>,
    pub assignments: Vec<Assignment>,
    patterns: BTreeMap<String, Regex>,
    bytes: usize,
    deadline: Instant,
}

pub(super) fn too_large() -> Error {
    let message = format!("a query of the catalog may build {BYTES_MAX} bytes, in values of up to {VALUE_BYTES_MAX}");
    Error::limit(message, "ask for fewer objects at a time")
}

impl State {
    pub fn new(catalog: &Catalog, slots: usize) -> Self {
        let objects = Objects::new(catalog);
        let deadline = Instant::now() + TIME_MAX.min(catalog.settings.statement_timeout());
        Self {
            objects,
            parameters: Vec::new(),
            slots: vec![Row::default(); slots],
            assignments: Vec::new(),
            patterns: BTreeMap::new(),
            bytes: 0,
            deadline,
        }
    }

    pub fn charge(&mut self, bytes: usize) -> Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        if Instant::now() > self.deadline {
            return Err(
                Error::new(Code::QueryCanceled, "a query of the catalog took too long").hint("ask for fewer objects at a time")
            );
        }
        if self.bytes > BYTES_MAX { Err(too_large()) } else { Ok(()) }
    }

    pub fn built(&mut self, value: Value) -> Result<Value> {
        let bytes = value.size_bytes() - size_of::<Value>();
        if bytes > VALUE_BYTES_MAX { Err(too_large()) } else { self.charge(bytes).map(|()| value) }
    }

    pub fn row(&mut self, values: Vec<Value>) -> Result<Row> {
        self.charge(2 * size_of::<Row>() + values.iter().map(Value::size_bytes).sum::<usize>()).map(|()| values.into())
    }

    pub fn pattern(&mut self, text: &str) -> Result<&Regex> {
        if !self.patterns.contains_key(text) {
            let built = RegexBuilder::new(text)
                .dot_matches_new_line(true)
                .size_limit(PATTERN_BYTES_MAX)
                .dfa_size_limit(PATTERN_BYTES_MAX)
                .build();
            if self.patterns.len() == PATTERNS_MAX {
                self.patterns.clear();
            }
            self.patterns.insert(text.to_owned(), built.map_err(|error| Error::new(Code::InvalidArgument, error.to_string()))?);
        }

        Ok(&self.patterns[text])
    }
}
