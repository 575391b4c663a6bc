//! Plans a job, and checks it against its manifest and its machine.

pub mod checkpoints;
pub mod connector_status;
pub mod counters;
pub mod ingest;
pub mod machine;
pub mod plan_check;
pub mod planning;
pub mod pod_memory;
pub mod secret_files;
pub mod slots;
pub mod state_diff;
