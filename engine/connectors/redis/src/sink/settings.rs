//! The sink's checked options, and the counters that its threads share.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tiderace_base::error::Result;
use tiderace_connect::connect::{ACCEPT_LOSS, PARTIAL_COMMITS, TableSpec};
use tiderace_connect::connection::Waiting;
use tiderace_connect::format::records::Encoders;

use crate::client::Server;
use crate::layout::{Encoding, Layout};
use crate::options::{ALLOW_LOSS, FENCING, REPLICAS, RETRIES, TTL};

/// Redis would reject an expiry that overflows only in the middle of a transaction.
const TTL_MAX: Duration = Duration::from_secs(36_500 * 86_400);

pub(super) struct Settings {
    pub(super) name: String,
    pub(super) server: Server,
    pub(super) layout: Layout,
    pub(super) encoders: Option<Encoders>,
    pub(super) ttl_ms: Option<String>,
    pub(super) allows_loss: bool,
    /// The last batch before a loss that the user has accepted.
    pub(super) accepted_loss: Option<u64>,
    pub(super) allows_partial_commits: bool,
    pub(super) is_fenced: bool,
    pub(super) replicas_min: u64,
    pub(super) retries_max: u64,
    pub(super) waiting: Waiting,
    /// Rows that writers have taken, and Redis hasn't confirmed.
    pub(super) unsent: AtomicU64,
}

impl Settings {
    pub(super) fn read(spec: &TableSpec<'_>) -> Result<Self> {
        let options = spec.options;
        let server = Server::read(spec.options)?;
        let layout = Layout::read(spec)?;
        let ttl = options.duration(TTL)?;
        if ttl.is_some_and(|ttl| ttl.as_millis() == 0 || ttl > TTL_MAX) {
            return Err(options
                .invalid(TTL, "must be between 1 ms and 36500 days")
                .hint("without the option, keys never expire"));
        }

        let encoders = match layout.encoding {
            Encoding::Record(format) => Some((format.encoders)(&layout.record_table(options))?),
            Encoding::Hash | Encoding::Raw => None,
        };

        Ok(Self {
            name: spec.name.to_owned(),
            server,
            layout,
            encoders,
            ttl_ms: ttl.map(|ttl| ttl.as_millis().to_string()),
            allows_loss: options.bool(ALLOW_LOSS)?.unwrap_or(false),
            accepted_loss: options.integer(ACCEPT_LOSS)?,
            allows_partial_commits: options.bool(PARTIAL_COMMITS)?.unwrap_or(false),
            is_fenced: options.bool(FENCING)?.unwrap_or(true),
            replicas_min: options.integer(REPLICAS)?.unwrap_or(0),
            retries_max: options.integer(RETRIES)?.unwrap_or(u64::MAX),
            waiting: Waiting::default(),
            unsent: AtomicU64::new(0),
        })
    }

    pub(super) fn note_sent(&self, rows: u64) {
        // Rows of an earlier process were never counted.
        self.unsent.fetch_sub(rows.min(self.unsent.load(Ordering::Relaxed)), Ordering::Relaxed);
    }
}
