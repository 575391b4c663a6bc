//! Measures the WAL that a persistent replication slot retains, and drops the slot.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connect::Slot;

use super::feed::Feed;
use super::options::{Settings, Start};
use super::publication::CREATED_HERE;
use super::setup::IN_USE;
use crate::connection::{Connection, identifier, literal, parsed};
use crate::fault::{PgResult, Stop, pause};
use crate::server::Server;

/// How often the server is asked how much it retains.
const MEASURE_INTERVAL: Duration = Duration::from_secs(30);
/// How long a drop waits for the server, and for the slot's last reader to be gone.
const DROP_WAIT_MAX: Duration = Duration::from_secs(5);
/// The SQLSTATE when another worker has dropped the slot first.
const UNDEFINED_OBJECT: &str = "42704";

fn name(settings: &Settings) -> String {
    format!("replication slot '{}' of {}", settings.slot, settings.server)
}

/// The bytes of WAL that the job's slot retains; `None` until it has taken one.
#[derive(Debug, Default)]
pub struct Retained(Mutex<Option<u64>>);

impl Retained {
    pub fn slot(&self, settings: &Settings) -> Option<Slot> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).map(|bytes| Slot::new(name(settings), bytes))
    }

    pub fn measure(&self, connection: &mut Connection, settings: &Settings) -> PgResult<()> {
        let mut found = connection.rows(&format!(
            "SELECT greatest(pg_current_wal_lsn() - restart_lsn, 0) FROM pg_replication_slots WHERE slot_name = {}",
            literal(&settings.slot)
        ))?;
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = found.pop().map(|[bytes]| parsed(&bytes)).transpose()?;
        Ok(())
    }
}

/// Measures the slots until `stop`. It needs a thread of its own: WAL piles up just when the capture is held up by a sink.
pub fn watch(feeds: &[Arc<Feed>], stop: &Stop) {
    let tend = |feed: &Feed| {
        let settings = feed.settings();
        let mut sql = Connection::open(&feed.settings().server, stop)?;
        feed.retained.measure(&mut sql, settings)?;
        // Nobody reads the slot during a snapshot. Any use restarts the timeout, which came with version 18.
        sql.execute(&format!(
            "SELECT pg_replication_slot_advance(slot_name, confirmed_flush_lsn) FROM pg_replication_slots \
             WHERE slot_name = {} AND NOT active AND current_setting('idle_replication_slot_timeout', true) <> '0'",
            literal(&settings.slot)
        ))
    };

    loop {
        std::thread::park_timeout(MEASURE_INTERVAL);
        if stop() {
            return;
        }
        for feed in feeds.iter().filter(|feed| feed.retained.slot(feed.settings()).is_some()) {
            // The capture reports outages; the last figure stays.
            let _unavailable = tend(feed);
        }
    }
}

/// Drops the slot, and its publication if a job has created that. The server refuses while somebody reads the slot.
pub fn remove(settings: &Settings, retained: &Retained) -> PgResult<String> {
    let kept = |why: &str, hint: String| Diagnostic::new(Code::DatabaseRefused, format!("{} {why}", name(settings))).hint(hint);
    let slot = literal(&settings.slot);
    if settings.start == Start::Committed {
        let hint = format!("if it is no longer needed, run SELECT pg_drop_replication_slot({slot})");
        return Err(kept("was not dropped, because the job did not create it ('committed-offset')", hint).into());
    }

    if settings.has_default_slot && retained.slot(settings).is_none() {
        let hint = format!("if no other job reads this database without a 'slot.name', set 'slot.name' = {slot} and try again");
        return Err(kept("was not dropped, because it has the default name and may be another job's", hint).into());
    }

    let began = Instant::now();
    let stop: Stop = Arc::new(move || began.elapsed() > 2 * DROP_WAIT_MAX);
    let mut connection = Connection::open(&Server { connect_timeout: DROP_WAIT_MAX, ..settings.server.clone() }, &stop)?;
    let statement = format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots \
         WHERE slot_name = {slot} AND plugin = 'pgoutput' AND database = current_database()"
    );
    let dropped = loop {
        match connection.rows::<1>(&statement) {
            Err(fault) if fault.has_state(IN_USE) && began.elapsed() > DROP_WAIT_MAX => {
                return Err(
                    kept("is in use", "stop the job first, and check that no other job has the same 'slot.name'".into()).into()
                );
            }
            Err(fault) if fault.has_state(IN_USE) || fault.has_state(UNDEFINED_OBJECT) => {
                connection.until(b'Z').and_then(|()| pause(1, &stop))?
            }
            other => break other?,
        }
    };

    let own: u64 = connection.value(&format!(
        "SELECT count(*) FROM pg_publication WHERE pubname = {slot} AND pg_has_role(pubowner, 'USAGE') \
           AND obj_description(oid, 'pg_publication') LIKE '{CREATED_HERE}%'"
    ))?;
    if own > 0 {
        connection.execute(&format!("DROP PUBLICATION IF EXISTS {}", identifier(&settings.slot)))?;
    }

    Ok(format!("{} {}", name(settings), if dropped.is_empty() { "does not exist" } else { "was dropped" }))
}
