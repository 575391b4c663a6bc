//! The values that no output of the process may show.

use std::sync::{Arc, PoisonError, RwLock};

use tiderace_engine::connect::Secrets;
use tiderace_engine::error::Diagnostic;

/// How many versions of the job's secrets are redacted. A client of an earlier run may still log an old value.
const VERSIONS_MAX: usize = 4;

/// The job's secrets, the newest last.
#[derive(Clone, Debug, Default)]
pub struct Hidden(Arc<RwLock<Vec<Secrets>>>);

impl Hidden {
    /// Redacts these values from now on.
    pub fn add(&self, secrets: Secrets) {
        let mut all = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if all.len() == VERSIONS_MAX {
            all.remove(0);
        }
        all.push(secrets);
    }

    pub fn redact(&self, text: &str) -> String {
        let all = self.0.read().unwrap_or_else(PoisonError::into_inner);
        all.iter().rev().fold(text.to_owned(), |text, secrets| secrets.redact(&text))
    }

    pub fn redact_diagnostic(&self, error: Diagnostic) -> Diagnostic {
        Diagnostic { message: self.redact(&error.message), hint: error.hint.as_deref().map(|hint| self.redact(hint)), ..error }
    }
}

/// Whether both have the same names and values.
pub(crate) fn are_equal(a: &Secrets, b: &Secrets) -> bool {
    a.names().eq(b.names()) && a.names().all(|name| a.value(name) == b.value(name))
}
