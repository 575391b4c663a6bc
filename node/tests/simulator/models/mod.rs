//! What surrounds a job: its source, its targets and its bucket.

pub mod bucket;
pub mod sinks;
pub mod source;
