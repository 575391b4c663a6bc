//! The capture's thread, as the readers of its tables see it.

use std::io;
use std::sync::{Arc, OnceLock};

use tiderace_base::error::{Diagnostic, Result};
use tiderace_connect::connection::Monitor;
use tiderace_connect::connection::capture::CaptureThread;

use crate::capture::Capture;
use crate::lag::Lag;
use crate::options::Start;

/// What the readers of one capture share.
#[derive(Debug, Default)]
pub struct Session {
    pub monitor: Arc<Monitor>,
    pub lag: Arc<Lag>,
    /// Set before the readers are disconnected, unless the capture was cancelled.
    outcome: OnceLock<Result<()>>,
}

pub struct Member {
    pub session: Arc<Session>,
    /// One reader holds it until its first poll.
    pub capture: Option<Capture>,
}

impl CaptureThread for Member {
    fn start(&mut self) -> io::Result<()> {
        let Some(mut capture) = self.capture.take() else { return Ok(()) };
        if capture.settings.start != Start::Snapshot {
            let session = self.session.clone();
            let settings = capture.settings.clone();
            let measure = move || session.lag.measure(&settings.server, &session.monitor);
            std::thread::Builder::new().name("mysql-lag".into()).spawn(measure)?;
        }

        let session = self.session.clone();
        let thread = std::thread::Builder::new().name("mysql-cdc".into()).spawn(move || {
            let outcome = capture.run();
            if outcome.is_ok() || !session.monitor.is_cancelled() {
                session.outcome.get_or_init(|| outcome);
            }
        });
        thread.map(drop)
    }

    fn outcome(&mut self) -> Option<Result<()>> {
        let panicked = || Err(Diagnostic::internal("the thread of 'mysql-cdc' has panicked"));
        self.session.outcome.get().cloned().or_else(|| (!self.session.monitor.is_cancelled()).then(panicked))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.session.monitor.cancel();
    }
}
