//! The files of a table's transaction log.

pub(crate) mod action;
mod error;
pub(crate) mod path;
mod publish;
mod replay;
mod vector;

use std::fmt;
use std::num::NonZero;
use std::sync::OnceLock;

use delta_kernel::Engine;
use delta_kernel_default_engine::DefaultEngine;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_lake::store::{self, Store};
use tiderace_lake::table::WrittenDeletes;
use url::Url;

use self::action::Actions;

/// How many requests one operation has in flight.
pub(crate) const REQUESTS_MAX: NonZero<usize> = NonZero::new(8).unwrap();

/// The log of a table that may not exist yet. It displays as the table's name.
pub(crate) struct Log {
    pub store: Store,
    /// The table's folder.
    pub root: String,
    pub url: Url,
    /// Has a thread, which planning should not start.
    engine: OnceLock<Box<dyn Engine>>,
    has_conditional_writes: OnceLock<()>,
    written_deletes: WrittenDeletes,
}

impl Log {
    /// The error completes "the path …".
    pub fn new(store: Store, path: &str) -> Result<Self, String> {
        let root = store::normalize(path)?;
        // The kernel's listings would decode `%` twice.
        if root.contains(|c: char| c == '%' || c.is_control()) {
            return Err("cannot contain '%' or control characters; write it without escapes".to_owned());
        }

        let url = path::root_url(&root).map_err(|error| format!("is invalid: {error}"))?;
        Ok(Self {
            store,
            root,
            url,
            engine: OnceLock::new(),
            has_conditional_writes: OnceLock::new(),
            written_deletes: WrittenDeletes::default(),
        })
    }

    /// Reads files for the kernel. It cannot write.
    pub fn engine(&self) -> &dyn Engine {
        let start = || DefaultEngine::builder(self.store.object_store(&self.root)).with_buffer_size(REQUESTS_MAX).build();
        self.engine.get_or_init(|| Box::new(start())).as_ref()
    }

    /// The location of a file in the log's folder.
    pub fn file(&self, name: &str) -> String {
        format!("{}/_delta_log/{name}", self.root)
    }

    pub fn commit_file(&self, version: u64) -> String {
        self.file(&format!("{version:020}.json"))
    }

    /// The location of a URI in an action.
    pub fn location(&self, uri: &str) -> Result<String> {
        path::location(&self.root, uri).map_err(|reason| self.unreadable(format!("the path of each file {reason}")))
    }

    /// Stored in checkpoints.
    pub fn digest(&self, version: u64) -> Result<Option<u64>> {
        Ok(self.store.get_if_exists(&self.commit_file(version))?.map(|content| twox_hash::XxHash3_64::oneshot(&content)))
    }

    pub fn read_commit(&self, version: u64) -> Result<Option<Actions>> {
        let corrupt = |error| -> Diagnostic { self.corrupt(format!("commit {version}: {error}")) };
        let content = self.store.get_if_exists(&self.commit_file(version))?;
        content.map(|content| Actions::parse(&content).map_err(corrupt)).transpose()
    }
}

impl fmt::Display for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Delta table '{}'", self.root)
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub(crate) fn now_ms() -> i64 {
    chrono::Utc::now().timestamp_millis()
}
