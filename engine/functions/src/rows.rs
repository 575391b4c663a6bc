//! Row loops for functions that are NULL if any argument is. The loops take `dyn` closures, so that each is compiled once.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BinaryBuilder, BooleanBuilder, Int64Builder, ListBuilder, StringViewBuilder};
use arrow::buffer::NullBuffer;
use arrow::compute::cast;
use arrow::datatypes::DataType;
use datafusion::common::Result;

use crate::call::{Call, Integer, Text, error, error_with_hint, is_integer, is_text};
use crate::error::Code;
use crate::guard::value_limit::{CALL_BYTES_MAX, VALUE_BYTES_MAX};

pub(crate) const TEXT: DataType = DataType::Utf8View;
pub(crate) const INTEGER: DataType = DataType::Int64;
pub(crate) const BYTES: DataType = DataType::Binary;
pub(crate) const BOOLEAN: DataType = DataType::Boolean;

/// What an element of an array or a map counts towards the size limit, besides its content.
pub(crate) const ELEMENT_BYTES: usize = 8;

/// Matches `given` against parameters of which the last `optional` may be left out.
pub(crate) fn takes(
    given: &[DataType],
    wanted: &[DataType],
    optional: usize,
    result: DataType,
) -> Option<(Vec<DataType>, DataType)> {
    let used = wanted.get(..given.len()).filter(|used| used.len() + optional >= wanted.len())?;
    let fits = |(given, wanted): (&DataType, &DataType)| match wanted {
        DataType::Utf8View => is_text(given),
        DataType::Int64 => is_integer(given),
        DataType::Binary => given.is_null() || given.is_binary(),
        _ => given.is_null() || given == wanted,
    };
    given.iter().zip(used).all(fits).then(|| (used.to_vec(), result))
}

/// `ARRAY<STRING>`.
pub(crate) fn text_array() -> DataType {
    DataType::new_list(TEXT, true)
}

enum Argument<'a> {
    Text(Text<'a>),
    Integer(Integer<'a>),
    Other(ArrayRef),
}

/// The arguments of one row, none of which is NULL.
#[derive(Clone, Copy)]
pub(crate) struct Row<'a> {
    args: &'a [Argument<'a>],
    pub index: usize,
}

impl<'a> Row<'a> {
    pub(crate) fn text(self, at: usize) -> &'a str {
        self.text_or(at, "")
    }

    /// The argument, or `default` if the call leaves it out.
    pub(crate) fn text_or(self, at: usize, default: &'a str) -> &'a str {
        match self.args.get(at) {
            Some(Argument::Text(text)) => text.get(self.index).unwrap_or(default),
            _ => default,
        }
    }

    pub(crate) fn integer(self, at: usize) -> i64 {
        self.integer_or(at, 0)
    }

    pub(crate) fn integer_or(self, at: usize, default: i64) -> i64 {
        match self.args.get(at) {
            Some(Argument::Integer(number)) => number.get(self.index).unwrap_or(default),
            _ => default,
        }
    }

    pub(crate) fn boolean_or(self, at: usize, default: bool) -> bool {
        match self.args.get(at) {
            Some(Argument::Other(column)) => column.as_boolean().value(self.index),
            _ => default,
        }
    }

    /// A BYTES argument, or a string as UTF-8.
    pub(crate) fn bytes(self, at: usize) -> &'a [u8] {
        match self.args.get(at) {
            Some(Argument::Other(column)) => column.as_binary::<i32>().value(self.index),
            _ => self.text(at).as_bytes(),
        }
    }
}

