//! The tables and columns that a copy leaves out on purpose.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::datatypes::Schema;
use regex::Regex;
use sqlparser::ast::Ident;

use crate::connect::ListedTable;
use crate::error::{Code, Diagnostic, Result};
use crate::parse::statement::catalog::CopyClause;
use crate::parse::tokens::span_of;

/// The ends of the names that gh-ost and pt-online-schema-change give their own tables.
const MIGRATION_SUFFIXES: [&str; 6] = ["_gho", "_ghc", "_ghk", "_del", "_new", "_old"];

/// A table's excluded columns, each with the `table.column` that a pattern has matched. That is an earlier name after a rename.
pub(super) type ExcludedColumns = BTreeMap<String, String>;

/// The patterns of a statement.
#[derive(Clone, Debug)]
pub(super) struct Exclusions {
    included_tables: Option<Regex>,
    excluded_tables: Option<Regex>,
    /// With their text.
    columns: Vec<(Regex, String)>,
}

/// What the last listing has said of a table's columns.
#[derive(Default)]
pub(super) struct KnownColumns<'a> {
    /// `None` for a new table, which may be another under a new name.
    pub copied: Option<BTreeSet<&'a str>>,
    pub excluded: ExcludedColumns,
}

impl Exclusions {
    pub fn new(clause: &CopyClause) -> Result<Self> {
        let with_text = |text: &Ident| Ok((pattern(text)?, text.value.clone()));
        Ok(Self {
            included_tables: clause.included.as_ref().map(pattern).transpose()?,
            excluded_tables: clause.excluded.as_ref().map(pattern).transpose()?,
            columns: clause.excluded_columns.iter().map(with_text).collect::<Result<_>>()?,
        })
    }

    pub fn includes(&self, table: &str) -> bool {
        self.included_tables.as_ref().is_none_or(|pattern| pattern.is_match(table))
            && !self.excluded_tables.as_ref().is_some_and(|pattern| pattern.is_match(table))
    }

    /// The tables of MySQL's migration tools, which `ALL TABLES` doesn't mean.
    pub fn of_migrations(&self, listed: &[ListedTable]) -> BTreeSet<String> {
        let names = BTreeSet::from_iter(listed.iter().map(|table| table.name.as_str()));
        let found = names.iter().filter(|name| self.included_tables.is_none() && is_of_migration(name, &names));
        found.map(|name| (*name).to_owned()).collect()
    }

    fn matches(&self, column: &str) -> bool {
        self.columns.iter().any(|(pattern, _)| pattern.is_match(column))
    }

    /// Removes the excluded columns from a table's description, and returns them.
    ///
    /// A catalog can't tell a rename from a drop and an add. So columns that appear while an excluded one disappears stay out, too.
    pub fn remove_columns(&self, table: &mut ListedTable, known: &KnownColumns<'_>) -> ExcludedColumns {
        let full_name = table.full_name();
        let description = &mut table.description;
        let names = Vec::from_iter(description.schema.fields().iter().map(|field| field.name()).chain(&description.unsupported));

        let earlier = BTreeMap::from_iter(known.excluded.iter().filter(|(_, matched)| self.matches(matched)));
        let missing = earlier.iter().find(|(name, _)| !names.contains(name)).map(|(_, matched)| *matched);
        let is_new =
            |name: &str| !known.excluded.contains_key(name) && known.copied.as_ref().is_some_and(|copied| !copied.contains(name));
        let reason = |name: &String| {
            let own = Some(format!("{full_name}.{name}")).filter(|own| self.matches(own));
            own.or_else(|| earlier.get(name).copied().or(missing.filter(|_| is_new(name))).cloned())
        };
        let excluded = ExcludedColumns::from_iter(names.iter().filter_map(|name| Some(((*name).clone(), reason(name)?))));

        let fields = description.schema.fields().iter().filter(|field| !excluded.contains_key(field.name()));
        let schema = Schema::new_with_metadata(Vec::from_iter(fields.cloned()), description.schema.metadata().clone());
        description.schema = Arc::new(schema);
        description.unsupported.retain(|name| !excluded.contains_key(name));
        excluded
    }

    /// The texts of the patterns that match none of these `table.column`.
    pub fn unused(&self, matched: &[String]) -> impl Iterator<Item = &str> {
        let unused = self.columns.iter().filter(|(pattern, _)| !matched.iter().any(|column| pattern.is_match(column)));
        unused.map(|(_, text)| text.as_str())
    }
}

/// Such as `_orders_gho`, `__orders_new` or `_orders_20270102030405_del`, beside `orders`.
fn is_of_migration(name: &str, tables: &BTreeSet<&str>) -> bool {
    let Some(stem) = MIGRATION_SUFFIXES.iter().find_map(|suffix| name.strip_suffix(suffix)) else { return false };
    let is_time = |text: &str| text.len() == 14 && text.bytes().all(|byte| byte.is_ascii_digit());
    let stem = stem.rsplit_once('_').filter(|(_, end)| is_time(end)).map_or(stem, |(before, _)| before);

    let underscores = stem.bytes().take_while(|byte| *byte == b'_').count();
    (1..=underscores).any(|count| tables.contains(&stem[count..]))
}

/// A pattern for a whole name.
pub(super) fn whole(pattern: &str) -> Result<Regex, regex::Error> {
    // Checked alone, as it could otherwise close the group.
    Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$")))
}

fn pattern(text: &Ident) -> Result<Regex> {
    whole(&text.value).map_err(|error| {
        let why = error.to_string().lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned();
        Diagnostic::new(Code::InvalidArgument, format!("'{}' is not a regular expression: {why}", text.value))
            .at(span_of(text.span))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_of_a_migration_stands_beside_its_original() {
        let tables = BTreeSet::from(["orders", "_audit"]);
        for name in ["_orders_gho", "_orders_ghc", "___orders_new", "_orders_20270102030405_del", "__audit_old"] {
            assert!(is_of_migration(name, &tables), "{name}");
        }
        for name in ["orders_old", "_items_new", "_orders_2027_del", "_orders", "_audit_old"] {
            assert!(!is_of_migration(name, &tables), "{name}");
        }
    }
}
