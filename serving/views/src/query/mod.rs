//! Read-only queries over a snapshot.

mod admission;
mod choose;
mod conditions;
mod demand;
mod executor;
mod explain;
mod filter;
mod lookup;
mod path;
mod reader;
mod scope;
mod statement;
mod table;

pub(crate) use executor::Executor;
pub use executor::Rows;
pub use explain::Explain;
pub(crate) use filter::Filter;
pub use scope::Scope;
pub use statement::Statement;
