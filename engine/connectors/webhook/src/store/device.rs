//! The files of a log, with each write repeated on the worker's standbys.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tiderace_base::error::{Diagnostic, Result};
use tiderace_connect::connect::FileMirror;
use tiderace_storage::{Completion, Device, DeviceError, DeviceOp, FileDevice, Token};

use crate::lock;

/// An operation completes when the standbys have it too, so a crash leaves their files as it would leave these.
#[derive(Debug)]
pub(super) struct MirroredDevice {
    files: FileDevice,
    folder: PathBuf,
    mirror: Option<Arc<dyn FileMirror>>,
    done: Vec<Completion>,
    /// Why a write has not reached the standbys. The log knows only the message.
    pub failure: Arc<Mutex<Option<Diagnostic>>>,
}

impl MirroredDevice {
    pub fn open(folder: &Path, mirror: Option<Arc<dyn FileMirror>>) -> Result<Self, DeviceError> {
        Ok(Self {
            files: FileDevice::open(folder)?,
            folder: folder.to_owned(),
            mirror,
            done: Vec::new(),
            failure: Arc::default(),
        })
    }
}

impl Device for MirroredDevice {
    fn submit(&mut self, op: DeviceOp) -> Token {
        // Removals follow with the next checkpoint.
        let written = match &op {
            DeviceOp::Write { file, offset, data } | DeviceOp::WriteSync { file, offset, data } => {
                Some((file.clone(), *offset..offset + data.len() as u64))
            }
            DeviceOp::Allocate { file, len } | DeviceOp::Truncate { file, len } => Some((file.clone(), *len..*len)),
            _ => None,
        };

        // A `FileDevice` has finished when this returns.
        let token = self.files.submit(op);
        self.files.poll(&mut self.done);

        if let Some(((file, range), mirror)) = written.zip(self.mirror.as_ref())
            && let Some(Completion { result: result @ Ok(_), .. }) = self.done.last_mut()
            && let Err(failure) = mirror.persist_write(&self.folder.join(file.as_str()), range)
        {
            *result = Err(DeviceError::Io { what: format!("copy {file}"), message: failure.message.clone() });
            *lock(&self.failure) = Some(failure);
        }

        token
    }

    fn poll(&mut self, done: &mut Vec<Completion>) {
        done.append(&mut self.done);
    }

    fn wait(&mut self, _timeout: Duration) {}
}
