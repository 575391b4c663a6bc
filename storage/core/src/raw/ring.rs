//! A safe wrapper of io_uring: the ring owns every buffer and file that the kernel may still use.
//!
//! Some buffers are registered with the kernel, which saves pinning them for each operation: [`SLOTS`] buffers of [`SLOT_BYTES`],
//! used for reads and direct writes that fit. Other operations, and kernels that refuse, use ordinary buffers. Files aren't
//! registered: the kernel releases a registered file late, so the space of a removed file isn't free at once, and a file system
//! can't be made read-only.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use io_uring::{IoUring, Probe, cqueue, opcode, squeue, types};

use super::memory::Buffer;

/// Number of registered buffers.
pub(crate) const SLOTS: usize = 32;
/// Length of a registered buffer: a page of a table with its trailer.
pub(crate) const SLOT_BYTES: usize = 128 << 10;

/// A shorter read doesn't use a registered buffer: they are kept for whole pages.
const SLOT_READ_BYTES_MIN: usize = 16 << 10;

/// How many buffers of long direct writes are kept for the next ones.
const SPARE_BUFFERS_MAX: usize = 8;

/// An operation on a file. Its buffer comes back with the completion.
#[derive(Debug)]
pub(crate) enum RingOp {
    /// Writes all data at an offset; with `sync`, then makes the file's data durable.
    Write {
        /// The bytes to write.
        data: Vec<u8>,
        /// The file offset.
        offset: u64,
        /// Whether a linked data sync follows.
        sync: bool,
    },
    /// Reads up to this many bytes.
    Read {
        /// What was read; empty when it is submitted.
        data: Vec<u8>,
        /// The number of bytes to read.
        len: usize,
        /// The file offset.
        offset: u64,
    },
    /// Makes the file's data durable.
    Sync {
        /// Also syncs the file's metadata, or a directory's entries.
        with_metadata: bool,
    },
    /// Removes a file; the operation's file is its parent directory.
    Remove {
        /// The name within that directory.
        name: CString,
    },
}

/// The file of an operation.
#[derive(Clone, Debug)]
pub(crate) struct RingFile {
    /// The file.
    pub(crate) file: Arc<File>,
    /// Whether it was opened for direct I/O, which needs aligned memory.
    pub(crate) direct: bool,
}

/// A completed operation.
#[derive(Debug)]
pub(crate) struct Ended {
    /// The id passed to `submit`.
    pub(crate) id: u64,
    /// The submitted operation, with its buffer.
    pub(crate) op: RingOp,
    /// Bytes that were to be written or read.
    pub(crate) len: usize,
    /// The result of the read, write or sync: bytes, or an error.
    pub(crate) result: io::Result<usize>,
    /// The result of the linked sync; an error of kind `Other` where the link broke.
    pub(crate) sync_result: io::Result<()>,
}

/// Memory that the kernel uses.
#[derive(Debug)]
enum Lent {
    /// The operation's own `data`.
    Data,
    /// Aligned memory, with its number if it is registered.
    Own(Buffer, Option<u16>),
}

struct InFlight {
    op: RingOp,
    lent: Lent,
    len: usize,
    file: RingFile,
    /// Completions that are still to come.
    waiting: u32,
    result: io::Result<usize>,
    sync_result: io::Result<()>,
}

/// A ring of one thread.
pub(crate) struct Ring {
    ring: IoUring,
    in_flight: HashMap<u64, InFlight>,
    /// Registered buffers that aren't in use.
    free_slots: Vec<(u16, Buffer)>,
    /// Buffers of finished direct writes. A sync, which ends a series of writes, frees them.
    spare_buffers: Vec<Buffer>,
    /// Whether the kernel supports removing files through the ring.
    can_remove: bool,
    refused: Vec<String>,
}

/// Marks the completion of a linked sync.
const SYNC_BIT: u64 = 1 << 63;

