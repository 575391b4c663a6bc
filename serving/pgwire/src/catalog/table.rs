//! Builds a small table column by column.

use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, Int64Array, ListArray, RecordBatch, StringViewArray, new_null_array};
use arrow::datatypes::{DataType, Int64Type};

use crate::error::Result;

/// One row for each item. A method adds the same column under each of its blank-separated names.
pub(super) struct Table<T> {
    items: Vec<T>,
    columns: Vec<(&'static str, ArrayRef, bool)>,
}

impl<T> Table<T> {
    pub fn of(items: impl IntoIterator<Item = T>) -> Self {
        Self { items: items.into_iter().collect(), columns: Vec::new() }
    }

    pub fn text(self, names: &'static str, value: fn(&T) -> &str) -> Self {
        let array = StringViewArray::from_iter_values(self.items.iter().map(value));
        self.add(names, Arc::new(array))
    }

    pub fn string(self, names: &'static str, value: fn(&T) -> Option<String>) -> Self {
        let array = StringViewArray::from(self.items.iter().map(value).collect::<Vec<_>>());
        self.add(names, Arc::new(array))
    }

    pub fn number<N: Into<Option<i64>>>(self, names: &'static str, value: fn(&T) -> N) -> Self {
        let array = Int64Array::from(self.items.iter().map(|item| value(item).into()).collect::<Vec<_>>());
        self.add(names, Arc::new(array))
    }

    pub fn numbers(self, names: &'static str, value: fn(&T) -> Vec<i64>) -> Self {
        let lists = self.items.iter().map(|item| Some(value(item).into_iter().map(Some)));
        let array = ListArray::from_iter_primitive::<Int64Type, _, _>(lists);
        self.add(names, Arc::new(array))
    }

    pub fn flag(self, names: &'static str, value: fn(&T) -> bool) -> Self {
        let array = BooleanArray::from(self.items.iter().map(value).collect::<Vec<_>>());
        self.add(names, Arc::new(array))
    }

    pub fn constant(self, names: &'static str, value: &str) -> Self {
        let array = StringViewArray::from(vec![value; self.items.len()]);
        self.add(names, Arc::new(array))
    }

    pub fn null_text(self, names: &'static str) -> Self {
        self.string(names, |_| None)
    }

    pub fn null_list(self, names: &'static str) -> Self {
        let array = new_null_array(&DataType::new_list(DataType::Utf8View, true), self.items.len());
        self.add(names, array)
    }

    pub fn finish(self) -> Result<RecordBatch> {
        Ok(RecordBatch::try_from_iter_with_nullable(self.columns)?)
    }

    fn add(mut self, names: &'static str, array: ArrayRef) -> Self {
        self.columns.extend(names.split_whitespace().map(|name| (name, array.clone(), true)));
        self
    }
}

/// A table without rows, with these columns of numbers, text and booleans.
pub(super) fn empty(numbers: &'static str, texts: &'static str, flags: &'static str) -> Result<RecordBatch> {
    Table::<()>::of([]).number(numbers, |()| 0).null_text(texts).flag(flags, |()| false).finish()
}
