//! Sends files to a copy: stages them in messages of a bounded size, and applies them with a last one.

use tiderace_runtime::runtime::files::{Digest, Failure, Progress, Source, read_verified};

use super::link::{Link, Outcome, Trouble};
use super::message::{Batch, CONTENT_BYTES_MAX, Chunk, Operation};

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

    /// Stages a file of `source`, whose parts must fit a message. Returns its number, which only a verified file gets.
    pub fn add(
        &mut self,
        source: &impl Source<Error = Trouble>,
        path: &str,
        expected: Digest,
        progress: &Progress<'_>,
    ) -> Result<(u64, Digest), Failure<Trouble>> {
        let file = self.link.copies.next_staged();
        let mut offset = 0;
        let digest = read_verified(source, path, expected, progress, &mut |part| {
            let chunk = Chunk { file, offset, bytes: part.len() };
            offset += part.len() as u64;
            self.append(chunk, part.into_owned()).map_err(Failure::Failed)
        })?;

        // An empty file has no part that would create it.
        if digest.bytes == 0 {
            self.chunks.push(Chunk { file, offset: 0, bytes: 0 });
        }
        Ok((file, digest))
    }

    fn append(&mut self, chunk: Chunk, part: Vec<u8>) -> Outcome<()> {
        if self.content.len() + part.len() > CONTENT_BYTES_MAX {
            self.flush()?;
        }

        self.chunks.push(chunk);
        if self.content.is_empty() {
            self.content = part;
        } else {
            self.content.extend(part);
        }
        Ok(())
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
