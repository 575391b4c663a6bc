//! Record batches of message format 2, read in place.

use tiderace_base::prefetch::prefetch_walk;

use crate::frame::{self, take_array};

/// The base offset and the length, which doesn't count these two.
const PREFIX_BYTES: usize = 12;
/// The position of the format version, in all formats.
const MAGIC_AT: usize = 16;
/// The checksum covers a batch from here on.
const CHECKED_FROM: usize = 21;
pub const HEADER_BYTES: usize = 61;

const CODEC: i16 = 0b111;
const APPEND_TIME: i16 = 1 << 3;
const TRANSACTIONAL: i16 = 1 << 4;
const CONTROL: i16 = 1 << 5;

/// Why a batch can't be read.
#[derive(Debug, PartialEq, Eq)]
pub enum Unreadable {
    Corrupt,
    Compression,
    /// librdkafka may be able to read it.
    Unsupported(String),
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Header {
    pub base_offset: i64,
    /// Compaction keeps it, also if it removes that record.
    pub last_offset: i64,
    pub leader_epoch: i32,
    pub producer_id: i64,
    pub records: u32,
    /// The size of the batch with its header.
    pub bytes: usize,
    checksum: u32,
    attributes: i16,
    base_time_ms: i64,
    max_time_ms: i64,
}

/// A record as it lies in its batch.
pub struct RawRecord<'a> {
    pub offset: i64,
    pub time_ms: i64,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    headers: &'a [u8],
}

impl Header {
    /// The header of the batch at the start of `bytes`; `None` if they end before the batch does, as responses may.
    pub fn parse(bytes: &[u8]) -> Result<Option<Self>, Unreadable> {
        let Some(prefix) = bytes.first_chunk::<{ MAGIC_AT + 1 }>() else { return Ok(None) };
        if prefix[MAGIC_AT] != 2 {
            return Err(Unreadable::Unsupported(format!("the log has message format {}", prefix[MAGIC_AT])));
        }
        let length = i32::from_be_bytes([prefix[8], prefix[9], prefix[10], prefix[11]]);
        let size = PREFIX_BYTES + usize::try_from(length).map_err(|_| Unreadable::Corrupt)?;
        bytes.get(..size).map(|batch| Self::of(batch).ok_or(Unreadable::Corrupt)).transpose()
    }

    fn of(batch: &[u8]) -> Option<Self> {
        let rest = &mut &*batch;
        let base_offset = i64::from_be_bytes(take_array(rest)?);
        let _length: [u8; 4] = take_array(rest)?;
        let leader_epoch = i32::from_be_bytes(take_array(rest)?);
        let _magic: [u8; 1] = take_array(rest)?;
        let checksum = u32::from_be_bytes(take_array(rest)?);
        let attributes = i16::from_be_bytes(take_array(rest)?);

        let last_offset =
            base_offset.checked_add(i32::from_be_bytes(take_array(rest)?).into()).filter(|last| *last < i64::MAX)?;
        let base_time_ms = i64::from_be_bytes(take_array(rest)?);
        let max_time_ms = i64::from_be_bytes(take_array(rest)?);
        let producer_id = i64::from_be_bytes(take_array(rest)?);
        let _producer_epoch_and_sequence: [u8; 6] = take_array(rest)?;
        let records = i32::from_be_bytes(take_array(rest)?).try_into().ok()?;
        let bytes = batch.len();

        Some(Self {
            base_offset,
            last_offset,
            leader_epoch,
            producer_id,
            records,
            bytes,
            checksum,
            attributes,
            base_time_ms,
            max_time_ms,
        })
    }

    /// Whether `batch`, which has this header, matches its checksum.
    pub fn is_intact(&self, batch: &[u8]) -> bool {
        crc32c::crc32c(&batch[CHECKED_FROM..]) == self.checksum
    }

    /// 0 if the records aren't compressed.
    pub fn codec(&self) -> i16 {
        self.attributes & CODEC
    }

    pub fn has_append_time(&self) -> bool {
        self.attributes & APPEND_TIME != 0
    }

    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    /// Takes the next of this batch's records from `rest`; `None` if it is malformed.
    #[inline(always)]
    pub fn record<'a>(&self, rest: &mut &'a [u8]) -> Option<RawRecord<'a>> {
        prefetch_walk(rest);
        let record = &mut sized(rest)??;
        let _attributes = record.split_off_first()?;
        let time_delta = varint(record)?;
        let offset_delta = varint(record)?;

        Some(RawRecord {
            offset: self.base_offset.checked_add(offset_delta).filter(|offset| *offset <= self.last_offset)?,
            time_ms: if self.has_append_time() { self.max_time_ms } else { self.base_time_ms.wrapping_add(time_delta) },
            key: sized(record)?,
            value: sized(record)?,
            headers: record,
        })
    }
}

impl RawRecord<'_> {
    /// Appends the headers for [`frame::headers`]; `None` if they are malformed.
    pub fn frame_headers(&self, out: &mut Vec<u8>) -> Option<()> {
        let rest = &mut &*self.headers;
        for _ in 0..varint(rest)? {
            frame::push(out, Some(sized(rest)?.unwrap_or_default()));
            frame::push(out, sized(rest)?);
        }
        Some(())
    }
}

/// A zigzag-encoded number.
#[inline(always)]
fn varint(rest: &mut &[u8]) -> Option<i64> {
    let mut zigzag = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64));
        }
    }

    None
}

/// Bytes that follow their length; the inner `None` if that is negative.
#[inline(always)]
fn sized<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match usize::try_from(varint(rest)?) {
        Ok(length) => rest.split_off(..length).map(Some),
        Err(_) => Some(None),
    }
}
