//! The numbers by which a slot finds what hangs on its group: long values, entries of sets, sketches.
//!
//! ```text
//! vnode of the group (16 bits) ‖ 1 ‖ counter (47 bits)     its records lie in the group's vnode
//! core (16 bits)               ‖ 0 ‖ counter (47 bits)     from checkpoints of format 1: they lie in that of their own hash
//! ```
//! A number says itself which it is, so both kinds live in one table.

use crate::key::hash;
use crate::state::hash_under;

const IN_VNODE: u64 = 1 << 47;

/// The number that `counter` stands for in the group with this hash.
#[inline]
pub(super) fn in_group(group_hash: u64, counter: u64) -> u64 {
    hash_under(group_hash, counter | IN_VNODE)
}

/// The part of a number that ascends as they are given out.
#[inline]
pub(super) fn counter(number: u64) -> u64 {
    number & (IN_VNODE - 1)
}

/// The hash of a record that hangs on `number`, from that of its key.
#[inline]
pub(super) fn placed(number: u64, own_hash: u64) -> u64 {
    if number & IN_VNODE == 0 { own_hash } else { hash_under(number, own_hash) }
}

/// The same from its key.
#[inline]
pub(super) fn record_hash(number: u64, key: &[u8]) -> u64 {
    placed(number, hash(key))
}
