//! Values of any length: a slot has a handle of 16 bytes.
//!
//! A value never changes: a new one gets a new handle, and the old one stays until the end of the epoch. So a copy of a slot can be
//! evaluated until then.
//!
//! ```text
//! handle: length u32 ‖ the value itself, at most 12 bytes      or      length u32 ‖ 0 u32 ‖ number u64, the value's key in the table
//! ```

use tiderace_storage::{PointTable, TableId};

use super::arithmetic::numeric::array;
use super::numbers::{counter, in_group, record_hash};
use super::state::HANDLE_BYTES;
use crate::ids::CoreId;
use crate::key::Keys;
use crate::state::loading::Loader;
use crate::{OpCx, Progress};

/// A handle; zeros mean "no value".
pub(crate) type Handle = [u8; HANDLE_BYTES];

const INLINE_MAX: usize = 12;

fn hash(number: &[u8; 8]) -> u64 {
    record_hash(u64::from_le_bytes(*number), number)
}

/// Assigns numbers to values, and frees them once unused.
#[derive(Debug)]
pub(crate) struct Values {
    pub(crate) table: TableId,
    next: u64,
    /// The hash of the group whose values are stored next.
    pub(super) group_hash: Option<u64>,
    epoch_begin: u64,
    retired: Vec<Handle>,
}

impl Values {
    /// See [`super::numbers`].
    pub(crate) fn new(table: TableId, core: CoreId) -> Self {
        let next = u64::from(core.0) << 48 | 1;
        Self { table, next, epoch_begin: next, retired: Vec::new(), group_hash: None }
    }

    /// The next number to assign. Call between epochs.
    pub(crate) fn next(&self) -> u64 {
        self.next
    }

    /// Continues a previous run's numbers.
    pub(crate) fn resume(&mut self, next: u64) {
        self.next = next;
        self.epoch_begin = next;
    }

    pub(crate) fn bytes<'v>(table: &'v PointTable, handle: &'v [u8]) -> &'v [u8] {
        let length = u32::from_le_bytes(array(handle, 0)) as usize;
        if length <= INLINE_MAX {
            return &handle[4..4 + length];
        }
        let number: [u8; 8] = array(handle, 8);
        // A handle in a slot always has its value: it is stored first and freed last.
        table.get(hash(&number), &number).unwrap_or(&[])
    }

    /// Like [`bytes`](Self::bytes); `None` if the value is missing.
    pub(super) fn checked<'v>(table: &'v PointTable, handle: &'v [u8]) -> Option<&'v [u8]> {
        Some(Self::bytes(table, handle)).filter(|bytes| bytes.len() == u32::from_le_bytes(array(handle, 0)) as usize)
    }

    pub(crate) fn store(&mut self, table: &mut PointTable, value: &[u8]) -> Handle {
        let mut handle = [0; HANDLE_BYTES];
        handle[..4].copy_from_slice(&(value.len() as u32).to_le_bytes());
        if value.len() <= INLINE_MAX {
            handle[4..4 + value.len()].copy_from_slice(value);
            return handle;
        }

        let number = self.group_hash.map_or(self.next, |group| in_group(group, self.next)).to_le_bytes();
        self.next += 1;
        handle[8..].copy_from_slice(&number);
        table.put(hash(&number), &number, value);
        handle
    }

    /// Frees a value that no slot references any more: at once if it was created in this epoch, else at
    /// [`release`](Self::release).
    pub(crate) fn retire(&mut self, table: &mut PointTable, handle: &[u8]) {
        if u32::from_le_bytes(array(handle, 0)) as usize <= INLINE_MAX {
            return;
        }

        let number: [u8; 8] = array(handle, 8);
        let value = u64::from_le_bytes(number);
        if (counter(self.epoch_begin)..counter(self.next)).contains(&counter(value)) {
            table.remove(hash(&number), &number);
        } else {
            self.retired.push(array(handle, 0));
        }
    }

    /// Frees a value that neither a slot nor a copy of one references.
    pub(crate) fn forget(table: &mut PointTable, handle: &[u8]) {
        if u32::from_le_bytes(array(handle, 0)) as usize > INLINE_MAX {
            let number: [u8; 8] = array(handle, 8);
            table.remove(hash(&number), &number);
        }
    }

    /// Requests the values of these handles.
    pub(super) fn load<'h>(&self, loader: &mut Loader<'_, '_>, handles: impl Iterator<Item = &'h [u8]>) {
        if !loader.cx.shard.has_evicted(self.table) {
            return;
        }

        let all = handles.map(|handle| (u32::from_le_bytes(array(handle, 0)) as usize, array::<8>(handle, 8)));
        let mut long: Vec<_> = all.filter(|(length, _)| *length > INLINE_MAX).collect();
        long.sort_unstable();
        long.dedup();

        let mut keys = Keys::default();
        for (_, number) in long.iter().take_while(|(length, _)| loader.admits(*length)) {
            keys.push(number, hash(number));
        }
        loader.records(self.table, 0, &keys);
    }

    /// Frees up to `max` retired values, once they are loaded.
    pub(super) fn release_step(&mut self, cx: &mut OpCx<'_>, max: usize) -> Progress {
        let kept = self.retired.len().saturating_sub(max);
        if let Some(mut loader) = Loader::new(cx) {
            self.load(&mut loader, self.retired[kept..].iter().map(|handle| &handle[..]));
            if !loader.is_ready() {
                return Progress::Waiting;
            }
        }

        let table = cx.shard.point(self.table, 0);
        for handle in self.retired.drain(kept..) {
            Self::forget(table, &handle);
        }
        if kept == 0 { Progress::Done } else { Progress::More }
    }

    /// Frees retired values at the end of an epoch.
    pub(crate) fn release(&mut self, table: &mut PointTable) {
        for handle in self.retired.drain(..) {
            Self::forget(table, &handle);
        }
        self.epoch_begin = self.next;
    }
}
