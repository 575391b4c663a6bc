//! The states of a group: as columns while a batch is accumulated, and as bytes in the group's slot.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BinaryArray, BinaryBuilder, Decimal128Array, Int64Array, UInt64Array};
use arrow::datatypes::{DataType, Decimal128Type, Field, Int64Type, UInt64Type};
use tiderace_storage::PointTable;

use super::arithmetic::exact::{EXACT_BYTES, Exact, Numeric};
use super::arithmetic::numeric::{I192, array};
use super::cursor::{CURSOR_BYTES, Rank};
use super::value::Values;
use crate::key::Keys;
use crate::key::ordinal::{Numbers, View};

/// The kind of a state.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum StateKind {
    /// The sum of the weights.
    Count,
    /// The weighted sum of integers.
    SumInteger(usize),
    /// The weighted sum of decimals.
    SumDecimal(usize),
    /// The weighted sum of doubles.
    SumFloat(usize),
    /// Count, sum and sum of squares.
    Moments { column: usize, of: Numeric },
    /// For each of the `bits` of an integer, the weight of the rows that have it.
    Bits { column: usize, bits: usize },
    /// The greatest ordinal, or the least (`least`), of rows that are never retracted. Encoded so that all-zero bytes rank
    /// lowest.
    Extremum64 { column: usize, least: bool },
    /// The same with 128 bits.
    Extremum128 { column: usize, least: bool },
    /// The first (or last) canonical row of an order, of rows that are never retracted: a handle into the value table.
    Best { order: usize, last: bool },
    /// How many entries a group has in a set of distinct values.
    Entries(usize),
    /// How many entries of a distinct set have a negative weight.
    NegativeValues(usize),
    /// How many entries of a multiset have a negative weight.
    NegativeRows(usize),
    /// A result computed from a multiset when the group settles: a handle into the value table.
    SetValue { set: usize, part: MultisetPart },
    /// An estimate computed from a sketch when the group settles.
    Estimate(usize),
}

/// What is read from a multiset.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum MultisetPart {
    First,
    Last,
    All,
    Rank(Rank),
    Mode,
}

impl MultisetPart {
    /// Whether a [cursor](super::cursor) follows the handle.
    pub(crate) fn has_cursor(self) -> bool {
        matches!(self, Self::Rank(_) | Self::Mode)
    }
}

/// A handle into the value table; see [`super::value`].
pub(crate) const HANDLE_BYTES: usize = 16;

impl StateKind {
    pub(crate) fn width(&self) -> usize {
        match self {
            Self::Count | Self::Extremum64 { .. } | Self::Estimate(_) => 8,
            Self::Entries(_) | Self::NegativeValues(_) | Self::NegativeRows(_) => 8,
            Self::SumInteger(_) | Self::Extremum128 { .. } => 16,
            Self::SumDecimal(_) => I192::BYTES,
            Self::SumFloat(_) | Self::Moments { .. } => EXACT_BYTES,
            Self::Bits { bits, .. } => 8 * bits,
            Self::SetValue { part, .. } if part.has_cursor() => CURSOR_BYTES,
            Self::Best { .. } | Self::SetValue { .. } => HANDLE_BYTES,
        }
    }

    /// Whether two states can be merged by their bytes alone.
    pub(crate) fn merges(&self) -> bool {
        self.is_sent_as_partial()
    }

    /// Whether a first phase can compute it for a second one.
    pub(crate) fn is_sent_as_partial(&self) -> bool {
        !matches!(
            self,
            Self::Entries(_) | Self::NegativeValues(_) | Self::NegativeRows(_) | Self::SetValue { .. } | Self::Estimate(_)
        )
    }

