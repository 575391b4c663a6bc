//! Reading a part of a page. A frame has one checksum, so those of its parts are kept in memory.

use std::ops::Range;

use crc32c::crc32c;
use smallvec::SmallVec;

use super::FrameLocation;

/// Parts begin at multiples of this, and each such unit has a checksum.
pub(crate) const UNIT_BYTES: usize = 1024;
/// A page up to this size is read whole, which costs little more.
const WHOLE_BYTES_MAX: usize = 8 << 10;

/// What it takes to read single records of a page: the length of the longest, then a checksum for each unit. Empty for a page
/// that is read whole.
#[derive(Clone, Debug, Default)]
pub(crate) struct PageChecksums(Box<[u32]>);

impl PageChecksums {
    /// `longest` returns the length of the page's longest record.
    pub(crate) fn of(page: &[u8], longest: impl FnOnce() -> usize) -> Self {
        if page.len() <= WHOLE_BYTES_MAX {
            return Self::default();
        }

        match u32::try_from(longest()) {
            Ok(longest) if longest as usize <= page.len() / 2 => {
                Self(std::iter::once(longest).chain(page.chunks(UNIT_BYTES).map(crc32c)).collect())
            }
            _ => Self::default(),
        }
    }

    /// An upper bound on the memory for a page of this length.
    pub(crate) fn room_for(page_bytes: usize) -> usize {
        if page_bytes <= WHOLE_BYTES_MAX { 0 } else { (1 + page_bytes.div_ceil(UNIT_BYTES)) * size_of::<u32>() }
    }

    pub(crate) fn allocated_bytes(&self) -> usize {
        size_of_val(&*self.0)
    }

    /// The part of a page of `page_bytes` that contains the record at `offset`; `None` if the page is read whole.
    pub(crate) fn part_of(&self, offset: usize, page_bytes: usize) -> Option<Range<usize>> {
        let end = (offset + *self.0.first()? as usize).next_multiple_of(UNIT_BYTES);
        Some(offset - offset % UNIT_BYTES..end.min(page_bytes))
    }

    /// The read of a range that covers one or more results of [`part_of`](Self::part_of).
    pub(crate) fn read_of(&self, location: FrameLocation, range: Range<usize>) -> PartRead {
        let checksums = SmallVec::from(&self.0[1 + range.start / UNIT_BYTES..=range.end.div_ceil(UNIT_BYTES)]);
        PartRead { location, range, checksums }
    }
}

/// A part of a page to read, and its checksums.
#[derive(Debug)]
pub(crate) struct PartRead {
    pub(super) location: FrameLocation,
    pub(super) range: Range<usize>,
    checksums: SmallVec<u32, 4>,
}

impl PartRead {
    pub(super) fn is_intact(&self, bytes: &[u8]) -> bool {
        bytes.chunks(UNIT_BYTES).map(crc32c).eq(self.checksums.iter().copied())
    }

    /// Checks what was read; an error says why it isn't the expected part.
    pub(super) fn open(&self, bytes: Vec<u8>) -> Result<Vec<u8>, String> {
        if bytes.len() != self.range.len() {
            return Err(format!("read {} B, expected {} B", bytes.len(), self.range.len()));
        }
        if self.is_intact(&bytes) { Ok(bytes) } else { Err("checksum mismatch".to_owned()) }
    }
}
