//! Leader election with one Lease of `coordination.k8s.io/v1`, and a fencing token.
//!
//! A candidate records the Lease's version and when it saw it change, by *its own* clock. It takes over only if the Lease stays
//! unchanged for its whole duration, so clocks of different machines are never compared. Every write carries the version that was
//! read, so only one of two candidates succeeds. `leaseTransitions` is the fencing token: with each new holder it grows to at
//! least the seconds since 2024. It therefore exceeds all earlier tokens even if the Lease was deleted or the cluster restored
//! from a backup, and workers accept the holder's orders.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::api::{Api, ObjectMeta, PostParams};
use tokio_util::sync::CancellationToken;

use crate::model::names;

/// How long a Lease is valid after its last change.
pub const LEASE_DURATION: Duration = Duration::from_secs(15);
/// How long a leader that can't renew still acts: it must stop before another begins.
pub const RENEW_DEADLINE: Duration = Duration::from_secs(10);
/// How often the Lease is polled.
pub const RETRY: Duration = Duration::from_secs(2);

/// A local monotonic clock: the time since its creation.
#[derive(Clone)]
pub struct Monotonic(Arc<dyn Fn() -> Duration + Send + Sync>);

impl std::fmt::Debug for Monotonic {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Monotonic({:?})", self.now())
    }
}

impl Default for Monotonic {
    fn default() -> Self {
        let start = Instant::now();
        Self(Arc::new(move || start.elapsed()))
    }
}

impl Monotonic {
    /// A test clock, driven by a counter of milliseconds that only grows.
    #[must_use]
    pub fn test(ms: Arc<AtomicU64>) -> Self {
        Self(Arc::new(move || Duration::from_millis(ms.load(Ordering::SeqCst))))
    }

    /// The current reading.
    #[must_use]
    pub fn now(&self) -> Duration {
        (self.0)()
    }
}

/// Whether this process is the leader; checked before acting.
#[derive(Clone, Debug)]
pub struct Leadership(Arc<State>);

#[derive(Debug)]
struct State {
    clock: Monotonic,
    /// Milliseconds of `clock` until which this process leads; 0 when it doesn't.
    until_ms: AtomicU64,
    token: AtomicU64,
    always: AtomicBool,
}

impl Default for Leadership {
    fn default() -> Self {
        Self::by_clock(Monotonic::default())
    }
}

impl Leadership {
    /// Leadership that is not yet held, timed by `clock`.
    #[must_use]
    pub fn by_clock(clock: Monotonic) -> Self {
        let state = State { clock, until_ms: AtomicU64::new(0), token: AtomicU64::new(0), always: AtomicBool::new(false) };
        Self(Arc::new(state))
    }

    /// Leadership without an election, for a single process, as in tests.
    #[must_use]
    pub fn alone() -> Self {
        let leadership = Self::default();
        leadership.0.always.store(true, Ordering::SeqCst);
        leadership
    }

    /// Whether this process may act now. A process that was paused finds its lease expired before it writes.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.always.load(Ordering::SeqCst) || self.elapsed_ms() < self.0.until_ms.load(Ordering::SeqCst)
    }

    /// The fencing token: `leaseTransitions` when this process acquired the Lease.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.0.token.load(Ordering::SeqCst)
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.0.clock.now().as_millis()).unwrap_or(u64::MAX)
    }

    fn now(&self) -> Duration {
        self.0.clock.now()
    }

    fn hold(&self, since: Duration, token: u64) {
        let until = since + RENEW_DEADLINE;
        self.0.token.store(token, Ordering::SeqCst);
        self.0.until_ms.store(u64::try_from(until.as_millis()).unwrap_or(u64::MAX), Ordering::SeqCst);
    }

    fn lose(&self) {
        self.0.until_ms.store(0, Ordering::SeqCst);
    }
}

/// A candidate for one Lease.
pub struct Candidate {
    leases: Api<Lease>,
    name: String,
    identity: String,
    leadership: Leadership,
    /// The version last seen, and when it was first seen.
    seen: Option<(String, Duration)>,
}

impl Candidate {
    /// Creates a candidate; `identity` must be unique to this process.
    #[must_use]
    pub fn new(leases: Api<Lease>, name: &str, identity: &str, leadership: Leadership) -> Self {
        Self { leases, name: name.to_owned(), identity: identity.to_owned(), leadership, seen: None }
    }

    /// Tries once: `true` when this process leads now.
    pub async fn attempt(&mut self) -> Result<bool, kube::Error> {
        let asked = self.leadership.now();
        let Some(lease) = self.leases.get_opt(&self.name).await? else {
            let lease = Lease {
                metadata: ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() },
                spec: Some(self.claim(None)),
            };
            return self.written(asked, self.leases.create(&PostParams::default(), &lease).await);
        };

