//! What the operator serves: probes, metrics and the admission webhook.

pub mod health;
pub mod listener;
pub mod metrics;
pub mod webhook;
