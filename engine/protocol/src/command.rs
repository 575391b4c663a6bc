//! What workers propose. All commands are idempotent, so a log may deliver one more than once.

use std::fmt;

use crate::{Checkpoint, Ending, Lease, Part, Pieces};

crate::replicated! {
    /// A command with its sender.
    pub struct Proposal {
        /// The worker's ordinal.
        pub worker: u16,
        /// The sender's attempt to take part in a run. Commands of earlier attempts are ignored.
        pub ticket: Ticket,
        /// The command.
        pub command: Command,
    }

    /// Identifies one [`Join`] of one process, and with it at most one run.
    #[derive(Copy, Default)]
    pub struct Ticket {
        /// How many processes have started on the worker's volume; the number of its [`Lease`] if the worker has one.
        pub incarnation: u64,
        /// A random number of the process. It exposes a volume that was set back and repeats an incarnation.
        pub process: u64,
        /// How often the process has joined.
        pub attempt: u64,
    }

    /// What a worker reports or requests.
    pub enum Command {
        /// The worker is ready for a new run. Aborts the current one.
        Join(Box<Join>),
        /// The run number and the checkpoint's manifest are on its volume, and its own part is intact.
        Stored {
            /// The checkpoint; 0 if there is none.
            version: u64,
        },
        /// Its part of the checkpoint's output is in its publish queue, which has room for more. At the start and the end of a run,
        /// the queue is empty.
        Published {
            /// The checkpoint; 0 if there is none.
            version: u64,
            /// The earliest epoch for the next checkpoint, by this worker's clock.
            next_cut: u64,
        },
        /// Its state is loaded, uncommitted output is deleted, and its links are connected.
        Restored {
            /// Its clock, µs since 1970.
            now_us: i64,
            /// Digests of input that all workers must see alike, by node name.
            digests: Vec<(String, u64)>,
        },
        /// Its part of the next checkpoint is durable.
        Prepared {
            /// The checkpoint.
            version: u64,
            /// The part.
            part: Part,
            /// The time of its last mark, µs since 1970.
            time_us: i64,
            /// Set if its cores have ended. It then reports their files again with each later checkpoint.
            ending: Option<Ending>,
            /// What its cores that have ended still withhold.
            withheld: Vec<WithheldRows>,
        },
        /// Its cores have ended, in a job without checkpoints.
        Drained(Ending),
        /// Asks all workers to stop reading and take a last checkpoint.
        Stop(StopReason),
        /// Ends the run at once.
        Abort(Cause),
        /// The worker has seen the end of its run, or no longer waits for one.
        Leave,
        /// Gives the worker its next lease, and aborts the run. The leader proposes it, without a ticket.
        Assign(Lease),
        /// Completes the part that it has just reported, or one of a checkpoint that it has brought to the run.
        Pieces(Box<Pieces>),
        /// Moves the cut after a checkpoint that is not yet complete, so that rows flow meanwhile.
        Postpone {
            /// The late checkpoint.
            version: u64,
            /// The earliest epoch for the next one.
            epoch: u64,
        },
    }

    /// Rows of a node for which an expression fails. A worker may have seen only their retractions.
    #[non_exhaustive]
    pub struct WithheldRows {
        /// The node's name.
        pub node: String,
        /// Their net weight.
        pub count: i64,
        /// Their error code.
        pub code: u16,
    }

    /// What a worker brings to a run.
    #[derive(Default)]
    pub struct Join {
        /// The version of its program.
        pub build: String,
        /// The hash of its plan.
        pub plan: String,
        /// The hash of the job's definition.
        pub definition: String,
        /// Its number of cores.
        pub cores: u16,
        /// The job's number of vnodes.
        pub vnodes: u32,
        /// The job ID on its volume. A new job takes that of worker 0.
        pub job: String,
        /// The highest run that its volume has taken part in.
        pub last_run: u64,
        /// The newest checkpoint on its volume.
        pub checkpoint: Option<Checkpoint>,
        /// The newest checkpoint of each other revision on its volume, by folder name.
        pub revisions: Vec<(String, Checkpoint)>,
        /// The job is known to have had a checkpoint, so it must not start empty.
        pub expects_checkpoint: bool,
        /// Run even if the checkpoint says that all input was read.
        pub reopens_finished: bool,
        /// Its clock, µs since 1970.
        pub now_us: i64,
    }

    /// Why a job is stopped.
    pub enum StopReason {
        /// One process is ending. The others wait for its successor.
        Shutdown,
        /// The whole job is to stop, by the order with this ID.
        Order(String),
    }

    /// Why a run was aborted. Holds no error message, which could quote a row or a secret.
    #[derive(Copy)]
    pub enum Cause {
        /// The worker failed with this error code.
        Failed(u16),
        /// The worker lost its link to this peer.
        LinkLost(u16),
        /// The worker was cancelled or is exiting.
        Left,
        /// The worker has joined again.
        Restarted,
        /// Its lease has moved to this worker.
        Moved(u16),
    }
}

impl WithheldRows {
    /// With these fields.
    #[must_use]
    pub fn new(node: &str, count: i64, code: u16) -> Self {
        Self { node: node.to_owned(), count, code }
    }
}

impl Ticket {
    /// Whether it is of a later process than `other`, or a later attempt of the same one.
    #[must_use]
    pub fn follows(&self, other: &Self) -> bool {
        self.incarnation > other.incarnation
            || (self.incarnation, self.process) == (other.incarnation, other.process) && self.attempt > other.attempt
    }
}

/// Completes "worker 1 …".
impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(code) => write!(f, "failed with TR-{code:04}"),
            Self::LinkLost(peer) => write!(f, "lost its connection to worker {peer}"),
            Self::Left => f.write_str("left the run"),
            Self::Restarted => f.write_str("restarted"),
            Self::Moved(worker) => write!(f, "is now run by the process of worker {worker}"),
        }
    }
}
