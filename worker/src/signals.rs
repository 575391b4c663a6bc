//! The signals that stop a command.

use std::sync::mpsc::{Receiver, channel};

use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_node::{StopRequests, stop_channel};
use tokio::signal::unix::{SignalKind, signal};

/// Each SIGINT or SIGTERM from now on is a request. It needs a Tokio runtime.
pub(crate) fn as_stop_requests() -> Result<StopRequests> {
    let (stop, requests) = stop_channel();
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let mut arrivals =
            signal(kind).map_err(|error| Diagnostic::new(Code::Internal, format!("cannot install signal handlers: {error}")))?;
        let stop = stop.clone();
        tokio::spawn(async move {
            while arrivals.recv().await.is_some() {
                stop.request();
            }
        });
    }
    Ok(requests)
}

/// Delivers the number of each SIGINT or SIGTERM. `None` if the handlers can't be installed; signals then terminate the process
/// by default.
pub(crate) fn listen() -> Option<Receiver<u8>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let (mut interrupt, mut terminate) = {
        let _inside = runtime.enter();
        (signal(SignalKind::interrupt()).ok()?, signal(SignalKind::terminate()).ok()?)
    };

    let (sender, receiver) = channel();
    let wait = move || {
        runtime.block_on(async move {
            loop {
                let kind = tokio::select! {
                    _ = interrupt.recv() => SignalKind::interrupt(),
                    _ = terminate.recv() => SignalKind::terminate(),
                };
                // Signal numbers are below 65.
                if sender.send(u8::try_from(kind.as_raw_value()).unwrap_or(0)).is_err() {
                    return;
                }
            }
        });
    };
    std::thread::Builder::new().name("signals".to_owned()).spawn(wait).ok()?;
    Some(receiver)
}
