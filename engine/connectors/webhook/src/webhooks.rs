//! Connects the webhook tables of a job to the program's HTTP server and disk.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use axum::Router;
use tiderace_access::Access;
use tiderace_base::error::Result;
use tiderace_connect::connect::SourceRef;

use crate::source::WebhookSource;
use crate::{http, lock, store};

/// The usual name of the folder for [`Webhooks::attach`].
pub const FOLDER: &str = ".ingest";

/// The webhook tables that a server accepts rows for. Clones share them.
#[derive(Clone, Default)]
pub struct Webhooks {
    tables: http::Tables,
}

impl Webhooks {
    /// Requests get status 503 until a job is attached.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Serves `POST /v1/tables/{name}`, with its own authentication and limits.
    pub fn router(&self, access: Access) -> Router {
        http::router(self.tables.clone(), access)
    }

    /// Directs requests to the webhook tables among `sources`. Call it on worker 0 before each run. Blocks.
    ///
    /// `folder` holds the logs. It must last as long as the job's checkpoints, whatever the job's SQL and size.
    pub fn attach<'a>(&self, sources: impl IntoIterator<Item = &'a SourceRef>, folder: Option<&Path>) -> Result<()> {
        let sources = Vec::from_iter(webhook_sources(sources));
        if let Some(folder) = folder {
            let logged = sources.iter().filter(|source| source.table.settings.log.is_some());
            store::check_other_tables(folder, &Vec::from_iter(logged.map(|source| source.table.name.as_str())))?;
        }

        for source in &sources {
            source.check(true, folder.is_some())?;
            source.attach(folder.map(Path::to_owned));
        }
        *lock(&self.tables) = Some(sources.iter().map(|source| source.table.clone()).collect());
        Ok(())
    }

    /// Tells `listener` an origin, a number and an epoch, once the origin's requests before that number are in that epoch or an
    /// earlier one. A response's token is `ORIGIN.NUMBER`. Call it between [`Self::attach`] and the run.
    pub fn report_epochs(&self, listener: impl Fn(u64, u64, u64) + Send + Sync + 'static) {
        let listener = Arc::new(listener);
        for table in lock(&self.tables).iter().flatten() {
            *lock(&table.listener) = Some(listener.clone());
        }
    }
}

impl fmt::Debug for Webhooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Webhooks").finish_non_exhaustive()
    }
}

/// The names of the webhook tables among `sources`.
pub fn tables<'a>(sources: impl IntoIterator<Item = &'a SourceRef>) -> Vec<String> {
    webhook_sources(sources).map(|source| source.table.name.clone()).collect()
}

/// The header with the signature, if requests to `table` need one instead of a login.
pub fn signature_header<'a>(sources: impl IntoIterator<Item = &'a SourceRef>, table: &str) -> Option<&'a str> {
    let source = webhook_sources(sources).find(|source| source.table.name == table)?;
    source.table.settings.signature.as_ref().map(|signature| signature.header.as_str())
}

/// Whether a SQL condition checks that header, so that it need not be an HMAC of the body.
pub fn has_signature_check<'a>(sources: impl IntoIterator<Item = &'a SourceRef>, table: &str) -> bool {
    let named = webhook_sources(sources).filter(|source| source.table.name == table);
    named.flat_map(|source| &source.table.settings.signature).any(|signature| signature.has_check)
}

/// Fails if a webhook table among `sources` would lack a port, or a folder for its log. Does no I/O.
pub fn check<'a>(sources: impl IntoIterator<Item = &'a SourceRef>, is_listening: bool, has_folder: bool) -> Result<()> {
    webhook_sources(sources).try_for_each(|source| source.check(is_listening, has_folder))
}

/// For a job without webhook tables: fails if its earlier SQL has left unread rows in `folder`.
pub fn check_unused<'a>(folder: impl Into<Option<&'a Path>>) -> Result<()> {
    folder.into().map_or(Ok(()), |folder| store::check_other_tables(folder, &[]))
}

fn webhook_sources<'a>(sources: impl IntoIterator<Item = &'a SourceRef>) -> impl Iterator<Item = &'a WebhookSource> {
    sources.into_iter().filter_map(|source| source.as_any()?.downcast_ref())
}
