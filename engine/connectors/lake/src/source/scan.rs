//! What a plan reads from a table.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::datatypes::SchemaRef;
use datafusion::logical_expr::Expr;
use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connect::ScanHints;

use super::options::SourceOptions;
use crate::table::{TableRef, Version};

/// The most cores that read a table. Checkpoints depend on it.
const LANES: u64 = 240;

/// The way out when a job cannot continue.
pub const START_OVER: &str = "empty the job's targets and start with a new checkpoint directory";

#[derive(Clone, Debug)]
pub struct Scan {
    pub table: TableRef,
    pub options: SourceOptions,
    /// The columns to deliver.
    pub schema: SchemaRef,
    /// All columns of `CREATE TABLE`.
    pub declared: SchemaRef,
    pub hints: ScanHints,
    pub skipped: SkippedCommits,
}

/// Counts each commit once, although every core skips it.
#[derive(Clone, Debug, Default)]
pub struct SkippedCommits(Arc<Mutex<(u64, VecDeque<Version>)>>);

impl SkippedCommits {
    const REMEMBERED_MAX: usize = 1024;

    pub fn add(&self, version: Version) {
        let (count, recent) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !recent.contains(&version) {
            *count += 1;
            recent.push_front(version);
            recent.truncate(Self::REMEMBERED_MAX);
        }
    }

    pub fn count(&self) -> u64 {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).0
    }
}

impl Scan {
    /// Splits are dealt to lanes, and lanes to cores. A changelog has one, which keeps its order.
    pub fn lanes(&self) -> u64 {
        if self.options.is_changelog { 1 } else { LANES }
    }

    /// The filter by which files and row groups may be skipped. A changelog must not skip a row but deliver its retraction, and
    /// skipped commits would stop the watermark.
    pub fn filter(&self, is_commit: bool) -> Option<&Expr> {
        self.hints.filter.as_ref().filter(|_| !(self.options.is_changelog || is_commit && self.hints.has_watermark))
    }

    /// `what` completes "the table …".
    pub fn changed(&self, what: &str) -> Diagnostic {
        Diagnostic::new(Code::TableChanged, format!("{} {what}", self.table.name()))
            .hint(format!("to read the table as it is now, {START_OVER}"))
    }

    pub fn rolled_back(&self) -> Diagnostic {
        self.changed("was rolled back past a commit that the job has read")
    }
}
