//! The options of `csv`.

use crate::connect::{OptionSpec, OptionType, Options};
use crate::error::Result;

/// How CSV is read and written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CsvOptions {
    /// Between cells.
    pub delimiter: u8,
    /// Encloses cells that contain special characters; escaped by doubling.
    pub quote: u8,
    /// Whether the first line of a file names the columns.
    pub header: bool,
    /// The unquoted text that represents NULL.
    pub null_literal: Option<String>,
}

/// Source-only CSV options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CsvReading {
    /// Empty cells after the last column make a record bad.
    pub refuses_trailing_comma: bool,
    /// Whether a record with too few cells is bad; if not, the last columns are NULL. By default only a single text cell is bad,
    /// since it is a title or a total.
    pub fails_on_missing: Option<bool>,
    /// Cells after the last column are ignored, whatever they contain.
    pub ignores_extra: bool,
    /// Unquoted cells are trimmed in STRING columns too.
    pub trims: bool,
    /// An empty cell is NULL in STRING too, with quotes or without.
    pub empty_is_null: bool,
    /// The first record of each file is skipped.
    pub ignores_first: bool,
    /// Lines that begin with `#` are skipped.
    pub allows_comments: bool,
    /// Lines equal to the header are skipped.
    pub ignores_repeated_header: bool,
    /// The number of lines skipped at the start of each file.
    pub skip_lines: u64,
}

/// The option for [`CsvReading::ignores_repeated_header`].
pub const REPEATED_HEADER: &str = "csv.ignore-repeated-header";
/// The option for [`CsvReading::skip_lines`].
pub const SKIP_LINES: &str = "csv.skip-lines";

/// The options from here on are for sources alone.
const SOURCES_FROM: usize = 4;

/// The options of `csv`.
pub const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("csv.field-delimiter", OptionType::Text).default(",")
        .doc("The ASCII character that separates cells; '\\t' is a tab."),
    OptionSpec::new("csv.quote-character", OptionType::Text).default("\"")
        .doc("The ASCII character that encloses cells containing a delimiter, a quote or a line break. It is doubled inside a cell."),
    OptionSpec::new("csv.header", OptionType::Bool).default("false")
        .doc("Whether each file has a header line. If so, a source matches columns by name instead of position."),
    OptionSpec::new("csv.null-literal", OptionType::Text)
        .doc("Text of an unquoted cell that means NULL. Default: an empty unquoted cell is NULL, except in STRING columns."),
    OptionSpec::new("csv.allow-trailing-comma", OptionType::Bool).default("true").doc("Whether empty cells are allowed after the last column. For sources."),
    OptionSpec::new("csv.fail-on-missing-columns", OptionType::Bool)
        .doc("Whether to reject records with too few cells; otherwise the missing columns are NULL. Default: reject only a single text cell, such as a title or a total. For sources."),
    OptionSpec::new("csv.ignore-trailing-unmappable", OptionType::Bool).default("false").doc("Whether to ignore cells after the last column. For sources."),
    OptionSpec::new("csv.trim-spaces", OptionType::Bool).default("false").doc("Whether to trim spaces around unquoted cells in STRING columns too. For sources."),
    OptionSpec::new("csv.empty-string-as-null", OptionType::Bool).default("false").doc("Whether an empty cell is NULL in STRING columns too. For sources."),
    OptionSpec::new("csv.ignore-first-line", OptionType::Bool).default("false").doc("Whether the first record of each file is skipped. For sources."),
    OptionSpec::new("csv.ignore-parse-errors", OptionType::Bool).default("false").doc("`true` is `'on_error' = 'skip_unreadable'`."),
    OptionSpec::new("csv.allow-comments", OptionType::Bool).default("false").doc("Whether lines that begin with '#' are skipped. For sources."),
    OptionSpec::new(REPEATED_HEADER, OptionType::Bool).default("false").doc("Whether lines equal to the header are skipped, as in concatenated files. For sources."),
    OptionSpec::new(SKIP_LINES, OptionType::Integer).default("0")
        .doc("How many lines are skipped at the start of each file, before any header. For sources."),
];

impl CsvOptions {
    /// Reads the options of `csv`.
    pub fn read(options: &Options) -> Result<Self> {
        if options.text("csv.ignore-parse-errors").is_some_and(|value| !value.eq_ignore_ascii_case("false")) {
            return Err(options
                .invalid("csv.ignore-parse-errors", "must be false, or true for the table's own format")
                .hint("'on_error' = 'dead_letter(<table>)' sends bad records to another table; 'skip' counts and drops them"));
        }

        let character = |key: &str, default: u8| -> Result<u8> {
            // Not through `parsed`, which would trim a tab away.
            match options.text(key) {
                None => Ok(default),
                Some("\\t") => Ok(b'\t'),
                Some(text) => match text.as_bytes() {
                    [byte] if byte.is_ascii() && !matches!(byte, b'\n' | b'\r' | 0) => Ok(*byte),
                    _ => Err(options.invalid(key, format!("must be one ASCII character, not '{text}'"))),
                },
            }
        };

        let delimiter = character("csv.field-delimiter", b',')?;
        let quote = character("csv.quote-character", b'"')?;
        if delimiter == quote {
            return Err(options.invalid("csv.field-delimiter", "must differ from 'csv.quote-character'"));
        }

        let header = options.bool("csv.header")?.unwrap_or(false);
        // If the table is also a source, the source reads these options.
        for spec in &OPTIONS[SOURCES_FROM..] {
            options.pass_over(spec.key);
        }

        Ok(Self { delimiter, quote, header, null_literal: options.text("csv.null-literal").map(str::to_owned) })
    }
}

impl CsvReading {
    /// Reads the options that only sources have.
    pub fn read(options: &Options) -> Result<Self> {
        let is_set = |key: &str| options.bool(key).map(Option::unwrap_or_default);
        if is_set(REPEATED_HEADER)? && !is_set("csv.header")? && !is_set("csv.ignore-first-line")? {
            return Err(options.invalid(REPEATED_HEADER, "requires 'csv.header' or 'csv.ignore-first-line'"));
        }

        Ok(Self {
            refuses_trailing_comma: options.bool("csv.allow-trailing-comma")? == Some(false),
            fails_on_missing: options.bool("csv.fail-on-missing-columns")?,
            ignores_extra: is_set("csv.ignore-trailing-unmappable")?,
            trims: is_set("csv.trim-spaces")?,
            empty_is_null: is_set("csv.empty-string-as-null")?,
            ignores_first: is_set("csv.ignore-first-line")?,
            allows_comments: is_set("csv.allow-comments")?,
            ignores_repeated_header: is_set(REPEATED_HEADER)?,
            skip_lines: options.integer(SKIP_LINES)?.unwrap_or(0),
        })
    }
}
