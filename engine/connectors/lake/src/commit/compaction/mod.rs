//! The thread that compacts a table after commits.

mod policy;
mod round;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic, Result};

use self::round::Rounds;
use super::target::Target;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The pause after a failed compaction.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// How long the end of a bounded job waits for compaction.
const FINISH_WAIT_MAX: Duration = Duration::from_secs(60);
/// How long a cancelled compaction is waited for. It may be stuck in a request, which is harmless.
const CANCEL_WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Compactor {
    target: Arc<Target>,
    requests: SyncSender<()>,
    /// Requests that are queued or being served.
    open_requests: Arc<AtomicUsize>,
    thread: JoinHandle<()>,
}

impl Compactor {
    pub fn start(target: Arc<Target>) -> Result<Self> {
        let ((requests, received), open_requests) = (sync_channel(1), Arc::new(AtomicUsize::new(0)));
        let thread = std::thread::Builder::new().name("lake-compaction".to_owned()).spawn({
            let (target, open_requests) = (target.clone(), open_requests.clone());
            move || serve(&target, &received, &open_requests)
        });
        let failed = |error| Diagnostic::new(Code::SinkUnavailable, format!("cannot start the compaction thread: {error}"));
        Ok(Self { target, requests, open_requests, thread: thread.map_err(failed)? })
    }

    pub fn wake(&self) {
        self.open_requests.fetch_add(1, Ordering::SeqCst);
        if self.requests.try_send(()).is_err() {
            self.open_requests.fetch_sub(1, Ordering::SeqCst);
        }
    }

    pub fn finish(&self) {
        self.wait_until_idle(FINISH_WAIT_MAX, || self.target.run.is_stopped() || self.target.run.is_aborted());
        self.target.close();
        self.wait_until_idle(CANCEL_WAIT_MAX, || false);
    }

    fn wait_until_idle(&self, timeout: Duration, gives_up: impl Fn() -> bool) {
        let is_busy = || self.open_requests.load(Ordering::SeqCst) > 0 && !self.thread.is_finished();
        let start = Instant::now();
        while is_busy() && start.elapsed() < timeout && !gives_up() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

impl Drop for Compactor {
    fn drop(&mut self) {
        self.target.close();
    }
}

fn serve(target: &Target, requests: &Receiver<()>, open_requests: &AtomicUsize) {
    let (mut rounds, mut not_before) = (Rounds::default(), Instant::now());
    for () in requests {
        while Instant::now() >= not_before {
            match rounds.run(target) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    target.warn("compact", &error);
                    not_before = Instant::now() + RETRY_INTERVAL;
                }
            }
        }
        open_requests.fetch_sub(1, Ordering::SeqCst);
    }
}
