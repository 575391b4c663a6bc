//! `canal-json` and `maxwell-json`: MySQL's binary log as Canal and Maxwell publish it.
//!
//! ```text
//! {type, data, old} ─┬─▶ old row −1   (`data`, with the values of `old` for the columns that changed)
//!                    └─▶ new row +1   (`data`; Canal sends an array of rows)
//! ```

mod decode;
mod encode;
mod statements;

use regex::Regex;

pub(super) use decode::BinlogLines;
pub(super) use encode::BinlogEncoder;

use super::json::JsonOptions;
use crate::connect::{OptionSpec, OptionType, Options};
use crate::error::Result;

pub(super) const CANAL: &str = "canal-json";
pub(super) const MAXWELL: &str = "maxwell-json";

macro_rules! options {
    ($format:literal) => {
        &[
            OptionSpec::new(concat!($format, ".database.include"), OptionType::Text)
                .doc("Read only the records whose whole `database` matches this regular expression."),
            OptionSpec::new(concat!($format, ".table.include"), OptionType::Text)
                .doc("Read only the records whose whole `table` matches this regular expression."),
            OptionSpec::new(concat!($format, ".timestamp-format.standard"), OptionType::Choice(&["SQL", "ISO-8601"]))
                .doc("The format of timestamps; see `json.timestamp-format.standard`."),
            OptionSpec::new(concat!($format, ".fail-on-missing-field"), OptionType::Bool)
                .default("false")
                .doc("Reject a record that has no field for a column, instead of reading NULL."),
            OptionSpec::new(concat!($format, ".fail-on-unknown-field"), OptionType::Bool)
                .default("false")
                .doc("Reject a record if 'data' has a field that is not a column."),
            OptionSpec::new(concat!($format, ".encode.ignore-null-fields"), OptionType::Bool)
                .default("false")
                .doc("Omit the fields of 'data' whose value is NULL when writing."),
            OptionSpec::new(concat!($format, ".ignore-parse-errors"), OptionType::Bool)
                .default("false")
                .doc("`true` is `'on_error' = 'skip_unreadable'`."),
        ]
    };
}

pub(super) const CANAL_OPTIONS: &[OptionSpec] = options!("canal-json");
pub(super) const MAXWELL_OPTIONS: &[OptionSpec] = options!("maxwell-json");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Producer {
    Canal,
    Maxwell,
}

/// One of the two formats, with its options.
#[derive(Clone, Debug)]
pub(super) struct BinlogFormat {
    producer: Producer,
    pub json: JsonOptions,
    /// Whether a missing field is taken for Maxwell's `output_nulls = false`.
    requires_nulls: bool,
    database: Option<Regex>,
    table: Option<Regex>,
}

impl BinlogFormat {
    /// `None` if `name` is another format.
    pub fn read(options: &Options, name: &str) -> Result<Option<Self>> {
        let producer = match name {
            CANAL => Producer::Canal,
            MAXWELL => Producer::Maxwell,
            _ => return Ok(None),
        };

        let whole = |pattern: &str| Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$"))).ok();
        let include = |of: &str| options.parsed(&format!("{name}.{of}.include"), "a regular expression", whole);
        Ok(Some(Self {
            producer,
            json: JsonOptions::read(options, name)?,
            requires_nulls: producer == Producer::Maxwell && !options.contains(&format!("{name}.fail-on-missing-field")),
            database: include("database")?,
            table: include("table")?,
        }))
    }
}

#[cfg(test)]
mod tests;
