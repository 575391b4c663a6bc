//! What the planner accepts, rejects and explains.

mod catalogs;
mod earlier_versions;
mod explain;
mod fingerprints;
mod large;
mod names;
mod plan_versions;
mod refused;
