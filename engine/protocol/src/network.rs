//! The links that carry rows between the workers of a run. The engine encodes the frames; a network only moves them.

use std::fmt;
use std::sync::Arc;

/// The maximum size of a frame. Larger batches are split, so this limits one row.
pub const FRAME_BYTES_MAX: usize = 256 << 20;

/// Opens links to the other workers.
pub trait Network: fmt::Debug + Send + Sync {
    /// Starts to connect to every other worker's links of the same `run`, and returns at once. Keeps trying until the links are
    /// dropped. A link that was lost is never reconnected.
    fn connect(&self, run: u64, receiver: Arc<dyn Receiver>) -> Arc<dyn Links>;
}

/// One worker's links in one run.
pub trait Links: fmt::Debug + Send + Sync {
    /// Queues a frame. Called by cores, so it never waits; the engine's credit bounds the queue. Frames of one thread arrive in
    /// order. Frames for a lost or closed link are dropped.
    fn send(&self, worker: usize, frame: Vec<u8>);

    /// Sends what is queued, in the background and for a limited time, and closes all links. Idempotent.
    fn close(&self);
}

/// Gets the events of a run's links, on a network thread. No method may block.
pub trait Receiver: Send + Sync {
    /// The link to a worker is up. Called before its first frame.
    fn connected(&self, worker: usize);

    /// A frame has arrived intact.
    fn frame(&self, worker: usize, frame: Vec<u8>);

    /// The link to a worker has ended; also called if the peer has closed it.
    fn lost(&self, worker: usize, error: LinkError);
}

/// Why a link has ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LinkError {
    /// It was closed or reset, or the peer was silent for too long.
    #[error("{0}")]
    Closed(String),
    /// The peer sent a damaged or oversized frame.
    #[error("{0}")]
    BadFrame(String),
}
