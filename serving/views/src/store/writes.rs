//! Which writes a version includes. Each origin, such as the log of a webhook table, numbers its own.

use std::collections::{BTreeMap, VecDeque};

/// Epochs of one origin. Beyond it the oldest writes wait for a later epoch than they need.
const PENDING_MAX: usize = 4096;

#[derive(Clone, Debug, Default)]
pub(crate) struct Writes {
    /// By origin, the first write that may be missing.
    pub included: BTreeMap<u64, u64>,
    /// The same for later epochs.
    pending: BTreeMap<u64, VecDeque<(u64, u64)>>,
}

impl Writes {
    pub fn expect(&mut self, origin: u64, next: u64, epoch: u64) {
        let pending = self.pending.entry(origin).or_default();
        pending.pop_back_if(|(last, _)| *last == epoch);
        pending.push_back((epoch, next));
        pending.drain(..pending.len().saturating_sub(PENDING_MAX));
    }

    /// Returns whether more writes are included now.
    pub fn reach(&mut self, epoch: u64) -> bool {
        let mut has_grown = false;
        for (origin, pending) in &mut self.pending {
            while let Some((_, next)) = pending.pop_front_if(|(first, _)| *first <= epoch) {
                has_grown |= self.included.insert(*origin, next) != Some(next);
            }
        }
        has_grown
    }

    pub fn includes(&self, write: &WriteToken) -> bool {
        self.included.get(&write.origin).is_some_and(|next| write.number < *next)
    }
}

/// Names a write that a read can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteToken {
    origin: u64,
    number: u64,
}

impl WriteToken {
    /// Parses `ORIGIN.NUMBER`, with the origin in hexadecimal.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (origin, number) = text.trim().split_once('.')?;
        Some(Self { origin: u64::from_str_radix(origin, 16).ok()?, number: number.parse().ok()? })
    }
}
