//! The pod's log: JSON lines on stderr, with secrets redacted, including from library output.

use std::io::{self, Write};
use std::sync::Arc;

use serde_json::Value;
use tiderace_node::Hidden;
use tiderace_telemetry::{Endpoint, Exporter, Redact, Source};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::{EnvFilter, Layer as _};

use crate::args::{LogFormat, ServeArgs};

/// Starts logging to stderr, and sends spans to the collector of `arguments` through the returned exporter. `Err` explains an
/// invalid filter. Has no effect if logging is already set up.
pub(crate) fn start(arguments: &ServeArgs, hidden: Hidden) -> Result<Option<Exporter>, String> {
    let filter = &arguments.log_filter;
    // openraft logs every missed heartbeat as an error, and delta_kernel every snapshot. Our crates log what matters.
    let noisy = ["openraft", "delta_kernel"].into_iter().filter(|name| !filter.contains(name));
    let silenced: String = noisy.flat_map(|name| [name, "=off,"]).collect();
    let filter = EnvFilter::try_new(format!("{silenced}{}", with_engine_crates(&with_node(filter))))
        .map_err(|error| format!("invalid log filter '{filter}': {error}"))?;

    let lines = tracing_subscriber::fmt::layer()
        .json()
        .flatten_event(true)
        .with_current_span(false)
        .with_span_list(false)
        .with_writer(Redacting { hidden: hidden.clone() });

    let export = |endpoint: Endpoint| {
        let redact: Redact = Arc::new(move |text: &str| hidden.redact(text));
        tiderace_telemetry::export(endpoint, source(&arguments.otlp_attributes), Some(redact))
    };
    let (spans, exporter) = arguments.otlp_endpoint.clone().map(export).unzip();
    let spans = spans.map(|spans| spans.with_filter(tiderace_telemetry::own_spans()));
    let subscriber = tracing_subscriber::registry().with(lines.with_filter(filter)).with(spans);
    let _already_logging = tracing::subscriber::set_global_default(subscriber);
    Ok(exporter)
}

/// A reader has none of the job's secrets.
pub(crate) fn start_for_reader(format: LogFormat) {
    let lines = tracing_subscriber::fmt::layer().with_writer(io::stderr).with_ansi(false);
    let lines = match format {
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
        LogFormat::Text => lines.with_target(false).boxed(),
    };
    let _already_logging =
        tracing::subscriber::set_global_default(tracing_subscriber::registry().with(lines.with_filter(EnvFilter::new("info"))));
}

/// Extends a filter's directives for `tiderace_engine` to the engine's subcrates, which log under their own names.
fn with_engine_crates(filter: &str) -> String {
    const CRATES: [&str; 6] = ["base", "connect", "functions", "operators", "runtime", "planner"];
    let of_engine = filter.split(',').filter_map(|directive| directive.trim().strip_prefix("tiderace_engine"));
    of_engine.flat_map(|rest| CRATES.map(|name| format!("tiderace_{name}{rest},"))).collect::<String>() + filter
}

/// Extends a filter's directives for `tiderace_worker`, and for its `serve`, to the node, which logs under its own name.
fn with_node(filter: &str) -> String {
    let of_worker = filter.split(',').filter_map(|directive| directive.trim().strip_prefix("tiderace_worker"));
    let of_node = of_worker.map(|rest| format!("tiderace_node{},", rest.strip_prefix("::serve").unwrap_or(rest)));
    of_node.collect::<String>() + filter
}

/// Sends panics to the log. A panic on a thread that processes rows may quote them, so only its location is logged;
/// `/v1/exceptions` has the rest.
pub(crate) fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let thread = thread.name().unwrap_or_default();
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let has_no_rows = ["main", "job", "service"].contains(&thread);
        let text = panic.payload_as_str().filter(|_| has_no_rows).unwrap_or_default();
        tracing::error!(thread, place, text, "a thread panicked; this is a bug in Tiderace");
    }));
}

/// The origin of the spans. `attributes` is in OpenTelemetry's syntax; entries that aren't `KEY=VALUE` are ignored.
fn source(attributes: &str) -> Source {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let given = attributes.split(',').filter_map(|pair| pair.split_once('='));
    let mut attributes = vec![("service.instance.id".to_owned(), host.trim().to_owned())];
    attributes.extend(given.map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned())));
    Source { service: "tiderace".to_owned(), version: env!("CARGO_PKG_VERSION").to_owned(), attributes }
}

/// Redacts the values of a JSON log line. Its syntax, keys and fixed fields stay: changing them would reveal a secret that is a
/// common word, and could make the line unreadable.
fn redact_line(secrets: &Hidden, line: &str) -> String {
    const FIXED: [&str; 5] = ["timestamp", "level", "target", "code", "state"];

    let redacted = secrets.redact(line);
    let fields = (redacted != line).then(|| serde_json::from_str::<serde_json::Map<String, Value>>(line).ok()).flatten();
    let Some(mut fields) = fields else { return redacted };

    for (_, value) in fields.iter_mut().filter(|(key, _)| !FIXED.contains(&key.as_str())) {
        if let Value::String(text) = value {
            *text = secrets.redact(text);
        }
    }

    format!("{}\n", Value::Object(fields))
}

struct Redacting {
    hidden: Hidden,
}

/// One event, written as a whole.
struct Line<'a> {
    hidden: &'a Hidden,
}

impl<'a> MakeWriter<'a> for Redacting {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { hidden: &self.hidden }
    }
}

impl Write for Line<'_> {
    /// The subscriber calls this once per event, with all of its text.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut out = io::stderr().lock();
        match std::str::from_utf8(bytes) {
            Ok(text) => out.write_all(redact_line(self.hidden, text).as_bytes())?,
            Err(_) => out.write_all(bytes)?,
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().lock().flush()
    }
}

#[cfg(test)]
mod tests {
    use tiderace_engine::connect::Secrets;

    use super::*;

    #[test]
    fn a_filter_of_the_engine_holds_for_its_crates() {
        assert!(with_engine_crates("warn,tiderace_engine::runtime=debug").contains(",tiderace_runtime::runtime=debug,"));
        assert_eq!(with_engine_crates("info,hyper=off"), "info,hyper=off");
    }

    #[test]
    fn a_filter_of_the_worker_holds_for_the_node() {
        assert_eq!(with_node("warn,tiderace_worker=debug"), "tiderace_node=debug,warn,tiderace_worker=debug");
        assert!(with_node("tiderace_worker::serve::host=off").starts_with("tiderace_node::host=off,"));
    }

    #[test]
    fn only_free_text_is_redacted() {
        let secrets = Hidden::default();
        for (name, value) in [("db", "postgres"), ("pin", "12")] {
            secrets.add(Secrets::new([(name.into(), value.into())].into()));
        }
        let line = serde_json::json!({"target": "tiderace_postgres", "rows": 12, "message": "bad password postgres"});
        let expected = serde_json::json!({"target": "tiderace_postgres", "rows": 12, "message": "bad password SECRET 'db'"});
        assert_eq!(serde_json::from_str::<Value>(&redact_line(&secrets, &line.to_string())).ok(), Some(expected));
    }
}
