//! The names of a sink's files. They say who prepared a file and for which checkpoint, so a listing finds the abandoned ones.
//!
//! ```text
//! <root>/_tiderace/<piece>                           a descriptor
//! <data folder>/<partition>/<piece>-<n>.parquet      its data files
//! <piece> = part-<owner>-<run>-<checkpoint>-<random>
//! ```

use twox_hash::XxHash3_64;
use uuid::Uuid;

use crate::table::Snapshot;

/// The key of a sink's [marker](crate::table::Marker).
pub(super) fn marker_key(job: &str, sink: &str) -> String {
    format!("{job}.{sink}")
}

/// Readers and cleaners of both formats skip folders that start with an underscore.
pub(super) fn descriptor_folder(snapshot: &dyn Snapshot) -> String {
    format!("{}/_tiderace", snapshot.layout().root)
}

/// The file with the time of a job's last update.
pub(super) fn stamp_location(job: &str, snapshot: &dyn Snapshot) -> String {
    format!("{}/stamp-{:016x}", descriptor_folder(snapshot), Owner::new(job, snapshot).0)
}

/// The file with the table's [`SoleWriter`](tiderace_connect::connect::earlier_rows::SoleWriter).
pub(super) fn writer_location(snapshot: &dyn Snapshot) -> String {
    format!("{}/writer-{:016x}", descriptor_folder(snapshot), Owner::new("", snapshot).0)
}

/// Identifies a job, its sink and the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Owner(u64);

impl Owner {
    pub fn new(marker_key: &str, snapshot: &dyn Snapshot) -> Self {
        Self(XxHash3_64::oneshot(format!("{marker_key}\n{}", snapshot.table_id()).as_bytes()))
    }
}

/// What a name says about its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    pub owner: Owner,
    pub run: u64,
    /// The first checkpoint that can name the file. A later one may commit it.
    pub version: u64,
}

impl Origin {
    /// Runs from a savepoint or a backup repeat their numbers, hence the random part.
    pub fn new_piece(self) -> String {
        format!("part-{:016x}-{}-{}-{}", self.owner.0, self.run, self.version, Uuid::new_v4().simple())
    }

    /// Parses a piece, or the location of a descriptor or data file.
    pub fn of(location: &str) -> Option<Self> {
        let mut parts = location.rsplit('/').next()?.strip_prefix("part-")?.split('-');
        let owner = Owner(u64::from_str_radix(parts.next()?, 16).ok()?);
        Some(Self { owner, run: parts.next()?.parse().ok()?, version: parts.next()?.parse().ok()? })
    }
}