    /// The column it reads, and how.
    pub(crate) fn view(&self) -> Option<(usize, View)> {
        match self {
            Self::SumInteger(column) | Self::Extremum64 { column, .. } | Self::Bits { column, .. } => {
                Some((*column, View::Ordinal64))
            }
            Self::SumDecimal(column) | Self::Extremum128 { column, .. } => Some((*column, View::Ordinal128)),
            Self::SumFloat(column) | Self::Moments { column, of: Numeric::Float } => Some((*column, View::Float)),
            Self::Moments { column, of: Numeric::Whole } => Some((*column, View::Ordinal64)),
            Self::Moments { column, of: Numeric::Decimal(_) } => Some((*column, View::Ordinal128)),
            _ => None,
        }
    }

    /// The columns that carry it between the phases of a two-phase aggregation.
    pub(crate) fn partial_types(&self) -> Vec<DataType> {
        match self {
            Self::Count => vec![DataType::Int64],
            Self::SumInteger(_) | Self::Extremum128 { .. } => vec![DataType::Decimal128(38, 0)],
            Self::SumDecimal(_) => vec![DataType::Decimal128(38, 0), DataType::Int64],
            Self::Extremum64 { .. } => vec![DataType::UInt64],
            Self::SumFloat(_) | Self::Moments { .. } | Self::Best { .. } | Self::Bits { .. } => vec![DataType::Binary],
            Self::Entries(_) | Self::NegativeValues(_) | Self::NegativeRows(_) | Self::SetValue { .. } | Self::Estimate(_) => {
                Vec::new()
            }
        }
    }

    pub(crate) fn partial_fields(&self, index: usize) -> Vec<Field> {
        let types = self.partial_types();
        types.into_iter().enumerate().map(|(i, t)| Field::new(format!("state_{index}_{i}"), t, true)).collect()
    }

    /// The input type of an exact sum; `None` for other states.
    pub(crate) fn exact_of(&self) -> Option<Numeric> {
        match self {
            Self::SumFloat(_) => Some(Numeric::Float),
            Self::Moments { of, .. } => Some(*of),
            _ => None,
        }
    }

    /// Whether it always begins with a handle into the value table. An [exact](Self::exact_of) sum only may.
    pub(crate) fn has_handle(&self) -> bool {
        matches!(self, Self::Best { .. } | Self::SetValue { .. })
    }

    /// Adds the state of one slot to that of another.
    pub(crate) fn merge_slot(&self, from: &[u8], into: &mut [u8], at: usize, values: &mut Values, table: &mut PointTable) {
        fn merge<const SQUARES: bool>(from: &[u8], into: &mut [u8], of: Numeric, values: &mut Values, table: &mut PointTable) {
            let from = Exact::<SQUARES>::read(from, of, table);
            if !from.merge_into(into) {
                from.merge_far(into, of, values, table);
            }
        }

        match self {
            Self::Count => {
                let sum = i64::from_le_bytes(array(into, at)).wrapping_add(i64::from_le_bytes(array(from, at)));
                into[at..at + 8].copy_from_slice(&sum.to_le_bytes());
            }
            Self::SumInteger(_) => {
                let sum = i128::from_le_bytes(array(into, at)).wrapping_add(i128::from_le_bytes(array(from, at)));
                into[at..at + 16].copy_from_slice(&sum.to_le_bytes());
            }
            Self::SumDecimal(_) => I192::read(&into[at..]).add(I192::read(&from[at..])).write(&mut into[at..at + I192::BYTES]),
            Self::SumFloat(_) => merge::<false>(&from[at..], &mut into[at..], Numeric::Float, values, table),
            Self::Moments { of, .. } => merge::<true>(&from[at..], &mut into[at..], *of, values, table),
            Self::Extremum64 { .. } => {
                let best = u64::from_le_bytes(array(into, at)).max(u64::from_le_bytes(array(from, at)));
                into[at..at + 8].copy_from_slice(&best.to_le_bytes());
            }
            Self::Extremum128 { .. } => {
                let best = u128::from_le_bytes(array(into, at)).max(u128::from_le_bytes(array(from, at)));
                into[at..at + 16].copy_from_slice(&best.to_le_bytes());
            }
            Self::Bits { .. } => add_counts(counts_in(&from[at..at + self.width()]), &mut into[at..]),
            // Best rows are compared by their bytes, which are stored elsewhere; sets don't merge.
            _ => {}
        }
    }

