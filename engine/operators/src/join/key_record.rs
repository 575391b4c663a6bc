//! A key's record, which serves both sides, so that one lookup is enough for probing and storing.
//!
//! ```text
//! fixed    head ‖ head               32 bytes
//! packed   side ‖ side ‖ padding     one byte less than a multiple of 8
//! side     varint 0  |  varints weight, chunks, fill, length ‖ that many bytes of entries
//! ```
//! A side with entries here has no chunks. A table may have records of both forms.

use crate::state::row_table::Head;
use crate::state::{push_small_varint, take_small_varint};

/// The length of a fixed record, and the table's width.
pub(super) const HEADS_BYTES: usize = 2 * Head::BYTES;
/// A side whose entries grow beyond this moves them to chunks. Every change of the key copies them.
pub(super) const INLINE_BYTES_MAX: usize = 192;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyRecord<'r> {
    pub heads: [Head; 2],
    /// The entries of each side that are in the record itself.
    pub inline: [&'r [u8]; 2],
}

impl<'r> KeyRecord<'r> {
    #[inline]
    pub(super) fn read(record: Option<&'r [u8]>) -> Self {
        let mut read = Self::default();
        if let Some(record) = record {
            Self::for_each_side(record, |side, head, entries| {
                read.heads[side] = head;
                read.inline[side] = entries;
            });
        }
        read
    }

    /// Calls `visit` with each side's number, head and entries.
    #[inline(always)]
    pub(super) fn for_each_side(record: &'r [u8], mut visit: impl FnMut(usize, Head, &'r [u8])) {
        let mut rest = record;
        for side in 0..2 {
            let (head, entries) = match record.len() {
                HEADS_BYTES => (Head::read(&record[side * Head::BYTES..]), [].as_slice()),
                _ => take_side(&mut rest).unwrap_or_default(),
            };
            visit(side, head, entries);
        }
    }

    /// Writes the packed form into `buffer`.
    #[inline]
    pub(super) fn pack<'b>(&self, buffer: &'b mut Vec<u8>) -> &'b [u8] {
        buffer.clear();
        for (head, entries) in self.heads.iter().zip(self.inline) {
            push_small_varint(buffer, head.weight.cast_unsigned());
            if head.weight != 0 {
                for number in [head.chunks.into(), head.fill.into(), entries.len() as u64] {
                    push_small_varint(buffer, number);
                }
                buffer.extend_from_slice(entries);
            }
        }

        // Storage pads values anyway, and changes one in place if its length stays.
        buffer.resize(buffer.len() | 7, 0);
        buffer
    }
}

/// `None` if the side has no rows.
#[inline(always)]
fn take_side<'r>(rest: &mut &'r [u8]) -> Option<(Head, &'r [u8])> {
    let weight = take_small_varint(rest).filter(|weight| *weight != 0)?.cast_signed();
    let head = Head { weight, chunks: take_small_varint(rest)? as u32, fill: take_small_varint(rest)? as u32 };
    let length = take_small_varint(rest)? as usize;
    Some((head, rest.split_off(..length)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packed_record_of_any_length_is_not_taken_for_a_fixed_one() {
        let entries = [7; INLINE_BYTES_MAX];
        let mut buffer = Vec::new();
        for length in 0..=INLINE_BYTES_MAX {
            for other in [Head::default(), Head { weight: i64::MAX, chunks: u32::MAX, fill: 300 }] {
                let record =
                    KeyRecord { heads: [other, Head { weight: 3, chunks: 0, fill: 2 }], inline: [&[], &entries[..length]] };
                assert_eq!(KeyRecord::read(Some(record.pack(&mut buffer))), record);
            }
        }
    }
}
