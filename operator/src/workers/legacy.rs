//! The released trait for calls to workers, and adapters between it and [`WorkerApi`].
#![deprecated(since = "0.2.0", note = "run the controller with `Context::with_api`, `WorkerApi` and `reconcile_job`")]
#![allow(deprecated, missing_docs, clippy::useless_conversion, reason = "the replacements have the documentation")]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use axum::http::Uri;
use tiderace_crds::admin::{
    DropSlotsReply, DropSlotsRequest, FullStatusReply, PlanCheckReply, PlanCheckRequest, StatusReply, StopRequest, v1,
};

use crate::cluster::election::Monotonic;
use crate::workers::backoff::WorkerBackoff;
use crate::workers::client::{Call, CallError, Progress, Target, WorkerApi};

fn unsupported<'a, T: 'a>(call: &'static str) -> Call<'a, T> {
    Box::pin(async move { Err(CallError::Unreachable(format!("this client does not implement `{call}`"))) })
}

/// The released form of [`WorkerApi`]; every `WorkerApi` implements it.
pub trait Workers: Send + Sync {
    fn status<'a>(&'a self, target: &'a Target) -> Call<'a, StatusReply>;
    fn full_status<'a>(&'a self, target: &'a Target) -> Call<'a, FullStatusReply> {
        Box::pin(async move { self.status(target).await.map(|status| FullStatusReply::new(status, Vec::new())) })
    }
    fn is_running(&self, address: IpAddr) -> Call<'_, bool>;
    fn notices_version(&self, address: IpAddr) -> Call<'_, Option<u64>> {
        Box::pin(async move { self.is_running(address).await.map(|runs| runs.then_some(0)) })
    }
    fn progress(&self, _address: IpAddr) -> Call<'_, Progress> {
        unsupported("progress")
    }
    fn unsent_rows(&self, _address: IpAddr) -> Call<'_, BTreeMap<String, u64>> {
        unsupported("unsent_rows")
    }
    fn stop<'a>(&'a self, target: &'a Target, order: &'a StopRequest) -> Call<'a, ()>;
    fn drop_slots<'a>(&'a self, _target: &'a Target, _order: &'a DropSlotsRequest) -> Call<'a, DropSlotsReply> {
        unsupported("drop_slots")
    }
    fn check_plan<'a>(&'a self, target: &'a Target, request: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply>;
    fn check_plan_by<'a>(&'a self, planner: &'a Uri, request: &'a PlanCheckRequest) -> Call<'a, PlanCheckReply>;
    /// Lets the controller bypass the conversions, which drop newer fields.
    #[doc(hidden)]
    fn as_api(&self) -> Option<&dyn WorkerApi> {
        None
    }
}

pub(crate) fn as_api(workers: &Arc<dyn Workers>) -> &dyn WorkerApi {
    (**workers).as_api().unwrap_or(workers)
}

/// The methods that both traits have, calling those of `$other` on `$inner`.
macro_rules! forward {
    ($this:ident, $other:ident, $inner:expr, $stop:ty, $request:ty, $reply:ty) => {
        fn notices_version(&$this, address: IpAddr) -> Call<'_, Option<u64>> {
            $other::notices_version($inner, address)
        }

        fn progress(&$this, address: IpAddr) -> Call<'_, Progress> {
            $other::progress($inner, address)
        }

        fn unsent_rows(&$this, address: IpAddr) -> Call<'_, BTreeMap<String, u64>> {
            $other::unsent_rows($inner, address)
        }

        fn drop_slots<'a>(&'a $this, target: &'a Target, request: &'a DropSlotsRequest) -> Call<'a, DropSlotsReply> {
            $other::drop_slots($inner, target, request)
        }

        fn stop<'a>(&'a $this, target: &'a Target, request: &'a $stop) -> Call<'a, ()> {
            Box::pin(async move { $other::stop($inner, target, &request.clone().into()).await })
        }

        fn check_plan<'a>(&'a $this, target: &'a Target, request: &'a $request) -> Call<'a, $reply> {
            Box::pin(async move { $other::check_plan($inner, target, &request.clone().into()).await.map(Into::into) })
        }

        fn check_plan_by<'a>(&'a $this, planner: &'a Uri, request: &'a $request) -> Call<'a, $reply> {
            Box::pin(async move { $other::check_plan_by($inner, planner, &request.clone().into()).await.map(Into::into) })
        }
    };
}

impl<T: WorkerApi> Workers for T {
    forward!(self, WorkerApi, self, StopRequest, PlanCheckRequest, PlanCheckReply);

    fn status<'a>(&'a self, target: &'a Target) -> Call<'a, StatusReply> {
        Box::pin(async move { WorkerApi::status(self, target).await.map(Into::into) })
    }

    fn full_status<'a>(&'a self, target: &'a Target) -> Call<'a, FullStatusReply> {
        Box::pin(async move { WorkerApi::status(self, target).await.map(Into::into) })
    }

    fn is_running(&self, address: IpAddr) -> Call<'_, bool> {
        Box::pin(async move { WorkerApi::notices_version(self, address).await.map(|version| version.is_some()) })
    }

    fn as_api(&self) -> Option<&dyn WorkerApi> {
        Some(self)
    }
}

impl WorkerApi for Arc<dyn Workers> {
    forward!(self, Workers, &**self, v1::StopRequest, v1::PlanCheckRequest, v1::PlanCheckReply);

    fn status<'a>(&'a self, target: &'a Target) -> Call<'a, v1::StatusReply> {
        Box::pin(async move { Workers::full_status(&**self, target).await.map(Into::into) })
    }
}

impl WorkerBackoff {
    pub fn new(workers: Arc<dyn Workers>, clock: Monotonic) -> Self {
        Self::wrap(Arc::new(workers), clock)
    }
}
