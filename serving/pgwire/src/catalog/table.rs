//! Builds a small table column by column.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, StringViewArray};

use crate::error::Result;

/// One row for each item.
pub(super) struct Table<T> {
    items: Vec<T>,
    columns: Vec<(&'static str, ArrayRef, bool)>,
}

impl<T> Table<T> {
    pub fn of(items: impl IntoIterator<Item = T>) -> Self {
        Self { items: items.into_iter().collect(), columns: Vec::new() }
    }

    pub fn text(self, name: &'static str, value: fn(&T) -> &str) -> Self {
        let array = StringViewArray::from_iter_values(self.items.iter().map(value));
        self.add(name, Arc::new(array))
    }

    pub fn string(self, name: &'static str, value: fn(&T) -> Option<String>) -> Self {
        let array = StringViewArray::from(self.items.iter().map(value).collect::<Vec<_>>());
        self.add(name, Arc::new(array))
    }

    pub fn number<N: Into<Option<i64>>>(self, name: &'static str, value: fn(&T) -> N) -> Self {
        let array = Int64Array::from(self.items.iter().map(|item| value(item).into()).collect::<Vec<_>>());
        self.add(name, Arc::new(array))
    }

    pub fn flag(self, name: &'static str, value: fn(&T) -> bool) -> Self {
        let array = BooleanArray::from(self.items.iter().map(value).collect::<Vec<_>>());
        self.add(name, Arc::new(array))
    }

    pub fn constant(self, name: &'static str, value: &str) -> Self {
        let array = StringViewArray::from(vec![value; self.items.len()]);
        self.add(name, Arc::new(array))
    }

    pub fn finish(self) -> Result<RecordBatch> {
        Ok(RecordBatch::try_from_iter_with_nullable(self.columns)?)
    }

    fn add(mut self, name: &'static str, array: ArrayRef) -> Self {
        self.columns.push((name, array, true));
        self
    }
}
