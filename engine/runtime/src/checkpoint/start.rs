//! The `.start` folder of a volume: how the next run gets from a stored checkpoint to its own plan and shape.
//!
//! It is scratch. The stored checkpoint stays the newest until the run has committed one, so a start that fails or is killed
//! changes nothing, and the next one is prepared anew.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tiderace_storage::create_directory;

use super::directory::{damaged, unusable};
use super::manifest::{Form, NodeNote, decode, encode};
use super::moves::Moves;
use crate::error::Result;
use crate::ids::CoreId;

pub(super) const FOLDER: &str = ".start";
const FILE: &str = "start.json";

/// Identifies a checkpoint of a job: its run and its version.
pub(crate) type CheckpointKey = (u64, u64);

/// The content of [`FILE`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Start {
    /// The volume's newest manifest when the start was prepared. Once there is another, the start is over.
    pub replaces: Option<CheckpointKey>,
    /// The checkpoint that [`Self::nodes`] refers to.
    pub from: Option<CheckpointKey>,
    /// The hash of the run's definition, and its workers, cores and vnodes. Any other run ignores the folder.
    pub definition: String,
    pub shape: (usize, usize, u32),
    /// The planner's description of the job, for the run's checkpoints.
    pub record: String,
    /// The job's ID, if the folder has a checkpoint of its own. Otherwise the volume's is used in place.
    pub staged_job: Option<String>,
    /// Set if that checkpoint has no tables, because the cores take theirs from the stored ones.
    #[serde(default)]
    pub moves: Option<Moves>,
    /// Set if that checkpoint has neither tables nor notes yet, because each worker writes its own.
    #[serde(default)]
    pub rewrite: Option<RewriteOrder>,
    /// See [`JobRecord::has_movable_vnodes`](super::record::JobRecord::has_movable_vnodes).
    #[serde(default)]
    pub has_movable_vnodes: bool,
    /// For each node of the run; empty if nodes are paired by the catalog.
    pub nodes: Vec<StartNode>,
    pub skips_downtime: bool,
    /// See [`Migration::replaced`](crate::restore::Migration::replaced).
    #[serde(default)]
    pub replaced_tables: Vec<String>,
    /// See [`Migration::discarded`](crate::restore::Migration::discarded).
    #[serde(default)]
    pub discarded_tables: Vec<String>,
    /// See [`Migration::query_hashes`](crate::restore::Migration::query_hashes).
    #[serde(default)]
    pub query_hashes: BTreeMap<String, u64>,
    /// The state is not from this directory, so the first checkpoint is due at once.
    pub is_imported: bool,
    /// The state is a savepoint's, and the job has a new ID.
    #[serde(default)]
    pub is_rewound: bool,
    /// See [`Target::allows_stale_rows`](super::Target::allows_stale_rows).
    #[serde(default)]
    pub allows_stale_rows: bool,
    /// The ID of the job whose checkpoint that state replaces.
    #[serde(default)]
    pub replaced_job: Option<String>,
    /// Volumes that the run no longer uses; only in worker 0's folder.
    pub superseded: Vec<PathBuf>,
}

/// One worker's part in a rewrite of the state by all workers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RewriteOrder {
    pub worker: usize,
    /// The stored cores that it converts.
    pub stored_cores: Vec<usize>,
    /// The version and the vnode owners of the staged checkpoint.
    pub version: u64,
    pub owners: Vec<u16>,
    /// Stands for the migration, which each worker plans by itself.
    pub migration: u64,
    /// For each of its cores, the watermarks and positions of the nodes.
    pub nodes: Vec<Vec<NodeNote>>,
}

/// Where a node's state comes from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct StartNode {
    pub name: String,
    /// The index of a node in the cores' notes; `None` if it starts empty.
    pub from: Option<usize>,
    /// The greatest event time that was read before an empty operator was added, µs.
    pub after_us: Option<i64>,
    /// The inputs that have a backfill.
    pub backfills: Vec<usize>,
}

impl Start {
    pub(crate) fn folder(volume: &Path) -> PathBuf {
        volume.join(FOLDER)
    }

    /// The rows that an input of a node gets first on a core. The file is missing if there are none.
    pub(crate) fn backfill_file(volume: &Path, core: CoreId, node: usize, input: usize) -> PathBuf {
        Self::folder(volume).join(Self::backfill_name(core, node, input))
    }

    pub(crate) fn backfill_name(core: CoreId, node: usize, input: usize) -> String {
        format!("backfill-{core}-{node}-{input}")
    }

    pub(crate) fn read(volume: &Path) -> Result<Option<Self>> {
        let folder = Self::folder(volume);
        match fs::read(folder.join(FILE)) {
            Ok(bytes) => decode(&bytes).map(Some).map_err(|because| damaged(&folder, FILE, &because)),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(unusable(&folder, &error)),
        }
    }

    /// Completes the folder. It is renamed into place, so that no reader sees a part of it.
    pub(crate) fn write(&self, volume: &Path) -> Result<()> {
        let folder = Self::folder(volume);
        let temporary = folder.join(format!(".{FILE}"));
        let bytes = encode(self, Form::Dense).map_err(|because| unusable(&folder, &because))?;
        // This may create the volume itself. And a power loss may bring the file back after its removal, so it must be whole.
        let file = create_directory(&folder).and_then(|()| fs::File::create(&temporary));
        let written = file.and_then(|mut file| file.write_all(&bytes).and_then(|()| file.sync_all()));
        written.and_then(|()| fs::rename(temporary, folder.join(FILE))).map_err(|error| unusable(&folder, &error))
    }

    pub(crate) fn remove(volume: &Path) -> Result<()> {
        let folder = Self::folder(volume);
        // The file goes first: without it the rest is ignored.
        for removed in [fs::remove_file(folder.join(FILE)), fs::remove_dir_all(&folder)] {
            match removed {
                Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                    return Err(unusable(&folder, &error));
                }
                _ => {}
            }
        }

        Ok(())
    }
}
