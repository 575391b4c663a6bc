//! A node is the process of one worker, in a pod or on a plain machine. It takes a [`Config`] and a stop signal, so `tiderace serve`
//! and the simulator run the same code.
//!
//! ```text
//! job.yaml, job.sql, secrets ─▶ plan ─▶ Host ── Job (pinned cores)
//!                          volume ───────┤  ▲
//!                                        │  └ StopHandle, /v1/stop
//!   operator ── mTLS ── admin ───────────┤
//!   kubelet, Prometheus ── health, metrics
//! ```
//! It finds its state as the start order says, joins the job's Raft group, also as its only worker, and takes part in one run after
//! another. If the job ends normally, the node stays up, so that the final status can be read and nothing restarts the job. If this
//! worker fails, the node ends and the kubelet restarts it. After a stop, `/v1/rescale` has it begin another deploy epoch.
//!
//! A module imports only from those above it or beside it in this table.
//!
//! | module | what it does |
//! |---|---|
//! | `clock`, `config`, `secrets`, `stop`, `text` | the time, what a node is given, and the wording of numbers |
//! | `job_file` | reads a manifest or a file of SQL |
//! | `job` | plans a job and checks it |
//! | `http` | listeners, TLS and the form of answers |
//! | `serving` | the ports that clients connect to |
//! | `start`, `termination` | what identifies a start, and the report of a failure |
//! | `volume` | the files in the working directory |
//! | `host` | a job inside its node: its status, and how to stop it |
//! | `transfer` | the files that nodes exchange |
//! | `peers`, `rescale` | a node's place among the others |
//! | `local` | the nodes of `run --workers`, whose parent prepares their start |
//! | `api` | the admin API, probes and metrics |
//! | `state` | finds the job's checkpoints |
//! | `setup` | prepares what all runs share |
//! | `runs` | hands the job to the runner |
//! | `machines` | stands in for the operator on plain machines |
//! | `epoch` | one deploy epoch |
//! | `process` | one epoch after another |
#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod api;
mod clock;
pub mod config;
mod epoch;
mod host;
pub mod http;
pub mod job;
pub mod job_file;
pub mod local;
mod machines;
mod peers;
mod process;
mod rescale;
mod runs;
mod secrets;
pub mod serving;
mod setup;
mod start;
mod state;
mod stop;
pub mod termination;
pub mod text;
pub mod transfer;
pub mod volume;

pub use config::Config;
pub use process::{run, runtime};
pub use secrets::Hidden;
pub use stop::{Exit, StopHandle, StopRequests, stop_channel};
