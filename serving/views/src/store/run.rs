//! An immutable, sorted sequence of distinct encoded rows with weights.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Runs are made of small blocks, so that building one never reallocates much.
const BLOCK_BYTES: usize = if cfg!(test) { 256 } else { 32 << 10 };

/// An encoded row and its weight.
pub(crate) type Entry<'a> = (&'a [u8], i64);

/// Counts the bytes of all runs that exist.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meter(Arc<AtomicUsize>);

impl Meter {
    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
pub(crate) struct Run {
    /// None is empty.
    blocks: Vec<Block>,
    bytes: usize,
    meter: Meter,
}

#[derive(Debug, Default)]
struct Block {
    bytes: Vec<u8>,
    ends: Vec<u32>,
    /// Empty if all are 1.
    weights: Vec<i64>,
    /// The number of entries in the blocks before it.
    start: usize,
}

impl Block {
    fn entry(&self, at: usize) -> Entry<'_> {
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before]);
        (&self.bytes[start as usize..self.ends[at] as usize], self.weights.get(at).copied().unwrap_or(1))
    }

    /// The number of rows below `key`.
    fn rank(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.ends.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.entry(middle).0 < key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Moves the rows into a block without spare capacity.
    fn seal(&mut self) -> Self {
        let weights = if self.weights.iter().all(|weight| *weight == 1) { Vec::new() } else { self.weights.clone() };
        let sealed = Self { bytes: self.bytes.clone(), ends: self.ends.clone(), weights, start: self.start };
        self.start += self.ends.len();
        self.bytes.clear();
        self.ends.clear();
        self.weights.clear();
        sealed
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.bytes.len() + size_of_val(&*self.ends) + size_of_val(&*self.weights)
    }
}

impl Run {
    /// `entries` must ascend strictly.
    pub fn from_sorted<'a>(entries: impl Iterator<Item = Entry<'a>>, meter: &Meter) -> Self {
        let (mut blocks, mut open) = (Vec::new(), Block::default());
        for (row, weight) in entries {
            open.bytes.extend_from_slice(row);
            open.ends.push(open.bytes.len() as u32);
            open.weights.push(weight);
            if open.bytes.len() >= BLOCK_BYTES {
                blocks.push(open.seal());
            }
        }
        if !open.ends.is_empty() {
            blocks.push(open.seal());
        }
        blocks.shrink_to_fit();
        let bytes = blocks.iter().map(Block::size).sum();
        meter.0.fetch_add(bytes, Ordering::Relaxed);
        Self { blocks, bytes, meter: meter.clone() }
    }

    /// Sorts `entries`, and adds up the weights of equal rows.
    pub fn from_unsorted(mut entries: Vec<Entry<'_>>, meter: &Meter) -> Self {
        entries.sort_unstable_by_key(|(row, _)| *row);
        let groups = entries.chunk_by(|a, b| a.0 == b.0);
        let netted = groups.map(|equal| (equal[0].0, equal.iter().map(|entry| entry.1).fold(0, i64::wrapping_add)));
        Self::from_sorted(netted.filter(|(_, weight)| *weight != 0), meter)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// The rows that are not below `key`.
    pub fn seek(&self, key: &[u8]) -> Cursor<'_> {
        let (block, at) = self.find(key);
        Cursor { blocks: &self.blocks[block..], at, sign: 1 }
    }

    /// The rows that are below `key`, from the greatest down.
    pub fn seek_back(&self, key: &[u8]) -> impl Iterator<Item = Entry<'_>> + use<'_> {
        let (last, below) = self.find(key);
        let blocks = self.blocks.get(..=last).unwrap_or_default().iter().enumerate().rev();
        blocks.flat_map(move |(at, block)| (0..if at == last { below } else { block.ends.len() }).rev().map(|at| block.entry(at)))
    }

    /// The number of rows below `key`.
    pub fn rank(&self, key: &[u8]) -> usize {
        let (block, at) = self.find(key);
        self.blocks.get(block).map_or(0, |block| block.start + at)
    }

    /// The block and the place where `key` would be.
    fn find(&self, key: &[u8]) -> (usize, usize) {
        let block = self.blocks.partition_point(|block| block.entry(0).0 <= key).saturating_sub(1);
        (block, self.blocks.get(block).map_or(0, |block| block.rank(key)))
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.meter.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Iterates over the rest of a run.
pub(crate) struct Cursor<'a> {
    blocks: &'a [Block],
    at: usize,
    sign: i64,
}

impl Cursor<'_> {
    pub fn negated(self) -> Self {
        Self { sign: -self.sign, ..self }
    }
}

impl<'a> Iterator for Cursor<'a> {
    type Item = Entry<'a>;

    fn next(&mut self) -> Option<Entry<'a>> {
        if self.at == self.blocks.first()?.ends.len() {
            (self.blocks, self.at) = (&self.blocks[1..], 0);
        }
        let (row, weight) = self.blocks.first()?.entry(self.at);
        self.at += 1;
        Some((row, weight.wrapping_mul(self.sign)))
    }
}
