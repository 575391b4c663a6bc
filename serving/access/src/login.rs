//! What an authenticated client may do.

use std::sync::Arc;

use tiderace_base::error::{Code, Diagnostic, Result};
use tokio::sync::watch;

use crate::role::Grants;

/// An authenticated client. It gains the permissions that its role gains, and has none once it is revoked.
///
/// It is also an axum extractor, for any state that provides an [`Access`](crate::Access).
#[derive(Clone, Debug)]
pub struct Login {
    pub(crate) role: Arc<str>,
    /// `None` once revoked.
    pub(crate) grants: watch::Sender<Option<Grants>>,
}

impl Login {
    /// The role's name.
    #[must_use]
    pub fn role(&self) -> &str {
        &self.role
    }

    /// Whether the client may read the view.
    #[must_use]
    pub fn may_select(&self, view: &str) -> bool {
        self.grants.borrow().as_ref().is_some_and(|grants| grants.select.contains(view))
    }

    /// Whether the client may send rows to the table.
    #[must_use]
    pub fn may_insert(&self, table: &str) -> bool {
        self.grants.borrow().as_ref().is_some_and(|grants| grants.insert.contains(table))
    }

    /// Whether the client may see the job's plan, progress and errors.
    #[must_use]
    pub fn may_monitor(&self) -> bool {
        self.grants.borrow().as_ref().is_some_and(|grants| grants.monitor)
    }

    /// Fails with TR-6001 unless [`Self::may_select`].
    pub fn require_select(&self, view: &str) -> Result<()> {
        let denied = || self.denied(&format!("read view `{view}`"), "add the view to the role's `select`");
        self.may_select(view).then_some(()).ok_or_else(denied)
    }

    /// Fails with TR-6001 unless [`Self::may_insert`].
    pub fn require_insert(&self, table: &str) -> Result<()> {
        let denied = || self.denied(&format!("send rows to table `{table}`"), "add the table to the role's `insert`");
        self.may_insert(table).then_some(()).ok_or_else(denied)
    }

    /// Fails with TR-6001 unless [`Self::may_monitor`].
    pub fn require_monitor(&self) -> Result<()> {
        let denied = || self.denied("monitor the job", "set `monitor: true` for the role");
        self.may_monitor().then_some(()).ok_or_else(denied)
    }

    /// Whether the role was removed, got another password or lost a permission since the client logged in.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.grants.borrow().is_none()
    }

    /// Waits until [`Self::is_revoked`], and returns the error to close the connection with. Cancel-safe.
    pub async fn revoked(&self) -> Diagnostic {
        // This cannot fail, because `self` holds a sender.
        drop(self.grants.subscribe().wait_for(Option::is_none).await);
        Diagnostic::new(Code::LoginFailed, format!("role `{}` was changed or removed", self.role)).hint("log in again")
    }

    fn denied(&self, action: &str, remedy: &str) -> Diagnostic {
        Diagnostic::new(Code::PermissionDenied, format!("role `{}` may not {action}", self.role))
            .hint(format!("{remedy} in spec.serving.roles"))
    }
}
