//! Reads single records of large pages: the requests of a batch are sorted, merged with their neighbours, and submitted together.

use std::ops::Range;

use super::Shard;
use super::pending::{QueueId, Read};
use crate::page_store::UNIT_BYTES;

/// Two records of a page are read together if at most this much lies between them.
const GAP_BYTES_MAX: usize = UNIT_BYTES;

/// An evicted record that the first operation of a queue waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct WantedRecord {
    pub(super) queue: QueueId,
    /// The number of its page.
    pub(super) page: u64,
    pub(super) address: u64,
}

/// A read that is being put together.
struct Planned {
    first: WantedRecord,
    range: Range<usize>,
    waiters: Vec<QueueId>,
}

impl Shard {
    /// Requests as many of the wanted records as the device and the budget allow; returns whether any left the list.
    pub(super) fn start_record_reads(&mut self) -> bool {
        let before = self.pending.wanted.len();
        let Some(store) = self.store.clone().filter(|_| before > 0) else { return false };

        let reads_max = store.lock().free_part_reads();
        if reads_max == 0 {
            return false;
        }

        let planned = self.plan_record_reads(reads_max);
        let mut parts = Vec::with_capacity(planned.len());
        for plan in &planned {
            let part = self.point.get(&plan.first.queue.0).and_then(|t| t.part_read(plan.first.address, plan.range.clone()));
            parts.push(part.expect("no page is dropped between planning and reading"));
        }

        let tickets = store.lock().start_part_reads(parts);
        for (ticket, Planned { first, range, waiters }) in tickets.into_iter().zip(planned) {
            self.pending.reads.insert(ticket, Read { page: (first.queue.0, first.page), start: range.start, waiters });
        }

        self.pending.wanted.len() < before
    }

    fn plan_record_reads(&mut self, reads_max: usize) -> Vec<Planned> {
        // A sixteenth of the budget is for reads. Each takes memory twice: as read bytes, and as a record.
        let budget_bytes = self.options.budget_bytes;
        let missing = (self.used_bytes() + budget_bytes / 16).saturating_sub(budget_bytes);
        if missing > 0 {
            self.evict(missing);
        }

        let free_bytes = budget_bytes.saturating_sub(self.used_bytes()) / 2;
        // Descending, as they are taken from the end.
        self.pending.wanted.sort_unstable_by_key(|wanted| std::cmp::Reverse((wanted.queue.0, wanted.page, wanted.address)));

        let mut planned = Vec::<Planned>::new();
        let mut bytes = 0;
        while let Some(next) = self.pending.wanted.last().copied() {
            let Some(range) = self.point.get(&next.queue.0).and_then(|table| table.part_of(next.address, next.page)) else {
                // The page was loaded or dropped meanwhile, so the operation looks again.
                self.pending.wanted.pop();
                self.pending.stalled.push_back(next.queue);
                continue;
            };

            let count = planned.len();
            let neighbour = planned.last_mut().filter(|last| {
                (last.first.queue.0, last.first.page) == (next.queue.0, next.page)
                    && range.start <= last.range.end + GAP_BYTES_MAX
            });
            bytes += range.end - neighbour.as_ref().map_or(range.start, |last| last.range.end);
            if bytes > free_bytes || count > 0 && bytes > budget_bytes / 32 {
                break;
            }

            match neighbour {
                Some(last) => {
                    last.range.end = range.end;
                    last.waiters.push(next.queue);
                }
                None if count < reads_max => planned.push(Planned { first: next, range, waiters: vec![next.queue] }),
                None => break,
            }

            self.pending.wanted.pop();
        }

        planned
    }
}
