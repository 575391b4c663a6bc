//! The way of a row between two nodes.

/// Which core gets a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// The core that has it.
    Local,
    /// The owner of the vnode of these columns' canonical key ([`crate::key`]).
    Hash(Vec<usize>),
    /// Core 0.
    Single,
}
