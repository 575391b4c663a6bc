//! Computes results from slots: a loop for each call, depending on the slot's bytes alone.

use std::sync::Arc;

use arrow::array::{
    ArrayRef, AsArray, BooleanArray, Decimal128Array, Float64Array, Int64Array, IntervalMonthDayNanoArray, ListArray,
    StringArray, UInt32Array, new_null_array,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, FieldRef, IntervalMonthDayNano};
use tiderace_storage::PointTable;

use super::arithmetic::comoments::{Comoments, PairFunction};
use super::arithmetic::exact::{Numeric, sum_of, variance_of};
use super::arithmetic::numeric::{DECIMAL_END, I192, array};
use super::arithmetic::percentile::{between, continuous_position};
use super::cursor::{Cursor, Rank, neighbours};
use super::state::{HANDLE_BYTES, counts_in, unrank64, unrank128};
use super::value::Values;
use crate::error::{Code, Diagnostic, Result};
use crate::key::RowCodec;
use crate::key::ordinal::{from_ordinals64, from_ordinals128};

/// Results of groups.
#[derive(Debug)]
pub struct Evaluated {
    /// One column per call, one row per slot.
    pub columns: Vec<ArrayRef>,
    /// Results that don't fit their types.
    pub failures: Vec<Failure>,
}

/// A result that doesn't fit its type (TR-2001); the column has NULL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The slot.
    pub row: usize,
    /// The call.
    pub call: usize,
}

/// How a call's result is computed. Numbers are offsets in the slot.
#[derive(Clone, Debug)]
pub(crate) enum Evaluation {
    Count {
        count: usize,
    },
    SumInteger {
        sum: usize,
        count: usize,
    },
    SumDecimal {
        sum: usize,
        count: usize,
        result: DataType,
    },
    SumFloat {
        sum: usize,
        count: usize,
        average: bool,
    },
    AverageInteger {
        sum: usize,
        count: usize,
        digits: u32,
        result: DataType,
    },
    AverageDecimal {
        sum: usize,
        count: usize,
        digits: u32,
        result: DataType,
    },
    /// Rounded towards zero.
    AverageDuration {
        sum: usize,
        count: usize,
    },
    /// Months, days and nanoseconds.
    SumInterval {
        sums: [usize; 3],
        count: usize,
    },
    Bits {
        ones: usize,
        count: usize,
        bits: usize,
        /// Whether the result has a bit, given how many rows have it and how many there are.
        is_set: fn(i64, i64) -> bool,
    },
    Pairs {
        sums: [usize; 4],
        function: PairFunction,
    },
    Percentile {
        handle: usize,
        codec: RowCodec,
        result: DataType,
        rank: Rank,
        is_median: bool,
    },
    Variance {
        moments: usize,
        of: Numeric,
        sample: bool,
        root: bool,
    },
    Boolean {
        count: usize,
        truths: usize,
        all: bool,
    },
    Extremum64 {
        best: usize,
        count: usize,
        least: bool,
        result: DataType,
    },
    Extremum128 {
        best: usize,
        count: usize,
        least: bool,
        result: DataType,
    },
    /// The last column of a canonical row.
    Row {
        handle: usize,
        codec: RowCodec,
        result: DataType,
    },
    /// The last columns of canonical rows, with their multiplicity unless `once`.
    List {
        handle: usize,
        codec: RowCodec,
        item: FieldRef,
        once: bool,
    },
    Joined {
        handle: usize,
        codec: RowCodec,
        separator: String,
        result: DataType,
        once: bool,
    },
}

fn long(slot: &[u8], at: usize) -> i64 {
    i64::from_le_bytes(array(slot, at))
}

/// The rows of a multiset's bytes, each with its weight.
fn rows_of(mut bytes: &[u8]) -> impl Iterator<Item = (i64, &[u8])> {
    std::iter::from_fn(move || {
        let (head, rest) = bytes.split_at_checked(12)?;
        let (row, rest) = rest.split_at_checked(u32::from_le_bytes(array(head, 8)) as usize)?;
        bytes = rest;
        Some((i64::from_le_bytes(array(head, 0)), row))
    })
}