    pub(crate) fn locals(&self) -> Locals {
        match self {
            Self::Count | Self::Entries(_) | Self::NegativeValues(_) | Self::NegativeRows(_) => Locals::Count(Vec::new()),
            Self::SumInteger(_) => Locals::Integer(Vec::new()),
            Self::SumDecimal(_) => Locals::Decimal(Vec::new()),
            Self::SumFloat(_) => Locals::Float(Vec::new()),
            Self::Moments { .. } => Locals::Moments(Vec::new()),
            Self::Extremum64 { .. } => Locals::Greatest64(Vec::new()),
            Self::Extremum128 { .. } => Locals::Greatest128(Vec::new()),
            Self::Bits { bits, .. } => Locals::Bits(Vec::new(), *bits),
            Self::Best { .. } => Locals::Row(Vec::new()),
            Self::SetValue { .. } | Self::Estimate(_) => Locals::Nothing,
        }
    }
}

/// Weights of the rows of a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WeightSlice<'a> {
    Ones,
    Signed(&'a [i64]),
}

/// One state for the groups of one batch; the default value of each is its identity.
#[derive(Clone, Debug)]
pub(crate) enum Locals {
    Count(Vec<i64>),
    Integer(Vec<i128>),
    Decimal(Vec<I192>),
    Float(Vec<Exact<false>>),
    Moments(Vec<Exact<true>>),
    Greatest64(Vec<u64>),
    Greatest128(Vec<u128>),
    /// The index of the best row so far, plus one.
    Row(Vec<u32>),
    /// The counts of all groups, and how many each has.
    Bits(Vec<i64>, usize),
    Nothing,
}

/// The counts of a [`StateKind::Bits`], from the lowest bit.
pub(super) fn counts_in(state: &[u8]) -> impl Iterator<Item = i64> {
    state.as_chunks::<8>().0.iter().map(|count| i64::from_le_bytes(*count))
}

fn add_counts(counts: impl Iterator<Item = i64>, state: &mut [u8]) {
    for (count, sum) in counts.zip(state.as_chunks_mut::<8>().0) {
        *sum = i64::from_le_bytes(*sum).wrapping_add(count).to_le_bytes();
    }
}

/// Maps an ordinal so that 0 is least and larger is better.
#[inline]
fn rank64(ordinal: i64, least: bool) -> u64 {
    let up = ordinal as u64 ^ (1 << 63);
    if least { !up } else { up }
}

#[inline]
pub(super) fn rank128(ordinal: i128, least: bool) -> u128 {
    let up = ordinal as u128 ^ (1 << 127);
    if least { !up } else { up }
}

pub(crate) fn unrank64(rank: u64, least: bool) -> i64 {
    ((if least { !rank } else { rank }) ^ (1 << 63)) as i64
}

pub(crate) fn unrank128(rank: u128, least: bool) -> i128 {
    ((if least { !rank } else { rank }) ^ (1 << 127)) as i128
}

/// Calls `each(row, group, weight)` for all rows. Specialized for unit weights.
#[inline]
pub(crate) fn each_row(groups: &[u32], weights: WeightSlice<'_>, mut each: impl FnMut(usize, usize, i64)) {
    match weights {
        WeightSlice::Ones => {
            for (row, group) in groups.iter().enumerate() {
                each(row, *group as usize, 1);
            }
        }
        WeightSlice::Signed(weights) => {
            for (row, (group, weight)) in groups.iter().zip(weights).enumerate() {
                each(row, *group as usize, *weight);
            }
        }
    }
}