        let version = lease.metadata.resource_version.clone().unwrap_or_default();
        if self.seen.as_ref().is_none_or(|(seen, _)| *seen != version) {
            self.seen = Some((version, asked));
        }

        let spec = lease.spec.clone().unwrap_or_default();
        let holder = spec.holder_identity.clone().unwrap_or_default();
        let unchanged_for = self.seen.as_ref().map_or(Duration::ZERO, |(_, at)| asked.saturating_sub(*at));
        let duration =
            spec.lease_duration_seconds.and_then(|s| u64::try_from(s).ok()).map_or(LEASE_DURATION, Duration::from_secs);
        let is_mine = holder == self.identity;
        if !is_mine && !holder.is_empty() && unchanged_for < duration {
            self.leadership.lose();
            return Ok(false);
        }

        // Write with the version that was read, so that a second candidate is refused.
        let lease = Lease { metadata: lease.metadata, spec: Some(self.claim(Some(&spec))) };
        self.written(asked, self.leases.replace(&self.name, &PostParams::default(), &lease).await)
    }

    fn claim(&self, old: Option<&LeaseSpec>) -> LeaseSpec {
        let now = Some(MicroTime(Timestamp::now()));
        let is_mine = old.is_some_and(|s| s.holder_identity.as_deref() == Some(self.identity.as_str()));
        let first = i32::try_from(Timestamp::now().as_second() - names::COUNTED_SINCE).unwrap_or(i32::MAX / 2).max(1);
        let transitions = old.and_then(|s| s.lease_transitions);
        let own = i32::try_from(self.leadership.token()).unwrap_or(i32::MAX / 2);

        LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            lease_duration_seconds: i32::try_from(LEASE_DURATION.as_secs()).ok(),
            acquire_time: if is_mine { old.and_then(|s| s.acquire_time.clone()) } else { now.clone() },
            renew_time: now,
            lease_transitions: Some(match transitions {
                Some(number) if is_mine => number.max(own),
                Some(number) => number.saturating_add(1).max(first),
                None => first,
            }),
            ..LeaseSpec::default()
        }
    }

    fn written(&mut self, asked: Duration, result: Result<Lease, kube::Error>) -> Result<bool, kube::Error> {
        match result {
            Ok(lease) => {
                let token = lease.spec.and_then(|s| s.lease_transitions).and_then(|n| u64::try_from(n).ok()).unwrap_or(0);
                self.seen = lease.metadata.resource_version.map(|version| (version, self.leadership.now()));
                self.leadership.hold(asked, token);
                Ok(true)
            }
            Err(kube::Error::Api(status)) if status.code == 409 => {
                self.leadership.lose();
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until this process leads; `false` if `stop` fires first.
    pub async fn wait(&mut self, stop: &CancellationToken) -> bool {
        loop {
            match tokio::time::timeout(RENEW_DEADLINE, self.attempt()).await {
                Ok(Ok(true)) => return true,
                Ok(Ok(false)) => {}
                Ok(Err(error)) => tracing::warn!(%error, lease = %self.name, "cannot acquire the lease"),
                Err(_) => tracing::warn!(lease = %self.name, "the API server did not respond"),
            }
            tokio::select! {
                () = stop.cancelled() => return false,
                () = tokio::time::sleep(RETRY) => {}
            }
        }
    }

    /// Renews until leadership is lost or `stop` fires; releases the Lease in the second case.
    pub async fn keep(&mut self, stop: &CancellationToken) {
        loop {
            tokio::select! {
                () = stop.cancelled() => {
                    // If the Lease can't be released quickly, it just expires.
                    let _given = tokio::time::timeout(RETRY, self.release()).await;
                    return;
                }
                () = tokio::time::sleep(RETRY) => {}
            }

            match tokio::time::timeout(RENEW_DEADLINE, self.attempt()).await {
                Ok(Ok(true)) => {}
                Ok(Ok(false)) => return,
                Ok(Err(error)) => tracing::warn!(%error, lease = %self.name, "cannot renew the lease"),
                Err(_) => tracing::warn!(lease = %self.name, "the API server did not respond"),
            }

            if !self.leadership.is_held() {
                return;
            }
        }
    }

    /// Releases the Lease, so that a successor needn't wait for it to expire.
    pub async fn release(&mut self) {
        let was_held = self.leadership.is_held();
        self.leadership.lose();
        if !was_held {
            return;
        }
        let Ok(Some(mut lease)) = self.leases.get_opt(&self.name).await else { return };
        let Some(spec) = lease.spec.as_mut().filter(|s| s.holder_identity.as_deref() == Some(self.identity.as_str())) else {
            return;
        };

        spec.holder_identity = Some(String::new());
        if let Err(error) = self.leases.replace(&self.name, &PostParams::default(), &lease).await {
            tracing::info!(%error, lease = %self.name, "cannot release the lease; it will expire");
        }
    }
}
