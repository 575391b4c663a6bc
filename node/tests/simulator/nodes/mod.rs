//! A job of real nodes, in pods or on plain machines.
//!
//! ```text
//! a change ─▶ steps ─▶ Cluster ── starts and kills ──▶ nodes
//!                         └────── requests, statuses ───┘ over the admin ports
//! ```

mod admin;
mod certificates;
pub mod changes;
pub mod cluster;
mod log;
mod spec;
