//! The definition of a role.

use std::collections::BTreeSet;
use std::fmt;

/// In a list of views or tables, stands for all of them.
const ALL: &str = "*";

/// A name, a password and permissions.
#[derive(Clone, PartialEq, Eq)]
pub struct Role {
    pub(crate) name: String,
    pub(crate) password: String,
    pub(crate) grants: Grants,
}

impl Role {
    /// A role without permissions. With an empty password, it cannot log in.
    pub fn new(name: impl Into<String>, password: impl Into<String>) -> Self {
        Self { name: name.into(), password: password.into(), grants: Grants::default() }
    }

    /// Allows reading these views. Names must match exactly; `*` means all.
    #[must_use]
    pub fn select(mut self, views: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.grants.select.0.extend(views.into_iter().map(Into::into));
        self
    }

    /// Allows sending rows to these tables. Names must match exactly; `*` means all.
    #[must_use]
    pub fn insert(mut self, tables: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.grants.insert.0.extend(tables.into_iter().map(Into::into));
        self
    }

    /// Sets whether the role may see the job's plan, progress and errors.
    #[must_use]
    pub fn monitor(mut self, is_allowed: bool) -> Self {
        self.grants.monitor = is_allowed;
        self
    }

    /// Grants every permission.
    #[must_use]
    pub fn everything(self) -> Self {
        self.select([ALL]).insert([ALL]).monitor(true)
    }
}

impl fmt::Debug for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Role").field("name", &self.name).field("grants", &self.grants).finish_non_exhaustive()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Grants {
    pub select: Names,
    pub insert: Names,
    pub monitor: bool,
}

impl Grants {
    pub fn includes(&self, other: &Self) -> bool {
        self.select.includes(&other.select) && self.insert.includes(&other.insert) && (self.monitor || !other.monitor)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Names(BTreeSet<String>);

impl Names {
    pub fn contains(&self, name: &str) -> bool {
        self.0.contains(ALL) || self.0.contains(name)
    }

    fn includes(&self, other: &Self) -> bool {
        other.0.iter().all(|name| self.contains(name))
    }
}
