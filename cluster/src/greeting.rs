//! Workers greet each other once a second. That forms the group, spreads addresses, and shows who is missing.
//!
//! Greetings are JSON, and `identity` keeps its layout, so that any two builds can tell how they differ.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use tiderace_protocol::{Log, Phase};

use crate::client::{Client, RequestError};
use crate::context::Context;
use crate::health::{Fault, Report};
use crate::peer::Peer;
use crate::raft::{Progress, Store};
use crate::server::GREETING_PATH;
use crate::volume::Group;
use crate::{Error, Readiness, WarmUp, lock};

pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed greeting. It doubles up to [`INTERVAL`].
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// The pause before a greeting counts for at most this part of its timeout.
const PAUSE_PART: u32 = 3;

/// What a worker was started as.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub job: String,
    pub epoch: u64,
    pub build: String,
    pub workers: usize,
    pub ordinal: usize,
}

/// One start of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Process {
    pub volume: u64,
    pub incarnation: u64,
    /// Random, as a restored volume repeats an incarnation.
    pub nonce: u64,
}

#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    identity: Identity,
    /// Withheld from a worker with another identity.
    body: Option<T>,
}

/// What a worker says about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub process: Process,
    pub group: Option<String>,
    address: Option<SocketAddr>,
    /// What is durable in its log.
    progress: Progress,
    runs_raft: bool,
    has_lost_state: bool,
    pub readiness: Readiness,
    is_leaving: bool,
    #[serde(default)]
    pub warm_up: WarmUp,
    /// A worker with an empty volume can't tell by itself, and may lead a new group before that has a checkpoint.
    is_start_committed: bool,
    pub report: Report,
    /// See [`Status::excluded`](crate::Status::excluded). Only the leader's counts.
    excluded: Vec<(usize, Fault)>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub greeting: Greeting,
    /// The answering worker's group, if the asking one doesn't have it.
    pub group: Option<Group>,
    /// The newest checkpoint that it knows as complete.
    pub complete: u64,
    /// The newest run that it knows.
    #[serde(default)]
    pub run: u64,
    /// How far the asking worker's log is known to have come.
    pub your_progress: Progress,
}

impl Identity {
    fn check(&self, peer: &Self) -> Result<(), Error> {
        let traits = |identity: &Self| {
            [
                ("job", identity.job.clone()),
                ("deploy epoch", identity.epoch.to_string()),
                ("build", identity.build.clone()),
                ("worker count", identity.workers.to_string()),
            ]
        };

        match traits(peer).into_iter().zip(traits(self)).find(|(theirs, ours)| theirs != ours) {
            Some(((name, theirs), (_, ours))) => Err(Error::PeerMismatch(format!(
                "worker {} has {name} {:.100}, but worker {} has {ours}",
                peer.ordinal,
                theirs.escape_debug().to_string(),
                self.ordinal
            ))),
            None => Ok(()),
        }
    }
}

fn greeting(context: &Context) -> Greeting {
    let report = context.report();
    let excluded = lock(&context.status).excluded.clone();
    let warm_up = lock(&context.warm_up).clone();
    Greeting {
        process: context.process,
        group: context.group.get().map(|group| group.id.clone()),
        address: context.advertise,
        progress: context.store.get().map(Store::durable_progress).unwrap_or_default(),
        runs_raft: context.raft.get().is_some(),
        has_lost_state: matches!(context.failure.get(), Some(Error::StateLost(_))),
        readiness: *lock(&context.readiness),
        is_leaving: context.is_leaving.load(Ordering::Relaxed),
        warm_up,
        is_start_committed: context.is_start_committed(),
        report,
        excluded,
    }
}

fn encode<T: Serialize>(context: &Context, body: Option<T>) -> Bytes {
    serde_json::to_vec(&Envelope { identity: context.identity.clone(), body }).expect("plain data always serializes").into()
}

/// Returns the sender's ordinal and the body, if the sender has our identity.
pub(crate) fn decode<T: DeserializeOwned>(identity: &Identity, bytes: &[u8]) -> Result<(usize, T), Error> {
    let malformed =
        |error: serde_json::Error| Error::BadFrame(format!("cannot parse a peer's greeting: {:.200}", error.to_string()));
    let envelope: Envelope<serde_json::Value> = serde_json::from_slice(bytes).map_err(malformed)?;
    identity.check(&envelope.identity)?;

    let ordinal = envelope.identity.ordinal;
    if ordinal == identity.ordinal || ordinal >= identity.workers {
        return Err(Error::PeerMismatch(format!("an unexpected peer claims to be worker {ordinal}")));
    }

    Ok((ordinal, serde_json::from_value(envelope.body.unwrap_or_default()).map_err(malformed)?))
}

