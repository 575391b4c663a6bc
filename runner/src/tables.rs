//! Notices that the tables of a copied database have changed, so that the job must be planned anew.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_planner::plan::JobPlan;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(15);
/// A check is followed by a pause of so many times its length, which bounds the load on the server.
const PAUSE_FACTOR: u32 = 10;
/// How soon the request of a source is noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Asks the sources on a thread of its own, until it finds a change or is dropped.
#[derive(Debug)]
pub struct TableWatch {
    change: Arc<OnceLock<String>>,
    _alive: Sender<()>,
}

impl TableWatch {
    /// `None` if the job copies no database.
    pub fn start(plan: &JobPlan) -> Result<Option<Self>> {
        let Some(check) = plan.table_check() else { return Ok(None) };
        let change = Arc::new(OnceLock::new());
        let (alive, dropped) = channel();
        let this = Self { change: Arc::clone(&change), _alive: alive };

        let watch = move || {
            let mut pause = CHECK_INTERVAL;
            let mut has_warned = false;
            let mut checked = Instant::now();
            let mut is_requested = false;
            while change.get().is_none() && dropped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let was_requested = std::mem::replace(&mut is_requested, check.requested_restart().is_some());
                if checked.elapsed() < pause && is_requested == was_requested {
                    continue;
                }

                let began = Instant::now();
                match check.change() {
                    Ok(found) => {
                        if let Some(found) = found {
                            _ = change.set(found);
                        }
                    }
                    // The source says itself that it waits for its server.
                    Err(error) if error.code == Code::SourceUnavailable || std::mem::replace(&mut has_warned, true) => {}
                    Err(error) => tracing::warn!(code = %error.code, "cannot look for new and altered tables: {}", error.message),
                }

                pause = (began.elapsed() * PAUSE_FACTOR).clamp(CHECK_INTERVAL, CHECK_INTERVAL_MAX);
                checked = Instant::now();
            }
        };
        std::thread::Builder::new().name("tables".to_owned()).spawn(watch).map_err(Diagnostic::internal)?;
        Ok(Some(this))
    }

    /// The change that it has found. Never blocks.
    pub fn change(&self) -> Option<String> {
        self.change.get().cloned()
    }

    /// Why another start may help after a run's `failure`. It asks the sources, which may meet a change before the watch does.
    pub fn check(plan: &JobPlan, failure: &Diagnostic) -> Option<String> {
        if failure.code == Code::TableRefused {
            return Some(failure.message.clone());
        }
        plan.table_check()?.change_after_failure().ok()?
    }
}
