//! A fixed delay by the machine's clock. Epoch time won't do: no mark reaches a join that has no capacity for the rows before it.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use crate::error::{Diagnostic, Result};

/// Returns numbers after the delay, and wakes the thread that created it. Its owner bounds how many are set.
pub(super) struct Alarm {
    set: Sender<u64>,
    last_fired: Receiver<u64>,
}

impl Alarm {
    pub(super) fn start(delay: Duration) -> Result<Self> {
        let (set, numbers) = channel();
        let (ring, last_fired) = channel();
        let core = std::thread::current();
        let work = move || {
            let mut waiting = VecDeque::<(Instant, u64)>::new();
            loop {
                match numbers
                    .recv_timeout(waiting.front().map_or(Duration::MAX, |(since, _)| delay.saturating_sub(since.elapsed())))
                {
                    Ok(number) => waiting.push_back((Instant::now(), number)),
                    Err(RecvTimeoutError::Timeout) => {}
                    Err(RecvTimeoutError::Disconnected) => return,
                }

                let due = waiting.partition_point(|(since, _)| since.elapsed() >= delay);
                for (_, number) in waiting.drain(..due) {
                    let _gone = ring.send(number);
                    core.unpark();
                }
            }
        };
        std::thread::Builder::new().name("lookup-alarm".into()).spawn(work).map_err(Diagnostic::internal)?;
        Ok(Self { set, last_fired })
    }

    pub(super) fn set(&self, number: u64) {
        // The thread lives as long as this sender.
        let _sent = self.set.send(number);
    }

    /// The next number whose delay has elapsed.
    pub(super) fn last_fired(&self) -> Option<u64> {
        self.last_fired.try_recv().ok()
    }
}