/// The ordinal in a greeting or an answer, if its sender has our identity. That may be this worker's own.
fn sender(identity: &Identity, bytes: &[u8]) -> Option<usize> {
    let envelope: Envelope<IgnoredAny> = serde_json::from_slice(bytes).ok()?;
    identity.check(&envelope.identity).is_ok().then_some(envelope.identity.ordinal)
}

/// Refuses a worker that doesn't belong to this worker's group.
fn check_member(context: &Context, ordinal: usize, greeting: &Greeting) -> Result<(), Error> {
    if greeting.has_lost_state {
        return Err(Error::StateLost(match context.failover_timeout {
            Some(_) => format!("worker {ordinal} is about to form a new Raft group"),
            None => format!("the volume of worker {ordinal} is empty or outdated"),
        }));
    }

    let Some(group) = context.group.get() else { return Ok(()) };
    if greeting.group.as_ref().is_some_and(|id| *id != group.id) {
        return Err(Error::PeerMismatch(format!("worker {ordinal} belongs to another Raft group")));
    }
    if group.volumes[ordinal] == Group::ABSENT {
        return Err(Error::StateLost(format!("worker {ordinal} was away when the Raft group formed")));
    }
    if group.volumes[ordinal] != greeting.process.volume {
        return Err(Error::StateLost(format!("the volume of worker {ordinal} was emptied or replaced")));
    }

    Ok(())
}

fn record(context: &Context, peer: &Peer, greeting: &Greeting) {
    context.was_start_committed.fetch_or(greeting.is_start_committed, Ordering::Relaxed);
    let mut status = lock(&context.status);
    if status.leader == Some(peer.ordinal) {
        status.excluded.clone_from(&greeting.excluded);
    }
    drop(status);

    let mut state = peer.state();
    state.advertised = greeting.address;
    state.runs_raft = greeting.runs_raft;
    if context.group.get().is_some_and(|group| Some(&group.id) == greeting.group.as_ref()) {
        state.progress.raise(greeting.progress);
    }
}

/// Answers a peer's greeting. A refused peer is told enough to know why.
pub(crate) fn answer(context: &Context, request: &[u8]) -> Bytes {
    let (ordinal, theirs) = match decode::<Greeting>(&context.identity, request) {
        Ok(decoded) => decoded,
        Err(error) => {
            context.reject(error);
            return encode::<Answer>(context, None);
        }
    };

    let peer = &context.peers[ordinal];
    let known = *peer.process.borrow();
    let is_superseded =
        known.is_some_and(|known| known.volume == theirs.process.volume && known.incarnation > theirs.process.incarnation);
    match check_member(context, ordinal, &theirs) {
        Ok(()) if is_superseded => {}
        Ok(()) => {
            record(context, peer, &theirs);
            let is_same = |known: &Greeting| known.readiness == theirs.readiness && known.warm_up == theirs.warm_up;
            let is_known = peer.state().answer.as_ref().is_some_and(|answer| is_same(&answer.greeting));
            if peer.set_process(theirs.process) || !is_known {
                peer.greet.notify_one();
            }
        }
        Err(error) => {
            // It may exit before this worker greets it.
            let mut state = peer.state();
            if state.silent_since.is_some() {
                peer.greet.notify_one();
            }

            // A member gives up the group for what it has heard of the others.
            if theirs.has_lost_state && state.answer.is_some() {
                for other in context.others() {
                    other.greet.notify_one();
                }
            }

            if state.answer.is_none() || known == Some(theirs.process) {
                state.answer = None;
                state.refusal = Some(error.clone());
            }
            drop(state);
            context.reject(error);
        }
    }

    let state = context.log.state();
    let answer = Answer {
        greeting: greeting(context),
        group: context.group.get().filter(|group| Some(&group.id) != theirs.group.as_ref()).cloned(),
        complete: state.complete,
        run: state.run,
        your_progress: peer.state().progress,
    };
    encode(context, Some(answer))
}

