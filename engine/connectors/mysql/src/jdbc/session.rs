//! The connection that all sinks of a run with one login share, and its transactions.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, Weak};

use tiderace_base::error::Result;
use tiderace_base::sync::lock;
use tiderace_connect::connect::JobRun;
use tiderace_connect::connection::{Monitor, Retry, Waiting};

use super::ledger::Ledger;
use crate::client::{Attempt, Connection, Fault, Server};

/// Values are stored as they are or refused, whatever the server's defaults. Waits end before the connection counts as lost.
const SETTINGS: &str = "SET sql_mode = 'STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO,NO_ENGINE_SUBSTITUTION', sql_safe_updates = 0, \
    foreign_key_checks = 1, unique_checks = 1, transaction_isolation = 'READ-COMMITTED', innodb_lock_wait_timeout = 10, \
    lock_wait_timeout = 10";
/// The transaction of an earlier run or connection is ended after this many seconds, and has the others to roll back.
const EVICT_AFTER_S: u32 = 1;
const EVICT_TIMEOUT_S: u32 = 10;
/// The errors for a session that has ended, or is another user's.
const NOT_KILLED: &[u64] = &[1094, 1095];

/// Sinks are planned one by one, so this is where they find each other.
static SESSIONS: Mutex<Vec<Weak<Session>>> = Mutex::new(Vec::new());

pub struct Session {
    server: Server,
    /// Unique to the run.
    pub token: u64,
    /// The lock that each transaction holds, by which the job's next connection finds this one.
    lock_name: String,
    pub monitor: Arc<Monitor>,
    connection: Mutex<Option<Connection>>,
    /// Its exactly-once sinks, which commit together.
    pub members: Mutex<Vec<Weak<Ledger>>>,
}

impl Session {
    pub fn of(run: &JobRun, server: &Server) -> Arc<Self> {
        let token = run.generation().map_or_else(|| RandomState::new().hash_one(0), |generation| generation.token);
        let mut sessions = lock(&SESSIONS);
        sessions.retain(|session| session.strong_count() > 0);

        let is_shared = |other: &Arc<Self>| other.token == token && other.server == *server && !other.monitor.is_cancelled();
        sessions.iter().filter_map(Weak::upgrade).find(is_shared).unwrap_or_else(|| {
            let job = run.generation().map_or_else(|| token.to_string(), |generation| generation.job.clone());
            // The sessions of one run must not end each other. Most have the first name, whatever the server's address is.
            let rank = sessions.iter().filter_map(Weak::upgrade).filter(|other| other.token == token).count();
            let hash = openssl::sha::sha256(format!("{job} {rank}").as_bytes());
            let lock_name = format!("'tiderace {:x}'", hash[..16].iter().fold(0, |number, byte| number << 8 | u128::from(*byte)));
            let server = server.clone();
            let monitor = Arc::new(Monitor::of(run, Waiting::default()));
            let session =
                Arc::new(Self { server, token, lock_name, monitor, connection: Mutex::default(), members: Mutex::default() });
            sessions.push(Arc::downgrade(&session));
            session
        })
    }

    /// Repeats `work` on a new connection while the server is unavailable, which includes deadlocks. Other sinks wait meanwhile.
    pub fn persist<T>(&self, retries_max: u64, work: impl FnMut(&mut Connection) -> Attempt<T>) -> Result<T> {
        let Self { server, monitor, .. } = self;
        let retry = Retry { server, waiting: &monitor.waiting, retries_max, is_cancelled: &|| monitor.is_cancelled() };
        retry.run_connected(&mut lock(&self.connection), || self.connect(), work).map_err(|fault| fault.diagnose_sink(server))
    }

    fn connect(&self) -> Attempt<Connection> {
        let mut connection = Connection::open(&self.server, &self.monitor)?;
        connection.execute(SETTINGS).map(|()| connection)
    }

    /// Runs `work` as one transaction. After an error the connection must be closed.
    ///
    /// A process that is paused or cut off would hold its locks for ever. So its session is ended, unless `check_run` finds that
    /// it is a later run's.
    pub fn transact<T>(
        &self,
        connection: &mut Connection,
        check_run: impl FnOnce(&mut Connection) -> Attempt<()>,
        work: impl FnOnce(&mut Connection) -> Attempt<T>,
    ) -> Attempt<T> {
        let name = &self.lock_name;
        let acquire = |connection: &mut Connection, seconds| {
            connection.row(&format!("SELECT get_lock({name}, {seconds})")).map(|[got]| got == "1")
        };
        if !acquire(connection, EVICT_AFTER_S)? {
            let [holder] = connection.row(&format!("SELECT is_used_lock({name})"))?;
            check_run(connection)?;
            if let Ok(holder) = holder.parse::<u64>() {
                connection
                    .execute(&format!("KILL {holder}"))
                    .or_else(|fault| if fault.has_number(NOT_KILLED) { Ok(()) } else { Err(fault) })?;
            }
            if !acquire(connection, EVICT_TIMEOUT_S)? {
                return Err(Fault::Unavailable("an earlier transaction of the job has not ended yet".to_owned()));
            }
        }

        connection.execute("BEGIN")?;
        let answer = work(connection)?;
        connection.execute("COMMIT")?;
        connection.execute(&format!("DO release_lock({name})")).map(|()| answer)
    }
}
