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
//! A module imports only from those above it or beside it in this table.
//!
//! | module | what it does |
//! |---|---|
//! | `defects`, `graph`, `placement`, `wake` | what a job consists of, and which cores a worker has |
//! | `progress` | counters, checkpoint statistics and profiles |
//! | `options` | how a job runs |
//! | `spill` | state that exceeds memory |
//! | `control`, `exchange`, `cluster`, `feed` | between threads and workers: stops and failures, rows and marks, the log, the changes of served views |
//! | `checkpoint` | persistent state |
//! | `cores` | the loop of one core, with its sources and sinks |
//! | `job` | starts, watches and ends a job |
//! | `restore` | brings stored state into the plan and shape of the next run |
//! | `legacy` | released types and entry points, converted to those of today |
//! | `runtime` | public paths |
//!
//! Lanes, marks and epochs are counted by edge and sending core of the whole job, so that the exchange alone knows which cores
//! are in this process. Programs use this crate through `tiderace-engine`.
#![doc(hidden)]

mod checkpoint;
mod cluster;
mod control;
mod cores;
pub mod defects;
mod exchange;
mod feed;
pub mod graph;
mod job;
mod legacy;
mod options;
mod placement;
mod progress;
pub mod restore;
pub mod runtime;
mod spill;
mod wake;

use tiderace_base::{batch, error, ids, key, time};
use tiderace_connect::connect;
use tiderace_operators::{operators, state};