impl Call<'_> {
    /// Fails if one result of this size is too large.
    pub(crate) fn check_size(&self, bytes: usize) -> Result<()> {
        if bytes as u64 <= VALUE_BYTES_MAX {
            return Ok(());
        }
        let message = format!("{}: the result would be longer than the limit of {VALUE_BYTES_MAX} bytes", self.name);
        Err(error_with_hint(Code::RowExpression, message, "shorten the arguments, or filter such rows out"))
    }

    /// Counts a result towards the limits. A batch that fails here is computed again in parts.
    pub(crate) fn count_result(&self, bytes: usize) -> Result<()> {
        self.check_size(bytes)?;
        self.result_bytes.set(self.result_bytes.get() + bytes as u64);
        if self.result_bytes.get() > CALL_BYTES_MAX {
            let message = format!("{}: the results of {} rows are too large for one call", self.name, self.rows);
            return Err(error(Code::RowExpression, message));
        }
        Ok(())
    }

    /// Calls `each` for every row, with `None` if an argument is NULL.
    pub(crate) fn each_row(&self, each: &mut dyn FnMut(Option<Row<'_>>) -> Result<()>) -> Result<()> {
        let mut args = Vec::with_capacity(self.arity());
        let mut nulls = None;
        for at in 0..self.arity() {
            nulls = NullBuffer::union(nulls.as_ref(), self.nulls(at).as_ref());
            args.push(match self.data_type(at) {
                DataType::Int64 => Argument::Integer(self.integer(at)?),
                kind if is_text(&kind) => Argument::Text(self.text(at)?),
                _ => Argument::Other(self.column(at)?),
            });
        }

        let is_valid = |index| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(index));
        (0..self.rows).try_for_each(|index| each(is_valid(index).then_some(Row { args: &args, index })))
    }

    /// A column of the strings that `write` appends to an empty buffer. It returns false for NULL.
    pub(crate) fn map_to_text(&self, write: &mut dyn FnMut(Row<'_>, &mut String) -> Result<bool>) -> Result<ArrayRef> {
        let mut out = StringViewBuilder::with_capacity(self.rows);
        let mut buffer = String::new();
        self.each_row(&mut |row| {
            buffer.clear();
            let is_valid = row.map_or(Ok(false), |row| write(row, &mut buffer))?;
            self.count_result(buffer.len())?;
            out.append_option(is_valid.then_some(buffer.as_str()));
            Ok(())
        })?;

        Ok(Arc::new(out.finish()))
    }

    /// As [`Self::map_to_text`], for BYTES.
    pub(crate) fn map_to_bytes(&self, write: &mut dyn FnMut(Row<'_>, &mut Vec<u8>) -> Result<bool>) -> Result<ArrayRef> {
        let mut out = BinaryBuilder::new();
        let mut buffer = Vec::new();
        self.each_row(&mut |row| {
            buffer.clear();
            let is_valid = row.map_or(Ok(false), |row| write(row, &mut buffer))?;
            self.count_result(buffer.len())?;
            out.append_option(is_valid.then_some(&buffer));
            Ok(())
        })?;

        Ok(Arc::new(out.finish()))
    }

    /// A column of arrays of the strings that `write` pushes. For NULL it pushes nothing and returns false.
    pub(crate) fn map_to_texts(&self, write: &mut dyn FnMut(Row<'_>, Push<'_>) -> Result<bool>) -> Result<ArrayRef> {
        let mut out = ListBuilder::with_capacity(StringViewBuilder::new(), self.rows);
        self.each_row(&mut |row| {
            let mut bytes = 0;
            let mut push = |text: Option<&str>| {
                bytes += ELEMENT_BYTES + text.map_or(0, str::len);
                out.values().append_option(text);
                self.check_size(bytes)
            };
            let is_valid = row.map_or(Ok(false), |row| write(row, &mut push))?;
            out.append(is_valid);
            self.count_result(bytes)
        })?;

        Ok(Arc::new(out.finish()))
    }

    /// A column of the call's integer type.
    pub(crate) fn map_to_integer(&self, value: &mut dyn FnMut(Row<'_>) -> Result<Option<i64>>) -> Result<ArrayRef> {
        let mut out = Int64Builder::with_capacity(self.rows);
        self.each_row(&mut |row| row.map_or(Ok(None), &mut *value).map(|value| out.append_option(value)))?;
        Ok(cast(&out.finish() as &dyn Array, self.return_type)?)
    }

    /// A column of booleans, with `for_null` where an argument is NULL.
    pub(crate) fn map_to_boolean(
        &self,
        for_null: Option<bool>,
        test: &mut dyn FnMut(Row<'_>) -> Result<bool>,
    ) -> Result<ArrayRef> {
        let mut out = BooleanBuilder::with_capacity(self.rows);
        self.each_row(&mut |row| row.map(&mut *test).transpose().map(|value| out.append_option(value.or(for_null))))?;
        Ok(Arc::new(out.finish()))
    }
}

/// Appends an element to the array of the current row.
pub(crate) type Push<'a> = &'a mut dyn FnMut(Option<&str>) -> Result<()>;

/// Appends formatted text. Always true, so that it can end a closure of [`Call::map_to_text`].
pub(crate) fn append(out: &mut String, text: std::fmt::Arguments<'_>) -> bool {
    std::fmt::Write::write_fmt(out, text).is_ok()
}
