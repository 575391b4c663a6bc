//! Roles, passwords and login throttling for the clients of a job.
//!
//! ```text
//! Role ─▶ Access ─┬─ SCRAM (PostgreSQL protocol) ─┬─▶ Login
//!                 └─ HTTP Basic ──────────────────┘
//! ```
//!
//! This crate opens no ports and reads no files.
#![doc(hidden)]

mod access;
mod http;
mod login;
mod role;
mod throttle;

pub use access::{Access, ScramAttempt, random_password};
pub use http::{HttpError, refuse_cross_site};
pub use login::Login;
pub use role::Role;
