//! Rows with multiplicities: a slice of a Z-set (Budiu et al., "DBSP", VLDB 2023).

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayData, AsArray, RecordBatch};
use arrow::buffer::{Buffer, ScalarBuffer};
use arrow::datatypes::{DataType, Schema, SchemaRef};

/// In a source of upserts, the weight of a row that replaces its key's row, and is ignored if the job has none.
pub const REFRESH_WEIGHT: i64 = 1 << 20;

/// The multiplicity of each row of a batch: +1 inserts a row, −1 retracts one. Order inside an epoch has no meaning.
#[derive(Clone, Debug, PartialEq)]
pub enum Weights {
    /// That many rows, each +1: the fast path of append-only streams.
    Ones(usize),
    /// One weight per row, none of them 0.
    Signed(ScalarBuffer<i64>),
}

impl Weights {
    /// The number of rows.
    #[must_use]
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Self::Ones(n) => *n,
            Self::Signed(w) => w.len(),
        }
    }

    /// Whether there is no row.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The weight of row `i`. Panics when `i >= len()`.
    #[must_use]
    #[inline]
    pub fn get(&self, i: usize) -> i64 {
        match self {
            Self::Ones(n) => {
                assert!(i < *n, "row {i} of {n}");
                1
            }
            Self::Signed(w) => w[i],
        }
    }

    /// Weights of `values`; `Ones` when all are 1.
    #[must_use]
    pub fn from_vec(values: Vec<i64>) -> Self {
        if values.iter().all(|w| *w == 1) { Self::Ones(values.len()) } else { Self::Signed(values.into()) }
    }

    /// The weights of the rows at `indices`, in that order.
    #[must_use]
    pub fn take(&self, indices: &[u32]) -> Self {
        match self {
            Self::Ones(_) => Self::Ones(indices.len()),
            Self::Signed(w) => Self::Signed(indices.iter().map(|i| w[*i as usize]).collect()),
        }
    }

    /// The negated weights.
    #[must_use]
    pub fn negated(&self) -> Self {
        match self {
            Self::Ones(n) => Self::Signed(vec![-1; *n].into()),
            Self::Signed(w) => Self::from_vec(w.iter().map(|w| -w).collect()),
        }
    }

    /// The weights of `len` rows from `offset`, without a copy.
    #[must_use]
    pub fn slice(&self, offset: usize, len: usize) -> Self {
        match self {
            Self::Ones(n) => {
                assert!(offset + len <= *n, "rows {offset}+{len} of {n}");
                Self::Ones(len)
            }
            Self::Signed(w) => Self::Signed(w.slice(offset, len)),
        }
    }
}

/// A batch of a Z-set. `weights.len() == rows.num_rows()`; no operator emits a zero weight.
#[derive(Clone, Debug)]
pub struct DeltaBatch {
    /// The rows, columnar.
    pub rows: RecordBatch,
    /// How many times each row is inserted (if negative, retracted).
    pub weights: Weights,
}

impl DeltaBatch {
    /// Rows that are all inserted once.
    #[must_use]
    pub fn append(rows: RecordBatch) -> Self {
        let weights = Weights::Ones(rows.num_rows());
        Self { rows, weights }
    }

    /// Rows with weights; panics when their counts differ.
    #[must_use]
    pub fn new(rows: RecordBatch, weights: Weights) -> Self {
        assert_eq!(rows.num_rows(), weights.len(), "a weight for each row");
        Self { rows, weights }
    }

    /// The number of rows.
    #[must_use]
    pub fn num_rows(&self) -> usize {
        self.rows.num_rows()
    }

    /// Takes the batch and leaves one without rows and columns.
    #[must_use]
    pub fn take(&mut self) -> Self {
        static NO_COLUMNS: LazyLock<SchemaRef> = LazyLock::new(|| Arc::new(Schema::empty()));
        std::mem::replace(self, Self::append(RecordBatch::new_empty(NO_COLUMNS.clone())))
    }

