//! What the operator serves: probes with metrics, and the admission webhook.

pub mod health;
pub mod listener;
pub mod webhook;
