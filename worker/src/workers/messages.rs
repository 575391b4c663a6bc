//! What the parent and its workers tell each other: JSON lines over a socket that is the worker's stdin.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tiderace_console::Sample;
use tiderace_engine::error::{Code, Diagnostic, Span};
use tiderace_engine::operators::{LastRejected, Watermark};
use tiderace_engine::runtime::{CoreProgress, Job, JobProgress, NodeProgress};
use tiderace_node::job_file::JOB_BYTES_MAX;
use tiderace_node::local::LocalConfig;

use crate::listen::Listen;
use crate::output::progress::silence_text;

/// Fits the largest job, with every character escaped.
const MESSAGE_BYTES_MAX: u64 = 8 * JOB_BYTES_MAX;

/// The first message to a worker. It carries the job's text, which may have come from stdin, and whose file may change.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Assignment {
    pub node: LocalConfig,
    pub cores: usize,
    pub memory_bytes: usize,
    pub pin: bool,
    /// Bare queries are collected for a table instead of printed.
    pub collects_results: bool,
    /// The parent will query the materialized views.
    pub exports_views: bool,
    pub name: String,
    pub sql: String,
    pub max_parallelism: u32,
    /// Those of the manifest and of the command line.
    pub settings: BTreeMap<String, String>,
    pub variables: BTreeMap<String, String>,
    pub secrets: Option<PathBuf>,
    pub state_directory: Option<PathBuf>,
    /// What the restore has decided: the job's record and plan version, and whether it has the first edition.
    pub record: String,
    pub plan_version: u32,
    pub is_first_edition: bool,
    pub listen: Option<Listen>,
}

/// A later message to a worker. Closing the socket ends the worker.
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    /// Stop the job at a last checkpoint.
    Stop,
    /// For the console of worker 0.
    Samples(Vec<Sample>),
}

/// A message from a worker.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    /// The counts of the current run.
    Progress(Counts),
    /// The last counts were those of a run that is over; the next begins at zero.
    NextRun,
    /// Worker 0 has opened these ports.
    Listening([u16; 2]),
    /// For the console.
    Sample(Sample),
    /// For the user.
    Note(String),
    /// The job has ended. The worker stays, as another may still need it for a quorum.
    Ended {
        end: End,
        /// It has written its parts of the views.
        has_views: bool,
        notes: Vec<String>,
    },
    Failed(Failure),
    /// About another worker, which it has taken over.
    About(usize, Box<Report>),
}

/// How a worker's part of the job has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum End {
    /// Asked to stop, and another worker was lost before the last checkpoint.
    Interrupted,
    /// Asked to stop while no rows flowed.
    Idle,
    /// All workers have stopped at a last checkpoint.
    Stopped,
    Finished,
}

/// A [`Diagnostic`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Failure {
    code: u16,
    message: String,
    hint: Option<String>,
    span: Option<(usize, usize)>,
}

impl From<Diagnostic> for Failure {
    fn from(Diagnostic { code, message, hint, span }: Diagnostic) -> Self {
        Self { code: code as u16, message, hint, span: span.map(|span| (span.start, span.end)) }
    }
}

impl From<Failure> for Diagnostic {
    fn from(Failure { code, message, hint, span }: Failure) -> Self {
        Self { code: code_of(code), message, hint, span: span.map(|(start, end)| Span { start, end }) }
    }
}

fn code_of(number: u16) -> Code {
    Code::from_number(number).unwrap_or(Code::Internal)
}

