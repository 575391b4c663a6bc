//! The traits that connectors implement, and the context in which they run.

pub mod any_sink;
pub mod any_source;
#[doc(hidden)]
pub mod composite;
#[doc(hidden)]
pub mod copy;
#[doc(hidden)]
pub mod earlier_rows;
#[doc(hidden)]
pub mod exactly_once;
#[doc(hidden)]
pub mod gtid;
pub mod hints;
pub mod history;
#[doc(hidden)]
pub mod key_selection;
pub mod known_target;
#[doc(hidden)]
pub mod log_progress;
pub mod lookup;
#[doc(hidden)]
pub mod offline;
#[doc(hidden)]
pub mod reload;
#[doc(hidden)]
pub mod replay;
#[doc(hidden)]
pub mod row_times;
pub mod run;
pub mod sink;
pub mod source;
#[doc(hidden)]
pub mod table_refusal;

use crate::ids::CoreId;

/// Where a reader or writer runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ring {
    /// On the pinned core: never blocks, makes no system call.
    Core,
    /// On an I/O thread.
    #[default]
    Io,
}

/// Which core of the job opens a reader or writer.
#[derive(Clone, Copy, Debug)]
pub struct CoreInit {
    /// This core.
    pub core: CoreId,
    /// How many cores the job has in all.
    pub cores: usize,
}
