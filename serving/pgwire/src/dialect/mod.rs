//! The parts of PostgreSQL's SQL that a job's SQL lacks, for queries of views.

mod function;
mod json;
mod rewrite;
mod rows;
mod scalars;
mod series;

use tiderace_base::time::Zone;

pub(crate) use self::function::Function;
pub(crate) use self::rewrite::{compares_bytes, rewrite};
pub(crate) use self::scalars::format;

pub(crate) fn function(name: &str, zone: Zone) -> Option<Function> {
    json::function(name)
        .or_else(|| scalars::function(name, zone))
        .or_else(|| (name == series::NAME).then(|| series::function(zone)))
}
