//! Why a worker cannot take part in its group.

use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

/// Why a worker cannot take part in its group, or refuses a peer. The text names the worker or directory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A peer belongs to another job, deploy epoch, group or build (TR-5001).
    #[error("{0}")]
    PeerMismatch(String),
    /// A peer sent a damaged or oversized message (TR-5002).
    #[error("{0}")]
    BadFrame(String),
    /// This worker's volume was emptied, replaced or restored from an older copy (TR-5003).
    #[error("{0}")]
    StateLost(String),
    /// Raft cannot start or has stopped, usually because its log cannot be read or written (TR-5006).
    #[error("{0}")]
    RaftFailed(String),
    /// The settings or certificates are invalid.
    #[error("{0}")]
    InvalidConfig(String),
}

/// The first fatal error of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Failure {
    error: Arc<OnceLock<Error>>,
    happened: CancellationToken,
}

impl Failure {
    pub fn set(&self, error: Error) {
        let _ = self.error.set(error);
        self.happened.cancel();
    }

    pub fn get(&self) -> Option<&Error> {
        self.error.get()
    }

    pub async fn wait(&self) {
        self.happened.cancelled().await;
    }
}