fn decimals(values: Vec<Option<i128>>, result: &DataType) -> ArrayRef {
    Arc::new(Decimal128Array::from_iter(values).with_data_type(result.clone()))
}

fn longs(values: Vec<Option<i128>>) -> ArrayRef {
    Arc::new(values.into_iter().map(|v| v.map(|v| v as i64)).collect::<Int64Array>())
}

/// An array for each set of rows. With `once`, equal rows count as one.
fn lists<'s>(sets: impl Iterator<Item = &'s [u8]>, codec: &RowCodec, item: &FieldRef, once: bool) -> Result<ArrayRef> {
    let mut rows = Vec::new();
    let mut lengths = Vec::new();
    let mut valid = Vec::new();
    for set in sets {
        let before = rows.len();
        for (weight, row) in rows_of(set) {
            rows.extend(std::iter::repeat_n(row, if once { 1 } else { weight.max(0) as usize }));
        }
        lengths.push(rows.len() - before);
        valid.push(rows.len() > before);
    }

    let items = last_column(codec, &rows)?;
    let offsets = OffsetBuffer::from_lengths(lengths);
    let lists = ListArray::try_new(item.clone(), offsets, items, Some(NullBuffer::from(valid))).map_err(Diagnostic::internal)?;
    Ok(Arc::new(lists))
}

/// The joined strings of each set of rows. With `once`, equal rows count as one.
fn joined<'s>(
    sets: impl Iterator<Item = &'s [u8]>,
    codec: &RowCodec,
    separator: &str,
    result: &DataType,
    once: bool,
) -> Result<ArrayRef> {
    let mut joined: Vec<Option<String>> = Vec::new();
    for set in sets {
        let (weights, rows): (Vec<i64>, Vec<&[u8]>) = rows_of(set).unzip();
        let strings = cast(&last_column(codec, &rows)?, &DataType::Utf8).map_err(Diagnostic::internal)?;
        let mut text: Option<String> = None;
        for (string, weight) in strings.as_string::<i32>().iter().zip(weights) {
            for _ in 0..if once { 1 } else { weight } {
                match &mut text {
                    Some(text) => text.push_str(separator),
                    None => text = Some(String::new()),
                }
                if let (Some(text), Some(string)) = (&mut text, string) {
                    text.push_str(string);
                }
            }
        }

        joined.push(text);
    }

    cast(&StringArray::from(joined), result).map_err(Diagnostic::internal)
}
/// The last column of canonical rows.
fn last_column(codec: &RowCodec, rows: &[&[u8]]) -> Result<ArrayRef> {
    let mut columns = codec.decode(rows.iter().copied())?;
    columns.pop().ok_or_else(|| Diagnostic::new(Code::Internal, "a row without columns"))
}

/// Like [`last_column`], with NULL for an empty row.
fn last_or_null<'r>(codec: &RowCodec, all: impl Iterator<Item = &'r [u8]>, result: &DataType) -> Result<ArrayRef> {
    let mut rows = Vec::new();
    let index = |row: &'r [u8]| {
        (!row.is_empty()).then(|| {
            rows.push(row);
            rows.len() as u32 - 1
        })
    };

    let indices: UInt32Array = all.map(index).collect();
    if rows.is_empty() {
        return Ok(new_null_array(result, indices.len()));
    }

    take(&last_column(codec, &rows)?, &indices, None).map_err(Diagnostic::internal)
}

/// The interval of three sums, if they fit.
fn interval(slot: &[u8], sums: [usize; 3]) -> Option<IntervalMonthDayNano> {
    let [months, days, nanoseconds] = sums.map(|at| i128::from_le_bytes(array(slot, at)));
    Some(IntervalMonthDayNano::new(months.try_into().ok()?, days.try_into().ok()?, nanoseconds.try_into().ok()?))
}