    /// Takes the first `count` rows without copying; the others stay. Panics when there are fewer.
    #[must_use]
    pub fn take_front(&mut self, count: usize) -> Self {
        let left = self.num_rows() - count;
        let front = Self { rows: self.rows.slice(0, count), weights: self.weights.slice(0, count) };
        self.rows = self.rows.slice(count, left);
        self.weights = self.weights.slice(count, left);
        front
    }

    /// Bytes that the batch is charged in queues: its buffers, at least [`Self::BYTES_MIN`].
    #[must_use]
    pub fn charged_bytes(&self) -> usize {
        rows_bytes(&self.rows).max(Self::BYTES_MIN)
    }

    /// Minimum charge of a frame in a queue, so that many small ones are bounded, too.
    pub const BYTES_MIN: usize = 1024;
}

/// Bytes of the buffers that `rows` uses. A buffer shared by several slices counts in each slice by its part. Long texts are estimated.
#[must_use]
pub fn rows_bytes(rows: &RecordBatch) -> usize {
    rows.columns().iter().map(|column| column_bytes(column.as_ref())).sum()
}

/// Every edge measures every batch, so common types avoid `to_data`, which allocates.
fn column_bytes(column: &dyn Array) -> usize {
    let own = match column.data_type() {
        DataType::Boolean => column.len().div_ceil(8),
        DataType::Utf8View => {
            let texts = column.as_string_view();
            size_of::<u128>() * texts.len() + sampled_bytes(texts.views(), texts.data_buffers())
        }
        DataType::Struct(_) => column.as_struct().columns().iter().map(|member| column_bytes(member.as_ref())).sum(),
        other => match other.primitive_width() {
            Some(width) => width * column.len(),
            None => return data_bytes(&column.to_data()),
        },
    };
    own + column.nulls().map_or(0, |_| column.len().div_ceil(8))
}

fn data_bytes(data: &ArrayData) -> usize {
    data.get_slice_memory_size().map_or_else(|_| data.get_array_memory_size(), |own| own + viewed_bytes(data))
}

/// The bytes that views point to, which Arrow leaves out of a slice's size.
fn viewed_bytes(data: &ArrayData) -> usize {
    match (data.data_type(), data.buffers()) {
        (DataType::Utf8View | DataType::BinaryView, [_, buffers @ ..]) => sampled_bytes(&data.buffer(0)[..data.len()], buffers),
        _ => data.child_data().iter().map(viewed_bytes).sum(),
    }
}

/// Estimates the bytes of `buffers` that `views` point to.
fn sampled_bytes(views: &[u128], buffers: &[Buffer]) -> usize {
    const SAMPLE: usize = 32;
    const INLINE_BYTES: usize = 12;

    if buffers.is_empty() {
        return 0;
    }

    let lengths = views.iter().step_by((views.len() / SAMPLE) | 1).map(|view| *view as u32 as usize);
    let sampled = lengths.len().max(1);
    let bytes = lengths.filter(|length| *length > INLINE_BYTES).sum::<usize>() * views.len() / sampled;

    // Many views may point to one text.
    bytes.min(buffers.iter().map(Buffer::len).sum())
}

