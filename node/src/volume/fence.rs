//! The fencing token: the highest token of an operator that this worker has received. An operator that was paused while another took over
//! has a lower one, and its orders are refused.

use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tiderace_cluster::record;

pub(crate) const FILE: &str = "operator-token.json";
const VERSION: u32 = 1;

/// The token and its file, from which a later process reads it.
#[derive(Debug, Default)]
pub(crate) struct Fence {
    seen: u64,
    folder: Option<PathBuf>,
}

/// The token is lower than an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stale {
    /// The highest so far.
    pub seen: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Written {
    version: u32,
    token: u64,
}

impl Fence {
    /// Stores the token in `folder` from now on, where an earlier process may have left one.
    pub fn keep_in(&mut self, folder: PathBuf) -> io::Result<()> {
        let written = record::read::<Written>(&folder.join(FILE))?.filter(|written| written.version == VERSION);
        let before = written.map_or(0, |written| written.token);
        self.folder = Some(folder);
        if before >= self.seen {
            self.seen = before;
            return Ok(());
        }
        self.write()
    }

    /// Records a token; a higher one is durable when this returns. If it can't be written it is logged and valid as long as the
    /// process lives: an order to stop must not fail because a disk is full.
    pub fn record(&mut self, token: u64) -> Result<(), Stale> {
        if token < self.seen {
            return Err(Stale { seen: self.seen });
        }

        if token > self.seen {
            self.seen = token;
            if let Err(error) = self.write() {
                tracing::warn!(%error, "cannot persist the operator's fencing token; it will be lost if this process restarts");
            }
        }

        Ok(())
    }

    /// Whether [`Self::record`] would write.
    pub fn is_new(&self, token: u64) -> bool {
        token > self.seen
    }

    fn write(&self) -> io::Result<()> {
        let Some(folder) = &self.folder else { return Ok(()) };
        record::write(folder, FILE, &Written { version: VERSION, token: self.seen })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_lower_token_is_refused_by_this_process_and_the_next() {
        let folder = tempfile::tempdir().unwrap();
        let mut fence = Fence::default();
        fence.record(4).unwrap();
        fence.keep_in(folder.path().to_owned()).unwrap();
        assert_eq!(fence.record(3), Err(Stale { seen: 4 }), "heard before there was a folder");
        fence.record(7).unwrap();
        fence.record(7).unwrap();

        let mut next = Fence::default();
        next.keep_in(folder.path().to_owned()).unwrap();
        assert_eq!(next.record(6), Err(Stale { seen: 7 }));
        assert!(!next.is_new(7) && next.is_new(8));
        next.record(7).unwrap();
    }

    #[test]
    fn what_was_heard_before_the_folder_is_written_to_it() {
        let folder = tempfile::tempdir().unwrap();
        let mut fence = Fence::default();
        fence.record(9).unwrap();
        fence.keep_in(folder.path().to_owned()).unwrap();
        let mut next = Fence::default();
        next.keep_in(folder.path().to_owned()).unwrap();
        assert_eq!(next.record(8), Err(Stale { seen: 9 }));
    }

    #[test]
    fn a_damaged_file_and_a_folder_that_is_gone_keep_nobody_from_giving_orders() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(FILE), "{").unwrap();
        let mut fence = Fence::default();
        fence.keep_in(folder.path().to_owned()).unwrap();
        fence.record(1).unwrap();
        folder.close().unwrap();
        fence.record(2).unwrap();
        assert_eq!(fence.record(1), Err(Stale { seen: 2 }), "what can't be written counts for this process");
    }
}
