//! Shows the progress of a slow query on a terminal.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use tiderace_engine::plan::batch::Reading;

use crate::args::LogFormat;
use crate::output::console::Console;
use crate::output::progress::grouped;

/// Queries faster than this show no progress.
const SHOW_AFTER: Duration = Duration::from_millis(800);
/// How often the line is redrawn.
const INTERVAL: Duration = Duration::from_millis(150);

/// A progress line on the terminal, cleared on drop.
pub struct Waiting(Option<(Sender<()>, JoinHandle<()>)>);

impl Waiting {
    /// Shows `reading` after a moment, if there is a terminal.
    pub fn start(console: &Console, reading: &Arc<Reading>) -> Self {
        if !console.style.is_terminal || console.style.format == LogFormat::Json {
            return Self(None);
        }

        let (ended, end) = channel::<()>();
        let reading = reading.clone();
        let show = move || {
            if end.recv_timeout(SHOW_AFTER) != Err(RecvTimeoutError::Timeout) {
                return;
            }

            let bar = ProgressBar::new_spinner();
            if let Ok(style) = ProgressStyle::with_template("{spinner} {msg}") {
                bar.set_style(style);
            }

            while end.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // Don't draw over the terminal's echo of Ctrl-C.
                if reading.is_stopped() {
                    continue;
                }
                let (bytes, all) = reading.bytes();
                let part =
                    if all > 0 { format!(", {} of {}", HumanBytes(bytes), HumanBytes(all.max(bytes))) } else { String::new() };
                bar.set_message(format!("{} rows read{part} (Ctrl-C to cancel)", grouped(reading.rows())));
                bar.tick();
            }

            bar.finish_and_clear();
        };
        Self(std::thread::Builder::new().name("waiting".to_owned()).spawn(show).ok().map(|thread| (ended, thread)))
    }

    /// Clears the line, so that rows can be written.
    pub fn end(&mut self) {
        if let Some((ended, thread)) = self.0.take() {
            drop(ended);
            drop(thread.join());
        }
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.end();
    }
}