impl Ring {
    /// A ring with this many entries, if the kernel supports all that is needed.
    pub(crate) fn new(entries: u32) -> io::Result<Self> {
        let ring = IoUring::new(entries)?;
        let mut probe = Probe::new();
        ring.submitter().register_probe(&mut probe)?;

        let needed = [opcode::Write::CODE, opcode::Read::CODE, opcode::Fsync::CODE];
        for code in needed.into_iter().chain([opcode::ReadFixed::CODE, opcode::WriteFixed::CODE]) {
            if !probe.is_supported(code) {
                return Err(io::Error::new(io::ErrorKind::Unsupported, format!("the kernel's io_uring lacks operation {code}")));
            }
        }

        let parameters = ring.params();
        if let Some(missing_feature) = missing_feature(parameters.is_feature_nodrop(), parameters.is_feature_ext_arg()) {
            return Err(io::Error::new(io::ErrorKind::Unsupported, missing_feature));
        }

        let can_remove = probe.is_supported(opcode::UnlinkAt::CODE);
        let mut made = Self {
            ring,
            in_flight: HashMap::new(),
            free_slots: Vec::new(),
            spare_buffers: Vec::new(),
            can_remove,
            refused: Vec::new(),
        };
        made.register();
        Ok(made)
    }

    fn register(&mut self) {
        let mut slots: Vec<_> = (0..SLOTS as u16).map(|number| (number, Buffer::for_direct_io(SLOT_BYTES))).collect();
        let pieces: Vec<libc::iovec> = slots
            .iter_mut()
            .map(|(_, slot)| libc::iovec { iov_base: slot.bytes_mut().as_mut_ptr().cast(), iov_len: slot.len() })
            .collect();
        // SAFETY: the kernel pins these pages and touches them only for operations that name them, each of which owns its piece while it
        // runs (`Lent::Own`); the pieces are freed with the ring, after the last of them.
        match unsafe { self.ring.submitter().register_buffers(&pieces) } {
            Ok(()) => self.free_slots = slots,
            // ENOMEM: the user's RLIMIT_MEMLOCK is exhausted.
            Err(e) => self.refused.push(format!("registered buffers: {e}")),
        }
    }

    /// Optional features that the kernel lacks.
    pub(crate) fn refused(&self) -> &[String] {
        &self.refused
    }

    /// How many operations are in flight.
    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// Memory for an operation, filled with its data.
    fn lend(&mut self, op: &RingOp, len: usize, direct: bool) -> Lent {
        let (data, wants_slot) = match op {
            // Avoid the copy if the data can be written in place.
            RingOp::Write { data, .. } => (data.as_slice(), direct),
            RingOp::Read { .. } => (&[][..], direct || len >= SLOT_READ_BYTES_MIN),
            RingOp::Sync { .. } => {
                self.spare_buffers.clear();
                return Lent::Data;
            }
            RingOp::Remove { .. } => return Lent::Data,
        };

        let slot = if wants_slot && len <= SLOT_BYTES { self.free_slots.pop() } else { None };
        let (number, mut buffer) = match slot {
            Some((number, buffer)) => (Some(number), buffer),
            None if direct => {
                let spare = self.spare_buffers.pop().filter(|spare| spare.len() >= len);
                // Rounded up, as the writes of a series differ a little in length.
                (None, spare.unwrap_or_else(|| Buffer::for_direct_io(len.next_multiple_of(SLOT_BYTES))))
            }
            None => return Lent::Data,
        };
        buffer.bytes_mut()[..data.len()].copy_from_slice(data);
        Lent::Own(buffer, number)
    }

