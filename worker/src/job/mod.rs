//! What all commands need to read and plan a job.

pub(crate) mod checkpoints;
pub(crate) mod connectors;
pub(crate) mod counters;
pub(crate) mod ingest;
pub mod machine;
pub(crate) mod plan_check;
pub(crate) mod planning;
pub(crate) mod pod_memory;
pub(crate) mod restore;
pub(crate) mod secret_files;
pub(crate) mod slots;
pub(crate) mod state_diff;
