//! Resolves catalogs, qualified names, LIKE and OPTIONS hints, so that later stages see only tables with one name and one set of options.
//!
//! ```text
//! USE lake.db; CREATE TABLE t (…)    ─ namespaces ─▶  CREATE TABLE "lake.db.t" (…) WITH (the catalog's options)
//! FROM t, t /*+ OPTIONS(…) */ AS u   ─ variants   ─▶  CREATE TABLE "t@2" …; FROM t, "t@2" AS u
//! ```
//! A job that uses none of these is left unchanged.

mod catalog_type;
mod current_database;
mod describe;
mod jdbc;
mod like;
pub(crate) mod namespaces;
mod references;
mod variants;

use std::collections::BTreeMap;

use self::namespaces::Namespaces;
use crate::connect::Connectors;
use crate::error::Result;
use crate::parse::ast::Statement;

/// A job's statements without catalog statements and OPTIONS hints.
pub(crate) struct Qualified {
    pub statements: Vec<Statement>,
    pub namespaces: Namespaces,
    /// What the hints add to the job's identity.
    pub hint_identity: String,
}

pub(crate) fn job(script: Vec<Statement>, connectors: &Connectors, config: &BTreeMap<String, String>) -> Result<Qualified> {
    let (mut namespaces, mut statements) = (Namespaces::for_job(), Vec::new());
    for statement in script {
        statements.extend(namespaces.resolve(statement, connectors)?);
    }
    let hint_identity = variants::apply_hints(&mut statements, connectors, config)?;
    Ok(Qualified { statements, namespaces, hint_identity })
}

/// Whether `name`, as an option's value gives it, is the end of the qualified name `table`.
pub(crate) fn is_short_for(name: &str, table: &str) -> bool {
    table.to_lowercase().ends_with(&format!(".{}", name.to_lowercase()))
}
