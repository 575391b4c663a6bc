//! Backfill: the `hybrid` source reads a bounded history, then the topic that continues it.
//!
//! ```text
//! each core:  index its splits ─▶ check the topic ─▶ read its splits ─▶ read its partitions
//!                              ▲                  ▲                  ▲
//!                              └── waits for all cores of all workers ┘
//! ```
//! Pass `tiderace_hybrid::register(tiderace_kafka::register(Connectors::default()))` to `PipelineBuilder::connectors`. The design
//! is in `docs/design/connectors.md`. Tests through SQL are in `tiderace-kafka`, where they share a broker.

mod backfill;
mod barriers;
mod index;
mod live;
mod nested;
mod options;
mod overlap;
mod plan;
mod position;
mod progress;
mod reader;
mod run;
mod skipped;
mod source;
mod summary;
mod switch;
mod unread;

use tiderace_base::error;
use tiderace_base::sync::lock;
use tiderace_connect::connect::{self, Connector, Connectors, EditRules};

/// Adds `hybrid`.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    let connector = Connector::new(&options::HYBRID).composite(plan::plan).of_running(&[options::ON_GAP]);
    connectors.with_connector(connector.with_edit_rules(EditRules::new(&[])))
}
