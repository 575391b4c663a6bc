//! Requests and parses the binary log.

mod events;
mod json;
mod layout;
mod text;

pub use events::{Event, Events, LogPosition, RowsEvent, end_of_log, request, scan, unpack};
pub use layout::{Layout, TableMap};
