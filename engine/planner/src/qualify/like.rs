//! Expands `CREATE TABLE … LIKE`, by Flink's rules.

use sqlparser::ast::ObjectName;

use crate::error::{Code, Diagnostic, Result};
use crate::parse::ast::{ColumnDef, ColumnKind, CreateSink, CreateTable, CreateView, StatementKind};
use crate::parse::names;
use crate::parse::statement::like::{Like, Strategy};
use crate::parse::statement::partitioning;
use crate::parse::statement::table::COLUMNS_MAX;

/// The tables declared so far, without the options of their catalogs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Declarations {
    tables: Vec<(String, CreateTable)>,
    /// Views, and tables that get their columns from a query: the name, and what it is.
    queries: Vec<(String, &'static str)>,
    copied: Vec<String>,
}

impl Declarations {
    pub(super) fn add(&mut self, create: CreateTable) {
        if !create.if_not_exists || self.find(&create.name).is_none() {
            self.remove(&create.name);
            self.tables.push((names::last(&create.name), create));
        }
    }

    pub(super) fn add_query(&mut self, statement: &StatementKind) {
        let (name, what) = match statement {
            StatementKind::CreateView(view) => (&view.name, "a view"),
            StatementKind::CreateTableAs(CreateView { name, .. }) | StatementKind::CreateSink(CreateSink { name, .. }) => {
                (name, "defined by a query")
            }
            _ => return,
        };

        if self.find_query(name).is_none() {
            self.queries.push((names::last(name), what));
        }
    }

    pub(super) fn remove(&mut self, name: &ObjectName) {
        if let Some(at) = self.find_query(name) {
            self.queries.remove(at);
        }
        if let Some(at) = self.find(name) {
            self.tables.remove(at);
        }
    }

    /// Whether another table is `LIKE` this one, which makes it part of the job even if no query names it.
    pub(crate) fn is_copied(&self, name: &str) -> bool {
        self.copied.iter().any(|copied| copied == name)
    }

    pub(super) fn expand(&mut self, create: &mut CreateTable, like: &Like) -> Result<()> {
        let Some((name, base)) = self.find(&like.base).map(|at| &self.tables[at]) else {
            let error = match self.find_query(&like.base).map(|at| &self.queries[at]) {
                Some((name, what)) => Diagnostic::new(Code::Unsupported, format!("LIKE cannot copy `{name}`: it is {what}")),
                None => Diagnostic::new(Code::UnknownTable, format!("table `{}` does not exist", names::last(&like.base))),
            };
            return Err(error
                .at(names::span(&like.base))
                .hint("LIKE needs a table that an earlier statement declares with its columns"));
        };

        self.copied.push(name.clone());
        merge(create, base, like)
    }

    fn find_query(&self, name: &ObjectName) -> Option<usize> {
        names::position(names::last_ident(name)?, self.queries.iter().map(|(known, _)| known.as_str()))
    }

    fn find(&self, name: &ObjectName) -> Option<usize> {
        names::position(names::last_ident(name)?, self.tables.iter().map(|(known, _)| known.as_str()))
    }
}

fn merge(create: &mut CreateTable, base: &CreateTable, like: &Like) -> Result<()> {
    create.columns = merge_columns(std::mem::take(&mut create.columns), &base.columns, like)?;
    if !base.primary_key.is_empty() && is_inherited(like, "CONSTRAINTS", "a primary key", !create.primary_key.is_empty())? {
        create.primary_key.clone_from(&base.primary_key);
    }

    let is_partitioned = |table: &CreateTable| !table.partitioned_by.is_empty() || table.options.contains(partitioning::OPTION);
    if is_partitioned(base) && is_inherited(like, "PARTITIONS", "PARTITIONED BY", is_partitioned(create))? {
        create.partitioned_by.clone_from(&base.partitioned_by);
        if let Some((key, fields)) = base.options.iter().find(|(key, _)| *key == partitioning::OPTION) {
            create.options = create.options.clone().with(key, &fields);
        }
    }

    if base.watermark.is_some() && is_inherited(like, "WATERMARKS", "a watermark", create.watermark.is_some())? {
        create.watermark.clone_from(&base.watermark);
    }

    let inherited = base.options.clone().without(&[partitioning::OPTION]);
    let shared = create.options.iter().map(|(key, _)| key.to_owned()).find(|key| inherited.contains(key));
    match (like.strategy("OPTIONS"), shared) {
        (Strategy::Exclude, _) => {}
        (Strategy::Include, Some(key)) => return Err(conflict(like, &format!("the option '{key}'"), "OVERWRITING OPTIONS")),
        _ => create.options = inherited.overridden_by(&create.options),
    }

    Ok(())
}

/// Whether the new table gets a `part` that the base has.
fn is_inherited(like: &Like, part: &str, what: &str, has_own: bool) -> Result<bool> {
    match like.strategy(part) {
        Strategy::Include if has_own => Err(conflict(like, what, &format!("EXCLUDING {part}"))),
        strategy => Ok(strategy != Strategy::Exclude && !has_own),
    }
}

/// The base's columns come first, and an overwritten one keeps its position.
fn merge_columns(own: Vec<ColumnDef>, base: &[ColumnDef], like: &Like) -> Result<Vec<ColumnDef>> {
    let part_of = |column: &ColumnDef| match column.kind {
        ColumnKind::Physical { .. } => None,
        ColumnKind::Computed(_) => Some("GENERATED"),
        ColumnKind::Metadata { .. } => Some("METADATA"),
    };

    let mut columns = base.to_vec();
    columns.retain(|column| part_of(column).is_none_or(|part| like.strategy(part) != Strategy::Exclude));

    let inherited = columns.len();
    for column in own {
        let same =
            columns[..inherited].iter().position(|old| old.name.value == column.name.value && part_of(old) == part_of(&column));
        match same.zip(part_of(&column)) {
            Some((at, part)) if like.strategy(part) == Strategy::Overwrite => columns[at] = column,
            Some((_, part)) => {
                return Err(conflict(like, &format!("a column `{}`", column.name.value), &format!("OVERWRITING {part}")));
            }
            // The catalog reports other duplicates.
            None => columns.push(column),
        }
    }

    if !(1..=COLUMNS_MAX).contains(&columns.len()) {
        return Err(Diagnostic::new(
            Code::Syntax,
            format!("expected 1 to {COLUMNS_MAX} columns, but LIKE gives {}", columns.len()),
        ));
    }

    Ok(columns)
}

fn conflict(like: &Like, what: &str, option: &str) -> Diagnostic {
    Diagnostic::new(Code::DuplicateName, format!("table `{}` already has {what}", names::last(&like.base)))
        .at(names::span(&like.base))
        .hint(format!("to replace it, add ({option}) after the table's name"))
}
