//! The records of a [`ChangingAsOfJoin`](super::ChangingAsOfJoin).
//!
//! ```text
//! position: vnode ‖ length of the key (u32) ‖ key ‖ whether it has a time (u8) ‖ time
//! left row: position ‖ row without processing times ─▶ count ‖ length (u32) ‖ the whole row, if it differs ‖ its version
//! ```

use crate::error::Result;
use crate::key::Keys;
use crate::state::{VNODE_BYTES, ordered_key, time_bytes, time_of};
use crate::time_join::as_of::joined::Joined;
use crate::time_join::damaged;

pub(super) const TIME_BYTES: usize = 8;
const KEY_AT: usize = VNODE_BYTES + 4;

/// A value of the join's key.
#[derive(Clone, Copy)]
pub(super) struct Key<'k> {
    pub hash: u64,
    pub bytes: &'k [u8],
}

impl<'k> Key<'k> {
    pub(super) fn of(keys: &'k Keys, at: usize) -> Self {
        Self { hash: keys.hashes[at], bytes: keys.key(at) }
    }

    /// Sets `out` to the position of this key at a time.
    pub(super) fn position(self, out: &mut Vec<u8>, time_us: i64) -> &[u8] {
        self.left_position(out, true, time_us);
        out
    }

    /// Rows without a time are outside every range of times.
    pub(super) fn left_position(self, out: &mut Vec<u8>, has_time: bool, time_us: i64) {
        ordered_key(out, self.hash, &(self.bytes.len() as u32).to_be_bytes());
        out.extend_from_slice(self.bytes);
        out.push(has_time.into());
        out.extend_from_slice(&time_bytes(time_us));
    }

    /// The time in a name that begins with a position of this key.
    pub(super) fn time_in(self, name: &[u8]) -> i64 {
        time_of(&name[KEY_AT + self.bytes.len() + 1..])
    }
}

/// The name of a left row's record, in parts.
pub(super) struct Name<'r> {
    pub position: &'r [u8],
    pub key: &'r [u8],
    pub has_time: bool,
    pub time_us: i64,
    pub row: &'r [u8],
}

impl<'r> Name<'r> {
    pub(super) fn parse(name: &'r [u8]) -> Result<Self> {
        let length = name.get(VNODE_BYTES..).and_then(<[u8]>::first_chunk).ok_or_else(damaged)?;
        let end = KEY_AT + u32::from_be_bytes(*length) as usize;
        let (position, row) = name.split_at_checked(end + 1 + TIME_BYTES).ok_or_else(damaged)?;
        Ok(Self { position, key: &name[KEY_AT..end], has_time: name[end] != 0, time_us: time_of(&name[end + 1..]), row })
    }
}

/// What was emitted for a left row.
#[derive(Clone, Copy, Default)]
pub(super) struct Emitted<'r> {
    pub count: i64,
    /// The row with its processing times; empty if it has none.
    pub whole: &'r [u8],
    /// Empty if it has no match.
    pub version: &'r [u8],
}

impl<'r> Emitted<'r> {
    pub(super) fn parse(value: &'r [u8]) -> Result<Self> {
        let (count, rest) = value.split_first_chunk().ok_or_else(damaged)?;
        let (length, rest) = rest.split_first_chunk().ok_or_else(damaged)?;
        let (whole, version) = rest.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or_else(damaged)?;
        Ok(Self { count: i64::from_le_bytes(*count), whole, version })
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(&self.count.to_le_bytes());
        out.extend_from_slice(&(self.whole.len() as u32).to_le_bytes());
        out.extend_from_slice(self.whole);
        out.extend_from_slice(self.version);
    }

    /// The left row with all its columns.
    pub(super) fn row(self, name: &Name<'r>) -> &'r [u8] {
        if self.whole.is_empty() { name.row } else { self.whole }
    }

    /// Adds its output row to `joined`.
    pub(super) fn push(self, name: &Name<'r>, weight: i64, joined: &mut Joined) {
        joined.push(self.row(name), name.time_us, Some(self.version).filter(|version| !version.is_empty()));
        joined.weights.push(weight);
    }
}
