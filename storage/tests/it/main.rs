//! Storage's integration tests, in one executable to save linking.
//!
//! The others need a process of their own: `decoders` replaces the allocator, `processes` runs itself as the child
//! that it kills, `crash_points` is also built with injected bugs, and `interleavings` replaces `std::sync`.
#![allow(clippy::unwrap_used, reason = "tests")]

mod budgets;
mod checkpoint_store;
mod cold_reads;
mod defects;
mod devices;
mod directories;
mod formats;
mod kv;
mod log;
mod scenarios;
mod store_contract;
