//! Resolves catalogs, qualified names, LIKE and OPTIONS hints, so that later stages see only tables with one name and one set of options.
//!
//! ```text
//! USE lake.db; CREATE TABLE t (…)    ─ namespaces ─▶  CREATE TABLE "lake.db.t" (…) WITH (the catalog's options)
//! FROM t, t /*+ OPTIONS(…) */ AS u   ─ variants   ─▶  CREATE TABLE "t@2" …; FROM t, "t@2" AS u
//! ```
//! A job that uses none of these is left unchanged.

mod catalog_type;
mod current_database;
mod jdbc;
mod like;
pub(crate) mod namespaces;
mod references;
mod variants;

use std::collections::BTreeMap;

use self::namespaces::Namespaces;
use crate::connect::Connectors;
use crate::databases::statement::DatabaseCopy;
use crate::databases::tables::CopiedDatabases;
use crate::error::Result;
use crate::parse::ast::Statement;

/// A job's statements without catalog statements and OPTIONS hints.
pub(crate) struct Qualified {
    pub statements: Vec<Statement>,
    pub namespaces: Namespaces,
    /// What the hints add to the job's identity.
    pub hint_identity: String,
}

pub(crate) fn job(
    script: Vec<Statement>,
    connectors: &Connectors,
    config: &BTreeMap<String, String>,
    databases: &CopiedDatabases,
) -> Result<Qualified> {
    let (mut namespaces, mut statements) = (Namespaces::for_job(), Vec::new());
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
    Ok(Qualified { statements, namespaces, hint_identity })
}

/// Whether `name`, as an option's value gives it, is the end of the qualified name `table`.
pub(crate) fn is_short_for(name: &str, table: &str) -> bool {
    table.to_lowercase().ends_with(&format!(".{}", name.to_lowercase()))
}
