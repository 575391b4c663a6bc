//! Remembers the files that have stopped a job, so that it accepts their correction.
//!
//! A file that is shorter than at the checkpoint has either been corrected or has lost rows. The checkpoint can't say which: it
//! precedes the error.

use std::sync::{Mutex, PoisonError};

use crate::connect::JobRun;
use crate::error::Result;
use crate::table_files;

/// A key on each line, the newest last.
const FILE: &str = "faulty-files-1";
/// How many files a run adds. Several cores may each find a bad record before the job stops.
const ADDED_MAX: usize = 16;
/// How many files are remembered.
const KEYS_MAX: usize = 1024;

/// The faulty files of one table, by [`Positions::fault_key`](super::position::Positions::fault_key).
#[derive(Debug, Default)]
pub(super) struct FaultyFiles {
    run: JobRun,
    /// The keys, and how many of them this run has added.
    keys: Mutex<(Vec<u64>, usize)>,
}

impl FaultyFiles {
    /// Reads what earlier runs and revisions have recorded.
    pub fn load(run: &JobRun) -> Result<Self> {
        let mut text = None;
        if let Some(checkpoints) = &run.checkpoints {
            text = table_files::read_in_revisions(&checkpoints.folder, FILE)?.into_iter().next();
            if text.is_none() {
                text = table_files::read(&checkpoints.folder, FILE)?;
            }
        }

        let keys = text.unwrap_or_default().lines().filter_map(|line| line.parse().ok()).collect();
        Ok(Self { run: run.clone(), keys: Mutex::new((keys, 0)) })
    }

    pub fn contains(&self, key: u64) -> bool {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner).0.contains(&key)
    }

    /// Like [`Self::add`], unless `on_error` gets the job past the record: then nobody is asked to correct the file.
    pub fn add_bad_record(&self, key: u64) -> Result<()> {
        if self.ends_job() { self.add(key) } else { Ok(()) }
    }

    /// Whether a bad record ends the job.
    pub fn ends_job(&self) -> bool {
        !self.run.skips_bad_records()
    }

    /// Call it before the fault is reported.
    pub fn add(&self, key: u64) -> Result<()> {
        let Some(checkpoints) = &self.run.checkpoints else { return Ok(()) };
        let (keys, added) = &mut *self.keys.lock().unwrap_or_else(PoisonError::into_inner);
        if *added == ADDED_MAX || keys.contains(&key) {
            return Ok(());
        }

        *added += 1;
        keys.push(key);
        keys.drain(..keys.len().saturating_sub(KEYS_MAX));

        let lines: Vec<_> = keys.iter().map(u64::to_string).collect();
        table_files::write(&checkpoints.folder, FILE, &lines.join("\n"))?;
        self.run.persist_files()
    }
}
