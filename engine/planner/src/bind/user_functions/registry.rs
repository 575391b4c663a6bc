//! A session's functions by name.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::logical_expr::ScalarUDF;
use sqlparser::ast::Ident;

use super::declared::TABLE_PREFIX;
use crate::error::{Code, Diagnostic, Result};
use crate::functions;
use crate::parse::ast::DropObject;
use crate::parse::names;
use crate::parse::tokens::span_of;
use crate::user_functions::modules::Modules;

#[derive(Clone, Debug)]
pub(crate) enum Entry {
    /// Another name for a built-in function.
    Alias(&'static str),
    Declared(Arc<ScalarUDF>),
}

#[derive(Clone, Debug, Default)]
pub(crate) struct UserFunctions {
    /// By name, in lower case.
    entries: BTreeMap<String, Entry>,
    pub modules: Modules,
}

impl UserFunctions {
    /// Whether a definition takes effect, rather than being skipped.
    pub(crate) fn admits(&self, name: &Ident, if_not_exists: bool, or_replace: bool) -> Result<bool> {
        let exists = self.entries.contains_key(&name.value.to_ascii_lowercase());
        if exists && !if_not_exists && !or_replace {
            return Err(Diagnostic::new(Code::DuplicateName, format!("function `{}` already exists", name.value))
                .at(span_of(name.span))
                .hint("choose another name, or write CREATE OR REPLACE FUNCTION"));
        }
        Ok(!(exists && if_not_exists))
    }

    pub(crate) fn insert(&mut self, name: &Ident, entry: Entry) {
        self.entries.insert(name.value.to_ascii_lowercase(), entry);
    }

    pub(crate) fn remove(&mut self, drop: &DropObject) -> Result<()> {
        let name = names::last(&drop.name);
        if self.entries.remove(&name.to_ascii_lowercase()).is_none() && !drop.if_exists {
            return Err(Diagnostic::new(Code::UnknownFunction, format!("user-defined function `{name}` does not exist"))
                .at(names::span(&drop.name))
                .hint("built-in functions cannot be dropped; use DROP FUNCTION IF EXISTS to ignore a missing one"));
        }
        Ok(())
    }

    /// The built-in function for which a name in lower case stands.
    pub(crate) fn alias(&self, name: &str) -> Option<&'static str> {
        match self.entries.get(name)? {
            Entry::Alias(builtin) => Some(builtin),
            Entry::Declared(_) => None,
        }
    }

    /// The function that a call names, in lower case.
    pub(crate) fn get(&self, name: &str) -> Option<&Arc<ScalarUDF>> {
        match self.entries.get(name.strip_prefix(TABLE_PREFIX).unwrap_or(name))? {
            Entry::Declared(function) => Some(function).filter(|function| function.name() == name),
            Entry::Alias(_) => None,
        }
    }

    pub(crate) fn declared(&self) -> impl Iterator<Item = &Arc<ScalarUDF>> {
        self.entries.values().filter_map(|entry| match entry {
            Entry::Declared(function) => Some(function),
            Entry::Alias(_) => None,
        })
    }

    /// The output of `SHOW FUNCTIONS`.
    pub(crate) fn show_all(&self) -> String {
        let mut all: Vec<String> = functions::list().into_iter().map(|function| function.name).collect();
        all.retain(|name| !self.entries.contains_key(name));
        all.extend(self.entries.keys().cloned());
        all.join("\n")
    }

    /// The output of `SHOW USER FUNCTIONS`.
    pub(crate) fn show_own(&self) -> String {
        Vec::from_iter(self.entries.keys().cloned()).join("\n")
    }
}