    /// Queues an operation for [`submit`](Self::submit); `id` is below 2^63 and not in use. Returns it when the ring is full, or
    /// the kernel doesn't support the operation.
    pub(crate) fn push(&mut self, id: u64, file: RingFile, mut op: RingOp) -> Result<(), RingOp> {
        assert!(id < SYNC_BIT && !self.in_flight.contains_key(&id), "an id is used once");
        let queue = self.ring.submission();
        let is_full = queue.capacity() - queue.len() < 2 || self.in_flight.len() >= queue.capacity() / 2;
        drop(queue);
        if is_full || matches!(op, RingOp::Remove { .. }) && !self.can_remove {
            return Err(op);
        }

        let len = match &op {
            RingOp::Write { data, .. } => data.len(),
            RingOp::Read { len, .. } => *len,
            RingOp::Sync { .. } | RingOp::Remove { .. } => 0,
        };

        let mut lent = self.lend(&op, len, file.direct);
        if let (Lent::Data, RingOp::Read { data, len, .. }) = (&lent, &mut op) {
            data.resize(*len, 0);
        }

        let mut flight = InFlight { op, lent: Lent::Data, len, file, waiting: 1, result: Ok(0), sync_result: Ok(()) };
        let memory = match (&mut lent, &mut flight.op) {
            (Lent::Own(buffer, _), _) => buffer.bytes_mut().as_mut_ptr(),
            (Lent::Data, RingOp::Write { data, .. } | RingOp::Read { data, .. }) => data.as_mut_ptr(),
            (Lent::Data, RingOp::Sync { .. } | RingOp::Remove { .. }) => std::ptr::null_mut(),
        };

        let entries = entries(id, &flight.file, &flight.op, &lent, memory, len);
        flight.waiting = if matches!(flight.op, RingOp::Write { sync: true, .. }) { 2 } else { 1 };
        flight.lent = lent;

        // SAFETY: the kernel uses the file and the memory that the entries point at until their completions come. `in_flight` owns both until
        // then (moving a Vec, Buffer or CString doesn't move its heap), nobody can reach them there, and Drop waits for all completions.
        let pushed = unsafe { self.ring.submission().push_multiple(&entries[..flight.waiting as usize]) };
        if pushed.is_err() {
            self.take_back(&mut flight);
            return Err(flight.op);
        }

        self.in_flight.insert(id, flight);
        Ok(())
    }

    /// Starts the queued operations.
    pub(crate) fn submit(&mut self) {
        if !self.ring.submission().is_empty() {
            // An error here (EAGAIN, EBUSY) leaves the entries queued; the next call submits them.
            let _ = self.ring.submit();
        }
    }

    /// Releases lent memory, and copies what was read to its operation.
    fn take_back(&mut self, flight: &mut InFlight) {
        let read = flight.result.as_ref().map_or(0, |n| (*n).min(flight.len));
        let lent = std::mem::replace(&mut flight.lent, Lent::Data);
        if let RingOp::Read { data, .. } = &mut flight.op {
            match &lent {
                Lent::Own(buffer, _) => buffer.bytes()[..read].clone_into(data),
                Lent::Data => data.truncate(read),
            }
        }

        let is_kept = matches!(flight.op, RingOp::Write { sync: false, .. }) && self.spare_buffers.len() < SPARE_BUFFERS_MAX;
        match lent {
            Lent::Own(buffer, Some(number)) => self.free_slots.push((number, buffer)),
            Lent::Own(buffer, None) if is_kept => self.spare_buffers.push(buffer),
            _ => {}
        }
    }

    /// Collects completed operations without blocking.
    pub(crate) fn reap(&mut self, ended: &mut Vec<Ended>) {
        loop {
            // Releases the queue first: handling a completion needs the ring.
            let completion = self.ring.completion().next();
            let Some(completion) = completion else { return };
            self.settle(&completion, ended);
        }
    }

