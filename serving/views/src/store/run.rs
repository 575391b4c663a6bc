//! An immutable, sorted sequence of distinct encoded rows with weights.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tiderace_base::error::Result;

use super::block::{Block, Entries, Entry};
use super::space::{PAGE_BYTES, Space};

#[derive(Debug)]
pub(crate) struct Run {
    slots: Vec<Slot>,
    separators: Vec<u8>,
    pages: Vec<u32>,
    count: usize,
    memory_bytes: usize,
    space: Arc<Space>,
}

/// What is known of a block without reading it.
#[derive(Debug)]
struct Slot {
    /// In `separators`: a short key that is above all earlier rows, and not above its own.
    separator: Range<usize>,
    /// The number of rows in the blocks before it.
    start: usize,
    place: Place,
}

#[derive(Debug)]
enum Place {
    Memory(Block),
    Disk { first_page: u32, length: u32, checksum: u32 },
}

impl Run {
    /// Sorts `entries`, and adds up the weights of equal rows.
    pub fn from_unsorted(mut entries: Vec<Entry<'_>>, space: &Arc<Space>) -> Arc<Self> {
        entries.sort_unstable_by_key(|(row, _)| *row);
        let groups = entries.chunk_by(|a, b| a.0 == b.0);
        let mut run = RunBuilder::new(space);
        let netted = groups.map(|equal| (equal[0].0, equal.iter().map(|entry| entry.1).fold(0, i64::wrapping_add)));
        for entry in netted.filter(|(_, weight)| *weight != 0) {
            run.push(entry);
        }
        run.finish()
    }

    pub fn bytes(&self) -> usize {
        self.memory_bytes + self.disk_bytes()
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub fn disk_bytes(&self) -> usize {
        self.pages.len() * PAGE_BYTES
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn blocks(&self) -> impl Iterator<Item = Result<Cow<'_, Block>>> {
        (0..self.slots.len()).map(|number| self.block(number))
    }

    fn block(&self, number: usize) -> Result<Cow<'_, Block>> {
        let (first_page, length, checksum) = match &self.slots[number].place {
            Place::Memory(block) => return Ok(Cow::Borrowed(block)),
            Place::Disk { first_page, length, checksum } => (*first_page as usize, *length as usize, *checksum),
        };
        let mut bytes = vec![0; length];
        self.space.read(&self.pages[first_page..], &mut bytes).map_err(|error| self.space.report_damage(&error))?;
        let block = (crc32c::crc32c(&bytes) == checksum).then(|| Block::parse(bytes.into())).flatten();
        block.map(Cow::Owned).ok_or_else(|| self.space.report_damage(&"a block is damaged"))
    }

    /// At the first row that is not below `key`, or backward at the last one below it. Weights are multiplied by `sign`.
    pub fn seek(&self, key: &[u8], is_backward: bool, sign: i64) -> Result<Option<Cursor<'_>>> {
        let Some(number) = self.find(key) else { return Ok(None) };
        let block = self.block(number)?;
        let mut cursor = Cursor { run: self, number, at: block.rank(key), block, sign, is_new_block: !is_backward };
        let has_row = !is_backward && cursor.at < cursor.block.len() || cursor.advance(is_backward)?;
        Ok(has_row.then_some(cursor))
    }

    /// The number of rows below `key`.
    pub fn rank(&self, key: &[u8]) -> Result<usize> {
        self.find(key).map_or(Ok(0), |number| Ok(self.slots[number].start + self.block(number)?.rank(key)))
    }

    /// The block where `key` would be.
    fn find(&self, key: &[u8]) -> Option<usize> {
        self.slots.partition_point(|slot| &self.separators[slot.separator.clone()] <= key).checked_sub(1)
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.space.memory_bytes.fetch_sub(self.memory_bytes, Ordering::Relaxed);
        self.space.release(&self.pages);
    }
}

pub(crate) struct RunBuilder {
    run: Run,
    open: Entries,
    previous: Option<Block>,
    prefers_disk: bool,
}

impl RunBuilder {
    pub fn new(space: &Arc<Space>) -> Self {
        let run =
            Run { slots: Vec::new(), separators: Vec::new(), pages: Vec::new(), count: 0, memory_bytes: 0, space: space.clone() };
        Self { run, open: Entries::default(), previous: None, prefers_disk: false }
    }

