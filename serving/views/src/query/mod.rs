//! Read-only queries over a snapshot.

mod admission;
mod conditions;
mod demand;
mod executor;
mod lookup;
mod reader;
mod scope;
mod statement;
mod table;

pub(crate) use executor::Executor;
pub use executor::Rows;
pub use scope::Scope;
pub use statement::Statement;
