//! Runs a graph: one thread per core, rings between them, epochs, back-pressure, counters.
//!
//! ```text
//! Job ── Control (stop, abort, first failure, counts)
//!  ├─ core 0: Core ── SourceStage ─▶ Exchange ─▶ Inbox ─▶ Operator ─▶ … ─▶ SinkStage      (Ring 0: pinned, never blocks)
//!  ├─ core 1: …            ▲  SPSC rings between cores, links between workers   │
//!  ├─ I/O threads: SourceReader                                          SinkWriter       (Ring 1: may block)
//!  └─ Driver: starts the run and completes checkpoints, as agreed with the other workers
//! ```
//!
//! | folder | what it does |
//! |---|---|
//! | `job` | starts, watches and ends a job |
//! | `cores` | the loop of one core, with its sources and sinks |
//! | `exchange` | moves rows and marks between nodes, cores and workers |
//! | `checkpoint` | persistent state |
//! | `restore` | brings stored state into the plan and shape of the next run |
//! | `cluster` | several workers |
//! | `feed` | carries the changes of served views to worker 0 |
//!
//! Lanes, marks and epochs are counted by edge and sending core of the whole job, so that the exchange alone knows which cores
//! are in this process. Programs use this crate through `tiderace-engine`.

mod checkpoint;
mod cluster;
mod cores;
#[doc(hidden)]
pub mod defects;
mod exchange;
mod feed;
#[doc(hidden)]
pub mod graph;
mod job;
mod legacy;
#[doc(hidden)]
pub mod restore;
pub mod runtime;
mod spill;
mod wake;

use tiderace_base::{batch, error, ids, key, time};
use tiderace_connect::connect;
use tiderace_operators::{operators, state};
