//! Read-only queries over a snapshot.

mod conditions;
mod executor;
mod lookup;
mod reader;
mod scope;
mod statement;
mod table;
mod window_memory;

pub(crate) use executor::Executor;
pub use executor::Rows;
pub use scope::Scope;
pub use statement::Statement;