impl Evaluation {
    /// The offset of the state with its value, and of the count of that state's rows if it needs one.
    pub(crate) fn states(&self) -> (usize, Option<usize>) {
        match self {
            Self::SumInteger { sum: value, count }
            | Self::SumDecimal { sum: value, count, .. }
            | Self::SumFloat { sum: value, count, .. }
            | Self::AverageInteger { sum: value, count, .. }
            | Self::AverageDecimal { sum: value, count, .. }
            | Self::AverageDuration { sum: value, count }
            | Self::SumInterval { sums: [value, ..], count }
            | Self::Bits { ones: value, count, .. }
            | Self::Boolean { truths: value, count, .. }
            | Self::Extremum64 { best: value, count, .. }
            | Self::Extremum128 { best: value, count, .. } => (*value, Some(*count)),
            Self::Count { count: value }
            | Self::Variance { moments: value, .. }
            | Self::Pairs { sums: [value, ..], .. }
            | Self::Percentile { handle: value, .. }
            | Self::Row { handle: value, .. }
            | Self::List { handle: value, .. }
            | Self::Joined { handle: value, .. } => (*value, None),
        }
    }

    /// Whether its result over no rows is NULL.
    pub(crate) fn can_be_null(&self) -> bool {
        !matches!(self, Self::Count { .. })
    }

    /// Moves all offsets.
    pub(crate) fn shift(&mut self, by: usize) {
        match self {
            // The count of all rows is in the header, which does not move.
            Self::Count { count } => *count += if *count > 0 { by } else { 0 },
            Self::SumInteger { sum: a, count: b }
            | Self::SumDecimal { sum: a, count: b, .. }
            | Self::SumFloat { sum: a, count: b, .. }
            | Self::AverageInteger { sum: a, count: b, .. }
            | Self::AverageDecimal { sum: a, count: b, .. }
            | Self::AverageDuration { sum: a, count: b }
            | Self::Bits { ones: a, count: b, .. }
            | Self::Boolean { truths: a, count: b, .. }
            | Self::Extremum64 { best: a, count: b, .. }
            | Self::Extremum128 { best: a, count: b, .. } => {
                *a += by;
                *b += if *b > 0 { by } else { 0 };
            }
            Self::SumInterval { sums, count } => {
                for at in sums.iter_mut().chain([count]).filter(|at| **at > 0) {
                    *at += by;
                }
            }
            Self::Pairs { sums, .. } => {
                for at in sums.iter_mut() {
                    *at += by;
                }
            }
            Self::Variance { moments: a, .. }
            | Self::Percentile { handle: a, .. }
            | Self::Row { handle: a, .. }
            | Self::List { handle: a, .. }
            | Self::Joined { handle: a, .. } => *a += by,
        }
    }

