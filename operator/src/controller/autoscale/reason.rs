//! The reasons in `status.autoscale`.

/// Why a job is rescaled, or keeps its size. The names are those in the status and in metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Why {
    /// The job is not in a state in which it can be measured or rescaled.
    Waiting,
    /// A rescale would lose the job's state or change its image.
    Unsupported,
    Measuring,
    Rescaling,
    WithinTarget,
    /// The job has a backlog, and works it off in time.
    CatchingUp,
    Underused,
    Overloaded,
    FallingBehind,
    /// The job is behind although neither its cores nor its sinks are the limit.
    InputLimited,
    OutOfBounds,
    /// The job needs more than `maxReplicas`.
    AtLimit,
    SinkLimited,
    /// The workers share their cores, and get too little of them to be measured.
    Throttled,
    /// More workers would have nothing to read.
    SourceLimited,
    NoGain,
    /// An earlier rescale was refused or has failed.
    BackingOff,
    /// The state leaves no room for a rescale.
    StateTooLarge,
}

impl Why {
    pub fn name(self) -> String {
        format!("{self:?}")
    }

    /// Whether this is the `reason` of a status.
    pub fn is(self, reason: &str) -> bool {
        self.name() == reason
    }
}
