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

/// [`Exit`] is released and can gain no variants, so further exit codes are here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Exit(Exit),
    /// `verify` has found no difference, but could not compare everything.
    Inconclusive,
}

impl From<Exit> for Outcome {
    fn from(exit: Exit) -> Self {
        Self::Exit(exit)
    }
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
