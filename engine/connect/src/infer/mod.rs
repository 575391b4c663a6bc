//! Infers a table from its files: the format, its options, and columns with the narrowest types that lose nothing.
//!
//! ```text
//! path ─ files ─▶ some of them ─ content: unpacked, as UTF-8 ─▶ csv | json | parquet ─▶ columns ─ statement ─▶ CREATE TABLE …
//! ```
//! The result is an ordinary statement, so an ad-hoc query uses the same connector as a job. Only the start of a long file is
//! sampled. A later value of another type is a bad record, never NULL.

mod content;
mod csv;
mod csv_types;
mod dates;
mod described;
mod given;
mod header;
mod json;
mod kind;
mod lake;
mod name;
mod parquet;
mod statement;
mod texts;

use std::path::Path;

pub use crate::format::csv::header::folded;
#[doc(hidden)]
pub use described::{declare, describe, list, list_with_denied};
pub use given::Given;
pub use name::{literal, of_path, quoted};
pub use statement::FoundTable;

use self::content::{Content, Opened};
use self::kind::Kind;
use self::texts::{NullWords, Texts};
use crate::connect::filesystem::listing::{FileInfo, Pattern};
use crate::connect::filesystem::{partition, s3_client};
use crate::connect::{Connectors, Options};
use crate::error::{Code, Diagnostic, Result};
use crate::format::RECORD_BYTES_MAX;
use crate::format::csv::REPEATED_HEADER;
use crate::s3::Access;

/// The total sample size over all files, uncompressed.
const SAMPLE_BYTES: usize = 2 << 20;
/// The minimum sample size per file.
const SAMPLE_BYTES_MIN: usize = 64 << 10;
/// The maximum number of files sampled.
const SAMPLE_FILES_MAX: usize = 64;
/// The maximum number of notes about individual files.
const FILE_NOTES_MAX: usize = 5;
/// The most columns that `CREATE TABLE` accepts.
const COLUMNS_MAX: usize = 4096;
/// The option that limits the length of a record.
const MAX_RECORD_SIZE: &str = "max-record-size";
/// The optional column with the path of a row's file.
const FILE_NAME: &str = "filename";
/// How Hive names the folder of rows without a value.
const HIVE_DEFAULT_NAME: &str = "__HIVE_DEFAULT_PARTITION__";

/// An inferred column.
#[derive(Clone, Debug, PartialEq)]
struct Column {
    name: String,
    kind: Kind,
}

/// The start of a file, and how to get more of it.
struct Sample<'a> {
    path: &'a Path,
    content: &'a mut Content,
    text: String,
    /// How much is read at once.
    bytes: usize,
}

/// The inference result for one file.
#[derive(Default)]
struct Inspection {
    format: &'static str,
    columns: Vec<Column>,
    options: Vec<(String, String)>,
    /// Whether columns are matched by name rather than position.
    has_names: bool,
    /// Unsupported columns.
    unsupported: Vec<String>,
    notes: Vec<String>,
    /// Whether a text file continues beyond its sample.
    is_partial: bool,
    /// Whether the sample has keys that no column reads.
    ignores_keys: bool,
}

/// Infers a table from `path`: a file, a folder or a glob.
pub fn find(path: &str, given: &Given) -> Result<FoundTable> {
    find_with(path, given, &Connectors::default())
}

/// Like [`find`]. The folder of a Delta or Iceberg table is described by its connector, which must be among `connectors`.
pub fn find_with(path: &str, given: &Given, connectors: &Connectors) -> Result<FoundTable> {
    let pattern = pattern_of(path, given)?;
    lake::find(path, &pattern, given, connectors)?.map_or_else(|| from_files(path, &pattern, given), Ok)
}

