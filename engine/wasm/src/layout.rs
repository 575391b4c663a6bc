//! How columns are laid out in a module's memory.

use arrow::datatypes::{DataType, Field, FieldRef};
use tiderace_base::types::TYPE_METADATA;

// Buffers are copied as they are, and WebAssembly is little-endian.
const _: () = assert!(cfg!(target_endian = "little"));

/// A column is three 32-bit addresses.
pub(crate) const COLUMN_BYTES: usize = 12;
/// The positions of these addresses.
pub(crate) const VALIDITY: usize = 0;
pub(crate) const VALUES: usize = 4;
pub(crate) const OFFSETS: usize = 8;

/// What a function returns for each row.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Returns {
    /// A value of this type. The rows of a table with one column have the layout of an array.
    Value(DataType),
    /// Rows with several columns, as a list of this struct.
    Rows(FieldRef),
}

/// Whether a module can take and return values of this type.
#[must_use]
pub fn is_supported(field: &Field) -> bool {
    match field.data_type() {
        DataType::List(element) => is_supported(element),
        DataType::Struct(fields) => !fields.is_empty() && fields.iter().all(|field| is_supported(field)),
        // JSON would have to be parsed to be trusted.
        DataType::Utf8View => !field.metadata().contains_key(TYPE_METADATA),
        DataType::Boolean | DataType::Binary | DataType::BinaryView => true,
        DataType::Date32 | DataType::Time64(_) | DataType::Timestamp(..) => true,
        other => other.is_numeric(),
    }
}
