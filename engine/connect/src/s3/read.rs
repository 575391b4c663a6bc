//! Reads an object in blocks. Each is a request of its own, so a paused reader keeps no response open that could time out.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use object_store::GetOptions;
use tokio::sync::OwnedSemaphorePermit;

use super::client::{Object, etag_of};
use super::request::Attempt;
use crate::error::Result;

/// Bytes per request.
pub(crate) const BLOCK_BYTES: u64 = 1 << 20;
/// How many blocks one reader requests ahead.
const WINDOW_MAX: usize = 8;

/// Reads a range of one version of an object, fastest from front to back.
pub(crate) struct RangeReader {
    object: Arc<Object>,
    range: Range<u64>,
    /// The current block, and its offset in the object.
    block: (u64, Bytes),
    /// Requests for the following blocks, by offset.
    ahead: VecDeque<(u64, Attempt<Bytes>, OwnedSemaphorePermit)>,
    /// Grows with each block, so that a sample of a file costs little.
    window: usize,
    /// Where [`Read`] continues.
    position: u64,
}

impl RangeReader {
    pub fn new(object: Arc<Object>, range: Range<u64>) -> Self {
        Self { object, position: range.start, range, block: (0, Bytes::new()), ahead: VecDeque::new(), window: 0 }
    }

    /// Requests the first block without waiting for it.
    pub fn prefetch(&mut self) {
        self.window = 1;
        self.read_ahead(self.range.start);
    }

    /// The bytes from an offset in the object to the end of their block; none outside of the range.
    pub fn bytes_at(&mut self, offset: u64) -> Result<Bytes> {
        if !self.range.contains(&offset) {
            return Ok(Bytes::new());
        }
        let start = offset - (offset - self.range.start) % BLOCK_BYTES;
        if self.block.0 != start || self.block.1.is_empty() {
            self.block = (start, self.fetch(start)?);
        }
        Ok(self.block.1.slice((offset - start) as usize..))
    }

    fn fetch(&mut self, start: u64) -> Result<Bytes> {
        let mut begun = self.ahead.pop_front().filter(|(offset, ..)| *offset == start).map(|(_, attempt, _)| attempt);
        if begun.is_none() {
            self.ahead.clear();
        }
        self.read_ahead(start + BLOCK_BYTES);
        self.window = WINDOW_MAX.min(self.window + 1);

        let action = format!("read '{}'", self.object.url());
        Ok(self
            .object
            .client
            .retries
            .run(self.object.client.location.service, &action, || begun.take().map_or_else(|| self.request(start), Ok))?)
    }

    fn read_ahead(&mut self, from: u64) {
        for start in (from..self.range.end).step_by(BLOCK_BYTES as usize).take(self.window).skip(self.ahead.len()) {
            let Ok(permit) = self.object.client.read_ahead.clone().try_acquire_owned() else { return };
            // The error comes again when the block is needed.
            let Ok(attempt) = self.request(start) else { return };
            self.ahead.push_back((start, attempt, permit));
        }
    }

    fn request(&self, start: u64) -> Result<Attempt<Bytes>> {
        let object = self.object.clone();
        let end = self.range.end.min(start + BLOCK_BYTES);
        self.object.client.start(|store| async move {
            let if_match = object.etag().map(|etag| format!("\"{etag}\""));
            let options = GetOptions { if_match, range: Some((start..end).into()), ..GetOptions::default() };
            let found = store.get_opts(&object.meta.location, options).await?;

            // Not every service honours the condition.
            let is_same = found.meta.size == object.size() && etag_of(&found.meta).zip(object.etag()).is_none_or(|(a, b)| a == b);
            if !is_same {
                return Err(object_store::Error::Precondition { path: String::new(), source: "another version".into() });
            }

            match found.bytes().await? {
                bytes if bytes.len() as u64 == end - start => Ok(bytes),
                _ => Err(object_store::Error::Generic { store: "S3", source: "the response has the wrong length".into() }),
            }
        })
    }
}

/// See [`failure_in`](super::failure_in) for its errors.
impl Read for RangeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = (&self.bytes_at(self.position).map_err(io::Error::other)?[..]).read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}
