//! A checkpoint as the workers agree on it. It names files; rows and source positions stay on the volumes.

/// See [`Part::for_first_worker`]. A field would change the format of stored Raft logs.
const FOR_FIRST_WORKER: &str = "\0first\0";

crate::replicated! {
    /// A committed checkpoint.
    pub struct Checkpoint {
        /// The job's unique ID.
        pub job: String,
        /// The hash of the job's definition.
        pub definition: String,
        /// The run that took it.
        pub run: u64,
        /// Its number, counted over all runs.
        pub version: u64,
        /// The job's time, µs since 1970.
        pub time_us: i64,
        /// All input was read.
        pub finished: bool,
        /// The core that owns each vnode.
        pub owners: Vec<u16>,
        /// By worker.
        pub parts: Vec<Part>,
    }

    /// What one worker has made durable for a checkpoint.
    #[derive(Default)]
    pub struct Part {
        /// Its cores, in order.
        pub cores: Vec<CorePart>,
        /// The output that is published under this checkpoint's version, by node name: what its sinks have prepared since the
        /// previous checkpoint, preceded by earlier output that they have not begun to publish.
        pub pieces: Vec<(String, Vec<String>)>,
        /// Earlier output that its sinks were publishing when the checkpoint was taken.
        pub sending: Option<Batch>,
        /// Its sinks. `None` in formats 1 and 2.
        pub sinks: Option<Vec<SinkRecord>>,
    }

    /// The output of an earlier checkpoint. Its commit may have succeeded, so it is never merged with other output.
    pub struct Batch {
        /// The version under which it is published.
        pub version: u64,
        /// By node name.
        pub pieces: Vec<(String, Vec<String>)>,
    }

    /// A sink table of the run that took a checkpoint.
    pub struct SinkRecord {
        /// Its name in the job.
        pub table: String,
        /// What it writes to.
        pub target: Option<String>,
        /// It publishes its rows with checkpoints.
        pub is_transactional: bool,
    }

    /// The files of one core.
    #[derive(Copy)]
    pub struct CorePart {
        /// Their version; older than the checkpoint's if the core has ended.
        pub version: u64,
        /// The checksum of the core's note, which tells it from one of an aborted run. Formats 1 and 2 have none.
        pub checksum: Option<u64>,
    }

    /// Why the cores of a worker have ended.
    #[derive(Copy)]
    pub enum Ending {
        /// They have read all their input.
        Finished,
        /// The job was stopped.
        Stopped,
    }
}

impl Part {
    /// The name under which a worker reports pieces of `node` that worker 0 is to publish. The committed checkpoint has them in
    /// that worker's part, under the node's own name.
    #[must_use]
    pub fn for_first_worker(node: &str) -> String {
        format!("{FOR_FIRST_WORKER}{node}")
    }

    /// Moves the pieces [for worker 0](Self::for_first_worker) to the end of its part, after the earlier output that it carries.
    pub(crate) fn gather(mut parts: Vec<Self>) -> Vec<Self> {
        for worker in 0..parts.len() {
            for (node, pieces) in std::mem::take(&mut parts[worker].pieces) {
                match node.strip_prefix(FOR_FIRST_WORKER) {
                    Some(node) => parts[0].pieces.push((node.to_owned(), pieces)),
                    None => parts[worker].pieces.push((node, pieces)),
                }
            }
        }

        parts
    }

    /// The pieces that may be unpublished, oldest first: each list with its version and node name.
    pub fn output(&self, version: u64) -> impl Iterator<Item = (u64, &str, &[String])> {
        let sending = self.sending.iter().flat_map(|batch| batch.pieces.iter().map(move |pieces| (batch.version, pieces)));
        let all = sending.chain(self.pieces.iter().map(move |pieces| (version, pieces)));
        all.map(|(version, (node, pieces))| (version, node.as_str(), pieces.as_slice()))
    }
}

impl Checkpoint {
    /// Whether it supersedes `other`.
    #[must_use]
    pub fn is_newer_than(&self, other: &Self) -> bool {
        (self.run, self.version) > (other.run, other.version)
    }
}