    pub(crate) fn evaluate(
        &self,
        slots: &[u8],
        width: usize,
        values: &PointTable,
        call: usize,
        failures: &mut Vec<Failure>,
    ) -> Result<ArrayRef> {
        let each = || slots.chunks_exact(width);
        let sets = |handle: usize| each().map(move |slot| Values::bytes(values, &slot[handle..handle + HANDLE_BYTES]));
        let nulls = |count: usize| {
            let valid: NullBuffer = each().map(|s| long(s, count) != 0).collect();
            Some(valid).filter(|n| n.null_count() > 0)
        };

        // Computes a number per slot: NULL if it has no rows, a failure if it has rows but yields no number.
        let mut checked = |count: usize, number: &dyn Fn(&[u8], i64) -> Option<i128>| -> Vec<Option<i128>> {
            let mut out = Vec::with_capacity(slots.len() / width);
            for (row, slot) in each().enumerate() {
                let n = long(slot, count);
                let value = if n > 0 { number(slot, n) } else { None };
                if n > 0 && value.is_none() {
                    failures.push(Failure { row, call });
                }
                out.push(value);
            }
            out
        };

        let fits_long = |v: &i128| i64::try_from(*v).is_ok();
        Ok(match self {
            Self::Count { count } => Arc::new(Int64Array::from_iter_values(each().map(|s| long(s, *count)))),
            Self::SumInteger { sum, count } => {
                longs(checked(*count, &|s, _| Some(i128::from_le_bytes(array(s, *sum))).filter(fits_long)))
            }
            Self::SumDecimal { sum, count, result } => {
                let values = checked(*count, &|s, _| {
                    let sum = I192::read(&s[*sum..]).to_i128()?;
                    let fits = if *result == DataType::Int64 { fits_long(&sum) } else { sum.abs() < DECIMAL_END };
                    fits.then_some(sum)
                });
                if *result == DataType::Int64 { longs(values) } else { decimals(values, result) }
            }
            Self::SumFloat { sum, count, average } => {
                let column = each().map(|s| {
                    let n = long(s, *count);
                    (n != 0).then(|| sum_of(&s[*sum..], if *average { n } else { 1 }, values))
                });
                Arc::new(column.collect::<Float64Array>())
            }
            Self::AverageInteger { sum, count, digits, result } => {
                decimals(checked(*count, &|s, n| I192::from(i128::from_le_bytes(array(s, *sum))).average(n, *digits)), result)
            }
            Self::AverageDecimal { sum, count, digits, result } => {
                decimals(checked(*count, &|s, n| I192::read(&s[*sum..]).average(n, *digits)), result)
            }
            Self::Variance { moments, of, sample, root } => {
                let column = each().map(|s| variance_of(&s[*moments..], *of, *sample, *root, values));
                Arc::new(column.collect::<Float64Array>())
            }
            Self::Boolean { count, truths, all } => {
                let values = each().map(|s| {
                    let count = long(s, *count);
                    let truths = long(s, *truths);
                    (count != 0).then_some(if *all { truths == count } else { truths != 0 })
                });
                Arc::new(values.collect::<BooleanArray>())
            }
            Self::Extremum64 { best, count, least, result } => {
                let ordinals: Vec<i64> = each().map(|s| unrank64(u64::from_le_bytes(array(s, *best)), *least)).collect();
                from_ordinals64(&ordinals, nulls(*count), result)?
            }
            Self::Extremum128 { best, count, least, result } => {
                let ordinals: Vec<i128> = each().map(|s| unrank128(u128::from_le_bytes(array(s, *best)), *least)).collect();
                from_ordinals128(&ordinals, nulls(*count), result)?
            }
            Self::AverageDuration { sum, count } => {
                longs(checked(*count, &|s, n| Some(i128::from_le_bytes(array(s, *sum)) / i128::from(n))))
            }
            Self::SumInterval { sums, count } => {
                let fitting = checked(*count, &|s, _| interval(s, *sums).map(|_| 0));
                let column = each().zip(fitting).map(|(s, fits)| fits.and(interval(s, *sums)));
                Arc::new(column.collect::<IntervalMonthDayNanoArray>())
            }
            Self::Bits { ones, count, bits, is_set } => longs(checked(*count, &|s, n| {
                let counts = counts_in(&s[*ones..][..8 * bits]).enumerate();
                let word = counts.fold(0, |word, (bit, ones)| word | i128::from(is_set(ones, n)) << bit);
                // Extend the sign.
                Some(word << (128 - bits) >> (128 - bits))
            })),
            Self::Pairs { sums, function } => {
                Arc::new(each().map(|s| Comoments::read(s, *sums, values).evaluate(*function)).collect::<Float64Array>())
            }
            Self::Percentile { handle, codec, result, rank, is_median } => {
                let side =
                    |at: usize| last_or_null(codec, each().map(|s| neighbours(Values::bytes(values, &s[*handle..]))[at]), result);
                if rank.is_discrete {
                    return side(0);
                }
                let parts = each().map(|s| continuous_position(rank.fraction, Cursor::read(&s[*handle..]).total.max(1)).1);
                between(&side(0)?, &side(1)?, &parts.collect::<Vec<_>>(), *is_median)?
            }
            Self::Row { handle, codec, result } => {
                last_or_null(codec, each().map(|s| Values::bytes(values, &s[*handle..*handle + HANDLE_BYTES])), result)?
            }
            Self::List { handle, codec, item, once } => lists(sets(*handle), codec, item, *once)?,
            Self::Joined { handle, codec, separator, result, once } => joined(sets(*handle), codec, separator, result, *once)?,
        })
    }
}
