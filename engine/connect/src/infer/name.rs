//! SQL identifiers and literals.

use std::path::Path;

use sqlparser::keywords::{ALL_KEYWORDS, ALL_KEYWORDS_INDEX, Keyword, RESERVED_FOR_COLUMN_ALIAS, RESERVED_FOR_TABLE_ALIAS};

/// Keywords that can't be used as bare column names.
const MORE_RESERVED: &[&str] = &[
    "ALL",
    "AND",
    "ANY",
    "ARRAY",
    "AS",
    "ASC",
    "BETWEEN",
    "BOTH",
    "CASE",
    "CAST",
    "CHECK",
    "COLUMN",
    "CONSTRAINT",
    "CURRENT_DATE",
    "CURRENT_TIME",
    "CURRENT_TIMESTAMP",
    "DEFAULT",
    "DESC",
    "DISTINCT",
    "ELSE",
    "EXISTS",
    "EXTRACT",
    "FALSE",
    "FOREIGN",
    "IN",
    "INTERVAL",
    "INTO",
    "IS",
    "LIKE",
    "LOCALTIME",
    "LOCALTIMESTAMP",
    "MAP",
    "NOT",
    "NULL",
    "OR",
    "POSITION",
    "PRIMARY",
    "ROW",
    "STRUCT",
    "SUBSTRING",
    "TABLE",
    "THEN",
    "TRIM",
    "TRUE",
    "UNIQUE",
    "USER",
    "VALUES",
    "WATERMARK",
    "WHEN",
    "DATE",
    "TIME",
    "TIMESTAMP",
    "OVERLAY",
    "CEIL",
    "FLOOR",
    "CONVERT",
    "TRY_CAST",
    "PERIOD",
    "EMIT",
    "LATE",
    "ALLOW",
];

/// Whether a name is valid unquoted wherever a column may appear.
fn is_plain(name: &str) -> bool {
    let mut chars = name.chars();
    let is_word =
        chars.next().is_some_and(|c| c.is_ascii_alphabetic() || c == '_') && chars.all(|c| c.is_ascii_alphanumeric() || c == '_');
    let upper = name.to_ascii_uppercase();
    let keyword = ALL_KEYWORDS.binary_search(&upper.as_str()).ok().map(|at| ALL_KEYWORDS_INDEX[at]);
    let is_reserved = |word: &Keyword| RESERVED_FOR_COLUMN_ALIAS.contains(word) || RESERVED_FOR_TABLE_ALIAS.contains(word);
    is_word && !MORE_RESERVED.contains(&upper.as_str()) && !keyword.as_ref().is_some_and(is_reserved)
}

/// Double-quotes a name if necessary.
#[must_use]
pub fn quoted(name: &str) -> String {
    if is_plain(name) { name.to_owned() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

/// Formats a SQL string literal.
#[must_use]
pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Derives a table name from `path`: `events` for `data/events.jsonl.gz` and `data/events/*.csv`.
#[must_use]
pub fn of_path(path: &str) -> String {
    let is_named = |part: &&str| !part.is_empty() && !part.contains(['*', '?', '[', '{', '=']) && !matches!(*part, "." | "..");
    let last = path.split('/').rfind(is_named).unwrap_or_default();
    let stem = Path::new(last).file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let stem = stem.trim_start_matches('.').split('.').next().unwrap_or_default();

    let mut name: String = stem.chars().map(|c| if c.is_alphanumeric() { c } else { '_' }).collect();
    if name.is_empty() || name.starts_with(|c: char| c.is_numeric()) {
        name.insert_str(0, "t_");
    }

    name.trim_end_matches('_').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_called_as_their_files() {
        for (path, name) in [
            ("data/events.jsonl.gz", "events"),
            ("/tmp/My Parcels (2).csv", "My_Parcels__2"),
            ("data/bids/*.json", "bids"),
            ("data/dt=2025-01-01/", "data"),
            ("2025.csv", "t_2025"),
            ("./*.csv", "t"),
        ] {
            assert_eq!(of_path(path), name, "{path}");
        }
    }

    #[test]
    fn only_names_that_need_it_are_in_quotes() {
        assert_eq!(
            ["id", "name", "value", "Order ID", "order", "when", "a\"b", "1st"].map(quoted).join(" "),
            "id name value \"Order ID\" \"order\" \"when\" \"a\"\"b\" \"1st\""
        );
    }
}
