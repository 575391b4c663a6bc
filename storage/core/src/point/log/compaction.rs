//! Incremental compaction of mutable pages: moves the records off the page with the most waste, then drops it.

use std::cell::OnceCell;

use super::{LINKED, LIVE, Lengths, Log, PAGE_BYTES_MIN, Page, RECORD_BYTES_MIN, TOMBSTONE, Victim};

impl Log {
    /// Whether enough is free to compact: more than half of the live bytes, and more than a small page.
    #[inline]
    pub(in crate::point) fn is_wasteful(&self) -> bool {
        let tail_room = self.tail.map_or(0, |t| self.page(t).memory() - self.page(t).used);
        (self.page_bytes - tail_room - self.rest_bytes).saturating_sub(self.live_bytes) > self.live_bytes / 2 + 2 * PAGE_BYTES_MIN
    }

    /// One step of emptying the page with most waste: visits up to `visits` records, calls `moved(hash, from, to)` for each that moves.
    pub(in crate::point) fn compact_step(&mut self, visits: usize, mut moved: impl FnMut(u64, u64, u64)) {
        let Some(mut victim) = self.victim.or_else(|| self.choose_victim()) else { return };
        self.victim = Some(victim);

        for _ in 0..visits {
            let used = self.page(victim.page).used;
            if victim.offset + RECORD_BYTES_MIN > used {
                if victim.unlinked {
                    debug_assert_eq!(self.page(victim.page).live, 0);
                    self.victim = None;
                    self.drop_page(victim.page);
                    return;
                }
                victim = Victim { unlinked: true, offset: 0, ..victim };
                self.victim = Some(victim);
                continue;
            }

            let from = self.address(victim.page, victim.offset);
            let lengths = self.lengths(from);
            let size = lengths.size();
            self.prefetch_walk(victim.page, victim.offset, size);

            if !victim.unlinked {
                if lengths.is(LINKED) {
                    self.unlink(from);
                }
            } else if lengths.is(LIVE | TOMBSTONE) {
                self.move_record(from, size, victim.page, victim.offset, &mut moved);
            }

            victim.offset += size;
            self.victim = Some(victim);
        }
    }

    /// Copies a live record to another page: the victim's free space is on no list, and it isn't the tail.
    fn move_record(&mut self, from: u64, size: usize, page_no: usize, offset: usize, moved: &mut impl FnMut(u64, u64, u64)) {
        if self.touch != 0 {
            self.note_move(from);
        }

        let to = self.allocate(size);
        let Some(mut buffer) = self.pages[page_no].buffer.take() else { return };
        let record = &mut buffer.bytes_mut()[offset..offset + size];
        self.from_mut(to)[..size].copy_from_slice(record);

        let is_live = Lengths(Self::word(record, 0)).is(LIVE);
        Self::set_word(record, 0, Lengths::free(size).0);

        let page = self.page_mut(page_no);
        page.live -= size;
        page.buffer = OnceCell::from(buffer);

        let latest = page.latest_stamp_us;
        let (to_page, _) = self.split(to);
        let to_page = self.page_mut(to_page);
        to_page.live += size;
        to_page.latest_stamp_us = to_page.latest_stamp_us.max(latest);

        if self.touch != 0 {
            self.note_moved(to);
        }

        if is_live {
            moved(self.hash(to), from, to);
        }
    }

    fn choose_victim(&mut self) -> Option<Victim> {
        let of = |(slot, p): (usize, &Page)| {
            let may = p.in_use && p.number >= self.sealed_below && !p.oversize && p.waste() > 0;
            may.then(|| (p.waste(), slot))
        };

        let (_, slot) = self.pages.iter().enumerate().filter_map(of).max()?;
        if Some(slot) == self.tail {
            self.start_page(0);
        }

        Some(Victim { page: slot, offset: 0, unlinked: false })
    }
}
