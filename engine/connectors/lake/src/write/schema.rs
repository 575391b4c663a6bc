//! The schema of a table's data files.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef};
use tiderace_base::error::{Code, Diagnostic, Result};

use crate::table::{FIELD_ID, Layout, PHYSICAL_NAME};

pub(super) struct FileSchema {
    /// The indexes of the stored columns in [`Layout::schema`].
    pub columns: Vec<usize>,
    /// With physical names and field IDs. The Parquet writer takes both from here, and not from the rows.
    pub physical: SchemaRef,
}

impl FileSchema {
    pub fn of(layout: &Layout) -> Result<Self> {
        let fields = layout.schema.fields();
        let is_stored = |at: &usize| !layout.unstored_columns.contains(at) && !is_unreadable(fields[*at].data_type());
        let columns: Vec<usize> = (0..fields.len()).filter(is_stored).collect();
        if columns.is_empty() {
            return Err(Diagnostic::new(Code::UnsupportedSchema, "the table has only partition columns").hint("add a column"));
        }
        let physical = Arc::new(Schema::new(Vec::from_iter(columns.iter().map(|at| physical(&fields[*at])))));
        Ok(Self { columns, physical })
    }
}

/// Whether a column has an unsupported type at any depth. Files leave it out, so that it reads as NULL.
pub(crate) fn is_unreadable(data_type: &DataType) -> bool {
    match data_type {
        DataType::Struct(fields) => fields.iter().any(|field| is_unreadable(field.data_type())),
        DataType::List(inner) | DataType::Map(inner, _) => is_unreadable(inner.data_type()),
        other => other.is_null(),
    }
}

fn physical(field: &FieldRef) -> FieldRef {
    named(field, field.metadata().get(PHYSICAL_NAME).unwrap_or(field.name()))
}

/// The parts of lists and maps get the names of Parquet's specification, on which some readers rely.
fn named(field: &Field, name: &str) -> FieldRef {
    let data_type = match field.data_type() {
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(physical).collect()),
        DataType::List(element) => DataType::List(named(element, "element")),
        DataType::Map(entries, is_sorted) => {
            let parts = if let DataType::Struct(parts) = entries.data_type() { &parts[..] } else { &[] };
            let parts = parts.iter().zip(["key", "value"]).map(|(part, name)| named(part, name)).collect();
            DataType::Map(Arc::new(Field::new("key_value", DataType::Struct(parts), false)), *is_sorted)
        }
        other => other.clone(),
    };

    let id = field.metadata().get(FIELD_ID).map(|id| (FIELD_ID.to_owned(), id.clone()));
    Arc::new(Field::new(name, data_type, field.is_nullable()).with_metadata(id.into_iter().collect()))
}
