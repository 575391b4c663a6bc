//! A checkpoint as the workers agree on it. It names files; rows and source positions stay on the volumes.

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
        /// The output that its sinks have prepared since the previous checkpoint, by node name.
        pub pieces: Vec<(String, Vec<String>)>,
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

impl Checkpoint {
    /// Whether it supersedes `other`.
    #[must_use]
    pub fn is_newer_than(&self, other: &Self) -> bool {
        (self.run, self.version) > (other.run, other.version)
    }
}
