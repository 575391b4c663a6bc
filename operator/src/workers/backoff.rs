//! Wraps calls to workers: a pass releases its permit while it waits, and unresponsive workers are called with backoff.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::http::Uri;
use tiderace_crds::admin::snapshots::SnapshotReply;
use tiderace_crds::admin::v1::{PlanCheckReply, PlanCheckRequest, PrefetchRequest, RescaleRequest, StatusReply, StopRequest};
use tiderace_crds::admin::{DropSlotsReply, DropSlotsRequest};

use crate::cluster::election::Monotonic;
use crate::cluster::permits::Permits;
use crate::workers::client::{Call, CallError, Progress, SnapshotCall, Target, WorkerApi};

/// A call that takes this long to fail counts as unanswered: the node is lost or packets are dropped. Quick refusals cost
/// nothing.
const UNRESPONSIVE_AFTER: Duration = Duration::from_secs(1);
/// The initial and the maximum backoff for an unresponsive address.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));
/// The maximum number of unresponsive addresses tracked.
const TRACKED_MAX: usize = 10_000;

/// An address that didn't answer.
#[derive(Debug)]
struct Unresponsive {
    calls: u32,
    until: Duration,
    error: String,
}

/// A wrapper around the real worker client.
pub struct WorkerBackoff {
    workers: Arc<dyn WorkerApi>,
    clock: Monotonic,
    unresponsive: Mutex<HashMap<IpAddr, Unresponsive>>,
}

impl WorkerBackoff {
    /// Wraps `workers`, timing the backoff with `clock`.
    #[must_use]
    pub(crate) fn wrap(workers: Arc<dyn WorkerApi>, clock: Monotonic) -> Self {
        Self { workers, clock, unresponsive: Mutex::default() }
    }

    /// Makes the call unless the address is in backoff.
    fn call<'a, T: Send + 'a>(&'a self, address: IpAddr, call: impl FnOnce() -> Call<'a, T>) -> Call<'a, T> {
        if let Some(error) = self.last_error(address) {
            return Box::pin(async move { Err(CallError::Unreachable(error)) });
        }

        let call = call();
        Box::pin(async move {
            let start = self.clock.now();
            let result = Permits::leave(call).await;
            self.record(address, self.clock.now().saturating_sub(start), result.as_ref().err());
            result
        })
    }

    /// The last error of an address that is in backoff.
    fn last_error(&self, address: IpAddr) -> Option<String> {
        let now = self.clock.now();
        let unresponsive = self.unresponsive.lock().unwrap_or_else(PoisonError::into_inner);
        unresponsive.get(&address).filter(|entry| now < entry.until).map(|entry| entry.error.clone())
    }

    fn record(&self, address: IpAddr, took: Duration, error: Option<&CallError>) {
        let mut unresponsive = self.unresponsive.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(CallError::Unreachable(error)) = error.filter(|_| took >= UNRESPONSIVE_AFTER) else {
            unresponsive.remove(&address);
            return;
        };

        let now = self.clock.now();
        if unresponsive.len() >= TRACKED_MAX {
            unresponsive.retain(|_, entry| now < entry.until);
            if unresponsive.len() >= TRACKED_MAX && !unresponsive.contains_key(&address) {
                return;
            }
        }

        let entry = unresponsive.entry(address).or_insert_with(|| Unresponsive { calls: 0, until: now, error: String::new() });
        entry.until = now + (BACKOFF.0 * (1 << entry.calls.min(10))).min(BACKOFF.1);
        entry.calls = entry.calls.saturating_add(1);
        entry.error.clone_from(error);
    }
}

impl WorkerApi for WorkerBackoff {
    fn status<'a>(&'a self, target: &'a Target) -> Call<'a, StatusReply> {
        self.call(target.address, || self.workers.status(target))
    }

