//! The operators of a dataflow, one file (or folder) each, and their [`state`]. Use this crate through `tiderace-engine`.
//!
//! An operator is synchronous, owned by one core, and driven by the runtime: [`Operator::on_delta`] for rows, [`Operator::on_mark`] when
//! every input has reached the end of an epoch. It never blocks, logs per row, or reads a clock: time comes with marks.
//!
//! Calls must be short. An operator that may multiply its rows ([`unnest`], joins) implements [`Operator::on_part`], and returns
//! [`Progress::More`] until it is done:
//! ```text
//! lane ─▶ batch ─▶ on_part: emits a part ─▶ More ─▶ the core keeps what is left; readers of the part, other nodes, sources, marks of others
//!                     ▲                                                                       │ in the next turn, when there is room
//!                     └───────────────────────────────────────────────────────────────────────┘
//! ```
#![doc(hidden)]

pub mod aggregate;
#[cfg(test)]
mod allocation_watch;
pub mod chain;
pub mod changelog;
pub mod emit;
pub mod expiry;
mod failures;
mod group_finder;
pub mod join;
pub mod known_rows;
pub mod late_inserts;
mod legacy;
pub mod lookup;
pub mod materialize;
mod operator;
pub mod over;
pub mod pattern;
pub mod rank;
mod row_weights;
pub mod session;
pub mod state;
pub mod temporal_filter;
pub mod time_join;
mod touched;
pub mod unnest;
pub mod upsert_normalize;
pub mod window;

use tiderace_base::{batch, error, ids, key, prefetch, route, time, types};
use tiderace_connect::{connect, format};

pub use failures::in_final_result;
pub use operator::{
    Combiner, LastRejected, OpCx, Operator, Output, PORT_LATE, PORT_MAIN, PORT_REJECTED, Port, Progress, RowAccounts, RowPolicy,
    SLICE_BYTES, SLICE_ROWS, rejected_schema,
};
pub use time::{EpochMark, Watermark};

/// The operators of a dataflow and their contract with the runtime, as `tiderace-engine` exports them.
pub mod operators {
    pub use crate::operator::*;
    pub use crate::pattern;
    pub use crate::{
        EpochMark, Watermark, aggregate, chain, changelog, emit, expiry, join, known_rows, late_inserts, lookup, materialize,
        over, rank, session, temporal_filter, time_join, unnest, upsert_normalize, window,
    };
}
