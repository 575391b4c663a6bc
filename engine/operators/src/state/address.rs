//! Hashes and keys that put a record into the vnode of the key that it belongs to.
//!
//! An address holds the top 16 bits of the key's hash, which determine its vnode for any number of vnodes that is a power of two.
//! Point tables choose buckets and tags by lower bits, so the records of one key spread over the index like any others.

/// The length of the vnode prefix in an ordered record's key.
pub const VNODE_BYTES: usize = 2;

const VNODE_BITS: u64 = 0xFFFF << 48;

/// The hash of a point record that belongs to a key.
#[inline]
#[must_use]
pub fn hash_under(key_hash: u64, own_hash: u64) -> u64 {
    (key_hash & VNODE_BITS) | (own_hash & !VNODE_BITS)
}

/// The hash of part `n` of a key: a chunk, a row.
#[inline]
#[must_use]
pub fn hash_of_part(key_hash: u64, n: u64) -> u64 {
    // SplitMix64. Checkpoints hold these hashes, so it never changes.
    let mut own = key_hash.wrapping_add(n.wrapping_add(1).wrapping_mul(0x9E37_79B9_7F4A_7C15));
    own = (own ^ (own >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    own = (own ^ (own >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    hash_under(key_hash, own ^ (own >> 31))
}

/// The vnode prefix of a key's ordered records.
#[inline]
#[must_use]
pub fn vnode_prefix(key_hash: u64) -> [u8; VNODE_BYTES] {
    ((key_hash >> 48) as u16).to_be_bytes()
}

/// Sets `out` to the common prefix of a key's ordered records: its vnode, then the key.
#[inline]
pub fn ordered_key(out: &mut Vec<u8>, key_hash: u64, key: &[u8]) {
    out.clear();
    out.extend_from_slice(&vnode_prefix(key_hash));
    out.extend_from_slice(key);
}

/// An order-preserving encoding of a time.
#[inline]
#[must_use]
pub fn time_bytes(time: i64) -> [u8; 8] {
    (time ^ i64::MIN).to_be_bytes()
}

/// The time that `bytes` begin with; see [`time_bytes`]. Panics if there are fewer than eight.
#[inline]
#[must_use]
pub fn time_of(bytes: &[u8]) -> i64 {
    i64::from_be_bytes(*bytes.first_chunk().expect("a time has eight bytes")) ^ i64::MIN
}
