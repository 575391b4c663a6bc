//! Changing tables from their sources to keyed targets.

mod filtered;
mod keyed_sinks;
mod sources;
mod target;
