//! Released items that exposed the controller's internals. They only convert to and from today's types.
#![deprecated(since = "0.2.0", note = "run the controller with `Context::with_api`, `WorkerApi` and `reconcile_job`")]
#![allow(deprecated, missing_docs, clippy::useless_conversion, reason = "the replacements have the documentation")]

mod context;
mod facts;
mod render;

pub use context::*;
pub use facts::*;
pub use render::*;

pub use crate::workers::legacy::Workers;

pub type Happening = crate::controller::decide::Event;
pub type Trouble = crate::controller::decide::Reason;
pub type Teller = crate::cluster::events::EventRecorder;
pub type Places = crate::cluster::permits::Permits;
pub type PatientWorkers = crate::workers::backoff::WorkerBackoff;
pub type JobMemory = crate::controller::cache::PassResults;
pub type Glance = HealthPoll;
pub type Plan<'a> = TemplateInput<'a>;
pub type Texts = std::collections::BTreeMap<&'static str, String>;
