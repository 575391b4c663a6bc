//! Operators that reconcile a changelog with what its source omits and what a keyed sink can express.

mod deleted_keys;
mod displacement;
mod findings;
mod key_changes;
mod last_changes;
mod newest_record;
mod recent_rows;
mod restore_metadata;
mod row_times;
mod unchanged;
mod upsert_materialize;
mod upsert_order;

pub use deleted_keys::{DELETE_BY_KEY, DeletedKeys};
pub(crate) use displacement::Displacement;
#[doc(hidden)]
pub use last_changes::{LastChanges, LastChangesPlan};
pub use restore_metadata::RestoreMetadata;
pub use row_times::RowTimes;
pub use unchanged::Unchanged;
pub use upsert_materialize::{SinkInput, UpsertMaterialize};
pub use upsert_order::{UpsertOrder, UpsertOrderPlan};

use tiderace_base::record_stamp::LogPosition;

use crate::error::{Code, Diagnostic};

fn overflow() -> Diagnostic {
    Diagnostic::new(Code::Overflow, "the multiplicity of a row is out of range for BIGINT")
}

/// The big-endian number that a stored value begins with, and the rest.
fn split_number(value: &[u8]) -> (u64, &[u8]) {
    let (number, rest) = value.split_first_chunk().expect("every value is written with this number");
    (u64::from_be_bytes(*number), rest)
}

/// Whether the change at `position` is of the transaction of the one at `last`, or was committed before it.
fn is_committed_by(position: LogPosition, last: LogPosition, is_same_transaction: bool) -> bool {
    position.committed_ms < last.committed_ms || position.committed_ms == last.committed_ms && is_same_transaction
}
