//! A network between workers in one process, for tests.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tiderace_protocol::{LinkError, Links, Network, Receiver};

/// Each worker's run and receiver, while its links are open.
type Ends = Vec<Option<(u64, Arc<dyn Receiver>)>>;

/// One worker's network, and its links in one run.
#[derive(Clone)]
pub(crate) struct Loopback {
    ends: Arc<Mutex<Ends>>,
    worker: usize,
    run: u64,
}

impl Loopback {
    pub(crate) fn mesh(workers: usize) -> Vec<Arc<dyn Network>> {
        let ends = Arc::new(Mutex::new(vec![None; workers]));
        (0..workers).map(|worker| Arc::new(Self { ends: ends.clone(), worker, run: 0 }) as _).collect()
    }

    fn ends(&self) -> MutexGuard<'_, Ends> {
        self.ends.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn receiver<'a>(&self, ends: &'a Ends, worker: usize) -> Option<&'a Arc<dyn Receiver>> {
        ends[worker].as_ref().filter(|(run, _)| *run == self.run).map(|(_, receiver)| receiver)
    }
}

impl Network for Loopback {
    fn connect(&self, run: u64, receiver: Arc<dyn Receiver>) -> Arc<dyn Links> {
        let links = Self { run, ..self.clone() };
        let mut ends = self.ends();
        for peer in 0..ends.len() {
            if let Some(other) = links.receiver(&ends, peer) {
                other.connected(self.worker);
                receiver.connected(peer);
            }
        }

        ends[self.worker] = Some((run, receiver));
        Arc::new(links)
    }
}

impl Links for Loopback {
    fn send(&self, worker: usize, frame: Vec<u8>) {
        let ends = self.ends();
        if let (Some(_), Some(receiver)) = (self.receiver(&ends, self.worker), self.receiver(&ends, worker)) {
            receiver.frame(self.worker, frame);
        }
    }

    fn close(&self) {
        let mut ends = self.ends();
        if ends[self.worker].take_if(|(run, _)| *run == self.run).is_some() {
            for receiver in (0..ends.len()).filter_map(|peer| self.receiver(&ends, peer)) {
                receiver.lost(self.worker, LinkError::Closed("closed by the peer".to_owned()));
            }
        }
    }
}

impl fmt::Debug for Loopback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Loopback").field("worker", &self.worker).field("run", &self.run).finish_non_exhaustive()
    }
}
