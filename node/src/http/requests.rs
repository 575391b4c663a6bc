//! Counts the requests of all ports.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Requests that were answered, by path and status. Paths are those of the routes, so their number is bounded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Requests(Arc<Mutex<BTreeMap<(String, u16), u64>>>);

impl Requests {
    pub fn count(&self, path: &str, status: u16) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner).entry((path.to_owned(), status)).or_default() += 1;
    }

    pub fn counts(&self) -> BTreeMap<(String, u16), u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
