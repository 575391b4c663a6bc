//! What all connections share.

use std::sync::Arc;

use futures::future::BoxFuture;
use tiderace_access::{Access, Login};
use tiderace_base::error::Code;
use tiderace_views::Views;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::activity::Activities;
use crate::backends::Backends;
use crate::catalog::Catalog;
use crate::error::{Error, Result};
use crate::job::{JobInfo, Run};
use crate::limits::{CONNECTIONS_MAX, PLAN_BYTES_MAX};
use crate::login::Tls;
use crate::reader::Reader;
use crate::settings::Settings;
use crate::slots::{Slot, Slots};

/// Takes a connection that begins with TLS or HTTP/2 through its login, and returns the rest of it.
pub type OtherProtocol = fn(Server, TcpStream, Option<Tls>) -> BoxFuture<'static, Option<BoxFuture<'static, ()>>>;

/// Serves the views of a job across its runs. Clones share everything.
#[derive(Clone)]
pub struct Server {
    name: Arc<str>,
    pub(crate) access: Access,
    run: watch::Sender<Option<Arc<Run>>>,
    slots: Slots,
    activities: Activities,
    connections_max: usize,
    pub(crate) other_protocol: Option<OtherProtocol>,
    plan_bytes: Arc<Semaphore>,
    pub(crate) backends: Arc<Backends>,
}

impl Server {
    /// A server whose database has the job's name. It refuses clients until [`Self::start_run`].
    #[must_use]
    pub fn new(job_name: &str, access: Access) -> Self {
        Self {
            name: job_name.into(),
            access,
            run: watch::Sender::new(None),
            slots: Slots::default(),
            activities: Activities::default(),
            connections_max: CONNECTIONS_MAX,
            other_protocol: None,
            plan_bytes: Arc::new(Semaphore::new(PLAN_BYTES_MAX)),
            backends: Backends::new(),
        }
    }

    /// Also serves this protocol on its port.
    #[must_use]
    pub fn with_other_protocol(self, accept: OtherProtocol) -> Self {
        Self { other_protocol: Some(accept), ..self }
    }

    /// Replaces the limit of 100 connections.
    #[must_use]
    pub fn with_connections_max(self, connections_max: usize) -> Self {
        Self { connections_max, ..self }
    }

    /// The limit on connections and event streams.
    #[must_use]
    pub fn connections_max(&self) -> usize {
        self.connections_max
    }

    /// Serves other views, and keeps the connections. Each moves with its next statement; subscriptions end with an error.
    pub fn replace_views(&self, job_name: &str, views: Views, job: JobInfo) {
        let ended = self.run.borrow().as_ref().map(|run| run.ended.clone()).unwrap_or_default();
        let run = Run { name: job_name.to_owned(), views, job, replaced: ended.child_token(), ended };
        if let Some(previous) = &self.run.send_replace(Some(Arc::new(run))) {
            previous.replaced.cancel();
        }
    }

    /// Serves a new run, and ends the previous one.
    pub fn start_run(&self, views: Views, job: JobInfo) {
        let ended = CancellationToken::new();
        self.replace_run(Some(Run { name: self.name.to_string(), views, job, replaced: ended.child_token(), ended }));
    }

    /// Closes all connections, as the next run may undo what they have read.
    pub fn end_run(&self) {
        self.replace_run(None);
    }

    /// The number of logged-in connections and event streams.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.slots.taken()
    }

    fn replace_run(&self, run: Option<Run>) {
        if let Some(previous) = self.run.send_replace(run.map(Arc::new)) {
            previous.ended.cancel();
        }
    }

    /// Admits a client to the current run, for as long as it keeps the slot.
    pub(crate) fn admit(&self, login: Login) -> Result<(Reader, Slot)> {
        let starting = || Error::new(Code::ViewNotServed, "the job is not running").state("57P03").hint("try again shortly");
        let run = self.run.borrow().clone().ok_or_else(starting)?;
        let slot = self.slots.take(login.role(), self.connections_max).ok_or_else(|| {
            Error::limit(format!("the server already has {} connections", self.connections_max), "close some, or use a pool")
                .state("53300")
        })?;
        let catalog = Catalog {
            settings: Settings::new(run.views.zone()),
            run,
            login,
            process_id: 0,
            transaction_id: self.backends.new_transaction_id(),
            lists_matviews: false,
            activities: self.activities.clone(),
            backends: self.backends.clone(),
        };
        Ok((Reader::new(catalog, self.plan_bytes.clone(), self.run.subscribe()), slot))
    }
}
