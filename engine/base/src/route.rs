//! Routing of rows between nodes.

/// Which core gets a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// The row stays on its core.
    Local,
    /// The owner of the vnode of these columns' canonical key ([`crate::key`]).
    Hash(Vec<usize>),
    /// Core 0.
    Single,
}