/// Greets a peer for as long as the node runs.
pub(crate) async fn keep_greeting(context: Arc<Context>, ordinal: usize) -> Infallible {
    let client = Client::control(context.clone(), ordinal);
    let peer = client.peer();

    let mut retry = RETRY_INTERVAL;
    loop {
        let asked = Instant::now();
        let reply = tokio::select! {
            biased;
            reply = client.post(GREETING_PATH, encode(&context, Some(greeting(&context)))) => reply,
            () = await_silence(&context, peer) => Err(RequestError::timed_out(context.timeout)),
        };
        let pause = if take_reply(&context, peer, asked, reply) {
            retry = RETRY_INTERVAL;
            INTERVAL
        } else {
            client.disconnect().await;
            retry = INTERVAL.min(retry * 2);
            retry
        };

        context.greeted.notify_one();
        // Two workers that wake each other must not spin.
        tokio::time::sleep(RETRY_INTERVAL).await;
        let _ = tokio::time::timeout(pause - RETRY_INTERVAL, peer.greet.notified()).await;
    }
}

/// Returns when a peer has not answered for the link timeout, and no run is left that could go on with it. Its links have ended the
/// run after that time; the greeting was sent up to an interval later, and the job would wait for its timeout too.
async fn await_silence(context: &Context, peer: &Peer) {
    if !peer.is_reachable() {
        return std::future::pending().await;
    }

    // If this process was paused itself, the peer has had no chance to answer.
    let elapsed = peer.state().asked.elapsed().min(context.timeout / PAUSE_PART);
    tokio::time::sleep(context.timeout - elapsed).await;
    while context.log.state().phase != Phase::Join {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Updates what is known about a peer, and returns whether it is reachable.
fn take_reply(context: &Context, peer: &Peer, asked: Instant, reply: Result<Bytes, RequestError>) -> bool {
    let ordinal = peer.ordinal;
    let address = peer.state().address.clone();
    let mut is_in_other_group = false;
    let mut is_outsider = false;
    let other = reply.as_ref().ok().and_then(|bytes| sender(&context.identity, bytes)).filter(|from| *from != ordinal);

    let result = match (reply, other) {
        (_, Some(from)) => Err(Error::PeerMismatch(format!("expected worker {ordinal} at {address}, but found worker {from}"))),
        (Ok(bytes), None) => decode::<Answer>(&context.identity, &bytes).and_then(|(_, answer)| {
            let checked = check_member(context, ordinal, &answer.greeting);
            is_in_other_group = matches!(checked, Err(Error::PeerMismatch(_)));
            is_outsider = checked.is_err() && answer.greeting.readiness != Readiness::Starting;
            checked.map(|()| answer)
        }),
        (Err(error @ RequestError::Certificate(_)), None) => {
            Err(Error::PeerMismatch(format!("worker {ordinal} at {address}: {error}")))
        }
        (Err(RequestError::Other(reason)), None) => {
            let mut state = peer.state();
            if state.answer.take().is_some() {
                context.leases_may_move.notify_one();
                tracing::warn!("worker {ordinal} is unreachable: {reason}");
            }
            state.is_in_other_group = false;
            state.is_outsider = false;
            state.was_greeted = true;
            state.last_error = Some(reason);
            state.silent_since.get_or_insert_with(Instant::now);
            return false;
        }
    };

    if let Ok(answer) = &result {
        record(context, peer, &answer.greeting);
        peer.set_process(answer.greeting.process);
    }

    let mut state = peer.state();
    state.was_greeted = true;
    state.is_in_other_group = is_in_other_group;
    state.is_outsider = is_outsider;
    // A worker whose address has gone to another may be lost for good.
    state.silent_since = other.map(|_| state.silent_since.unwrap_or_else(Instant::now));

    match result {
        Ok(answer) => {
            if answer.greeting.readiness != Readiness::Starting {
                state.last_ready = Instant::now();
            }
            state.is_leaving = answer.greeting.is_leaving;
            state.asked = asked;
            if state.answer.as_ref().is_none_or(|before| before.greeting.readiness != answer.greeting.readiness) {
                context.leases_may_move.notify_one();
            }

            if state.answer.replace(answer).is_none() {
                tracing::info!("worker {ordinal} is reachable");
            }
            state.last_seen = SystemTime::now();
            state.last_error = None;
            state.refusal = None;
            true
        }
        Err(error) => {
            if state.refusal.as_ref() != Some(&error) {
                tracing::warn!("refused a peer: {error}");
            }
            // Another pod may have got the address that it advertised.
            state.answer = None;
            state.advertised = None;
            state.last_error = Some(error.to_string());
            state.refusal = Some(error);
            false
        }
    }
}