impl Locals {
    /// Resets to `count` empty groups.
    pub(crate) fn reset(&mut self, count: usize) {
        fn fill<T: Default>(values: &mut Vec<T>, count: usize) {
            values.clear();
            values.resize_with(count, T::default);
        }

        match self {
            Self::Count(v) => fill(v, count),
            Self::Integer(v) => fill(v, count),
            Self::Decimal(v) => fill(v, count),
            Self::Float(v) => fill(v, count),
            Self::Moments(v) => fill(v, count),
            Self::Greatest64(v) => fill(v, count),
            Self::Greatest128(v) => fill(v, count),
            Self::Bits(v, bits) => fill(v, count * *bits),
            Self::Row(v) => fill(v, count),
            Self::Nothing => {}
        }
    }

    /// Adds the rows of a batch. `numbers` is the column in the kind's `view`. Sets and best rows are handled separately.
    pub(crate) fn add(&mut self, kind: &StateKind, groups: &[u32], weights: WeightSlice<'_>, numbers: Option<&Numbers>) {
        let rows = groups.len();
        let integers = || numbers.map_or(&[][..], Numbers::as_i64);
        let wide = || numbers.map_or(&[][..], Numbers::as_i128);
        let floats = || numbers.map_or(&[][..], Numbers::as_f64);
        match (self, kind) {
            (Self::Count(sums), StateKind::Count) => each_row(groups, weights, |_, g, w| sums[g] = sums[g].wrapping_add(w)),
            (Self::Integer(sums), _) => {
                let values = &integers()[..rows];
                each_row(groups, weights, |r, g, w| sums[g] = sums[g].wrapping_add(i128::from(values[r]) * i128::from(w)));
            }
            (Self::Bits(counts, bits), _) => {
                let values = &integers()[..rows];
                each_row(groups, weights, |r, g, w| {
                    for (bit, count) in counts[g * *bits..][..*bits].iter_mut().enumerate() {
                        *count = count.wrapping_add(w * (values[r] >> bit & 1));
                    }
                });
            }
            (Self::Decimal(sums), _) => {
                let values = &wide()[..rows];
                each_row(groups, weights, |r, g, w| sums[g] = sums[g].add(I192::product(values[r], w)));
            }
            (Self::Float(sums), _) => {
                let values = &floats()[..rows];
                each_row(groups, weights, |r, g, w| {
                    if w != 0 {
                        sums[g].add_double(values[r], w);
                    }
                });
            }
            (Self::Moments(sums), StateKind::Moments { of, .. }) => match of {
                Numeric::Float => {
                    let values = &floats()[..rows];
                    each_row(groups, weights, |r, g, w| {
                        if w != 0 {
                            sums[g].add_double(values[r], w);
                        }
                    });
                }
                Numeric::Whole => {
                    let values = &integers()[..rows];
                    each_row(groups, weights, |r, g, w| {
                        if w != 0 {
                            sums[g].add_integer(values[r].into(), w);
                        }
                    });
                }
                Numeric::Decimal(_) => {
                    let values = &wide()[..rows];
                    each_row(groups, weights, |r, g, w| {
                        if w != 0 {
                            sums[g].add_integer(values[r], w);
                        }
                    });
                }
            },
            (Self::Greatest64(best), StateKind::Extremum64 { least, .. }) => {
                let values = &integers()[..rows];
                let least = *least;
                each_row(groups, weights, |r, g, w| {
                    let rank = if w > 0 { rank64(values[r], least) } else { 0 };
                    best[g] = best[g].max(rank);
                });
            }
            (Self::Greatest128(best), StateKind::Extremum128 { least, .. }) => {
                let values = &wide()[..rows];
                let least = *least;
                each_row(groups, weights, |r, g, w| {
                    let rank = if w > 0 { rank128(values[r], least) } else { 0 };
                    best[g] = best[g].max(rank);
                });
            }
            _ => {}
        }
    }

    /// Compares rows by their keys; an empty key is skipped.
    pub(crate) fn add_best(&mut self, groups: &[u32], weights: WeightSlice<'_>, keys: &Keys, last: bool) {
        let Self::Row(best) = self else { return };
        each_row(groups, weights, |row, group, weight| {
            let key = keys.key(row);
            if weight <= 0 || key.is_empty() {
                return;
            }

            let wins = best[group].checked_sub(1).is_none_or(|old| {
                let old = keys.key(old as usize);
                if last { key > old } else { key < old }
            });
            if wins {
                best[group] = row as u32 + 1;
            }
        });
    }

