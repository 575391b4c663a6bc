//! Refuses to update a table from an older state of the job, which doesn't know the keys that have changed since.
//!
//! A rewind or another revision has a marker of its own, so markers can't show that. See [`WriteHistory`].

use std::sync::Arc;

use tiderace_base::error::Result;
use tiderace_connect::connect::{JobRun, WriteHistory, WriteStamp};

use super::declared::Declared;
use super::names::stamp_location;
use crate::table::{Snapshot, TableRef};

/// A file beside the descriptors has the stamp of each job's last update. It is written before the commit.
#[derive(Debug)]
pub(super) struct Stamps {
    table: TableRef,
    history: Arc<WriteHistory>,
    is_fenced: bool,
    has_updates: bool,
}

impl Stamps {
    /// `None` without a key or without checkpoints.
    pub fn of(declared: &Declared, run: &JobRun) -> Option<Self> {
        let history = run.write_history().filter(|_| declared.has_key())?.clone();
        Some(Self {
            table: declared.table.clone(),
            history,
            is_fenced: declared.options.is_fenced,
            has_updates: run.has_updates(),
        })
    }

    /// Checks the stamps at the start of a run, and leaves the job's first.
    pub fn begin(&self, snapshot: &dyn Snapshot) -> Result<()> {
        if self.is_fenced {
            self.check(snapshot)?;
        }
        match self.read(snapshot, self.history.job())? {
            Some(_) => Ok(()),
            None => self.write(snapshot, self.history.job(), self.history.origin()),
        }
    }

    pub fn before_commit(&self, snapshot: &dyn Snapshot, version: u64) -> Result<()> {
        if self.has_updates { self.write(snapshot, self.history.job(), self.history.published(version)) } else { Ok(()) }
    }

    /// For the output that the revision `job` has left.
    pub fn before_earlier_commit(&self, snapshot: &dyn Snapshot, job: &str) -> Result<()> {
        if !self.has_updates || !self.is_fenced {
            return Ok(());
        }
        let stamp = self.history.left_by(job, &self.table.name())?;
        let own = self.history.job();
        if self.read(snapshot, own)? < Some(stamp) { self.write(snapshot, own, stamp) } else { Ok(()) }
    }

    fn check(&self, snapshot: &dyn Snapshot) -> Result<()> {
        let target = self.table.name();
        let mut is_stamped = false;
        for job in self.history.jobs() {
            if let Some(stamp) = self.read(snapshot, job)? {
                self.history.check(job, stamp, &target)?;
                is_stamped = true;
            }
        }

        if !is_stamped && self.has_updates && !snapshot.files()?.is_empty() {
            self.history.check_unstamped(&target)
        } else {
            Ok(())
        }
    }

    fn read(&self, snapshot: &dyn Snapshot, job: &str) -> Result<Option<WriteStamp>> {
        let content = self.table.store().get_if_exists(&stamp_location(job, snapshot))?;
        Ok(content.and_then(|content| WriteStamp::parse(&String::from_utf8_lossy(&content))))
    }

    fn write(&self, snapshot: &dyn Snapshot, job: &str, stamp: WriteStamp) -> Result<()> {
        self.table.store().put(&stamp_location(job, snapshot), &stamp.to_string().into())
    }
}