/// One worker's progress in one run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Counts {
    nodes: Vec<NodeCounts>,
    cores: Vec<CoreCounts>,
    /// Records that sources have yet to read, by name.
    pub behind: BTreeMap<String, u64>,
    /// For `tiderace top`: silent sources, takeovers and missing copies.
    pub warnings: Vec<String>,
    pub sent_rows: u64,
    pub sent_bytes: u64,
    /// The version of the newest complete checkpoint; 0 if there is none.
    pub checkpoint: u64,
    /// Rows flow.
    pub is_open: bool,
    /// Every LIMIT is reached.
    pub is_complete: bool,
    /// Nobody reads what the job prints.
    pub is_abandoned: bool,
    /// A table of a copied database needs another start.
    pub wants_restart: bool,
    pub memory_peak_bytes: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct NodeCounts {
    rows_in: u64,
    rows_out: u64,
    bytes_read: u64,
    late_rows: u64,
    state_bytes: u64,
    queued_bytes: u64,
    watermark_us: i64,
    rejected: Vec<(u16, u64)>,
    /// Code, message, origin and position.
    last_rejected: Vec<(u16, String, String, Option<u64>)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct CoreCounts {
    busy: Duration,
    idle: Duration,
    state_bytes: u64,
    budget_bytes: u64,
}

impl Counts {
    /// What the job itself knows; `progress` is its own.
    pub fn of(job: &Job, progress: &JobProgress) -> Self {
        let example = |last: &LastRejected| (last.code as u16, last.message.clone(), last.origin.clone(), last.position);
        let node = |node: &NodeProgress| NodeCounts {
            rows_in: node.rows_in,
            rows_out: node.rows_out,
            bytes_read: node.bytes_read,
            late_rows: node.late_rows,
            state_bytes: node.state_bytes,
            queued_bytes: node.queued_bytes,
            watermark_us: node.watermark.0,
            rejected: node.rejected.iter().map(|(code, rows)| (*code as u16, *rows)).collect(),
            last_rejected: node.last_rejected.iter().map(example).collect(),
        };

        let core = |core: &CoreProgress| CoreCounts {
            busy: core.busy,
            idle: core.idle,
            state_bytes: core.state_bytes,
            budget_bytes: core.budget_bytes,
        };

        let of_sources = job.connectors().into_iter().filter(|(kind, ..)| *kind == tiderace_engine::runtime::NodeKind::Source);
        let network = job.network_stats();
        Self {
            nodes: progress.nodes.iter().map(node).collect(),
            cores: progress.cores.iter().map(core).collect(),
            behind: of_sources.filter_map(|(_, name, status)| Some((name, status.behind?))).collect(),
            warnings: job.silent_sources().iter().map(silence_text).collect(),
            sent_rows: network.sent_rows,
            sent_bytes: network.sent_bytes,
            is_open: job.is_open(),
            memory_peak_bytes: tiderace_node::job::machine::memory_peak_bytes(),
            ..Self::default()
        }
    }

    /// Fills in `blank`, the progress of the same plan before its first row.
    pub fn progress(&self, mut blank: JobProgress) -> JobProgress {
        for (node, counts) in blank.nodes.iter_mut().zip(self.nodes.iter().cloned()) {
            let example = |(code, message, origin, position)| LastRejected { code: code_of(code), message, origin, position };
            node.rows_in = counts.rows_in;
            node.rows_out = counts.rows_out;
            node.late_rows = counts.late_rows;
            node.bytes_read = counts.bytes_read;
            node.state_bytes = counts.state_bytes;
            node.queued_bytes = counts.queued_bytes;
            node.watermark = Watermark(counts.watermark_us);
            node.rejected = counts.rejected.into_iter().map(|(code, rows)| (code_of(code), rows)).collect();
            node.last_rejected = counts.last_rejected.into_iter().map(example).collect();
        }

        for (core, counts) in blank.cores.iter_mut().zip(&self.cores) {
            core.busy = counts.busy;
            core.idle = counts.idle;
            core.state_bytes = counts.state_bytes;
            core.budget_bytes = counts.budget_bytes;
        }

        blank
    }
}

pub(super) fn send(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    socket.write_all(&line)
}

/// The next message. The end of the stream is an error.
pub(super) fn receive<T: DeserializeOwned>(socket: &mut impl BufRead) -> io::Result<T> {
    let mut line = Vec::new();
    socket.take(MESSAGE_BYTES_MAX).read_until(b'\n', &mut line)?;
    Ok(serde_json::from_slice(&line)?)
}
