//! Wraps calls to workers: a pass releases its permit while it waits, and unresponsive workers are called with backoff.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::http::Uri;
use tiderace_crds::admin::{
    DropSlotsReply, DropSlotsRequest, FullStatusReply, PlanCheckReply, PlanCheckRequest, StatusReply, StopRequest,
};

use crate::cluster::election::Monotonic;
use crate::cluster::permits::Places;
use crate::workers::client::{Call, CallError, Progress, Target, Workers};

/// A call that takes this long to fail counts as unanswered: the node is lost or packets are dropped. Quick refusals cost
/// nothing.
const SILENT_AFTER: Duration = Duration::from_secs(1);
/// The initial and the maximum backoff for an unresponsive address.
const PATIENCE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));
/// The maximum number of unresponsive addresses tracked.
const SILENT_MAX: usize = 10_000;

/// An address that didn't answer.
#[derive(Debug)]
struct Silence {
    calls: u32,
    until: Duration,
    error: String,
}

/// A wrapper around the real worker client.
pub struct PatientWorkers {
    workers: Arc<dyn Workers>,
    clock: Monotonic,
    silent: Mutex<HashMap<IpAddr, Silence>>,
}

impl PatientWorkers {
    /// Wraps `workers`, timing the backoff with `clock`.
    #[must_use]
    pub fn new(workers: Arc<dyn Workers>, clock: Monotonic) -> Self {
        Self { workers, clock, silent: Mutex::default() }
    }

    /// Makes the call unless the address is in backoff.
    fn ask<'a, T: Send + 'a>(&'a self, address: IpAddr, call: impl FnOnce() -> Call<'a, T>) -> Call<'a, T> {
        if let Some(error) = self.silence(address) {
            return Box::pin(async move { Err(CallError::Unreachable(error)) });
        }
        let call = call();
        Box::pin(async move {
            let start = self.clock.now();
            let result = Places::leave(call).await;
            self.hear(address, self.clock.now().saturating_sub(start), result.as_ref().err());
            result
        })
    }

    /// The last error of an address that is in backoff.
    fn silence(&self, address: IpAddr) -> Option<String> {
        let (now, silent) = (self.clock.now(), self.silent.lock().unwrap_or_else(PoisonError::into_inner));
        silent.get(&address).filter(|silence| now < silence.until).map(|silence| silence.error.clone())
    }

    fn hear(&self, address: IpAddr, took: Duration, error: Option<&CallError>) {
        let mut silent = self.silent.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(CallError::Unreachable(error)) = error.filter(|_| took >= SILENT_AFTER) else {
            silent.remove(&address);
            return;
        };
        let now = self.clock.now();
        if silent.len() >= SILENT_MAX {
            silent.retain(|_, silence| now < silence.until);
            if silent.len() >= SILENT_MAX && !silent.contains_key(&address) {
                return;
            }
        }
        let silence = silent.entry(address).or_insert_with(|| Silence { calls: 0, until: now, error: String::new() });
        silence.until = now + (PATIENCE.0 * (1 << silence.calls.min(10))).min(PATIENCE.1);
        silence.calls = silence.calls.saturating_add(1);
        silence.error.clone_from(error);
    }
}

impl Workers for PatientWorkers {
    fn status<'a>(&'a self, target: &'a Target) -> Call<'a, StatusReply> {
        self.ask(target.address, || self.workers.status(target))
    }

    fn full_status<'a>(&'a self, target: &'a Target) -> Call<'a, FullStatusReply> {
        self.ask(target.address, || self.workers.full_status(target))
    }

    fn is_running(&self, address: IpAddr) -> Call<'_, bool> {
        self.ask(address, || self.workers.is_running(address))
    }

    fn notices_version(&self, address: IpAddr) -> Call<'_, Option<u64>> {
        self.ask(address, || self.workers.notices_version(address))
    }

    fn progress(&self, address: IpAddr) -> Call<'_, Progress> {
        self.ask(address, || self.workers.progress(address))
    }

    fn unsent_rows(&self, address: IpAddr) -> Call<'_, BTreeMap<String, u64>> {
        self.ask(address, || self.workers.unsent_rows(address))
    }

    // Orders and plan checks bypass the backoff: they are sent once, and the caller has no alternative.

    fn stop<'a>(&'a self, target: &'a Target, order: &'a StopRequest) -> Call<'a, ()> {
        Box::pin(Places::leave(self.workers.stop(target, order)))
    }

    fn drop_slots<'a>(&'a self, target: &'a Target, order: &'a DropSlotsRequest) -> Call<'a, DropSlotsReply> {
        Box::pin(Places::leave(self.workers.drop_slots(target, order)))
    }

    fn check_plan<'a>(&'a self, target: &'a Target, request: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply> {
        Box::pin(Places::leave(self.workers.check_plan(target, request)))
    }

    fn check_plan_by<'a>(&'a self, planner: &'a Uri, request: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply> {
        Box::pin(Places::leave(self.workers.check_plan_by(planner, request)))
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

    fn nobody<'a, T>() -> Call<'a, T> {
        Box::pin(async { Err(CallError::Unreachable("nobody".to_owned())) })
    }

    impl Workers for Fake {
        fn status<'a>(&'a self, _: &'a Target) -> Call<'a, StatusReply> {
            nobody()
        }

        fn is_running(&self, _: IpAddr) -> Call<'_, bool> {
            Box::pin(async {
                self.calls.fetch_add(1, Ordering::SeqCst);
                self.pass(self.takes);
                nobody().await
            })
        }

        fn stop<'a>(&'a self, _: &'a Target, _: &'a StopRequest) -> Call<'a, ()> {
            nobody()
        }

        fn check_plan<'a>(&'a self, _: &'a Target, _: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply> {
            nobody()
        }

        fn check_plan_by<'a>(&'a self, _: &'a Uri, _: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply> {
            nobody()
        }
    }

    async fn calls_in_ten_minutes(takes: Duration) -> u64 {
        let clock = Arc::new(AtomicU64::new(0));
        let fake = Arc::new(Fake { takes, clock: Arc::clone(&clock), calls: AtomicU64::new(0) });
        let workers = PatientWorkers::new(Arc::<Fake>::clone(&fake), Monotonic::test(Arc::clone(&clock)));
        while clock.load(Ordering::SeqCst) < 600_000 {
            assert!(workers.is_running(IpAddr::V4(Ipv4Addr::LOCALHOST)).await.is_err());
            fake.pass(Duration::from_secs(1));
        }
        fake.calls.load(Ordering::SeqCst)
    }

    #[tokio::test]
    async fn who_is_silent_is_asked_ever_more_rarely() {
        let silent = calls_in_ten_minutes(Duration::from_secs(3)).await;
        assert!((10..20).contains(&silent), "{silent} calls");
        assert_eq!(calls_in_ten_minutes(Duration::ZERO).await, 600, "a worker that starts refuses at first");
    }
}
