//! Reads a page of a point table without the table.

use super::log::{LIVE, Lengths, RECORD_BYTES_MIN, TOMBSTONE};
use super::pending::parts;

/// A record of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageRecord<'a> {
    /// The key had this value.
    Live {
        /// The key's hash.
        hash: u64,
        /// The key.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
    },
    /// The key was removed: its records on pages with numbers lower than `below` are dead.
    Removed {
        /// The key.
        key: &'a [u8],
        /// A page number.
        below: u64,
    },
}

/// Calls `f` for each record of a page, in order; `None` when the page is malformed.
#[inline]
pub(crate) fn read_page(page: &[u8], mut f: impl FnMut(PageRecord<'_>)) -> Option<()> {
    let mut offset = 0;
    while offset + RECORD_BYTES_MIN <= page.len() {
        let lengths = Lengths::at(page, offset)?;
        let record = page.get(offset..offset.checked_add(lengths.size())?)?;
        offset += record.len();
        if !lengths.is(LIVE | TOMBSTONE) {
            continue;
        }

        let (hash, key, value) = parts(record)?;
        f(if lengths.is(LIVE) {
            PageRecord::Live { hash, key, value }
        } else {
            PageRecord::Removed { key, below: u64::from_le_bytes(value.try_into().ok()?) }
        });
    }

    Some(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn anything_is_read_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            let _ = read_page(&bytes, |_| {});
        }
    }
}
