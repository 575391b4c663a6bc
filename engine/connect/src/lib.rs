//! Sources, sinks and formats: their traits, and the built-in ones.
//!
//! Use this crate through `tiderace-engine`.

mod builtin;
pub mod connect;
pub mod format;
mod held;
pub mod infer;
mod legacy;
#[doc(hidden)]
pub mod outbox;
#[doc(hidden)]
pub mod s3;
#[doc(hidden)]
pub mod socket;
mod table;
#[doc(hidden)]
pub mod table_files;
mod traits;

use tiderace_base::{batch, error, ids, time, types};
