//! Each worker fetches the vnodes that a rescale gives it, straight from the pods that have them.

use std::path::Path;
use std::time::Instant;

use tiderace_engine::error::Result;
use tiderace_engine::runtime::restore::{ChunkRequest, Import};

use super::client::PROGRESS_INTERVAL;
use super::wait::{Fault, Watcher};
use super::{Transfer, routes};
use crate::text::bytes;

/// A chunk ends with a whole block, whose length is stored in 32 bits.
pub(super) const CHUNK_BYTES_MAX: usize = u32::MAX as usize;

impl Transfer {
    /// Completes the start in `volume`. Every pod offers its checkpoints in a `folder` of this name.
    pub(super) fn fetch_imports(&self, volume: &Path, folder: &str) -> Result<()> {
        let missing = Import::missing(volume)?;
        let Some(last) = missing.iter().map(Import::worker).max() else { return Ok(()) };

        let fetch = |worker: usize, watcher: Watcher<'_>| {
            let what = format!("its vnodes from worker {worker}");
            let route = routes::vnodes(folder);
            let mut done_bytes = 0;
            let mut reported = Instant::now();
            for import in missing.iter().filter(|import| import.worker() == worker) {
                let mut client = (worker != self.ordinal).then(|| self.start_client(worker)).transpose()?;
                import.fetch(&self.host.warm, &mut |request| {
                    let chunk = watcher.retry(&what, || match &mut client {
                        Some(client) => client.post_for_bytes(&route, request, CHUNK_BYTES_MAX),
                        None => Ok(request.answer(volume)?),
                    })?;
                    done_bytes += chunk.len() as u64;
                    if reported.elapsed() >= PROGRESS_INTERVAL {
                        reported = Instant::now();
                        (watcher.report)(&format!("{what}: {} so far", bytes(done_bytes)));
                    }
                    Ok(chunk)
                })?;
            }

            Ok(())
        };

        self.watched(|watcher| {
            (watcher.report)("its vnodes");
            watcher.for_each(0..last + 1, fetch).map(drop)
        })
    }

    /// The other side of [`Self::fetch_imports`].
    pub(super) fn export(&self, folder: &str, request: &ChunkRequest) -> Result<Vec<u8>, Fault> {
        let chunk = request.answer(&self.offered(folder)?);
        // A download may be older than that of worker 0. This worker then fails its own start, and downloads again.
        chunk.map_err(|error| if self.offers_download() { Fault::Wait(error.message) } else { error.into() })
    }
}
