//! Adds many records at once, as when vnodes arrive in a rescale.

use super::log::{KEY_BYTES_MAX, LIVE, VALUE_BYTES_MAX};
use super::prefixes::{HASH_PREFIXES, prefix_of};
use super::{BUCKETS_AHEAD, KeyBatch, PointTable};

impl PointTable {
    /// How many keys it has whose hashes begin with each byte. `None` if that would take reading the device.
    #[doc(hidden)]
    #[must_use]
    pub fn len_by_prefix(&self) -> Option<[u32; HASH_PREFIXES]> {
        match &self.index.prefixes {
            Some(prefixes) => Some(prefixes.lens()),
            None => (!self.has_evicted_pages()).then(|| self.counted_prefixes().lens()),
        }
    }

    /// Like [`put`](Self::put) for each key. It doesn't look for a key whose prefix has the length 0 in `before`, which is an earlier
    /// [`len_by_prefix`](Self::len_by_prefix). So no key may have been put since, nor be in `keys` twice.
    #[doc(hidden)]
    pub fn put_distinct<'v>(
        &mut self,
        keys: &KeyBatch<'_>,
        values: impl Iterator<Item = &'v [u8]>,
        before: Option<&[u32; HASH_PREFIXES]>,
    ) {
        for (at, value) in values.enumerate() {
            if let Some(ahead) = keys.hashes.get(at + BUCKETS_AHEAD) {
                self.index.prefetch(*ahead);
            }

            let hash = keys.hashes[at];
            if before.is_some_and(|lens| lens[prefix_of(hash)] == 0) {
                self.put_new(hash, keys.key(at), value);
            } else {
                self.put(hash, keys.key(at), value);
            }
        }

        self.settle();
    }

    /// With a device, a lookup would read a page whenever the index has a similar hash.
    #[inline]
    fn put_new(&mut self, hash: u64, key: &[u8], value: &[u8]) {
        assert!(key.len() <= KEY_BYTES_MAX, "a key is shorter than 64 MiB");
        assert!(value.len() <= VALUE_BYTES_MAX, "a value is shorter than 4 GiB");
        debug_assert!(!self.index.hides(hash) && self.locate(hash, key).is_none(), "a key is put twice");

        let address = self.log.append_with(hash, key, value.len(), LIVE, |location| location.copy_from_slice(value));
        self.index_new(hash, address);
    }

    /// Grows the index by up to 256 KiB towards the size that it will have with `len` keys, which costs less while it has few.
    /// Returns whether there is more. An empty table doesn't grow.
    #[doc(hidden)]
    pub fn grow_towards(&mut self, len: usize) -> bool {
        let log = &self.log;
        let more = self.index.grow_towards(len, |at| log.hash_or_read(at));
        self.settle();
        more
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::{Shard, ShardOptions, TableId};

    fn hash(key: u64) -> u64 {
        key.wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }

    #[test]
    fn a_table_filled_in_bulk_equals_one_filled_key_by_key_and_is_no_larger() {
        for (own, arriving) in [(0, 30_000), (300, 30_000), (20_000, 24_000)] {
            let mut shard = Shard::new(ShardOptions { budget_bytes: usize::MAX });
            let mut model = BTreeMap::new();
            // Half of the prefixes have keys, some of which arrive again.
            for key in (0..own).filter(|key| hash(*key) >> 63 == 0) {
                model.insert(key, [1; 8]);
                for table in [0, 1] {
                    shard.point(TableId(table), 8).put(hash(key), &key.to_be_bytes(), &[1; 8]);
                }
            }

            let before = shard.point(TableId(0), 8).len_by_prefix();
            let keys = Vec::from_iter(100..arriving);
            model.extend(keys.iter().map(|key| (*key, [2; 8])));
            for keys in keys.chunks(1000) {
                let (bytes, hashes): (Vec<_>, Vec<_>) = keys.iter().map(|key| (key.to_be_bytes(), hash(*key))).unzip();
                let offsets = Vec::from_iter((0..=keys.len() as u32).map(|key| 8 * key));
                let batch = KeyBatch { bytes: bytes.as_flattened(), offsets: &offsets, hashes: &hashes };
                let table = shard.point(TableId(0), 8);
                table.put_distinct(&batch, keys.iter().map(|_| &[2; 8][..]), before.as_ref());
                while table.grow_towards(model.len()) {}

                for key in keys {
                    shard.point(TableId(1), 8).put(hash(*key), &key.to_be_bytes(), &[2; 8]);
                }
            }

            let plain_bytes = shard.point(TableId(1), 8).used_bytes();
            let table = shard.point(TableId(0), 8);
            let mut lens = [0; HASH_PREFIXES];
            for (key, value) in &model {
                assert_eq!(table.get(hash(*key), &key.to_be_bytes()), Some(&value[..]));
                lens[prefix_of(hash(*key))] += 1;
            }
            assert_eq!((table.len(), table.len_by_prefix()), (model.len(), Some(lens)));
            assert!(table.used_bytes() <= plain_bytes);
        }
    }
}
