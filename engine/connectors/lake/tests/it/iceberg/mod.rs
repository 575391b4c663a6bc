//! The connector through SQL, against the reference REST catalog, pyiceberg, Polars and Iceberg's Java library.

#[macro_use]
mod peer;

mod catalog;
mod glue;
mod maintenance;
mod partitions;
mod reads;
mod refusals;
mod table;
mod version_3;
mod writes;
