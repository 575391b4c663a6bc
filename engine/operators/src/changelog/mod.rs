//! Operators that reconcile a changelog with what its source omits and what a keyed sink can express.

mod deleted_keys;
mod displacement;
mod key_changes;
mod last_changes;
mod newest_record;
mod recent_inserts;
mod restore_metadata;
mod row_times;
mod unchanged;
mod upsert_materialize;
mod upsert_order;

pub use deleted_keys::{DELETE_BY_KEY, DeletedKeys};
pub(crate) use displacement::Displacement;
#[doc(hidden)]
pub use last_changes::LastChanges;
pub use restore_metadata::RestoreMetadata;
pub use row_times::RowTimes;
pub use unchanged::Unchanged;
pub use upsert_materialize::{SinkInput, UpsertMaterialize};
pub use upsert_order::{UpsertOrder, UpsertOrderPlan};

use crate::error::{Code, Diagnostic};

fn overflow() -> Diagnostic {
    Diagnostic::new(Code::Overflow, "the multiplicity of a row is out of range for BIGINT")
}

/// The big-endian number that a stored value begins with, and the rest.
fn split_number(value: &[u8]) -> (u64, &[u8]) {
    let (number, rest) = value.split_first_chunk().expect("every value is written with this number");
    (u64::from_be_bytes(*number), rest)
}