fn from_files(path: &str, pattern: &Pattern, given: &Given) -> Result<FoundTable> {
    let files = pattern.list()?;
    if files.is_empty() {
        return Err(pattern.not_found());
    }

    lake::refuse_data_files(path, pattern, &files)?;
    let chosen = chosen(&files, given.looks_at_all);
    let bytes = if chosen.len() == 1 { SAMPLE_BYTES } else { (SAMPLE_BYTES / chosen.len()).max(SAMPLE_BYTES_MIN) };

    let mut table: Option<(Inspection, &Path)> = None;
    for file in &chosen {
        let inspection = inspect(file, given, bytes)?;
        table = match table {
            None => Some((inspection, &file.path)),
            // A file without rows contributes nothing.
            Some((_, _)) if inspection.columns.is_empty() => table,
            Some((first, _)) if first.columns.is_empty() => Some((inspection, &file.path)),
            Some((first, at)) if first.format != inspection.format => {
                let message = format!(
                    "'{path}' matches files of several formats: '{}' is {}, and '{}' is {}",
                    at.display(),
                    first.format,
                    file.path.display(),
                    inspection.format
                );
                return Err(Diagnostic::new(Code::NoColumns, message).hint("select files of one format, as in 'folder/*.csv'"));
            }
            Some((mut first, at)) => {
                if first.has_names != inspection.has_names && first.notes.len() < FILE_NOTES_MAX {
                    let at = at.display();
                    let other = file.path.display();
                    first
                        .notes
                        .push(format!("only one of '{at}' and '{other}' seems to have a header; both are read like the first"));
                }
                Some((both(first, inspection), at))
            }
        };
    }

    let (mut inspection, _) = table.unwrap_or_else(|| unreachable!("there is a file"));
    let partitions = partitions(&files);
    if inspection.columns.is_empty() {
        let what = if files.len() == 1 { "is empty" } else { "contains only empty files" };
        return Err(Diagnostic::new(Code::NoColumns, format!("'{path}' {what}, so its columns cannot be inferred"))
            .hint("declare its columns with CREATE TABLE"));
    }

    let is_partial = inspection.is_partial || chosen.len() < files.iter().filter(|file| file.size > 0).count();
    let is_ambiguous = inspection.format == "csv" && csv_types::choose(&mut inspection, path, given);
    if is_ambiguous && is_partial {
        return from_files(path, pattern, &given.clone().looking_at_all(true));
    }

    if inspection.has_names {
        let count = inspection.columns.len();
        inspection.columns.retain(|column| !partitions.iter().any(|(other, _)| other.name == column.name));
        inspection.ignores_keys |= inspection.columns.len() < count;
    }

    if partitions.iter().any(|(_, is_hive)| *is_hive) {
        inspection.options.push(("partition.default-name".to_owned(), HIVE_DEFAULT_NAME.to_owned()));
    }

    for (key, value) in given.iter().filter(|(key, _)| !key.starts_with("csv.") || inspection.format == "csv") {
        inspection.options.retain(|(known, _)| known != key);
        if key != "format" {
            inspection.options.push((key.to_owned(), value.to_owned()));
        }
    }

    let partitioned_by = partitions.iter().map(|(column, _)| column.name.clone()).collect();
    inspection.columns.extend(partitions.into_iter().map(|(column, _)| column));

    let count = inspection.columns.len() + usize::from(given.has_file_name);
    if count > COLUMNS_MAX {
        let message = format!("'{path}' has {count} columns, but a table can have at most {COLUMNS_MAX}");
        return Err(Diagnostic::new(Code::NoColumns, message).hint("declare only the columns that you need with CREATE TABLE"));
    }

    Ok(FoundTable {
        path: path.to_owned(),
        format: Some(inspection.format),
        primary_key: Vec::new(),
        partitioned_by,
        is_partial,
        ignores_keys: inspection.ignores_keys,
        columns: with_given(inspection.columns, path, given)?,
        options: inspection.options,
        secrets: Vec::new(),
        unsupported: inspection.unsupported,
        notes: inspection.notes,
        files: files.len(),
        files_seen: chosen.len(),
    })
}

fn pattern_of(path: &str, given: &Given) -> Result<Pattern> {
    let mut options = Options::new(given.iter().chain([("path", path)]).map(|(key, value)| (key.into(), value.into(), None)));
    options.set_settings(&given.settings);
    let pattern = match s3_client(&options, Access::Read)? {
        Some(client) => Pattern::on_s3(client, true, false),
        None => Pattern::parse(path, true),
    };
    pattern.map_err(|reason| Diagnostic::new(Code::InvalidOption, format!("the path '{path}' {reason}")))
}