    fn settle(&mut self, completion: &cqueue::Entry, ended: &mut Vec<Ended>) {
        let id = completion.user_data() & !SYNC_BIT;
        let result = match completion.result() {
            n if n >= 0 => Ok(n as usize),
            errno => Err(io::Error::from_raw_os_error(-errno)),
        };
        let Some(flight) = self.in_flight.get_mut(&id) else { return };

        if completion.user_data() & SYNC_BIT == 0 {
            flight.result = result;
        } else {
            flight.sync_result = result.map(|_| ());
        }
        flight.waiting -= 1;

        if flight.waiting == 0
            && let Some(mut flight) = self.in_flight.remove(&id)
        {
            self.take_back(&mut flight);
            let InFlight { op, len, result, sync_result, .. } = flight;
            ended.push(Ended { id, op, len, result, sync_result });
        }
    }

    /// Blocks until an operation completes or the timeout expires.
    pub(crate) fn wait(&mut self, timeout: Duration) {
        if self.in_flight.is_empty() {
            return;
        }
        let time = types::Timespec::from(timeout);
        let arguments = types::SubmitArgs::new().timespec(&time);
        // ETIME, EINTR and the like only mean that nothing has completed yet; the caller tries again.
        let _ = self.ring.submitter().submit_with_args(1, &arguments);
    }
}

/// The required feature that a kernel's io_uring lacks, if any.
fn missing_feature(keeps_completions: bool, waits_with_timeout: bool) -> Option<&'static str> {
    if !keeps_completions {
        Some("the kernel's io_uring may drop completions")
    } else if !waits_with_timeout {
        // On Linux 5.6 to 5.10 `wait` would return at once, and waiting would take a whole core.
        Some("the kernel's io_uring does not support wait timeouts (requires Linux 5.11)")
    } else {
        None
    }
}

/// The submission entries of an operation: its own, and a data sync that is only used if linked.
fn entries(id: u64, file: &RingFile, op: &RingOp, lent: &Lent, memory: *mut u8, len: usize) -> [squeue::Entry; 2] {
    let length = u32::try_from(len).unwrap_or(u32::MAX);
    let fd = types::Fd(file.file.as_raw_fd());
    let fsync = opcode::Fsync::new(fd).flags(types::FsyncFlags::DATASYNC).build();
    let first = match (op, lent) {
        (RingOp::Sync { with_metadata: false }, _) => fsync.clone(),
        (RingOp::Sync { with_metadata: true }, _) => opcode::Fsync::new(fd).build(),
        (RingOp::Remove { name }, _) => opcode::UnlinkAt::new(fd, name.as_ptr()).build(),
        (RingOp::Read { offset, .. }, Lent::Own(_, Some(slot))) => {
            opcode::ReadFixed::new(fd, memory, length, *slot).offset(*offset).build()
        }
        (RingOp::Read { offset, .. }, _) => opcode::Read::new(fd, memory, length).offset(*offset).build(),
        (RingOp::Write { offset, .. }, Lent::Own(_, Some(slot))) => {
            opcode::WriteFixed::new(fd, memory.cast_const(), length, *slot).offset(*offset).build()
        }
        (RingOp::Write { offset, .. }, _) => opcode::Write::new(fd, memory.cast_const(), length).offset(*offset).build(),
    };

    let first = if matches!(op, RingOp::Write { sync: true, .. }) { first.flags(squeue::Flags::IO_LINK) } else { first };
    [first.user_data(id), fsync.user_data(id | SYNC_BIT)]
}

impl Drop for Ring {
    fn drop(&mut self) {
        let mut ended = Vec::new();
        while !self.in_flight.is_empty() {
            if self.ring.submit_and_wait(1).is_err_and(|e| e.kind() != io::ErrorKind::Interrupted) {
                // The kernel may still write into the buffers, so they are leaked.
                for value in std::mem::take(&mut self.in_flight).into_values() {
                    std::mem::forget(value);
                }
                return;
            }
            self.reap(&mut ended);
        }
    }
}

impl std::fmt::Debug for Ring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Ring({} in flight)", self.in_flight.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_that_cannot_wait_gets_no_ring() {
        assert!(missing_feature(true, false).is_some_and(|why| why.contains("5.11")));
        assert!(missing_feature(false, true).is_some() && missing_feature(true, true).is_none());
    }
}
