//! The part of `tiderace-storage` that the engine uses: devices, logs, tables, checkpoints. Independent of SQL and Arrow.
//!
//! ```text
//! operator ──▶ Shard (one a core, !Sync) ──▶ PointTable   key → fixed or variable value, batch calls first
//!                                       └──▶ OrderedTable  key → value in key order
//!                              └── Image ──▶ Checkpoints (data file, then manifest)
//! Wal, Log ──▶ Device (FileDevice: pread/pwrite, UringDevice: io_uring, SimDevice: a disk in memory that can be switched off)
//! ```
//!
//! Other programs should depend on `tiderace-storage`, which re-exports this crate and adds a concurrent key-value store.
#![doc(hidden)]
#![deny(unsafe_op_in_unsafe_fn, clippy::undocumented_unsafe_blocks)]

mod bugs;
mod checkpoint;
mod checkpoint_store;
mod device;
mod directory_kind;
mod durable_names;
mod framed_file;
pub mod inspect;
#[doc(hidden)]
pub mod key_order;
mod log;
mod memory;
mod ordered;
mod page_store;
mod point;
mod pressure;
mod raw;
mod segment;
mod shard;
mod sync;
mod wal;

pub use checkpoint::{
    Checkpoint, CheckpointError, CheckpointWriter, Checkpoints, Image, ImportWriter, LoadedShard, Part, export_chunk,
    export_manifest, read_checkpoint, read_import, vnode_of,
};
pub use checkpoint_store::{
    CheckpointStore, CheckpointStoreError, Created, DirectoryStore, ObjectCheckpointStore, STORED_FILE_BYTES_MAX, publish,
};
pub use device::{
    Backend, Completion, Device, DeviceError, DeviceOp, DeviceOptions, DirectIo, Done, Fault, FileDevice, FileName, Opened,
    ReadOnlyDevice, SimDevice, ThreadsDevice, Token, UringDevice, open_checkpoint_device, open_device, open_device_with,
};
pub use durable_names::{create_directory, rename_new, sync_directory};
#[doc(hidden)]
pub use durable_names::{remove_file, replace_file};
pub use log::{ITERATOR_NAME_BYTES_MAX, ITERATORS_MAX, Log, LogRecord, LogScan, OpenForReading, OwnedLog, ReadOnlyLog};
pub use ordered::{OrderedRange, OrderedTable};
pub use page_store::{StoreCounts, StoreError, StoreOptions};
#[doc(hidden)]
pub use point::HASH_PREFIXES;
pub use point::{Entry, ExpiringTable, KeyBatch, PointTable, RecordRef, TableLayout, TimeToLive};
pub use pressure::{
    MemoryReading, PressureGauge, PressureMetric, PressureOptions, PressureWorker, RELIEF_PERMILLE_MAX, read_memory,
    relief_permille,
};
pub use segment::{Finding, LogError, LogOptions, Lsn, RepairPolicy, RepairReport};
pub use shard::{
    Answer, BudgetShortfall, CaptureKind, CapturedBlock, NoRoom, OpenAt, Operation, Recovered, Residency, Shard, ShardOptions,
    Submitted, TableId, Ticket,
};
pub use wal::{Commit, SourceOffset, Wal, WalEntry, WalError, WalOptions};
