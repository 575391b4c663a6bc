//! Decides whether files that were written for one schema can join a table that has another.

use arrow::datatypes::{DataType, Field};
use serde::{Deserialize, Serialize};
use tiderace_base::types::data_type_name;

use super::keys::KeyEncoder;
use crate::table::{FIELD_ID, Layout, PHYSICAL_NAME, Snapshot};

/// A column or a nested field, as files identify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Column {
    pub name: String,
    id: Option<String>,
    physical_name: String,
    /// Arrow's name of a simple type, or the kind of a nested one.
    data_type: String,
    is_nullable: bool,
    is_stored: bool,
    children: Vec<Self>,
}

impl Column {
    pub fn all(layout: &Layout) -> Vec<Self> {
        let fields = layout.schema.fields().iter().enumerate();
        fields.map(|(at, field)| Self { is_stored: !layout.unstored_columns.contains(&at), ..Self::new(field) }).collect()
    }

    fn new(field: &Field) -> Self {
        let (data_type, children) = match field.data_type() {
            DataType::Struct(fields) => ("ROW".to_owned(), fields.iter().map(|field| Self::new(field)).collect()),
            DataType::List(item) | DataType::LargeList(item) => ("ARRAY".to_owned(), vec![Self::new(item)]),
            DataType::Map(entries, _) => ("MAP".to_owned(), Self::new(entries).children),
            simple => (simple.to_string(), Vec::new()),
        };

        Self {
            name: field.name().clone(),
            id: field.metadata().get(FIELD_ID).cloned(),
            physical_name: field.metadata().get(PHYSICAL_NAME).unwrap_or(field.name()).clone(),
            data_type,
            is_nullable: field.is_nullable(),
            is_stored: true,
            children,
        }
    }

    pub fn position_in(&self, columns: &[Self]) -> Option<usize> {
        columns.iter().position(|other| match (&self.id, &other.id) {
            (Some(id), Some(other)) => id == other,
            _ => self.physical_name == other.physical_name,
        })
    }

    /// Whether equal values of both columns have equal keys.
    pub fn has_keys_like(&self, other: &Self) -> bool {
        let widest = |column: &Self| column.simple_type().as_ref().map(KeyEncoder::widest);
        widest(self) == widest(other) && self.children == other.children
    }

    fn simple_type(&self) -> Option<DataType> {
        self.data_type.parse().ok()
    }

    fn type_name(&self) -> String {
        self.simple_type().as_ref().map_or_else(|| self.data_type.clone(), data_type_name)
    }

    fn conflict_with(&self, now: &Self, snapshot: &dyn Snapshot) -> Option<String> {
        let name = &now.name;
        let is_readable =
            || self.simple_type().zip(now.simple_type()).is_some_and(|(from, to)| from == to || snapshot.can_widen(&from, &to));
        if self.data_type != now.data_type && !is_readable() {
            Some(format!("column `{name}` has changed from {} to {}", self.type_name(), now.type_name()))
        } else if self.is_nullable && !now.is_nullable {
            Some(format!("column `{name}` has become NOT NULL"))
        } else if self.is_stored != now.is_stored {
            Some(format!("the partitioning by column `{name}` has changed"))
        } else {
            conflict(&self.children, &now.children, snapshot).map(|reason| format!("in `{name}`, {reason}"))
        }
    }
}

/// Why files with the `written` columns would be invalid in the snapshot, whose columns are `now`.
pub(super) fn conflict(written: &[Column], now: &[Column], snapshot: &dyn Snapshot) -> Option<String> {
    now.iter().find_map(|column| match column.position_in(written) {
        Some(at) => written[at].conflict_with(column, snapshot),
        None if !column.is_stored => Some(format!("the partition column `{}` was added", column.name)),
        None => (!column.is_nullable).then(|| format!("the NOT NULL column `{}` was added", column.name)),
    })
}

/// The path of a column that exists no longer.
pub(super) fn dropped(before: &[Column], now: &[Column]) -> Option<String> {
    before.iter().find_map(|column| match column.position_in(now) {
        Some(at) => dropped(&column.children, &now[at].children).map(|child| format!("{}.{child}", column.name)),
        None => Some(column.name.clone()),
    })
}
