//! A process that calls the admin port of each node, with the operator's certificate.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use reqwest::{Client, RequestBuilder};
use serde::Serialize;
use serde_json::Value;
use tiderace_crds::admin::v1::StatusReply;
use tiderace_crds::admin::{ADMIN_PORT, PEER_NAME, WorkerState};

use super::certificates::Identity;
use crate::deployment::{CHECKPOINTS, COPIED_US, HOSTS_MAX};
use crate::machine::process;
use crate::machine::scheduler::{self, Event};

/// No fault cuts it off.
const HOST: usize = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(2);

static CALLS: Mutex<[Calls; HOSTS_MAX]> = Mutex::new([const { Calls::NONE }; HOSTS_MAX]);
/// The newest checkpoint that any node has reported.
static NEWEST_CHECKPOINT: Mutex<u64> = Mutex::new(0);

/// What is asked of one node, and what it has answered.
pub struct Calls {
    /// Set while it has a process.
    target: Option<Target>,
    /// A path and a body, which are posted before each poll.
    request: Option<(&'static str, Value)>,
    /// To the last request that has succeeded.
    pub reply: Option<Value>,
    /// `None` if the last poll has failed.
    pub status: Option<StatusReply>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Target {
    process: usize,
    address: Ipv4Addr,
}

impl Calls {
    const NONE: Self = Self { target: None, request: None, reply: None, status: None };
}

pub fn calls() -> MutexGuard<'static, [Calls; HOSTS_MAX]> {
    CALLS.lock().unwrap()
}

pub fn status(host: usize) -> Option<StatusReply> {
    calls()[host].status.clone()
}

/// Polls this process from now on.
pub fn follow(host: usize, process: usize, address: Ipv4Addr) {
    calls()[host].target = Some(Target { process, address });
}

/// The host's process is gone.
pub fn forget(host: usize) {
    calls()[host] = Calls::NONE;
}

/// Repeats a request until [`end_requests`]. All of the operator's are idempotent.
pub fn post(host: usize, path: &'static str, body: &impl Serialize) {
    calls()[host].request = Some((path, serde_json::to_value(body).unwrap()));
}

pub fn end_requests() {
    for call in calls().iter_mut() {
        call.request = None;
        call.reply = None;
    }
}

pub fn start(identity: Identity) {
    process::spawn(HOST, 0, move || {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            for host in 0..HOSTS_MAX {
                tokio::spawn(poll(host, identity.clone()));
            }
            std::future::pending::<()>().await;
        });
    });
}

async fn poll(host: usize, identity: Identity) {
    let mut connected: Option<(Target, Client)> = None;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(target) = calls()[host].target else { continue };
        connected.take_if(|(known, _)| *known != target);
        let (_, client) = connected.get_or_insert_with(|| (target, client(&identity, target.address)));

        let request = calls()[host].request.clone();
        let reply = match &request {
            Some((path, body)) => send(client.post(url(path)).body(body.to_string())).await,
            None => None,
        };
        let asked_us = scheduler::now_us();
        let status = send(client.get(url("/v1/status"))).await.map(|status| serde_json::from_value(status).unwrap());

        let own = &mut calls()[host];
        if own.target != Some(target) {
            continue;
        }
        if let Some(status) = &status {
            note_progress(host, status, asked_us);
        }
        own.reply = reply.filter(|_| own.request == request);
        own.status = status;
        scheduler::wake(Event::Director, 1);
    }
}

fn client(identity: &Identity, address: Ipv4Addr) -> Client {
    let tls = tiderace_tls::mutual_client(identity.ca.as_bytes(), identity.certificate.as_bytes(), identity.key.as_bytes());
    let builder = tiderace_clients::http::builder_with(tls.unwrap(), TIMEOUT).no_proxy();
    builder.resolve(PEER_NAME, SocketAddr::from((address, ADMIN_PORT))).build().unwrap()
}

fn url(path: &str) -> String {
    format!("https://{PEER_NAME}:{ADMIN_PORT}{path}")
}

async fn send(request: RequestBuilder) -> Option<Value> {
    let response = request.send().await.ok()?.error_for_status().ok()?;
    Some(serde_json::from_slice(&response.bytes().await.ok()?).unwrap())
}

fn note_progress(host: usize, status: &StatusReply, asked_us: u64) {
    let Some(cluster) = &status.cluster else { return };
    let newest = &mut *NEWEST_CHECKPOINT.lock().unwrap();
    if let Some(version) = cluster.last_complete_checkpoint.filter(|version| version > newest) {
        CHECKPOINTS.fetch_add(version - std::mem::replace(newest, version), Ordering::Relaxed);
    }

    let own = &cluster.workers[host];
    if status.state == WorkerState::Running
        && own.hosted_by.is_none()
        && !own.standbys.is_empty()
        && status.standing_still.is_none()
    {
        COPIED_US[host].store(asked_us, Ordering::Relaxed);
    }
}