    fn notices_version(&self, address: IpAddr) -> Call<'_, Option<u64>> {
        self.call(address, || self.workers.notices_version(address))
    }

    fn progress(&self, address: IpAddr) -> Call<'_, Progress> {
        self.call(address, || self.workers.progress(address))
    }

    fn metrics(&self, address: IpAddr) -> Call<'_, Option<String>> {
        self.call(address, || self.workers.metrics(address))
    }

    fn unsent_rows(&self, address: IpAddr) -> Call<'_, BTreeMap<String, u64>> {
        self.call(address, || self.workers.unsent_rows(address))
    }

    fn snapshot<'a>(&'a self, target: &'a Target, call: SnapshotCall<'a>) -> Call<'a, Option<SnapshotReply>> {
        self.call(target.address, || self.workers.snapshot(target, call))
    }

    fn prefetch<'a>(&'a self, target: &'a Target, request: &'a PrefetchRequest) -> Call<'a, ()> {
        self.call(target.address, || self.workers.prefetch(target, request))
    }

    fn rescale<'a>(&'a self, target: &'a Target, request: &'a RescaleRequest) -> Call<'a, ()> {
        self.call(target.address, || self.workers.rescale(target, request))
    }

    // Other commands and plan checks bypass the backoff: they are sent once, and the caller has no alternative.

    fn stop<'a>(&'a self, target: &'a Target, order: &'a StopRequest) -> Call<'a, ()> {
        Box::pin(Permits::leave(self.workers.stop(target, order)))
    }

    fn drop_slots<'a>(&'a self, target: &'a Target, order: &'a DropSlotsRequest) -> Call<'a, DropSlotsReply> {
        Box::pin(Permits::leave(self.workers.drop_slots(target, order)))
    }

    fn check_plan<'a>(&'a self, target: &'a Target, request: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply> {
        Box::pin(Permits::leave(self.workers.check_plan(target, request)))
    }

    fn check_plan_by<'a>(&'a self, planner: &'a Uri, request: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply> {
        Box::pin(Permits::leave(self.workers.check_plan_by(planner, request)))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    /// Fails after a set delay, advancing the clock itself.
    struct Fake {
        takes: Duration,
        clock: Arc<AtomicU64>,
        calls: AtomicU64,
    }

    impl Fake {
        fn pass(&self, time: Duration) {
            self.clock.fetch_add(u64::try_from(time.as_millis()).unwrap_or_default(), Ordering::SeqCst);
        }
    }

    fn unreachable_call<'a, T>() -> Call<'a, T> {
        Box::pin(async { Err(CallError::Unreachable("unreachable_call".to_owned())) })
    }

    impl WorkerApi for Fake {
        fn status<'a>(&'a self, _: &'a Target) -> Call<'a, StatusReply> {
            unreachable_call()
        }

        fn progress(&self, _: IpAddr) -> Call<'_, Progress> {
            unreachable_call()
        }

        fn unsent_rows(&self, _: IpAddr) -> Call<'_, BTreeMap<String, u64>> {
            unreachable_call()
        }

        fn drop_slots<'a>(&'a self, _: &'a Target, _: &'a DropSlotsRequest) -> Call<'a, DropSlotsReply> {
            unreachable_call()
        }

        fn notices_version(&self, _: IpAddr) -> Call<'_, Option<u64>> {
            Box::pin(async {
                self.calls.fetch_add(1, Ordering::SeqCst);
                self.pass(self.takes);
                unreachable_call().await
            })
        }

        fn stop<'a>(&'a self, _: &'a Target, _: &'a StopRequest) -> Call<'a, ()> {
            unreachable_call()
        }

        fn check_plan<'a>(&'a self, _: &'a Target, _: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply> {
            unreachable_call()
        }

        fn check_plan_by<'a>(&'a self, _: &'a Uri, _: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply> {
            unreachable_call()
        }
    }

    async fn calls_in_ten_minutes(takes: Duration) -> u64 {
        let clock = Arc::new(AtomicU64::new(0));
        let fake = Arc::new(Fake { takes, clock: Arc::clone(&clock), calls: AtomicU64::new(0) });
        let workers = WorkerBackoff::wrap(Arc::<Fake>::clone(&fake), Monotonic::test(Arc::clone(&clock)));
        while clock.load(Ordering::SeqCst) < 600_000 {
            assert!(workers.notices_version(IpAddr::V4(Ipv4Addr::LOCALHOST)).await.is_err());
            fake.pass(Duration::from_secs(1));
        }
        fake.calls.load(Ordering::SeqCst)
    }

    #[tokio::test]
    async fn an_unresponsive_worker_is_called_less_and_less_often() {
        let unresponsive = calls_in_ten_minutes(Duration::from_secs(3)).await;
        assert!((10..20).contains(&unresponsive), "{unresponsive} calls");
        assert_eq!(calls_in_ten_minutes(Duration::ZERO).await, 600, "a worker that starts refuses at first");
    }
}
