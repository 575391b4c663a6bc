//! The writers of an offline sink that put nothing into its outbox.

use std::sync::Arc;
use std::time::Duration;

use crate::connect::{Changes, SinkWriter};
use crate::control::Control;
use crate::error::{Code, Diagnostic, Result};
use crate::ids::Epoch;

/// How often a waiting writer checks for an abort.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Holds up the job until the run ends, as the sink's own writer would.
pub(super) struct WaitingWriter(pub Arc<Control>);

impl WaitingWriter {
    fn wait<T>(&self) -> Result<T> {
        while !self.0.is_aborted() {
            std::thread::park_timeout(POLL_INTERVAL);
        }
        Err(Diagnostic::new(Code::SinkUnavailable, "the job was aborted while the sink was waiting"))
    }
}

impl SinkWriter for WaitingWriter {
    fn write(&mut self, _epoch: Epoch, _changes: &Changes) -> Result<()> {
        self.wait()
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        self.wait()
    }

    fn finish(&mut self) -> Result<()> {
        self.wait()
    }
}

/// On a worker that gets none of the sink's rows.
pub(super) struct IdleWriter;

impl SinkWriter for IdleWriter {
    fn write(&mut self, _epoch: Epoch, changes: &Changes) -> Result<()> {
        match changes.rows.num_rows() {
            0 => Ok(()),
            _ => Err(Diagnostic::internal("a sink got rows on a worker that doesn't publish")),
        }
    }

    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}
