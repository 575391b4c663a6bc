//! Exports the operator's and the worker's tracing spans to a collector, as JSON over OTLP/HTTP (OpenTelemetry Protocol 1.x).
//!
//! ```text
//! tracing spans ─▶ Spans (a layer) ─ bounded queue ─▶ Exporter ─ POST /v1/traces ─▶ collector
//! ```
//! Nothing waits for the collector: spans that find the queue full, or whose request fails, are dropped and counted. TLS is not
//! supported: a collector runs beside the pods, as an agent of the node or of the namespace, and handles external traffic itself.
//! This crate depends on neither Kubernetes nor the engine.
//!
//! [`listener`] serves the ports for probes, metrics and APIs, within the limits of [`connections`].
#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod connections;
mod exporter;
mod layer;
pub mod listener;
mod otlp;

pub use exporter::{Endpoint, EndpointError, Exporter};
pub use layer::Spans;

/// The capacity of the exporter's queue; further spans are dropped.
pub const QUEUE_SPANS_MAX: usize = 2048;
/// The maximum number of spans per request.
pub const BATCH_SPANS_MAX: usize = 512;
/// The maximum number of log lines per span; further ones are only counted.
pub const EVENTS_MAX: usize = 32;
/// The maximum number of attributes per span or event.
pub const ATTRIBUTES_MAX: usize = 32;
/// The maximum bytes of a string in an attribute, a name or a message.
pub const TEXT_BYTES_MAX: usize = 2048;

/// The origin of the spans: `service.name`, and further attributes of the resource.
#[derive(Clone, Debug, Default)]
pub struct Source {
    /// `service.name`.
    pub service: String,
    /// `service.version`.
    pub version: String,
    /// Others, such as `service.instance.id` and `k8s.namespace.name`.
    pub attributes: Vec<(String, String)>,
}

/// Removes secrets from a string. Applied to all text in a span.
pub type Redact = std::sync::Arc<dyn Fn(&str) -> String + Send + Sync>;

/// Selects the spans to export: Tiderace's own, at level INFO and above. It filters only the [`Spans`] layer, so that a stricter
/// log level doesn't suppress spans.
#[must_use]
pub fn own_spans() -> tracing_subscriber::filter::Targets {
    tracing_subscriber::filter::Targets::new().with_target("tiderace", tracing::Level::INFO)
}

/// The layer for a subscriber, and the exporter that sends what it gathers. The exporter must be run, or all spans are dropped.
#[must_use]
pub fn export(endpoint: Endpoint, source: Source, redact: Option<Redact>) -> (Spans, Exporter) {
    let (sender, receiver) = tokio::sync::mpsc::channel(QUEUE_SPANS_MAX);
    let spans = Spans::new(sender);
    let exporter = Exporter::new(endpoint, source, redact, receiver, spans.dropped());
    (spans, exporter)
}
