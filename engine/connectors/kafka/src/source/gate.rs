//! Keeps a reader's records from moving the watermark past records that wait at the broker.
//!
//! An empty or idle partition doesn't hold the watermark, and clients fetch partitions in any order. So a record is delivered only
//! after a survey that began later than the record was written is [confirmed](super::handover), and not before the epoch from
//! which the promises apply.

use std::sync::Arc;
use std::time::Duration;

use super::handover::{Ends, Survey};
use super::shared::SharedState;
use super::survey::Outcome;

pub enum Passage {
    Closed,
    /// The records that were fetched when the ticket was issued may pass, and so may those below this survey's ends.
    Open(Arc<Survey>),
    /// Why surveys fail. All records pass, and the reader must hold the watermark until the gate opens.
    Unsurveyed(String),
}

/// The surveys for which a reader waits.
struct Ticket {
    /// By table; 0 if none is needed.
    sequences: Vec<u64>,
    /// A survey that had finished before these began.
    earlier: Arc<Survey>,
    /// The epoch to wait for, once they are confirmed.
    epoch: Option<u64>,
}

pub struct Gate {
    core: usize,
    own: Arc<SharedState>,
    /// The job's other Kafka tables. An operator ignores an idle input as a table ignores an idle partition.
    others: Vec<Arc<SharedState>>,
    seen: u64,
    ticket: Option<Ticket>,
}

impl Gate {
    pub fn new(core: usize, own: Arc<SharedState>, others: Vec<Arc<SharedState>>) -> Self {
        Self { core, own, others, seen: 0, ticket: None }
    }

    /// Waits up to `timeout` for news; returns the offsets that the reader is asked to promise.
    pub fn wait(&mut self, timeout: Duration) -> Ends {
        self.own.surveys.take_requests(self.core, &mut self.seen, timeout)
    }

    /// Requests surveys; returns whether the ticket covers all records fetched so far, which an older one doesn't.
    pub fn request(&mut self) -> bool {
        let earlier = self.own.surveys.latest();
        let of_others = self.others.iter().map(|table| if table.may_be_idle() { table.surveys.request() } else { 0 });
        let sequences = Vec::from_iter([self.own.surveys.request()].into_iter().chain(of_others));
        let covers = self.ticket.as_ref().is_none_or(|ticket| ticket.sequences == sequences);
        if covers {
            self.ticket = Some(Ticket { sequences, earlier, epoch: None });
        }
        covers
    }

    /// `epoch`: the earliest epoch to which the reader's next events can belong.
    pub fn check(&mut self, epoch: u64) -> Passage {
        if let Some(ticket) = self.ticket.as_mut().filter(|ticket| ticket.epoch.is_none()) {
            let mut awaited = Some(0);
            for (table, sequence) in [&self.own].into_iter().chain(&self.others).zip(&ticket.sequences) {
                match table.surveys.outcome(*sequence) {
                    Outcome::Confirmed(from) => awaited = awaited.map(|awaited: u64| awaited.max(from)),
                    Outcome::Pending => awaited = None,
                    Outcome::Failed(reason) => {
                        self.ticket = None;
                        return Passage::Unsurveyed(reason);
                    }
                }
            }

            ticket.epoch = awaited;
        }

        let is_due = |ticket: &mut Ticket| ticket.epoch.is_some_and(|awaited| awaited <= epoch);
        self.ticket.take_if(is_due).map_or(Passage::Closed, |ticket| Passage::Open(ticket.earlier))
    }
}
