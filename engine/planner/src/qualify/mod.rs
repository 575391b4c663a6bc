//! Resolves catalogs, connections, qualified names, LIKE and OPTIONS hints, so that later stages see only tables with one name and one set of options.
//!
//! ```text
//! USE lake.db; CREATE TABLE t (…)    ─ namespaces ─▶  CREATE TABLE "lake.db.t" (…) WITH (the catalog's options)
//! FROM t, t /*+ OPTIONS(…) */ AS u   ─ variants   ─▶  CREATE TABLE "t@2" …; FROM t, "t@2" AS u
//! ```
//! A job that uses none of these is left unchanged.

mod catalog_type;
mod connections;
mod current_database;
mod jdbc;
mod like;
pub(crate) mod namespaces;
mod parse_errors;
mod references;
mod variants;

use std::collections::{BTreeMap, BTreeSet};

use self::namespaces::Namespaces;
use self::references::{Access, Mode};
use crate::connect::{Connectors, Options};
use crate::databases::statement::DatabaseCopy;
use crate::databases::tables::CopiedDatabases;
use crate::error::{Diagnostic, Result};
use crate::parse::ast::{Statement, StatementKind};
use crate::parse::names;

/// A job's statements without catalog statements and OPTIONS hints.
pub(crate) struct Qualified {
    pub statements: Vec<Statement>,
    pub namespaces: Namespaces,
    /// What the hints add to the job's identity.
    pub hint_identity: String,
    pub notes: Vec<Diagnostic>,
    /// The positions of the tables that nothing refers to.
    pub unused: BTreeSet<usize>,
}

pub(crate) fn job(
    script: Vec<Statement>,
    connectors: &Connectors,
    config: &BTreeMap<String, String>,
    databases: &CopiedDatabases,
) -> Result<Qualified> {
    let mut namespaces = Namespaces::for_job();
    let mut statements = Vec::new();
    for statement in script {
        let copies = namespaces.copies.len();
        statements.extend(namespaces.resolve(statement, connectors)?);
        let expanded = namespaces.copies.get(copies).map(|copy| copy.expand(databases.get(&copy.key())));
        for statement in expanded.transpose()?.into_iter().flatten() {
            statements.extend(namespaces.resolve(statement, connectors)?);
        }
    }

    let mut hint_identity = variants::apply_hints(&mut statements, connectors, config)?;
    hint_identity.extend(namespaces.copies.iter().map(DatabaseCopy::identity));
    let mut notes = Vec::new();
    let mut unused = BTreeSet::new();

    let mut is_read = BTreeMap::new();
    for statement in &mut statements {
        references::visit(&mut statement.kind, Mode::Job, &mut |name, access| {
            *is_read.entry(names::last(name).to_lowercase()).or_insert(false) |= access == Access::Read;
            Ok(())
        })?;
    }

    let dead_letters = variants::dead_letter_tables(&statements, std::iter::empty(), config);
    for (at, statement) in statements.iter_mut().enumerate() {
        let has_query = !matches!(statement.kind, StatementKind::CreateTable(_));
        let Some((name, options)) = created_table(&mut statement.kind) else { continue };
        let access = is_read.get(&name.to_lowercase());
        notes.extend(parse_errors::translate(options, access == Some(&true))?);
        let has_dead_letters = dead_letters.iter().any(|table| table.eq_ignore_ascii_case(&name) || is_short_for(table, &name));
        unused.extend((access.is_none() && !has_query && !has_dead_letters && !is_read.is_empty()).then_some(at));
    }

    Ok(Qualified { statements, namespaces, hint_identity, notes, unused })
}

/// The name and the options of the table or sink that a statement creates.
fn created_table(kind: &mut StatementKind) -> Option<(String, &mut Options)> {
    match kind {
        StatementKind::CreateTable(create) => Some((names::last(&create.name), &mut create.options)),
        StatementKind::CreateSink(create) => Some((names::last(&create.name), &mut create.options)),
        StatementKind::Explain(explain) => created_table(&mut explain.statement.kind),
        _ => None,
    }
}

/// Whether `name`, as an option's value gives it, is the end of the qualified name `table`.
pub(crate) fn is_short_for(name: &str, table: &str) -> bool {
    table.to_lowercase().ends_with(&format!(".{}", name.to_lowercase()))
}
