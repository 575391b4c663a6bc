//! How a command ends.

/// The exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// All went well.
    Success,
    /// The user's SQL, manifest, files or options are wrong.
    UserError,
    /// The command line itself is wrong.
    Usage,
    /// The job ran and failed, or Tiderace has a bug.
    Failed,
    /// Interrupted by the signal with this number.
    Interrupted(u8),
}

impl Exit {
    /// The exit code.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::UserError => 1,
            Self::Usage => 2,
            Self::Failed => 3,
            // The shell's convention for a process killed by a signal.
            Self::Interrupted(signal) => 128 + signal,
        }
    }
}
