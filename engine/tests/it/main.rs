//! Integration tests of the engine: one binary.
#![allow(clippy::unwrap_used, missing_docs, unreachable_pub, reason = "tests")]

mod aggregates;
mod checkpoint_folders;
mod clocks;
mod constant_arguments;
mod data;
mod embed;
mod explain;
mod functions;
mod golden;
mod inferred;
mod joins;
mod kernels;
mod large;
mod larger_than_memory;
mod late;
mod memory;
mod names;
mod numbers;
mod partitioned_bids;
mod plan_versions;
mod postgresql;
mod random;
mod ranks;
mod recovery;
mod refused;
mod runtime;
mod silent;
mod slt;
mod stalls;
mod state;
mod time_joins;
mod watched_folder;
mod worker_connectors;
mod workers;
