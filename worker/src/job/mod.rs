//! Plans the job that a command line names.

pub(crate) mod check;
pub(crate) mod connectors;
pub(crate) mod drop_slots;
pub(crate) mod given;
pub(crate) mod restore;
pub(crate) mod stored;
