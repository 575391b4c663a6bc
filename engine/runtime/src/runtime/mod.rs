//! Runs a graph: one thread per core, rings between them, epochs, back-pressure, counters.
//!
//! ```text
//! Job ── Control (stop, abort, first failure, counts)
//!  ├─ core 0: Core ── SourceStage ─▶ Exchange ─▶ Inbox ─▶ Operator ─▶ … ─▶ SinkStage      (Ring 0: pinned, never blocks)
//!  ├─ core 1: …            ▲  SPSC rings between cores, links between workers   │
//!  ├─ I/O threads: SourceReader                                          SinkWriter       (Ring 1: may block)
//!  └─ Driver: starts the run and completes checkpoints, as agreed with the other workers
//! ```
//! Lanes, marks and epochs are counted by edge and sending core of the whole job, so that [`exchange`] alone knows which cores
//! are in this process. For persistent state, see [`checkpoint`]; for several workers, [`cluster`].

mod alignment;
mod checkpoint;
mod cluster;
mod compact;
mod control;
mod core;
mod core_thread;
mod driver;
pub mod env;
mod exchange;
mod fan_out;
mod gate;
pub mod graph;
mod inbox;
mod job;
mod netting;
mod options;
mod profile;
mod progress;
mod pulse;
pub mod scatter;
mod sink;
mod source;
mod state;
mod wake;

#[doc(hidden)]
pub use checkpoint::find_checkpoint as look;
#[doc(hidden)]
pub use checkpoint::positions;
pub use checkpoint::{CheckpointOptions, CheckpointStats, Found, REVISIONS_KEPT, find_checkpoint, remove_finished};
pub use cluster::{NetworkStats, Worker};
#[doc(hidden)]
pub use control::panicked;
pub use job::Job;
pub use options::JobOptions;
pub use profile::{HotKey, NodeProfile, Profile};
pub use progress::{CoreProgress, IoBackend, JobProgress, JobReport, NodeKind, NodeProgress, QueueUse, SilentSource, StateIo};
#[doc(hidden)]
pub use pulse::Pulse;
pub use tiderace_protocol as protocol;
pub use tiderace_protocol::{Outcome, StopReason};
