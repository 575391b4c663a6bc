//! The requests that wait behind a commit. If they have no order, they are sent early while the receiver keeps failing on one
//! request, which may be all that it has against us. Their own commit then leaves out those that were accepted.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, Instant};

use super::message::Message;

/// No further request is sent early while so many wait for their commit.
const ACCEPTED_MAX: usize = 200_000;
/// The least time between two tries of a piece.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Backlog {
    /// By the name of a piece.
    pieces: BTreeMap<String, Piece>,
    /// Idempotency keys.
    accepted: HashSet<String>,
    last_accepted: Option<Instant>,
}

enum Piece {
    Untried,
    /// Some of its requests were not accepted at that time.
    Tried(Instant),
    Sent,
}

impl Backlog {
    pub(super) fn add(&mut self, pieces: &[String]) {
        for piece in pieces {
            self.pieces.entry(piece.clone()).or_insert(Piece::Untried);
        }
    }

    /// Their commit begins.
    pub(super) fn remove(&mut self, pieces: &[String]) {
        for piece in pieces {
            self.pieces.remove(piece);
        }
    }

    /// The pieces to try now. A second try needs a sign of life, so an outage costs one try for each request.
    pub(super) fn due(&self) -> Vec<String> {
        let is_due = |piece: &Piece| match piece {
            Piece::Untried => true,
            Piece::Tried(at) => at.elapsed() >= RETRY_INTERVAL && self.last_accepted.is_some_and(|accepted| accepted > *at),
            Piece::Sent => false,
        };
        self.pieces.iter().filter(|(_, piece)| is_due(piece)).map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn note_tried(&mut self, piece: String, began: Instant, is_sent: bool) {
        self.pieces.insert(piece, if is_sent { Piece::Sent } else { Piece::Tried(began) });
    }

    pub(super) fn is_full(&self) -> bool {
        self.accepted.len() >= ACCEPTED_MAX
    }

    pub(super) fn is_accepted(&self, message: &Message) -> bool {
        self.accepted.contains(&message.idempotency_key)
    }

    pub(super) fn note_accepted(&mut self, message: &Message) {
        self.accepted.insert(message.idempotency_key.clone());
        self.last_accepted = Some(Instant::now());
    }

    /// Whether the message was accepted early. Its commit asks once.
    pub(super) fn take_accepted(&mut self, message: &Message) -> bool {
        self.accepted.remove(&message.idempotency_key)
    }
}
