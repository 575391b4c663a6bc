//! The `json` format: JSON objects, one per line or in any layout.

mod decode;
mod encode;
mod encoded;
mod expected;
mod frame;
mod lenient;
mod scan;
pub(super) mod shapes;
mod specials;
pub(super) mod strings;

pub use decode::{JsonLines, RecordReader};
pub use encode::{JsonEncoder, RecordWriter};
pub use frame::JsonDecoder;
pub use scan::Scanner;

use super::scalar::TimestampStandard;
use crate::connect::{OptionSpec, OptionType, Options};
use crate::error::Result;

/// How JSON is read and written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct JsonOptions {
    /// Reject records with a field that the table lacks.
    pub fail_on_unknown_field: bool,
    /// Reject records with a missing field, even if the column is nullable.
    pub fail_on_missing_field: bool,
    /// The only form of timestamps that is read, and the one that is written; `None`: both are read, SQL's is written.
    pub timestamps: Option<TimestampStandard>,
    /// Fields that are NULL are left out when writing.
    pub ignore_null_fields: bool,
}

/// The values of `timestamp-format.standard`.
const STANDARDS: &[&str] = &["SQL", "ISO-8601"];

/// The options of `json`.
pub const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("json.fail-on-missing-field", OptionType::Bool).default("false")
        .doc("Whether to reject records that lack a field; otherwise the column is NULL. A missing NOT NULL field is always rejected."),
    OptionSpec::new("json.ignore-parse-errors", OptionType::Bool).default("false").doc("`true` is `'on_error' = 'skip_unreadable'`."),
    OptionSpec::new("json.fail-on-unknown-field", OptionType::Bool).default("false")
        .doc("Whether to reject records with a field that is not a column of the table; otherwise such fields are ignored."),
    OptionSpec::new("json.timestamp-format.standard", OptionType::Choice(STANDARDS))
        .doc("SQL: 'yyyy-MM-dd HH:mm:ss.SSS'; ISO-8601: 'yyyy-MM-ddTHH:mm:ss.SSS'; TIMESTAMP_LTZ ends with 'Z'. Default: read both, write SQL."),
    OptionSpec::new("json.encode.ignore-null-fields", OptionType::Bool).default("false")
        .doc("Whether a sink omits NULL fields instead of writing null."),
];

impl JsonOptions {
    /// Reads the options with the name of a format as their prefix, such as `json`.
    pub fn read(options: &Options, prefix: &str) -> Result<Self> {
        let key = |name: &str| format!("{prefix}.{name}");
        if options.text(&key("ignore-parse-errors")).is_some_and(|value| !value.eq_ignore_ascii_case("false")) {
            return Err(options
                .invalid(&key("ignore-parse-errors"), "must be false, or true for the table's own format")
                .hint("'on_error' = 'dead_letter(<table>)' sends bad records to another table; 'skip' counts and drops them"));
        }

        Ok(Self {
            fail_on_unknown_field: options.bool(&key("fail-on-unknown-field"))?.unwrap_or(false),
            fail_on_missing_field: options.bool(&key("fail-on-missing-field"))?.unwrap_or(false),
            timestamps: options.choice(&key("timestamp-format.standard"), STANDARDS)?.map(|word| match word {
                "SQL" => TimestampStandard::Sql,
                _ => TimestampStandard::Iso8601,
            }),
            ignore_null_fields: options.bool(&key("encode.ignore-null-fields"))?.unwrap_or(false),
        })
    }
}