    /// Whether group `local` accumulated nothing.
    pub(crate) fn is_identity(&self, local: usize) -> bool {
        match self {
            Self::Count(v) => v[local] == 0,
            Self::Integer(v) => v[local] == 0,
            Self::Decimal(v) => v[local] == I192::default(),
            Self::Float(v) => v[local].is_identity(),
            Self::Moments(v) => v[local].is_identity(),
            Self::Greatest64(v) => v[local] == 0,
            Self::Greatest128(v) => v[local] == 0,
            Self::Row(v) => v[local] == 0,
            Self::Bits(v, bits) => v[local * bits..][..*bits].iter().all(|count| *count == 0),
            Self::Nothing => true,
        }
    }

    /// Merges group `local` of the batch into a slot. Returns `false` if it doesn't fit; use [`merge_far`](Self::merge_far) then.
    /// Best rows are handled separately.
    #[inline]
    pub(crate) fn merge_into(&self, local: usize, slot: &mut [u8], at: usize) -> bool {
        match self {
            Self::Count(v) => {
                let sum = i64::from_le_bytes(array(slot, at)).wrapping_add(v[local]);
                slot[at..at + 8].copy_from_slice(&sum.to_le_bytes());
            }
            Self::Integer(v) => {
                let sum = i128::from_le_bytes(array(slot, at)).wrapping_add(v[local]);
                slot[at..at + 16].copy_from_slice(&sum.to_le_bytes());
            }
            Self::Decimal(v) => I192::read(&slot[at..]).add(v[local]).write(&mut slot[at..at + I192::BYTES]),
            Self::Float(v) => return v[local].merge_into(&mut slot[at..]),
            Self::Moments(v) => return v[local].merge_into(&mut slot[at..]),
            Self::Greatest64(v) => {
                let best = u64::from_le_bytes(array(slot, at)).max(v[local]);
                slot[at..at + 8].copy_from_slice(&best.to_le_bytes());
            }
            Self::Greatest128(v) => {
                let best = u128::from_le_bytes(array(slot, at)).max(v[local]);
                slot[at..at + 16].copy_from_slice(&best.to_le_bytes());
            }
            Self::Bits(v, bits) => add_counts(v[local * bits..][..*bits].iter().copied(), &mut slot[at..]),
            Self::Row(_) | Self::Nothing => {}
        }

        true
    }

    /// Merges group `local` of the batch into a state that outgrows its slot, moving the state to the value table.
    pub(crate) fn merge_far(&self, local: usize, state: &mut [u8], of: Numeric, values: &mut Values, table: &mut PointTable) {
        match self {
            Self::Float(v) => v[local].merge_far(state, of, values, table),
            Self::Moments(v) => v[local].merge_far(state, of, values, table),
            _ => {}
        }
    }

