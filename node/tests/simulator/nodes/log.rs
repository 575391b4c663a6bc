//! Puts what nodes log into the trace.

use std::fmt::{Debug, Write as _};

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::trace;

/// Parts of messages that show a path which seeds must reach, and the names under which they are counted.
const COUNTED: [(&str, &str); 2] =
    [("will be freed while rows flow", "vnodes freed later"), ("to catch up, as it will take over", "waits for a standby")];

pub fn start() {
    tracing::subscriber::set_global_default(ToTrace).unwrap();
}

struct ToTrace;

impl Subscriber for ToTrace {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event() && *metadata.level() <= Level::INFO && metadata.target().starts_with("tiderace")
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = event.metadata().level().to_string();
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => write!(line, " {value:?}").unwrap(),
            name => write!(line, " {name}={value:?}").unwrap(),
        });
        trace::note(format_args!("{line}"));

        for (_, name) in COUNTED.iter().filter(|(part, _)| line.contains(part)) {
            trace::count(name);
        }
    }

    fn new_span(&self, _span: &Attributes<'_>) -> Id {
        unreachable!("spans are not enabled")
    }

    fn record(&self, _span: &Id, _values: &Record<'_>) {}

    fn record_follows_from(&self, _span: &Id, _follows: &Id) {}

    fn enter(&self, _span: &Id) {}

    fn exit(&self, _span: &Id) {}
}
