//! The nodes of `tiderace run --workers`, which share one machine and one checkpoint directory.
//!
//! Their parent can read every worker's folder, so it prepares the start for all, and they need no admin port. From there on they
//! join a group and run as pods do.

mod copies;
mod directory;
mod worker;

pub use self::copies::{bring_home, recover, remove_unwanted};
pub use self::directory::{Directory, DirectoryRecord, Shape, Stored, WorkerDirectory, check_one_process, temporary};
pub use self::worker::{LocalConfig, LocalNode, Program};
