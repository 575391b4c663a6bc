//! Carries the messages by which workers copy their volumes to each other. They are opaque here, and don't depend on the Raft group:
//! a worker that has lost its volume gets its state back before it joins one.

use std::fmt;
use std::sync::{Arc, mpsc};

use tokio::runtime::Handle;

use crate::client::Client;
use crate::context::Context;
use crate::lock;
use crate::server::COPIES_PATH;

/// The maximum size of a message, and of its answer.
pub const COPY_MESSAGE_BYTES_MAX: usize = 32 << 20;
/// How many messages a worker handles at once. Each has a thread, which a hung disk would keep.
pub(crate) const COPY_REQUESTS_MAX: usize = 128;
/// How many idle connections to each peer are kept.
const IDLE_CONNECTIONS_MAX: usize = 4;

/// The copies on this worker's volume.
pub trait CopyStore: fmt::Debug + Send + Sync {
    /// Handles a message of another worker. Blocks.
    fn answer(&self, message: &[u8]) -> Vec<u8>;

    /// Whether `host` is known to have a current copy of the volume of `worker`. Must not block.
    fn has_copy(&self, worker: usize, host: usize) -> bool;
}

pub(crate) fn send(
    context: &Arc<Context>,
    runtime: &Handle,
    worker: usize,
    message: Vec<u8>,
) -> mpsc::Receiver<Result<Vec<u8>, String>> {
    let context = context.clone();
    let (sender, receiver) = mpsc::channel();
    runtime.spawn(async move {
        let idle = &context.peers[worker].idle_for_copies;
        let slot = lock(idle).pop().unwrap_or_default();
        let answer = Client::for_copies(context.clone(), worker, slot.clone()).post(COPIES_PATH, message.into()).await;
        let mut idle = lock(idle);
        if idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(slot);
        }
        let _caller_is_gone = sender.send(answer.map(Vec::from).map_err(|error| error.to_string()));
    });

    receiver
}
