//! Operator state and its addressing: every record has an address that depends neither on the plan's order nor on the core.
//!
//! ```text
//! operator ─ declares ─▶ Tables: role, layout, kind ─▶ TableId ─▶ the core's shard
//!
//! point record     hash = vnode of its key (16 bits) ‖ its own 48 bits     hash_under, hash_of_part
//! ordered record   key  = vnode (2 bytes) ‖ key ‖ order                    ordered_key
//! timer            key  = time ‖ hash of its key ‖ key                     Timers
//! a row in any of them                                                     RowFormat
//! ```

mod address;
pub(crate) mod bulk_copy;
mod consistency;
pub(crate) mod edit;
pub(crate) mod late_start;
pub(crate) mod loading;
pub(crate) mod migrate;
mod moves;
pub(crate) mod redistribution;
pub(crate) mod reshape;
mod row_format;
pub mod row_table;
mod rows;
pub(crate) mod scan;
pub(crate) mod shown;
mod table_ids;
mod tables;
#[cfg(test)]
mod tests;
mod timers;
mod varint;

pub use address::{VNODE_BYTES, hash_of_part, hash_under, ordered_key, time_bytes, time_of, vnode_prefix};
pub use consistency::Consistency;
pub use edit::{ColumnMap, Fit, InputEdit};
pub use migrate::StoredState;
pub(crate) use migrate::stateful;
#[doc(hidden)]
pub use moves::move_tables;
pub use redistribution::{Redistribution, StatePart, copy_table, hash_of_prefix};
pub use row_format::RowFormat;
pub(crate) use row_format::{Dictionary, NULL_VALUE, Number};
pub use rows::Rows;
pub use scan::make_room;
pub use table_ids::TableIds;
pub use tables::{TableKind, TableSpec, Tables};
pub use timers::{Due, Timers};
pub(crate) use varint::{push_small_varint, take_small_varint};
pub use varint::{push_varint, take_varint};