/// Applies the user's column types and adds the file name column.
fn with_given(mut columns: Vec<Column>, path: &str, given: &Given) -> Result<Vec<Column>> {
    let position = |columns: &[Column], name: &str| {
        let exact = columns.iter().position(|column| column.name == name);
        exact.or_else(|| columns.iter().position(|column| column.name.eq_ignore_ascii_case(name)))
    };
    for (name, sql_type) in &given.types {
        let Some(at) = position(&columns, name) else {
            let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
            return Err(Diagnostic::new(Code::UnknownColumn, format!("'{path}' has no column `{name}`"))
                .hint(format!("available columns: {}", names.join(", "))));
        };
        columns[at].kind = Kind::Declared(sql_type.clone());
    }

    if given.has_file_name {
        if position(&columns, FILE_NAME).is_some() {
            return Err(Diagnostic::new(Code::InvalidArgument, format!("'{path}' already has a column `{FILE_NAME}`"))
                .hint("declare the table, with a column such as: origin STRING METADATA FROM 'file.path'"));
        }
        columns.push(Column { name: FILE_NAME.to_owned(), kind: Kind::Declared("STRING METADATA FROM 'file.path'".to_owned()) });
    }

    Ok(columns)
}

/// Picks the files to sample, including the first and the last. Empty files are a last resort.
fn chosen(files: &[FileInfo], is_all: bool) -> Vec<&FileInfo> {
    let filled: Vec<&FileInfo> = files.iter().filter(|file| file.size > 0).collect();
    match filled.len() {
        0 => files.iter().take(1).collect(),
        count if is_all || count <= SAMPLE_FILES_MAX => filled,
        count => (0..SAMPLE_FILES_MAX).map(|at| filled[at * (count - 1) / (SAMPLE_FILES_MAX - 1)]).collect(),
    }
}

fn inspect(file: &FileInfo, given: &Given, bytes: usize) -> Result<Inspection> {
    let path = file.path.as_path();
    let mut content = match content::open(file, given)? {
        Opened::Parquet => {
            let (columns, unsupported) = parquet::inspect(file)?;
            return Ok(Inspection { format: "parquet", columns, has_names: true, unsupported, ..Inspection::default() });
        }
        Opened::Text(content) => content,
    };

    let mut text = String::new();
    content.read(path, bytes, &mut text)?;

    let mut options = std::mem::take(&mut content.options);
    let endings = endings(path);
    let is_named = |names: &[&str]| endings.iter().any(|ending| names.contains(&ending.as_str()));
    let is_named_csv = is_named(&["csv", "tsv", "tab", "psv"]);
    let begins_as_json = || {
        let mut chars = text.chars().filter(|c| !c.is_whitespace());
        matches!((chars.next(), chars.next()), (Some('{'), Some('"' | '}') | None) | (Some('['), Some('{' | '[' | ']') | None))
    };
    let format = match given.get("format") {
        Some("csv") => "csv",
        Some("json") => "json",
        Some("raw") => "raw",
        Some(other) => {
            let message = format!("file '{}' is not in {other} format", path.display());
            return Err(Diagnostic::new(Code::CorruptFile, message).hint("omit the format to detect it from the file"));
        }
        None if !is_named_csv && (is_named(&["json", "jsonl", "ndjson"]) || begins_as_json()) => "json",
        None => "",
    };

    if text.trim().is_empty() {
        return Ok(Inspection { format: "csv", options, ..Inspection::default() });
    }

    let is_partial = !given.looks_at_all && !content.is_at_end();
    let sample = Sample { path, content: &mut content, text, bytes };
    if format == "json" {
        let json::Found { mut columns, notes, has_long_record } = json::inspect(sample, given)?;
        if has_long_record {
            options.push((MAX_RECORD_SIZE.to_owned(), format!("{} MiB", RECORD_BYTES_MAX >> 20)));
        }

        let ignores_keys = columns.iter().any(|column| column.name.is_empty());
        columns.retain(|column| !column.name.is_empty());
        if columns.is_empty() {
            let message = format!("cannot infer columns: file '{}' does not start with a JSON object", path.display());
            return Err(Diagnostic::new(Code::NoColumns, message));
        }

        return Ok(Inspection {
            format,
            columns,
            options,
            notes,
            has_names: true,
            is_partial,
            ignores_keys,
            ..Inspection::default()
        });
    }

    let found = if format == "raw" { None } else { csv::inspect(sample, given, is_named_csv || format == "csv")? };
    Ok(match found {
        Some(found) => {
            options.extend(found.options);
            Inspection {
                format: "csv",
                columns: found.columns,
                options,
                has_names: found.has_names,
                notes: found.notes,
                is_partial,
                ..Inspection::default()
            }
        }
        None => {
            let columns = vec![Column { name: "line".to_owned(), kind: Kind::Text }];
            Inspection { format: "raw", columns, options, ..Inspection::default() }
        }
    })
}

