//! PostgreSQL's `json`, `jsonb` and `uuid`, which are all text here. [`calls`] has the functions of jobs; those of the SQL port's
//! clients are made of the same parts.

pub mod build;
pub mod calls;
pub mod convert;
pub mod document;
pub mod operations;
pub mod output;
pub mod uuid;

use crate::error::{Code, Diagnostic, Result};

/// Begins the names in [`calls`], so that they take no name from a user's function.
pub const PREFIX: &str = "postgres_";

/// Stops a document while it is written. Callers have their own limits for results.
const DOCUMENT_BYTES_MAX: usize = 32 << 20;

fn limit(message: String, hint: &str) -> Diagnostic {
    Diagnostic::new(Code::ClientLimit, message).hint(hint)
}

fn check_length(bytes: usize) -> Result<()> {
    if bytes > DOCUMENT_BYTES_MAX {
        return Err(limit(format!("a function's result is longer than {DOCUMENT_BYTES_MAX} bytes"), "compute smaller values"));
    }
    Ok(())
}
