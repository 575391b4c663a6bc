//! The fast path for text keys. A string view holds a short text inline, after its 32-bit length.

use arrow::array::StringViewArray;

use super::encode::{END, ESCAPE, VALUE};

/// The longest text that is stored in its view.
const INLINE_BYTES_MAX: usize = 12;

/// For each inline length, ones in all bytes of a view that aren't text.
const NOT_TEXT: [u128; INLINE_BYTES_MAX + 1] = masks_around(4, 0);
/// The same for the bytes after an encoded text, which has a marker at each end.
const NOT_ENCODED: [u128; INLINE_BYTES_MAX + 1] = masks_around(0, 2);

/// For each length, ones except in `length + extra` bytes from byte `start`.
const fn masks_around(start: usize, extra: usize) -> [u128; INLINE_BYTES_MAX + 1] {
    let mut masks = [0; INLINE_BYTES_MAX + 1];
    let mut length = 0;
    while length <= INLINE_BYTES_MAX {
        masks[length] = !(((1 << (8 * (length + extra))) - 1) << (8 * start));
        length += 1;
    }
    masks
}

/// Whether any text contains [`END`] or [`ESCAPE`]. NULL slots may cause a false positive.
pub(super) fn need_escapes(texts: &StringViewArray) -> bool {
    const ONES: u128 = u128::MAX / 0xff;
    texts.views().iter().enumerate().any(|(row, view)| match NOT_TEXT.get(*view as u32 as usize) {
        // Only a byte below 2 gains its top bit when 2 is subtracted.
        Some(mask) => (view | mask).wrapping_sub(ONES * 2) & !(view | mask) & (ONES * 0x80) != 0,
        None => memchr::memchr2(END, ESCAPE, texts.value(row).as_bytes()).is_some(),
    })
}

/// Adds the encoded size of each text to `lengths`.
pub(super) fn add_lengths(texts: &StringViewArray, lengths: &mut [u64]) {
    for (length, view) in lengths.iter_mut().zip(texts.views()) {
        *length += u64::from(*view as u32) + 2;
    }
}

/// Writes each text at its row's position and advances that position.
pub(super) fn write(texts: &StringViewArray, out: &mut [u8], places: &mut [u32]) {
    for (row, (place, view)) in places.iter_mut().zip(texts.views()).enumerate() {
        let at = *place as usize;
        let length = *view as u32 as usize;
        *place += length as u32 + 2;

        match out[at..].first_chunk_mut::<16>() {
            // One store, with no branch on the length. It preserves the following bytes, which may belong to the next row.
            Some(word) if length <= INLINE_BYTES_MAX => {
                let encoded = ((view & !NOT_TEXT[length]) >> 24) | u128::from(VALUE);
                *word = ((u128::from_le_bytes(*word) & NOT_ENCODED[length]) | encoded).to_le_bytes();
            }
            _ => {
                out[at] = VALUE;
                out[at + 1..][..length].copy_from_slice(texts.value(row).as_bytes());
                out[at + 1 + length] = END;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::array::{ArrayRef, StringArray};
    use proptest::prelude::*;

    use super::*;
    use crate::key::encode::ASCENDING;
    use crate::key::{Keys, RowCodec};

    fn encoded_twice(texts: ArrayRef) -> (Vec<u8>, Vec<u32>) {
        let codec = RowCodec::new(vec![(texts.data_type().clone(), ASCENDING); 2]).expect("texts can be keys");
        let mut keys = Keys::default();
        codec.encode(&[texts.clone(), texts.clone()], texts.len(), None, &mut keys).expect("texts can be keys");
        (keys.bytes, keys.offsets)
    }

    proptest! {
        #[test]
        fn views_give_the_keys_of_plain_strings(texts in prop::collection::vec("[\\x00-\\x7fé]{0,15}", 0..8)) {
            let plain = encoded_twice(Arc::new(StringArray::from(texts.clone())));
            prop_assert_eq!(encoded_twice(Arc::new(StringViewArray::from(texts))), plain);
        }
    }
}
