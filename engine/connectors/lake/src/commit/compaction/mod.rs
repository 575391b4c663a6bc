//! The thread that compacts a table after commits. It ends when it has no work, as a job may have hundreds of tables.

mod policy;
mod round;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic};
use tiderace_base::sync::lock;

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
    schedule: Arc<Mutex<Schedule>>,
}

#[derive(Debug)]
struct Schedule {
    is_due: bool,
    not_before: Instant,
    /// `None` while a thread has them.
    rounds: Option<Rounds>,
}

impl Compactor {
    pub fn new(target: Arc<Target>) -> Self {
        let schedule = Schedule { is_due: false, not_before: Instant::now(), rounds: Some(Rounds::default()) };
        Self { target, schedule: Arc::new(Mutex::new(schedule)) }
    }

    pub fn wake(&self) {
        let mut schedule = lock(&self.schedule);
        schedule.is_due = true;
        let Some(rounds) = schedule.rounds.take() else { return };

        let target = self.target.clone();
        let shared = self.schedule.clone();
        let thread = std::thread::Builder::new().name("lake-compaction".to_owned());
        if let Err(error) = thread.spawn(move || serve(&target, &shared, rounds)) {
            schedule.rounds = Some(Rounds::default());
            self.target.warn("compact", &Diagnostic::new(Code::SinkUnavailable, format!("cannot start a thread: {error}")));
        }
    }

    pub fn finish(&self) {
        self.wait_until_idle(FINISH_WAIT_MAX, || self.target.run.is_stopped() || self.target.run.is_aborted());
        self.target.close();
        self.wait_until_idle(CANCEL_WAIT_MAX, || false);
    }

    fn wait_until_idle(&self, timeout: Duration, gives_up: impl Fn() -> bool) {
        // The thread has the other reference.
        let is_busy = || Arc::strong_count(&self.schedule) > 1;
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

fn serve(target: &Target, shared: &Mutex<Schedule>, mut rounds: Rounds) {
    let mut schedule = lock(shared);
    while std::mem::take(&mut schedule.is_due) && Instant::now() >= schedule.not_before {
        drop(schedule);
        let outcome = rounds.run(target).inspect_err(|error| target.warn("compact", error));
        schedule = lock(shared);
        match outcome {
            Ok(has_changed) => schedule.is_due |= has_changed,
            Err(_) => schedule.not_before = Instant::now() + RETRY_INTERVAL,
        }
    }

    schedule.rounds = Some(rounds);
}
