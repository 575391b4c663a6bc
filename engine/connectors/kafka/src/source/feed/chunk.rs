//! One partition's part of a fetch response, on its way to the reader.

use rdkafka::error::RDKafkaErrorCode;

use super::Read;
use crate::error::Result;
use crate::protocol::batch::Unreadable;
use crate::protocol::scan::{BatchScan, Decompressor};
use crate::source::fetched::{FetchedRecord, Head};
use crate::source::intake::Inlet;

#[derive(Default)]
pub struct Chunk {
    pub batches: Option<BatchScan>,
    /// The offset after the batches, if nothing can be read from there on.
    pub end: Option<i64>,
    /// An error, and the offset that was requested.
    pub error: Option<(RDKafkaErrorCode, i64)>,
}

/// What is reused from one chunk to the next.
#[derive(Default)]
pub struct Scratch {
    decompressor: Decompressor,
    headers: Vec<u8>,
}

impl Chunk {
    pub fn is_empty(&self) -> bool {
        self.batches.is_none() && self.end.is_none() && self.error.is_none()
    }

    /// Returns [`Read::Drained`] when all of it is delivered.
    pub fn deliver(&mut self, inlet: &mut Inlet<'_>, wants_headers: bool, scratch: &mut Scratch) -> Result<Read> {
        if let Some(batches) = &mut self.batches {
            let Scratch { decompressor, headers } = scratch;
            let read = batches.read(decompressor, |batch, record, buffer| {
                if wants_headers {
                    headers.clear();
                    record.frame_headers(headers).ok_or(Unreadable::Corrupt)?;
                }
                let is_append_time = batch.has_append_time();
                let leader_epoch = batch.leader_epoch;
                let head = &Head { offset: record.offset, time_ms: record.time_ms, is_append_time, leader_epoch };
                Ok(inlet.record(&FetchedRecord { head, key: record.key, value: record.value, headers }, Some(buffer)))
            });

            match read {
                Ok(true) => {}
                Ok(false) => return Ok(Read::Full),
                Err(Unreadable::Unsupported(reason)) => return Ok(Read::Unsupported(reason)),
                Err(Unreadable::Corrupt) => inlet.error(RDKafkaErrorCode::BadMessage, batches.offset())?,
                Err(Unreadable::Compression) => inlet.error(RDKafkaErrorCode::BadCompression, batches.offset())?,
            }
        }

        if let Some(offset) = self.end {
            inlet.end(offset);
        }
        self.error.map_or(Ok(()), |(error, offset)| inlet.error(error, offset))?;
        Ok(Read::Drained)
    }
}
