//! How a node is asked to stop, and how it ends.

use tokio::sync::mpsc;

/// The first request drains the job, and the second aborts it.
const REQUESTS_MAX: usize = 2;

/// How a node has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// It was asked to stop, and has.
    Success,
    /// The log has the cause.
    Failed,
}

/// Asks a node to stop, as SIGTERM asks a process.
#[derive(Clone, Debug)]
pub struct StopHandle(mpsc::Sender<()>);

/// What a node receives from its [`StopHandle`].
#[derive(Debug)]
pub struct StopRequests(mpsc::Receiver<()>);

pub fn stop_channel() -> (StopHandle, StopRequests) {
    let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
    (StopHandle(sender), StopRequests(receiver))
}

impl StopHandle {
    pub fn request(&self) {
        let _already_stopping = self.0.try_send(());
    }
}

impl StopRequests {
    /// Waits for the next request. Dropping the handle is not one.
    pub async fn next(&mut self) {
        if self.0.recv().await.is_none() {
            std::future::pending().await
        }
    }
}