    /// For rows that are seldom read.
    pub fn on_disk(space: &Arc<Space>) -> Self {
        Self { prefers_disk: true, ..Self::new(space) }
    }

    /// Rows must ascend strictly.
    #[inline]
    pub fn push(&mut self, entry: Entry<'_>) {
        if self.open.bytes_with(entry) > PAGE_BYTES {
            self.seal();
        }
        self.open.push(entry);
    }

    /// Without the last few rows.
    pub fn so_far(&self) -> &Run {
        &self.run
    }

    pub fn finish(mut self) -> Arc<Run> {
        self.seal();
        self.run.slots.shrink_to_fit();
        Arc::new(self.run)
    }

    fn seal(&mut self) {
        let Some(block) = self.open.seal() else { return };
        let run = &mut self.run;
        let first = block.row(0);
        let bytes = block.bytes();
        let first_page = run.pages.len() as u32;
        let common = |before: &Block| before.row(before.len() - 1).iter().zip(first).take_while(|(a, b)| a == b).count();
        let length = self.previous.as_ref().map_or(0, |before| first.len().min(common(before) + 1));

        // It would waste most of a page. Rows that are seldom read are worth more of that, as memory is what limits a history.
        let is_tiny = run.slots.is_empty() && bytes.len() < PAGE_BYTES / if self.prefers_disk { 16 } else { 4 };
        let has_room = !self.prefers_disk && run.space.memory_bytes() < run.space.options.resident_bytes(run.bytes());
        let (place, kept_bytes) = if !is_tiny && !has_room && run.space.write(bytes, &mut run.pages) {
            (Place::Disk { first_page, length: bytes.len() as u32, checksum: crc32c::crc32c(bytes) }, size_of::<u32>())
        } else {
            (Place::Memory(block.clone()), bytes.len())
        };
        run.slots.push(Slot { separator: run.separators.len()..run.separators.len() + length, start: run.count, place });
        run.separators.extend_from_slice(&first[..length]);

        let added_bytes = size_of::<Slot>() + length + kept_bytes;
        run.count += block.len();
        run.memory_bytes += added_bytes;
        run.space.memory_bytes.fetch_add(added_bytes, Ordering::Relaxed);
        self.previous = Some(block);
    }
}

/// A row of a run.
pub(crate) struct Cursor<'a> {
    run: &'a Run,
    number: usize,
    block: Cow<'a, Block>,
    at: usize,
    sign: i64,
    is_new_block: bool,
}

impl Cursor<'_> {
    #[inline]
    pub fn row(&self) -> &[u8] {
        self.block.row(self.at)
    }

    #[inline]
    pub fn weight(&self) -> i64 {
        self.block.weight(self.at).wrapping_mul(self.sign)
    }

    /// Once for each block whose last row `is_clear`: passes all but that row to `takes`, until it declines one.
    #[inline]
    pub fn pass_block(&mut self, is_clear: impl FnOnce(&[u8]) -> bool, mut takes: impl FnMut(Entry<'_>) -> bool) -> bool {
        let block = &*self.block;
        let last = self.block.len() - 1;
        if std::mem::take(&mut self.is_new_block) && is_clear(block.row(last)) {
            let mut rest = block.entries_from(self.at).take(last - self.at);
            self.at = rest
                .position(|(row, weight)| !takes((row, weight.wrapping_mul(self.sign))))
                .map_or(last, |taken| self.at + taken);
            return self.at == last;
        }

        true
    }

    /// Returns whether there is another row.
    #[inline]
    pub fn advance(&mut self, is_backward: bool) -> Result<bool> {
        let step = if is_backward { -1 } else { 1 };
        self.at = self.at.wrapping_add_signed(step);

        if self.at >= self.block.len() {
            self.number = self.number.wrapping_add_signed(step);
            if self.number >= self.run.slots.len() {
                return Ok(false);
            }
            self.block = self.run.block(self.number)?;
            self.is_new_block = !is_backward;
            self.at = if is_backward { self.block.len() - 1 } else { 0 };
        }

        Ok(true)
    }
}
