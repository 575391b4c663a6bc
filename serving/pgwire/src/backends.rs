//! The connections of PostgreSQL's protocol, as `pg_stat_activity` lists them, and the ways to interrupt one.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use pgwire::messages::response::TransactionStatus;
use tiderace_base::sync::lock;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How much of a statement is kept, as in PostgreSQL.
const SQL_BYTES_MAX: usize = 1024;
/// PostgreSQL reserves the lower ones.
const FIRST_TRANSACTION_ID: i64 = 3;

/// The process id and the secret by which a client cancels its statement. Both are random.
type CancelKey = (i32, i32);

pub(crate) struct Backends {
    /// When the server started.
    pub began: SystemTime,
    next_transaction_id: AtomicI64,
    by_process_id: Mutex<BTreeMap<i32, Arc<Backend>>>,
}

pub(crate) struct Backend {
    pub process_id: i32,
    pub secret: i32,
    pub role: String,
    pub address: IpAddr,
    pub began: SystemTime,
    /// Changes whenever its statement is to be canceled.
    pub cancels: watch::Sender<()>,
    pub terminated: CancellationToken,
    status: Mutex<Status>,
}

#[derive(Clone)]
pub(crate) struct Status {
    pub application: String,
    /// As `pg_stat_activity` words it.
    pub state: &'static str,
    pub state_began: SystemTime,
    /// The beginning of the current statement, or else of the last one.
    pub sql: String,
    pub sql_began: Option<SystemTime>,
}

/// Keeps a connection in the list until it is dropped.
pub(crate) struct Registered {
    all: Arc<Backends>,
    backend: Arc<Backend>,
}

impl Backends {
    pub fn new() -> Arc<Self> {
        let next_transaction_id = FIRST_TRANSACTION_ID.into();
        Arc::new(Self { began: SystemTime::now(), next_transaction_id, by_process_id: Mutex::default() })
    }

    pub fn register(self: &Arc<Self>, role: &str, address: IpAddr) -> Registered {
        let mut all = lock(&self.by_process_id);
        let mut key = random_key();
        while key.0 == 0 || all.contains_key(&key.0) {
            key = random_key();
        }

        let began = SystemTime::now();
        let status =
            Status { application: String::new(), state: "idle", state_began: began, sql: String::new(), sql_began: None };
        let backend = Arc::new(Backend {
            process_id: key.0,
            secret: key.1,
            role: role.to_owned(),
            address,
            began,
            cancels: watch::Sender::new(()),
            terminated: CancellationToken::new(),
            status: Mutex::new(status),
        });
        all.insert(backend.process_id, backend.clone());
        Registered { all: self.clone(), backend }
    }

    pub fn all(&self) -> Vec<Arc<Backend>> {
        lock(&self.by_process_id).values().cloned().collect()
    }

    pub fn find(&self, process_id: i32) -> Option<Arc<Backend>> {
        lock(&self.by_process_id).get(&process_id).cloned()
    }

    pub fn cancel(&self, (process_id, secret): CancelKey) {
        if let Some(backend) = self.find(process_id).filter(|backend| backend.secret == secret) {
            backend.cancel();
        }
    }

    pub fn new_transaction_id(&self) -> i64 {
        self.next_transaction_id.fetch_add(1, Ordering::Relaxed)
    }
}

impl Backend {
    pub fn cancel(&self) {
        self.cancels.send_replace(());
    }

    pub fn status(&self) -> Status {
        lock(&self.status).clone()
    }

    pub fn set_application(&self, name: &str) {
        name.clone_into(&mut lock(&self.status).application);
    }

    pub fn begin_statement(&self, sql: &str) {
        let mut status = lock(&self.status);
        sql[..sql.floor_char_boundary(SQL_BYTES_MAX)].clone_into(&mut status.sql);
        status.enter("active");
        status.sql_began = Some(status.state_began);
    }

    /// For further rows of a statement that has begun.
    pub fn resume(&self) {
        let mut status = lock(&self.status);
        if status.state != "active" {
            status.enter("active");
        }
    }

    pub fn become_idle(&self, transaction: TransactionStatus) {
        lock(&self.status).enter(match transaction {
            TransactionStatus::Idle => "idle",
            TransactionStatus::Transaction => "idle in transaction",
            TransactionStatus::Error => "idle in transaction (aborted)",
        });
    }
}

impl Status {
    fn enter(&mut self, state: &'static str) {
        self.state = state;
        self.state_began = SystemTime::now();
    }
}

impl Deref for Registered {
    type Target = Backend;

    fn deref(&self) -> &Backend {
        &self.backend
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        lock(&self.all.by_process_id).remove(&self.backend.process_id);
    }
}

/// The first and the last 32 bits of such a UUID are all random.
fn random_key() -> CancelKey {
    let random = uuid::Uuid::new_v4().as_u128();
    ((random >> 97) as i32, random as i32)
}
