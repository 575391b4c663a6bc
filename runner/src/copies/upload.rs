//! Sends files to a copy: stages them in messages of a bounded size, and applies them with a last one.

use std::hash::Hasher as _;

use twox_hash::XxHash3_64;

use super::link::{Link, Outcome, Trouble};
use super::message::{Batch, CONTENT_BYTES_MAX, Chunk, Operation};
use super::tree::Digest;

pub(super) struct Upload<'a> {
    link: Link<'a>,
    worker: usize,
    chunks: Vec<Chunk>,
    content: Vec<u8>,
}

impl<'a> Upload<'a> {
    pub fn new(link: Link<'a>, worker: usize) -> Self {
        Self { link, worker, chunks: Vec::new(), content: Vec::new() }
    }

    /// Stages a file of this length, and returns its number. `read` returns up to that many bytes at an offset.
    pub fn add(&mut self, bytes: u64, read: impl Fn(u64, usize) -> Outcome<Vec<u8>>) -> Outcome<(u64, Digest)> {
        let file = self.link.copies.next_staged();
        let mut hasher = XxHash3_64::new();
        let mut offset = 0;
        loop {
            let wanted = CONTENT_BYTES_MAX.min(usize::try_from(bytes - offset).unwrap_or(usize::MAX));
            let part = if wanted == 0 { Vec::new() } else { read(offset, wanted)? };
            if part.len() != wanted {
                return Err(Trouble::Changed);
            }

            if self.content.len() + wanted > CONTENT_BYTES_MAX {
                self.flush()?;
            }
            hasher.write(&part);
            self.chunks.push(Chunk { file, offset, bytes: wanted });

            if self.content.is_empty() {
                self.content = part
            } else {
                self.content.extend(part)
            }
            offset += wanted as u64;
            if offset == bytes {
                return Ok((file, Digest { bytes, xxh3: hasher.finish() }));
            }
        }
    }

    pub fn flush(&mut self) -> Outcome<()> {
        if self.chunks.is_empty() { Ok(()) } else { self.put(None) }
    }

    pub fn commit(mut self, batch: Batch) -> Outcome<()> {
        self.put(Some(batch))
    }

    fn put(&mut self, batch: Option<Batch>) -> Outcome<()> {
        let chunks = std::mem::take(&mut self.chunks);
        let content = std::mem::take(&mut self.content);
        let is_claim = self.worker == self.link.ordinal();
        self.link.call(self.worker, Operation::Put { chunks, batch, is_claim }, &content).map(drop)
    }
}
