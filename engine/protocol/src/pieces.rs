//! Keeps long lists of pieces out of single log entries. A report names such a part by a hash, and the lists follow in small
//! entries. Of the checkpoints that workers bring to a run, only the chosen one is sent, and only once.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::Part;

/// The node name under which a part says what it awaits. A field would change the format of stored Raft logs.
const AWAITED: &str = "\0awaited\0";
/// An entry ends with the piece that reaches this size.
const ENTRY_BYTES: usize = 1 << 20;
/// What the log adds to each piece.
const PIECE_OVERHEAD_BYTES: usize = 8;

crate::replicated! {
    /// Some pieces of a part that was [reduced](Part::reduce).
    pub struct Pieces {
        /// Names the part.
        pub hash: u64,
        /// How many entries follow.
        left: u32,
        /// Each with the index of its list.
        pieces: Vec<(u32, String)>,
    }
}

/// What a reduced part waits for.
#[derive(Clone, Copy)]
pub(crate) struct Awaited {
    pub hash: u64,
    pub sender: u16,
    entries: u32,
}

impl Awaited {
    fn entry(self) -> (String, Vec<String>) {
        (AWAITED.to_owned(), vec![self.hash.to_string(), self.sender.to_string(), self.entries.to_string()])
    }
}

impl Part {
    /// Takes out its pieces if they have more than `bytes_max`. The worker `sender` must then propose them, in order.
    pub fn reduce(&mut self, sender: u16, bytes_max: usize) -> Vec<Pieces> {
        let size = |piece: &String| piece.len() + PIECE_OVERHEAD_BYTES;
        if self.lists().map(|list| list.iter().map(size).sum::<usize>()).sum::<usize>() <= bytes_max {
            return Vec::new();
        }

        // Only the sender computes it, so it needn't be stable.
        let mut hasher = DefaultHasher::new();
        let mut entries = Vec::<Vec<_>>::new();
        let mut bytes = ENTRY_BYTES;
        for (at, list) in (0..).zip(self.lists()) {
            list.hash(&mut hasher);
            for piece in std::mem::take(list) {
                if bytes >= ENTRY_BYTES {
                    entries.push(Vec::new());
                    bytes = 0;
                }
                bytes += size(&piece);
                for (entry, piece) in entries.last_mut().into_iter().zip([piece]) {
                    entry.push((at, piece));
                }
            }
        }

        let hash = hasher.finish();
        let count = entries.len() as u32;
        self.pieces.push(Awaited { hash, sender, entries: count }.entry());
        (0..count).rev().zip(entries).map(|(left, pieces)| Pieces { hash, left, pieces }).collect()
    }

    /// `None` if it is whole.
    pub(crate) fn awaited(&self) -> Option<Awaited> {
        let (_, texts) = self.pieces.last().filter(|(node, _)| node == AWAITED)?;
        let [hash, sender, entries] = &texts[..] else { return None };
        Some(Awaited { hash: hash.parse().ok()?, sender: sender.parse().ok()?, entries: entries.parse().ok()? })
    }

    /// Adds `entry` if it is the next one that this part awaits.
    pub(crate) fn fill(&mut self, entry: &Pieces) {
        let is_next = |awaited: &Awaited| awaited.hash == entry.hash && awaited.entries.checked_sub(1) == Some(entry.left);
        let Some(awaited) = self.awaited().filter(is_next) else { return };
        self.pieces.pop();

        let mut lists: Vec<_> = self.lists().collect();
        for (at, piece) in &entry.pieces {
            if let Some(list) = lists.get_mut(*at as usize) {
                list.push(piece.clone());
            }
        }
        self.pieces.extend((entry.left > 0).then(|| Awaited { entries: entry.left, ..awaited }.entry()));
    }

    fn lists(&mut self) -> impl Iterator<Item = &mut Vec<String>> {
        self.sending.iter_mut().flat_map(|batch| &mut batch.pieces).chain(&mut self.pieces).map(|(_, list)| list)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::{Batch, Checkpoint, Command, CorePart, Join, Phase, Proposal, State, Step, Ticket};

    fn large(name: &str) -> Part {
        let list = |node: &str| (node.to_owned(), (0..3000).map(|n| format!("{name}{n:0500}")).collect());
        let sending = Some(Batch { version: 1, pieces: vec![list("a")] });
        Part { cores: vec![CorePart { version: 2, checksum: None }], pieces: vec![list("a"), list("b")], sending, sinks: None }
    }

    /// Applies it twice, as a log may.
    fn apply(state: &mut State, worker: u16, command: Command) {
        let proposal = Proposal { worker, ticket: Ticket::default(), command };
        assert!(rkyv::to_bytes::<rkyv::rancor::Error>(&proposal).unwrap().len() < 2 * ENTRY_BYTES);
        state.apply(proposal.clone());
        state.apply(proposal);
    }

    #[test]
    fn large_parts_reach_a_worker_that_lacks_them_and_the_next_checkpoint_in_small_entries() {
        let mut state = State::new(2);
        let parts = vec![large("x"), large("y")];
        let job = String::new();
        let definition = String::new();
        let whole = Checkpoint { job, definition, run: 1, version: 2, time_us: 0, finished: false, owners: vec![0, 1], parts };
        let mut named = whole.clone();
        let entries: Vec<Pieces> = named.parts.iter_mut().flat_map(|part| part.reduce(1, 1000)).collect();

        for (worker, checkpoint) in [(0, None), (1, Some(named))] {
            apply(&mut state, worker, Command::Join(Box::new(Join { cores: 1, vnodes: 2, checkpoint, ..Join::default() })));
        }
        assert_eq!([0, 1].map(|worker| state.awaited_parts(worker).count()), [0, 2]);

        for entry in entries {
            assert_eq!(state.step(0, &Ticket::default()), Step::Wait);
            apply(&mut state, 1, Command::Pieces(Box::new(entry)));
        }
        assert_eq!((state.step(0, &Ticket::default()), &state.checkpoint), (Step::Work(Phase::Store), &Some(whole)));

        let restored = Command::Restored { now_us: 0, digests: Vec::new() };
        for command in [Command::Stored { version: 2 }, Command::Published { version: 2, next_cut: 0 }, restored] {
            for worker in [0, 1] {
                apply(&mut state, worker, command.clone());
            }
        }

        for worker in [0, 1] {
            let mut part = large("z");
            let entries = part.reduce(worker, 1000);
            apply(&mut state, worker, Command::Prepared { version: 3, part, time_us: 0, ending: None, withheld: Vec::new() });
            for entry in entries {
                apply(&mut state, worker, Command::Pieces(Box::new(entry)));
            }
        }

        assert_eq!(state.checkpoint.unwrap().parts, [large("z"), large("z")]);
    }
}
