//! Merges runs, with one block of each in memory.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;

use tiderace_base::error::Result;

use super::entries::Entries;
use super::file::{KeyFile, Run};

/// Yields each key once, in order, with its value in the run that was added last.
#[derive(Default)]
pub struct Merge<'a> {
    cursors: BinaryHeap<Box<Cursor<'a>>>,
}

struct Cursor<'a> {
    file: &'a KeyFile,
    unread: Range<u64>,
    block: Entries,
    at: usize,
    rank: usize,
    source: usize,
}

impl<'a> Merge<'a> {
    pub fn add(&mut self, source: usize, file: &'a KeyFile, run: &Run) -> Result<()> {
        let mut unread = run.blocks.clone();
        let block = file.entries(&mut unread.start)?;
        self.cursors.push(Box::new(Cursor { file, unread, block, at: 0, rank: self.cursors.len(), source }));
        Ok(())
    }

    /// The next keys that fit a budget. `visit` gets the source and the value of each.
    pub fn next(&mut self, budget_bytes: usize, mut visit: impl FnMut(usize, u64) -> Result<()>) -> Result<Option<Entries>> {
        let mut batch = Entries::default();
        while let Some(mut cursor) = self.cursors.peek_mut() {
            if batch.is_empty() || batch.key(batch.len() - 1) != cursor.key() {
                if batch.fill(budget_bytes) {
                    break;
                }
                let value = cursor.block.value(cursor.at);
                batch.push(cursor.key(), value);
                visit(cursor.source, value)?;
            }

            if !cursor.advance()? {
                PeekMut::pop(cursor);
            }
        }

        Ok((!batch.is_empty()).then_some(batch))
    }
}

impl Cursor<'_> {
    fn key(&self) -> &[u8] {
        self.block.key(self.at)
    }

    fn advance(&mut self) -> Result<bool> {
        if self.at + 1 < self.block.len() {
            self.at += 1;
        } else if self.unread.is_empty() {
            return Ok(false);
        } else {
            self.block = self.file.entries(&mut self.unread.start)?;
            self.at = 0;
        }

        Ok(true)
    }
}

impl Ord for Cursor<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.key().cmp(self.key()).then(self.rank.cmp(&other.rank))
    }
}

impl PartialOrd for Cursor<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cursor<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Cursor<'_> {}