/// Approximate memory of `count` values of a column from `start` on, without a copy or an allocation. Elements of lists and texts count for
/// these values alone.
#[must_use]
#[doc(hidden)]
pub fn values_bytes(column: &dyn Array, start: usize, count: usize) -> usize {
    let between = |offsets: (usize, usize)| offsets.1 - offsets.0;
    match column.data_type() {
        DataType::Null => 0,
        DataType::Boolean => count.div_ceil(8),
        DataType::Utf8 => 4 * count + between(ends(column.as_string::<i32>().value_offsets(), start, count)),
        DataType::LargeUtf8 => 8 * count + between(ends(column.as_string::<i64>().value_offsets(), start, count)),
        DataType::Binary => 4 * count + between(ends(column.as_binary::<i32>().value_offsets(), start, count)),
        DataType::LargeBinary => 8 * count + between(ends(column.as_binary::<i64>().value_offsets(), start, count)),
        DataType::Utf8View => views_bytes(&column.as_string_view().views()[start..start + count]),
        DataType::BinaryView => views_bytes(&column.as_binary_view().views()[start..start + count]),
        DataType::List(_) => {
            let list = column.as_list::<i32>();
            let (from, to) = ends(list.value_offsets(), start, count);
            4 * count + values_bytes(list.values(), from, to - from)
        }
        DataType::LargeList(_) => {
            let list = column.as_list::<i64>();
            let (from, to) = ends(list.value_offsets(), start, count);
            8 * count + values_bytes(list.values(), from, to - from)
        }
        DataType::Map(_, _) => {
            let map = column.as_map();
            let (from, to) = ends(map.value_offsets(), start, count);
            4 * count + values_bytes(map.entries(), from, to - from)
        }
        DataType::FixedSizeList(_, _) => {
            let list = column.as_fixed_size_list();
            let length = list.value_length() as usize;
            let from = if count == 0 { 0 } else { list.value_offset(start) as usize };
            values_bytes(list.values(), from, length * count)
        }
        DataType::Struct(_) => column.as_struct().columns().iter().map(|member| values_bytes(member, start, count)).sum(),
        DataType::FixedSizeBinary(width) => *width as usize * count,
        DataType::Dictionary(key, _) => key.primitive_width().unwrap_or(8) * count,
        other => match other.primitive_width() {
            Some(width) => width * count,
            None => column.get_array_memory_size() / column.len().max(1) * count,
        },
    }
}

/// The start and end offsets of `count` values from `start`.
fn ends<T: Copy + TryInto<usize>>(offsets: &[T], start: usize, count: usize) -> (usize, usize) {
    // Offsets of a valid array are never negative.
    let at = |offset: T| offset.try_into().unwrap_or(0);
    (at(offsets[start]), at(offsets[start + count]))
}

/// The low half of a view's first word is the value's length.
fn views_bytes(views: &[u128]) -> usize {
    views.iter().map(|view| 16 + (*view as u32) as usize).sum()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use arrow::array::{ArrayRef, Int64Array, ListArray, StringArray, StringViewArray, StructArray};
    use arrow::datatypes::Int64Type;

    use super::*;

    #[test]
    fn what_values_take_is_counted_for_them_alone() {
        let texts = StringArray::from(vec!["a", "bcd", "", "efghij"]);
        assert_eq!(values_bytes(&texts, 1, 2), 8 + 3);
        assert_eq!(values_bytes(&texts.slice(2, 2), 0, 2), 8 + 6, "also of a slice");
        assert_eq!(values_bytes(&StringViewArray::from(vec!["a", "a text of more than twelve bytes"]), 1, 1), 16 + 32);

        let lists = ListArray::from_iter_primitive::<Int64Type, _, _>([Some(vec![Some(1); 3]), None, Some(vec![Some(2); 100])]);
        assert_eq!((values_bytes(&lists, 0, 2), values_bytes(&lists, 2, 1)), (8 + 24, 4 + 800));
        assert_eq!(values_bytes(&lists.slice(2, 1), 0, 1), 4 + 800);

        let numbers: ArrayRef = Arc::new(Int64Array::from(vec![1, 2, 3]));
        let both = StructArray::try_from(vec![("n", numbers), ("l", Arc::new(lists) as ArrayRef)]).unwrap();
        assert_eq!(values_bytes(&both, 2, 1), 8 + 4 + 800);
        assert_eq!(values_bytes(&both, 3, 0), 0);
    }

    #[test]
    fn a_batch_is_taken_as_a_whole_or_from_the_front() {
        let column: ArrayRef = Arc::new(Int64Array::from(vec![1, 2, 3]));
        let rows = RecordBatch::try_from_iter([("n", column)]).unwrap();
        let mut batch = DeltaBatch::new(rows, Weights::from_vec(vec![1, -1, 2]));
        let front = batch.take_front(1);
        assert_eq!((front.num_rows(), front.weights.get(0)), (1, 1));
        assert_eq!((batch.num_rows(), batch.weights.get(0)), (2, -1));
        let taken = batch.take();
        assert_eq!((taken.num_rows(), batch.num_rows(), batch.rows.num_columns()), (2, 0, 0));
    }
}
