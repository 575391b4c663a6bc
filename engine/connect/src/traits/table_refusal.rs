//! A target's refusal of a copied table. It ends the run, and the next start finds it in the sink's folder and pauses the table.
//!
//! A refusal that is lost with its volume only happens again.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::connect::RunCheckpoints;
use crate::error::Result;
use crate::table_files;

const FILE: &str = "refusal-1";

/// The last one of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableRefusal {
    /// The checkpoint that the run had resumed from. It tells refusals apart.
    pub resumed: u64,
    /// The target's words, without a row's values.
    pub reason: String,
}

impl TableRefusal {
    /// `folder` is the sink's.
    pub fn read(folder: &Path) -> Result<Option<Self>> {
        table_files::read_checked(folder, FILE)
    }

    /// Returns `false` if the last run was refused at the same point, as another start would not help then.
    pub(crate) fn store(checkpoints: &RunCheckpoints, reason: &str) -> Result<bool> {
        if Self::read(&checkpoints.folder)?.is_some_and(|last| last.resumed == checkpoints.version) {
            return Ok(false);
        }

        let this = Self { resumed: checkpoints.version, reason: reason.to_owned() };
        table_files::write_checked(&checkpoints.folder, FILE, &this).map(|()| true)
    }
}
