//! The numbers that link a slot to its group's dependent records: long values, set entries and sketches.
//!
//! ```text
//! vnode of the group (16 bits) ‖ 1 ‖ counter (47 bits)     its records are in the group's vnode
//! core (16 bits)               ‖ 0 ‖ counter (47 bits)     from checkpoints of format 1: records are placed by their own hash
//! ```
//! A tag bit distinguishes the two kinds, so they can share a table.

use crate::key::hash;
use crate::state::hash_under;

const IN_VNODE: u64 = 1 << 47;

/// The number that `counter` stands for in the group with this hash.
#[inline]
pub(super) fn in_group(group_hash: u64, counter: u64) -> u64 {
    hash_under(group_hash, counter | IN_VNODE)
}

/// The counter part of a number, which increases with each allocation.
#[inline]
pub(super) fn counter(number: u64) -> u64 {
    number & (IN_VNODE - 1)
}

/// The hash of a record that belongs to `number`, given its key's hash.
#[inline]
pub(super) fn in_vnode_of(number: u64, own_hash: u64) -> u64 {
    if number & IN_VNODE == 0 { own_hash } else { hash_under(number, own_hash) }
}

/// Like `in_vnode_of`, given the key itself.
#[inline]
pub(super) fn record_hash(number: u64, key: &[u8]) -> u64 {
    in_vnode_of(number, hash(key))
}