/// A file's extensions, excluding compression: `csv` for `a.csv.gz`.
fn endings(path: &Path) -> Vec<String> {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let packed = ["gz", "gzip", "zst", "zstd"];
    name.split('.').skip(1).filter(|part| !packed.contains(part)).last().map(str::to_owned).into_iter().collect()
}

/// Merges the results for two files.
fn both(mut one: Inspection, two: Inspection) -> Inspection {
    if one.has_names && two.has_names {
        let fields = |columns: Vec<Column>| columns.into_iter().map(|column| (column.name, column.kind)).collect();
        let joined = kind::joined(fields(one.columns), fields(two.columns));
        one.columns = joined.into_iter().map(|(name, kind)| Column { name, kind }).collect();
    } else {
        for (at, column) in two.columns.into_iter().enumerate() {
            match one.columns.get_mut(at) {
                Some(known) => known.kind = std::mem::replace(&mut known.kind, Kind::Unknown).or(column.kind),
                None => one.columns.push(column),
            }
        }
    }

    for (key, value) in two.options {
        if (key == "encoding" || key == MAX_RECORD_SIZE || (key == REPEATED_HEADER && one.has_names))
            && one.options.iter().all(|(known, _)| *known != key)
        {
            one.options.push((key, value));
        }
    }

    one.notes.extend(two.notes);
    one.notes.truncate(FILE_NOTES_MAX);
    one.is_partial |= two.is_partial;
    one.ignores_keys |= two.ignores_keys;
    one.unsupported.extend(two.unsupported.into_iter().filter(|name| !one.unsupported.contains(name)).collect::<Vec<_>>());
    one
}

/// The partition columns (`dt=2025-01-01`) common to all files, and whether each uses Hive's NULL marker.
fn partitions(files: &[FileInfo]) -> Vec<(Column, bool)> {
    let parts = |file: &FileInfo| -> Vec<(String, String)> {
        let folders = file.path.parent().into_iter().flat_map(Path::iter).filter_map(|part| part.to_str()?.split_once('='));
        folders.map(|(name, value)| (name.to_owned(), partition::unescape(value))).collect()
    };
    let Some(first) = files.first().map(parts) else { return Vec::new() };

    let mut found: Vec<(String, Texts, bool)> =
        first.into_iter().filter(|(name, _)| !name.is_empty()).map(|(name, _)| (name, Texts::default(), false)).collect();
    for file in files {
        let values = parts(file);
        found.retain_mut(|(name, texts, is_hive)| {
            let value = values.iter().find(|(other, _)| other == name);
            match value {
                Some((_, value)) if value == HIVE_DEFAULT_NAME => *is_hive = true,
                Some((_, value)) if value == partition::DEFAULT_NAME => {}
                Some((_, value)) => texts.add(value),
                None => {}
            }
            value.is_some()
        });
    }

    let column = |(name, texts, is_hive): (String, Texts, bool)| {
        let kind = match texts.kind(NullWords::default()) {
            kind if kind.conversion("").is_some() => Kind::Text,
            kind => kind,
        };
        (Column { name, kind }, is_hive)
    };
    found.into_iter().map(column).collect()
}

#[cfg(test)]
mod tests;
