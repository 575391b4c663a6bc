//! From a table's `WITH` clause to its connector: options, secrets and the registry of connectors.

#[doc(hidden)]
pub mod column_type;
pub mod connectors;
pub mod description;
pub mod edits;
mod hashed_options;
#[doc(hidden)]
pub mod jdbc;
pub mod options;
pub mod registry;
pub mod roles;
pub mod secrets;
#[doc(hidden)]
pub mod table_options;
mod undeclared_rules;