    /// The groups of the batch as columns of [`StateKind::partial_types`]. `best`: the canonical bytes of a row.
    pub(crate) fn to_partial<'k>(&self, kind: &StateKind, count: usize, best: impl Fn(u32) -> &'k [u8], out: &mut Vec<ArrayRef>) {
        fn longs(values: impl Iterator<Item = i64>) -> ArrayRef {
            Arc::new(Int64Array::from_iter_values(values))
        }

        fn exacts<const SQUARES: bool>(sums: &[Exact<SQUARES>]) -> ArrayRef {
            let mut out = BinaryBuilder::with_capacity(sums.len(), sums.len() * EXACT_BYTES);
            let mut bytes = Vec::with_capacity(EXACT_BYTES);
            for sum in sums {
                bytes.clear();
                sum.encode(&mut bytes);
                out.append_value(&bytes);
            }
            Arc::new(out.finish())
        }

        fn wides(values: impl Iterator<Item = i128>) -> ArrayRef {
            // The precision of 38 is nominal: all 128 bits are used.
            Arc::new(Decimal128Array::from_iter_values(values).with_data_type(DataType::Decimal128(38, 0)))
        }

        if !kind.is_sent_as_partial() {
            return;
        }

        match self {
            Self::Count(v) => out.push(longs(v[..count].iter().copied())),
            Self::Integer(v) => out.push(wides(v[..count].iter().copied())),
            Self::Decimal(v) => {
                out.push(wides(v[..count].iter().map(|s| s.low as i128)));
                out.push(longs(v[..count].iter().map(|s| s.high)));
            }
            Self::Float(v) => out.push(exacts(&v[..count])),
            Self::Moments(v) => out.push(exacts(&v[..count])),
            Self::Greatest64(v) => out.push(Arc::new(UInt64Array::from_iter_values(v[..count].iter().copied()))),
            Self::Greatest128(v) => out.push(wides(v[..count].iter().map(|r| *r as i128))),
            Self::Bits(v, bits) => {
                let bytes: Vec<u8> = v[..count * bits].iter().flat_map(|count| count.to_le_bytes()).collect();
                out.push(Arc::new(BinaryArray::from_iter_values(bytes.chunks_exact(8 * bits))));
            }
            Self::Row(v) => {
                let rows = v[..count].iter().map(|r| r.checked_sub(1).map(&best));
                out.push(Arc::new(BinaryArray::from_iter(rows)));
            }
            Self::Nothing => {}
        }
    }

    /// Adds partial results from this state's leading `columns`, and returns the remaining ones. Best rows are handled
    /// separately.
    pub(crate) fn add_partial<'c>(&mut self, kind: &StateKind, groups: &[u32], columns: &'c [ArrayRef]) -> &'c [ArrayRef] {
        let long = |i: usize| columns[i].as_primitive::<Int64Type>().values();
        let wide = |i: usize| columns[i].as_primitive::<Decimal128Type>().values();
        if !kind.is_sent_as_partial() {
            return columns;
        }

        let used = match self {
            Self::Count(sums) => {
                let values = long(0);
                each_row(groups, WeightSlice::Ones, |r, g, _| sums[g] = sums[g].wrapping_add(values[r]));
                1
            }
            Self::Integer(sums) => {
                let values = wide(0);
                each_row(groups, WeightSlice::Ones, |r, g, _| sums[g] = sums[g].wrapping_add(values[r]));
                1
            }
            Self::Decimal(sums) => {
                let (low, high) = (wide(0), long(1));
                each_row(groups, WeightSlice::Ones, |r, g, _| {
                    sums[g] = sums[g].add(I192 { low: low[r] as u128, high: high[r] });
                });
                2
            }
            Self::Float(sums) => {
                let values = columns[0].as_binary::<i32>();
                each_row(groups, WeightSlice::Ones, |r, g, _| sums[g].merge(&Exact::decode(values.value(r))));
                1
            }
            Self::Moments(sums) => {
                let values = columns[0].as_binary::<i32>();
                each_row(groups, WeightSlice::Ones, |r, g, _| sums[g].merge(&Exact::decode(values.value(r))));
                1
            }
            Self::Greatest64(best) => {
                let values = columns[0].as_primitive::<UInt64Type>().values();
                each_row(groups, WeightSlice::Ones, |r, g, _| best[g] = best[g].max(values[r]));
                1
            }
            Self::Greatest128(best) => {
                let values = wide(0);
                each_row(groups, WeightSlice::Ones, |r, g, _| best[g] = best[g].max(values[r] as u128));
                1
            }
            Self::Bits(counts, bits) => {
                let values = columns[0].as_binary::<i32>();
                each_row(groups, WeightSlice::Ones, |r, g, _| {
                    for (sum, count) in counts[g * *bits..].iter_mut().zip(counts_in(values.value(r))) {
                        *sum = sum.wrapping_add(count);
                    }
                });
                1
            }
            Self::Row(_) => 1,
            Self::Nothing => 0,
        };
        &columns[used..]
    }
}
