//! Errors that name a table.

use std::fmt::Display;

use delta_kernel::KernelError;
use delta_kernel::history_manager::error::LogHistoryError;
use tiderace_base::error::{Code, Diagnostic};
use tiderace_lake::store::failure_in;

use super::Log;

impl Log {
    /// Converts the error of a call into the kernel.
    pub fn checked<T>(&self, result: Result<T, KernelError>) -> Result<T, Diagnostic> {
        result.map_err(|error| self.kernel_error(&error))
    }

    fn kernel_error(&self, error: &KernelError) -> Diagnostic {
        let error = error.without_backtrace();
        store_failure(error).unwrap_or_else(|| match error {
            KernelError::Unsupported(reason) | KernelError::Schema(reason) => self.unreadable(reason),
            KernelError::MaxCatalogVersion(_) => self.unreadable("the feature 'catalogManaged' is not supported"),
            KernelError::FileNotFound(file) => self.gone(format!("file '{file}'")),
            KernelError::MissingVersion(version) => self.gone(format!("version {version}")),
            _ => self.corrupt(error),
        })
    }

    pub fn unreadable(&self, reason: impl Display) -> Diagnostic {
        Diagnostic::new(Code::TableUnsupported, format!("cannot read {self}: {reason}"))
            .hint("use a copy of the table without this feature")
    }

    pub fn corrupt(&self, reason: impl Display) -> Diagnostic {
        Diagnostic::new(Code::TableCorrupt, format!("{self} has invalid metadata: {reason}"))
            .hint("restore the damaged file from a backup")
    }

    pub fn gone(&self, what: impl Display) -> Diagnostic {
        Diagnostic::new(Code::SnapshotGone, format!("{self} has no {what}")).hint(
            "check the table's history; 'delta.logRetentionDuration' and 'delta.deletedFileRetentionDuration' set how long it is kept",
        )
    }

    /// `change` completes "the table …".
    pub fn changed(&self, change: impl Display) -> Diagnostic {
        Diagnostic::new(Code::TableChanged, format!("{self} {change}")).hint("restore the table, or start a new job")
    }
}

/// Some of the kernel's errors don't expose their source.
fn store_failure(error: &KernelError) -> Option<Diagnostic> {
    match error.without_backtrace() {
        KernelError::ObjectStore(source) => failure_in(source),
        KernelError::Arrow(source) => failure_in(source),
        KernelError::LogHistory(history) => match &**history {
            LogHistoryError::Internal { source, .. } => store_failure(source.as_ref()?),
            _ => None,
        },
        error => failure_in(error),
    }
}
