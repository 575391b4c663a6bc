//! Guards around calls: limits on a result's size, and panics of third-party functions.

pub(crate) mod checked_call;
pub(crate) mod interrupt;
pub(crate) mod value_limit;
