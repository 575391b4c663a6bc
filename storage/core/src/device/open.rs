//! Chooses a device implementation based on what the system supports.

use std::path::Path;

use super::files::FileDevice;
use super::threads::ThreadsDevice;
use super::uring::UringDevice;
use super::{Device, DeviceError};

/// Default thread count of a device without io_uring.
const THREADS: usize = 4;
/// Maximum number of threads of one device.
const THREADS_MAX: usize = 64;

/// How a directory is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceOptions {
    /// Whether io_uring is tried. Default: true.
    pub io_uring: bool,
    /// Whether large aligned reads and writes bypass the page cache where the file system allows it. For tables larger than
    /// memory, which have a cache of their own; logs gain nothing. Default: false.
    pub direct_io: bool,
    /// Threads that read and write where io_uring isn't used, 1 to 64. Default: 4.
    pub threads: usize,
}

impl Default for DeviceOptions {
    fn default() -> Self {
        Self { io_uring: true, direct_io: false, threads: THREADS }
    }
}

/// The I/O backend of a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backend {
    /// Uses io_uring.
    IoUring {
        /// Optional io_uring features that this kernel lacks.
        without: Vec<String>,
    },
    /// Uses `pread`, `pwrite` and `fdatasync` on threads.
    Threads {
        /// The number of threads.
        threads: usize,
        /// Why io_uring isn't used.
        because: String,
    },
}

/// Whether a device bypasses the page cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectIo {
    /// Not requested.
    Off,
    /// Large aligned reads and writes are direct.
    On {
        /// Required alignment of offsets and lengths.
        alignment_bytes: usize,
    },
    /// Requested but unavailable: all I/O goes through the cache.
    Refused {
        /// The reason.
        because: String,
    },
}

/// An open device and its I/O configuration.
#[derive(Debug)]
pub struct Opened {
    /// The device.
    pub device: Box<dyn Device + Send>,
    /// The I/O backend.
    pub backend: Backend,
    /// Whether it bypasses the page cache.
    pub direct_io: DirectIo,
}

/// Opens a directory, creates it if missing, and locks it. Unavailable options fall back to the next best, which is logged and
/// reported in the result.
pub fn open_device_with(directory: &Path, options: &DeviceOptions) -> Result<Opened, DeviceError> {
    let mut files = FileDevice::open(directory)?;
    let shown = directory.display();
    let direct_io = if options.direct_io {
        match files.allow_direct() {
            Ok(alignment_bytes) => DirectIo::On { alignment_bytes },
            Err(because) => {
                tracing::warn!(directory = %shown, because, "direct I/O is unavailable; using the page cache");
                DirectIo::Refused { because }
            }
        }
    } else {
        DirectIo::Off
    };
    with_backend(files, directory, options, direct_io)
}

/// Like [`open_device`], for [`Checkpoints`](crate::Checkpoints). Their large reads and writes bypass the page cache where the file
/// system allows it: the state is in memory already, and filling the cache costs more CPU than the rest of a checkpoint.
pub fn open_checkpoint_device(directory: &Path, allow_io_uring: bool) -> Result<Box<dyn Device + Send>, DeviceError> {
    let mut files = FileDevice::open(directory)?;
    files.try_direct();
    let options = DeviceOptions { io_uring: allow_io_uring, ..DeviceOptions::default() };
    Ok(with_backend(files, directory, &options, DirectIo::Off)?.device)
}

fn with_backend(
    files: FileDevice,
    directory: &Path,
    options: &DeviceOptions,
    direct_io: DirectIo,
) -> Result<Opened, DeviceError> {
    let shown = directory.display();
    let because = if options.io_uring {
        match UringDevice::ring() {
            Ok(ring) => {
                let device = UringDevice::new(files, ring);
                let without = device.refused().to_vec();
                if !without.is_empty() {
                    tracing::info!(directory = %shown, ?without, "using io_uring without some optional features");
                }
                return Ok(Opened { device: Box::new(device), backend: Backend::IoUring { without }, direct_io });
            }
            Err(e) => {
                tracing::warn!(directory = %shown, because = %e, "io_uring is unavailable; using I/O threads");
                e.to_string()
            }
        }
    } else {
        "io_uring is switched off".to_owned()
    };

    let device = ThreadsDevice::new(files, options.threads.min(THREADS_MAX))?;
    let backend = Backend::Threads { threads: device.threads(), because };
    Ok(Opened { device: Box::new(device), backend, direct_io })
}

/// Opens a directory with io_uring if available, otherwise with threads, and reports which. `allow_io_uring = false` forces
/// threads.
pub fn open_device(directory: &Path, allow_io_uring: bool) -> Result<(Box<dyn Device + Send>, Backend), DeviceError> {
    let opened = open_device_with(directory, &DeviceOptions { io_uring: allow_io_uring, ..DeviceOptions::default() })?;
    Ok((opened.device, opened.backend))
}
