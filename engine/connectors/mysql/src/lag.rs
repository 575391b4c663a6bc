//! How many transactions the server has that a capture has yet to deliver.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tiderace_base::sync::lock;
use tiderace_connect::connection::Monitor;

use crate::catalog::executed_and_purged;
use crate::client::{Connection, Server};
use crate::gtid::GtidSet;

const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct Lag {
    /// At the last measurement, unless that has failed.
    executed: Mutex<Option<GtidSet>>,
    delivered: Mutex<Option<GtidSet>>,
}

impl Lag {
    /// Asks the server until the capture ends. The capture itself reports an outage.
    pub fn measure(&self, server: &Server, monitor: &Arc<Monitor>) {
        while monitor.pause(MEASURE_INTERVAL).is_ok() {
            let found = Connection::open(server, monitor).and_then(|mut connection| executed_and_purged(&mut connection));
            *lock(&self.executed) = found.ok().map(|(executed, _)| executed);
        }
    }

    pub fn note_delivered(&self, gtids: &GtidSet) {
        *lock(&self.delivered) = Some(gtids.clone());
    }

    pub fn transactions(&self) -> Option<u64> {
        Some(lock(&self.executed).as_ref()?.count_beyond(lock(&self.delivered).as_ref()?))
    }
}
