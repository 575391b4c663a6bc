//! Uploads local files, large ones in parts.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use object_store::path::Path;

use super::client::Client;
use super::failure::{Failure, Kind};
use super::parallel::in_parallel;
use crate::error::{Code, Diagnostic, Result};

/// The size of a part, unless a file would then have more than S3's limit of [`PARTS_MAX`].
const PART_BYTES: u64 = 8 << 20;
const PARTS_MAX: u64 = 10_000;
/// How many small files or parts one call has in memory and in flight.
const REQUESTS_MAX: usize = 4;
/// How often an upload starts over because the service no longer knows it.
const RESTARTS_MAX: usize = 3;

/// A complete local file, and its key.
pub struct Upload {
    pub file: PathBuf,
    pub bytes: u64,
    pub key: String,
}

/// Each object appears atomically, in any order, and replaces one of its key.
pub fn upload_all(client: &Client, uploads: &[Upload]) -> Result<()> {
    let (small, large): (Vec<_>, Vec<_>) = uploads.iter().partition(|upload| upload.bytes <= PART_BYTES);
    in_parallel(&small, REQUESTS_MAX, |upload| client.put(&upload.key, &upload.read(0, PART_BYTES)?))?;
    Ok(large.iter().try_for_each(|upload| upload.multipart(client))?)
}

impl Upload {
    fn multipart(&self, client: &Client) -> Result<(), Failure> {
        let mut restarts = 0;
        loop {
            let id = client.write(|store| {
                let path = Path::parse(&self.key);
                async move { store.create_multipart(&path?).await }
            })?;
            let Err(failure) = self.send_parts(client, &id) else { return Ok(()) };

            // A lifecycle rule has aborted it, or the response to its completion was lost.
            if failure.kind == Kind::NoUpload && restarts < RESTARTS_MAX {
                restarts += 1;
                continue;
            }

            let path = Path::parse(&self.key);
            if let Ok(attempt) = client.start(|store| async move { store.abort_multipart(&path?, &id).await }) {
                attempt.finish_cleanup();
            }
            return Err(failure);
        }
    }

    fn send_parts(&self, client: &Client, id: &str) -> Result<(), Failure> {
        // Cloudflare R2 requires one size for all parts but the last.
        let part_bytes = PART_BYTES.max(self.bytes.div_ceil(PARTS_MAX));
        let parts = in_parallel(&Vec::from_iter(0..self.bytes.div_ceil(part_bytes)), REQUESTS_MAX, |&index| {
            let content = self.read(index * part_bytes, part_bytes)?;
            client.write(|store| {
                let path = Path::parse(&self.key);
                let id = id.to_owned();
                let content = content.clone();
                async move { store.put_part(&path?, &id, index as usize, content.into()).await }
            })
        })?;

        client.write(|store| {
            let path = Path::parse(&self.key);
            let id = id.to_owned();
            let parts = parts.clone();
            async move { store.complete_multipart(&path?, &id, parts).await.map(drop) }
        })
    }

    fn read(&self, offset: u64, bytes_max: u64) -> Result<Bytes, Failure> {
        let mut content = vec![0; bytes_max.min(self.bytes - offset) as usize];
        File::open(&self.file).and_then(|file| file.read_exact_at(&mut content, offset)).map_err(|error| {
            let message = format!("cannot read '{}' to upload it: {error}", self.file.display());
            Failure { kind: Kind::Other, error: Diagnostic::new(Code::SinkPoisoned, message) }
        })?;
        Ok(content.into())
    }
}
