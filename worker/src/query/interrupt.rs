//! Ctrl-C cancels a query. If it is repeated and the query still runs, the process exits.

use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use tiderace_engine::plan::batch::Reading;

/// The signal handler.
#[derive(Clone, Debug, Default)]
pub struct Interrupt(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    reading: Mutex<Option<Arc<Reading>>>,
    /// The last signal that cancelled a query.
    signal: AtomicU8,
}

const SIGTERM: u8 = 15;

impl Interrupt {
    /// Handles SIGINT and SIGTERM from now on. `signals_max` is the number of signals a query gets before the process exits.
    pub fn listen(signals_max: u8) -> Self {
        let interrupt = Self::default();
        let Some(signals) = crate::signals::listen() else { return interrupt };

        let shared = interrupt.0.clone();
        let wait = move || {
            let mut count = 0;
            while let Ok(signal) = signals.recv() {
                let reading = shared.reading.lock().unwrap_or_else(PoisonError::into_inner).clone();
                count = if reading.as_ref().is_some_and(|reading| reading.is_stopped()) { count + 1 } else { 0 };
                match reading {
                    Some(reading) if count < signals_max => {
                        shared.signal.store(signal, Ordering::Relaxed);
                        reading.stop();
                    }
                    // At the prompt, the shell reads Ctrl-C as a key.
                    None if signals_max > 1 && signal != SIGTERM => {}
                    _ => std::process::exit(128 + i32::from(signal)),
                }
            }
        };

        // If the thread can't be spawned, signals go unnoticed until the query ends.
        drop(std::thread::Builder::new().name("interrupt".to_owned()).spawn(wait));
        interrupt
    }

    /// Sets the running query.
    pub fn watch(&self, reading: Option<&Arc<Reading>>) {
        *self.0.reading.lock().unwrap_or_else(PoisonError::into_inner) = reading.cloned();
    }

    /// The signal that cancelled a query since the last call.
    pub fn signal(&self) -> Option<u8> {
        Some(self.0.signal.swap(0, Ordering::Relaxed)).filter(|signal| *signal != 0)
    }
}
