//! Why a module cannot be used, or a call has failed.

use arrow::error::ArrowError;

/// No message contains a value of a row.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The module is malformed, or does not follow the calling convention.
    #[error("{0}")]
    Module(String),
    /// A call has used up this much fuel.
    #[error("it ran out of fuel; check it for an endless loop, or raise its option 'fuel' above {0}")]
    Fuel(u64),
    /// The module has asked for more than this many bytes.
    #[error("it ran out of memory; raise its option 'memory' above {} KiB", .0 >> 10)]
    Memory(usize),
    /// Any other trap.
    #[error("it trapped: {0}")]
    Trap(String),
    /// What the module has returned is not a column of the declared type.
    #[error("it returned {0}")]
    Result(&'static str),
    /// A batch cannot be converted.
    #[error("cannot convert its arguments or results: {0}")]
    Arrow(#[from] ArrowError),
}

pub(crate) type Result<T> = std::result::Result<T, Error>;
