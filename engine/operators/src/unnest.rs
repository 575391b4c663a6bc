//! UNNEST: a row for each element of a list, a column for each field of a struct.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions, UInt32Array, UInt64Array};
use arrow::buffer::NullBuffer;
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::{NullHandling, UnnestOptions};

use super::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_BYTES, SLICE_ROWS};
use crate::batch::{DeltaBatch, Weights, values_bytes};
use crate::error::{Code, Diagnostic, Result};

/// Follows the semantics of DataFusion's logical `Unnest`: each input row becomes as many rows as its longest list has elements,
/// shorter lists are padded with NULL, other columns are repeated, and structs (after lists) become their fields. A row of weight
/// w gives rows of weight w, so a deletion retracts exactly what the insertion gave. Lists, large lists, fixed-size lists and
/// maps (as entries) can be unnested.
///
/// Emits slices of bounded size, and splits long lists if needed, as the output may be many times as large as a row. Keeps
/// nothing between two batches.
///
/// An empty or NULL list yields nothing (`Drop`, the INNER form), a row with NULL for a NULL list (`Preserve`), or a row with
/// NULL for both (`PreserveAndExpandEmpty`, the LEFT form).
#[derive(Debug)]
pub struct Unnest {
    /// Input column and depth of each list that is unnested.
    lists: Vec<(usize, usize)>,
    structs: Vec<usize>,
    null_handling: NullHandling,
    schema: SchemaRef,
    /// The greatest depth.
    deepest: usize,
    /// How many elements of the first remaining row were unnested.
    element: usize,
    /// Lists of lists in progress, the innermost last.
    open: Vec<Level>,
    /// About how many rows and bytes a slice of output has.
    rows_max: usize,
    bytes_max: usize,
}

/// Rows whose lists are unnested down to some depth.
#[derive(Debug)]
struct Rows {
    /// The input's columns; `None` for those that aren't needed any more.
    columns: Vec<Option<ArrayRef>>,
    /// The output so far of each unnested list; `None` where that has not begun.
    elements: Vec<Option<ArrayRef>>,
    weights: Weights,
}

/// A position in rows with lists: a row, and an element of its lists.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    row: usize,
    element: usize,
}

/// The rows to unnest next, at this depth, starting at a position.
#[derive(Debug)]
struct Level {
    depth: usize,
    rows: Rows,
    at: Cursor,
}

/// The rows, and how many elements of each, that make the next slice.
struct Cut {
    lengths: Vec<usize>,
    next: Cursor,
}

impl Unnest {
    /// From the fields of `datafusion::logical_expr::Unnest`: `lists` are its `list_type_columns` as (input column, depth), `structs` its
    /// `struct_type_columns`, `names` the names of its output columns. Refuses what can't be unnested.
    pub fn new(
        input: &SchemaRef,
        lists: &[(usize, usize)],
        structs: &[usize],
        options: &UnnestOptions,
        names: &[String],
    ) -> Result<Self> {
        let mut fields: Vec<Field> = Vec::new();
        for (column, field) in input.fields().iter().enumerate() {
            let depths: Vec<usize> = lists.iter().filter(|(c, _)| *c == column).map(|(_, depth)| *depth).collect();
            if structs.contains(&column) {
                let DataType::Struct(members) = field.data_type() else {
                    return Err(not_nested(field.name(), field.data_type(), "a row"));
                };
                fields.extend(members.iter().map(|member| Field::new(member.name(), member.data_type().clone(), true)));
            } else if depths.is_empty() {
                fields.push(field.as_ref().clone());
            }

            for depth in depths {
                let mut element = field.data_type();
                for _ in 0..depth {
                    element = element_type(element).ok_or_else(|| not_nested(field.name(), element, "an array"))?;
                }
                fields.push(Field::new(field.name(), element.clone(), true));
            }
        }

        if fields.len() != names.len() {
            let message = format!("UNNEST produces {} columns, but {} names were given", fields.len(), names.len());
            return Err(Diagnostic::new(Code::Internal, message));
        }

        let named = fields.into_iter().zip(names).map(|(field, name)| field.with_name(name)).collect::<Vec<_>>();
        let schema = Arc::new(Schema::new(named));
        let deepest = lists.iter().map(|(_, depth)| *depth).max().unwrap_or(0);
        let lists = lists.to_vec();
        let structs = structs.to_vec();

        let null_handling = options.null_handling;
        let rows_max = SLICE_ROWS;
        let bytes_max = SLICE_BYTES;
        Ok(Self { lists, structs, null_handling, schema, deepest, element: 0, open: Vec::new(), rows_max, bytes_max })
    }

    /// The output columns, in input order; those of lists and structs may be NULL.
    #[must_use]
    pub fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    /// Unnests one slice of the lists at one depth, starting at `at`. Also returns the position to resume from.
    fn expand(&self, rows: &Rows, at: Cursor, depth: usize) -> Result<(Rows, Cursor)> {
        let open: Vec<usize> = (0..self.lists.len()).filter(|i| self.lists[*i].1 >= depth).collect();
        let of = |i: usize| rows.elements[i].as_ref().or(rows.columns[self.lists[i].0].as_ref());
        let lists = open.iter().map(|i| Spans::of(of(*i).ok_or_else(|| Diagnostic::internal("a list was already unnested"))?));
        let lists = lists.collect::<Result<Vec<_>>>()?;

        // A column whose lists are all unnested isn't repeated: the output would be quadratic in its size.
        let is_kept = |column: usize| {
            let mut depths = self.lists.iter().filter(|(c, _)| *c == column).map(|(_, depth)| *depth).peekable();
            depths.peek().is_none() || self.structs.contains(&column) || depths.any(|of| of < depth)
        };
        let kept = |(column, values): (usize, &Option<ArrayRef>)| values.clone().filter(|_| is_kept(column));
        let columns: Vec<Option<ArrayRef>> = rows.columns.iter().enumerate().map(kept).collect();

        let cut = self.cut(&columns, &lists, rows.weights.len(), at);
        let mut repeat: Vec<u32> = Vec::with_capacity(cut.lengths.iter().sum());
        for (row, length) in cut.lengths.iter().enumerate() {
            repeat.resize(repeat.len() + length, (at.row + row) as u32);
        }

        let mut elements = vec![None; self.lists.len()];
        for (i, list) in open.iter().zip(&lists) {
            elements[*i] = Some(list.elements(at, &cut.lengths)?);
        }

        let weights = rows.weights.take(&repeat);
        let indices = UInt32Array::from(repeat);
        let repeated = |column: Option<ArrayRef>| {
            column.map(|column| take(&column, &indices, None).map_err(Diagnostic::internal)).transpose()
        };
        let columns = columns.into_iter().map(repeated).collect::<Result<Vec<_>>>()?;
        Ok((Rows { columns, elements, weights }, cut.next))
    }

    /// The extent of the slice that begins at `at`: at least one element, or one row that has none.
    fn cut(&self, kept: &[Option<ArrayRef>], lists: &[Spans<'_>], row_count: usize, at: Cursor) -> Cut {
        let wanted = |row: usize| lists.iter().map(|list| self.rows_of(list.span(row))).max().unwrap_or(0);
        let repeated_bytes =
            |row: usize, count: usize| -> usize { kept.iter().flatten().map(|column| values_bytes(column, row, count)).sum() };
        let element_bytes = |row: usize, count: usize| -> usize { lists.iter().map(|list| list.bytes(row, count)).sum() };
        let first = wanted(at.row).saturating_sub(at.element);

        let mut lengths = vec![first];
        let mut sum = first;
        let mut longest = first;
        for row in at.row + 1..row_count {
            let length = wanted(row);
            if sum + length > self.rows_max {
                break;
            }
            lengths.push(length);
            sum += length;
            longest = longest.max(length);
        }

        // Usually the lists are short enough to skip per-row checks.
        let count = lengths.len();
        let at_most = repeated_bytes(at.row, count).saturating_mul(longest).saturating_add(element_bytes(at.row, count));
        if at_most > self.bytes_max {
            let mut bytes = 0_usize;
            let fitting = lengths.iter().zip(at.row..).take_while(|(length, row)| {
                bytes = bytes.saturating_add(repeated_bytes(*row, 1).saturating_mul(**length) + element_bytes(*row, 1));
                bytes <= self.bytes_max
            });
            let fitting = fitting.count().max(1);
            lengths.truncate(fitting);
        }

        let most = if lengths.len() == 1 && at_most > self.bytes_max {
            let width = repeated_bytes(at.row, 1) + element_bytes(at.row, 1) / wanted(at.row).max(1);
            (self.bytes_max / width.max(1)).clamp(1, self.rows_max)
        } else {
            self.rows_max
        };

        if lengths.len() == 1 && first > most {
            return Cut { lengths: vec![most], next: Cursor { row: at.row, element: at.element + most } };
        }

        let next = Cursor { row: at.row + lengths.len(), element: 0 };
        Cut { lengths, next }
    }

    /// Fully unnested rows, with the columns of the output.
    fn finish(&self, rows: Rows) -> Result<DeltaBatch> {
        let mut output: Vec<ArrayRef> = Vec::with_capacity(self.schema.fields().len());
        for (index, column) in rows.columns.iter().enumerate() {
            if let Some(column) = column.as_ref().filter(|_| self.structs.contains(&index)) {
                let members = column.as_struct();
                for member in members.columns() {
                    output.push(with_nulls(member, members.nulls())?);
                }
                continue;
            }

            let before = output.len();
            output.extend(self.lists.iter().zip(&rows.elements).filter(|((c, _), _)| *c == index).filter_map(|(_, e)| e.clone()));
            if output.len() == before {
                output.extend(column.clone());
            }
        }

        for (column, field) in output.iter_mut().zip(self.schema.fields()) {
            if column.data_type() != field.data_type() {
                *column = cast(column, field.data_type()).map_err(Diagnostic::internal)?;
            }
        }

        let options = RecordBatchOptions::new().with_row_count(Some(rows.weights.len()));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), output, &options).map_err(Diagnostic::internal)?;
        Ok(DeltaBatch::new(batch, rows.weights))
    }

    /// The number of rows that a list needs.
    fn rows_of(&self, span: Option<(usize, usize)>) -> usize {
        match (span, self.null_handling) {
            (None, NullHandling::Drop) => 0,
            (None, NullHandling::Preserve | NullHandling::PreserveAndExpandEmpty) => 1,
            (Some((_, 0)), NullHandling::PreserveAndExpandEmpty) => 1,
            (Some((_, length)), _) => length,
        }
    }
}

impl Rows {
    fn of(batch: &DeltaBatch, lists: usize) -> Self {
        let columns = batch.rows.columns().iter().cloned().map(Some).collect();
        Self { columns, elements: vec![None; lists], weights: batch.weights.clone() }
    }
}

impl Operator for Unnest {
    fn on_delta(&mut self, port: Port, mut batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        while self.on_part(port, &mut batch, cx, out)? != Progress::Done {}
        Ok(())
    }

    fn on_part(&mut self, _port: Port, rest: &mut DeltaBatch, _cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        if self.deepest == 0 {
            out.emit(PORT_MAIN, self.finish(Rows::of(&rest.take(), 0))?);
            return Ok(Progress::Done);
        }

        let mut emitted = false;
        while !emitted {
            let (rows, depth) = match self.open.pop() {
                Some(mut level) => {
                    let (rows, next) = self.expand(&level.rows, level.at, level.depth)?;
                    let depth = level.depth;
                    level.at = next;
                    if next.row < level.rows.weights.len() {
                        self.open.push(level);
                    }
                    (rows, depth)
                }
                None if rest.num_rows() > 0 => {
                    let at = Cursor { row: 0, element: self.element };
                    let (rows, next) = self.expand(&Rows::of(rest, self.lists.len()), at, self.deepest)?;
                    drop(rest.take_front(next.row));
                    self.element = next.element;
                    (rows, self.deepest)
                }
                None => break,
            };
            if rows.weights.is_empty() {
                continue;
            }

            if depth > 1 {
                self.open.push(Level { depth: depth - 1, rows, at: Cursor { row: 0, element: 0 } });
            } else {
                out.emit(PORT_MAIN, self.finish(rows)?);
                emitted = true;
            }
        }

        Ok(if self.open.is_empty() && rest.num_rows() == 0 { Progress::Done } else { Progress::More })
    }

    fn on_mark(&mut self, _mark: &EpochMark, _cx: &mut OpCx<'_>, _out: &mut Output) -> Result<Progress> {
        Ok(Progress::Done)
    }
}

fn element_type(list: &DataType) -> Option<&DataType> {
    match list {
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) | DataType::Map(item, _) => {
            Some(item.data_type())
        }
        _ => None,
    }
}

/// The lists of a column: all their elements, and where each row's are.
struct Spans<'a> {
    values: ArrayRef,
    offsets: Offsets<'a>,
    nulls: Option<&'a NullBuffer>,
}

enum Offsets<'a> {
    Small(&'a [i32]),
    Large(&'a [i64]),
    /// Lists of one length, and where the first begins.
    Fixed {
        first: usize,
        length: usize,
    },
}

impl<'a> Spans<'a> {
    fn of(lists: &'a ArrayRef) -> Result<Self> {
        let (values, offsets): (ArrayRef, Offsets<'a>) = match lists.data_type() {
            DataType::List(_) => {
                let lists = lists.as_list::<i32>();
                (lists.values().clone(), Offsets::Small(lists.value_offsets()))
            }
            DataType::LargeList(_) => {
                let lists = lists.as_list::<i64>();
                (lists.values().clone(), Offsets::Large(lists.value_offsets()))
            }
            DataType::Map(_, _) => {
                let maps = lists.as_map();
                (Arc::new(maps.entries().clone()), Offsets::Small(maps.value_offsets()))
            }
            DataType::FixedSizeList(_, _) => {
                let lists = lists.as_fixed_size_list();
                let first = if lists.is_empty() { 0 } else { lists.value_offset(0) as usize };
                (lists.values().clone(), Offsets::Fixed { first, length: lists.value_length() as usize })
            }
            other => return Err(not_nested("unnest", other, "an array")),
        };
        Ok(Self { values, offsets, nulls: lists.nulls() })
    }

    /// Start and length; `None` for a NULL list.
    fn span(&self, row: usize) -> Option<(usize, usize)> {
        if self.nulls.is_some_and(|nulls| nulls.is_null(row)) {
            return None;
        }

        // Offsets of a valid array are never negative.
        Some(match self.offsets {
            Offsets::Small(offsets) => (offsets[row] as usize, (offsets[row + 1] - offsets[row]) as usize),
            Offsets::Large(offsets) => (offsets[row] as usize, (offsets[row + 1] - offsets[row]) as usize),
            Offsets::Fixed { first, length } => (first + row * length, length),
        })
    }

    /// Memory of the elements of some rows.
    fn bytes(&self, row: usize, count: usize) -> usize {
        let start = |row: usize| match self.offsets {
            Offsets::Small(offsets) => offsets[row] as usize,
            Offsets::Large(offsets) => offsets[row] as usize,
            Offsets::Fixed { first, length } => first + row * length,
        };
        values_bytes(&self.values, start(row), start(row + count) - start(row))
    }

    /// The elements of a slice, with each list padded with NULL to its row's length.
    fn elements(&self, at: Cursor, lengths: &[usize]) -> Result<ArrayRef> {
        let ranges = lengths.iter().enumerate().map(|(row, length)| {
            let skipped = if row == 0 { at.element } else { 0 };
            let (start, count) = self.span(at.row + row).unwrap_or((0, 0));
            (start + skipped, count.saturating_sub(skipped).min(*length), *length)
        });

        // Usually the elements are already laid out this way.
        let mut whole: Option<(usize, usize)> = None;
        let is_whole = ranges.clone().filter(|(_, _, length)| *length > 0).all(|(start, count, length)| {
            let (first, sum) = *whole.get_or_insert((start, 0));
            whole = Some((first, sum + length));
            count == length && first + sum == start
        });

        if let Some((first, sum)) = whole.filter(|_| is_whole) {
            return Ok(self.values.slice(first, sum));
        }

        let mut indices: Vec<Option<u64>> = Vec::with_capacity(lengths.iter().sum());
        for (start, count, length) in ranges {
            indices.extend((0..length).map(|i| (i < count).then_some((start + i) as u64)));
        }

        take(&self.values, &UInt64Array::from(indices), None).map_err(Diagnostic::internal)
    }
}

/// Applies the enclosing struct's NULLs to a field.
fn with_nulls(member: &ArrayRef, outer: Option<&NullBuffer>) -> Result<ArrayRef> {
    if outer.is_none_or(|nulls| nulls.null_count() == 0) || member.data_type() == &DataType::Null {
        return Ok(member.clone());
    }
    let nulls = NullBuffer::union(member.nulls(), outer);
    let data = member.to_data().into_builder().nulls(nulls).build().map_err(Diagnostic::internal)?;
    Ok(arrow::array::make_array(data))
}

fn not_nested(column: &str, data_type: &DataType, what: &str) -> Diagnostic {
    Diagnostic::new(Code::TypeMismatch, format!("UNNEST: column {column} is {data_type}, not {what}"))
        .hint("UNNEST accepts arrays, rows and maps")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::collections::BTreeMap;

    use arrow::array::{Int64Array, Int64Builder, ListArray, MapBuilder, StringArray, StringBuilder, StructArray};
    use arrow::buffer::OffsetBuffer;
    use arrow::datatypes::Int64Type;
    use datafusion::common::{Column, RecursionUnnestOption};
    use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder};
    use datafusion::prelude::SessionContext;
    use proptest::prelude::*;
    use tiderace_storage::{Shard, ShardOptions};

    use super::*;
    use crate::allocation_watch::largest_of;
    use crate::chain::render_row;
    use crate::ids::{CoreId, Epoch};
    use crate::{RowAccounts, Watermark};

    type List = Option<Vec<Option<i64>>>;

    /// The operator's output for a batch, driven call by call as in the runtime.
    fn run(operator: &mut Unnest, mut batch: DeltaBatch) -> Vec<DeltaBatch> {
        let mut shard = Shard::new(ShardOptions { budget_bytes: 1 << 20 });
        let mut accounts = RowAccounts::default();
        let watermark = Watermark::MIN;
        let rows = &mut accounts;

        let mut cx = OpCx { shard: &mut shard, core: CoreId(0), epoch: Epoch(1), watermark, time_us: 0, may_wait: true, rows };
        let mut given = Vec::new();
        loop {
            let mut out = Output::default();
            let progress = operator.on_part(0, &mut batch, &mut cx, &mut out).unwrap();
            assert!(out.batches.len() <= 1, "a slice a call");
            given.extend(out.batches.into_iter().map(|(_, b)| b));
            if progress == Progress::Done {
                assert!(batch.num_rows() == 0 && operator.open.is_empty() && operator.element == 0, "nothing is left");
                return given;
            }
        }
    }

    fn counted<'a>(batches: impl IntoIterator<Item = (&'a RecordBatch, Weights)>) -> BTreeMap<String, i64> {
        let mut rows = BTreeMap::new();
        for (batch, weights) in batches {
            for i in 0..batch.num_rows() {
                *rows.entry(render_row(batch, i)).or_default() += weights.get(i);
            }
        }
        rows.retain(|_, w| *w != 0);
        rows
    }

    /// DataFusion's result for the same rows, each multiplied by its weight.
    fn oracle(
        rows: &RecordBatch,
        weights: &[i64],
        columns: Vec<Column>,
        options: UnnestOptions,
    ) -> (Unnest, BTreeMap<String, i64>) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let context = SessionContext::new();

        let mut counts = BTreeMap::new();
        let mut operator = None;
        for (row, weight) in weights.iter().enumerate() {
            let frame = context.read_batch(rows.slice(row, 1)).unwrap();
            let plan = LogicalPlanBuilder::from(frame.logical_plan().clone())
                .unnest_columns_with_options(columns.clone(), options.clone())
                .unwrap()
                .build()
                .unwrap();

            let LogicalPlan::Unnest(node) = &plan else { panic!("{plan}") };
            let lists: Vec<_> = node.list_type_columns.iter().map(|(i, list)| (*i, list.depth)).collect();
            let names: Vec<_> = node.schema.fields().iter().map(|f| f.name().clone()).collect();
            operator = Some(Unnest::new(&rows.schema(), &lists, &node.struct_type_columns, &node.options, &names).unwrap());

            let frame = datafusion::dataframe::DataFrame::new(context.state(), plan);
            for batch in runtime.block_on(frame.collect()).unwrap() {
                for (row, w) in counted([(&batch, Weights::Ones(batch.num_rows()))]) {
                    *counts.entry(row).or_default() += w * weight;
                }
            }
        }

        counts.retain(|_, w| *w != 0);
        (operator.unwrap(), counts)
    }

    fn lists(values: &[List]) -> ArrayRef {
        Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(values.iter().cloned()))
    }

    fn list() -> impl Strategy<Value = List> {
        proptest::option::weighted(0.8, proptest::collection::vec(proptest::option::weighted(0.8, 0_i64..5), 0..4))
    }

    fn batch_of(columns: Vec<(&str, ArrayRef)>) -> RecordBatch {
        RecordBatch::try_from_iter_with_nullable(columns.into_iter().map(|(name, column)| (name, column, true))).unwrap()
    }

    /// `limits`: rows and bytes of a slice.
    fn same(rows: &RecordBatch, weights: &[i64], columns: &[&str], options: UnnestOptions, limits: &[(usize, usize)]) {
        let columns: Vec<Column> = columns.iter().map(|c| Column::from_name(*c)).collect();
        let (mut operator, expected) = oracle(rows, weights, columns, options);
        for (rows_max, bytes_max) in limits.iter().copied().chain([(SLICE_ROWS, SLICE_BYTES)]) {
            operator.rows_max = rows_max;
            operator.bytes_max = bytes_max;
            let out = run(&mut operator, DeltaBatch::new(rows.clone(), Weights::from_vec(weights.to_vec())));
            assert!(out.iter().all(|batch| batch.num_rows() <= rows_max), "cut at {rows_max} rows");
            assert_eq!(counted(out.iter().map(|b| (&b.rows, b.weights.clone()))), expected, "{rows_max} rows, {bytes_max} bytes");
        }
    }

    /// Limits that split each batch at different points.
    fn limits() -> impl Strategy<Value = Vec<(usize, usize)>> {
        proptest::collection::vec((1_usize..12, prop_oneof![1_usize..200, Just(usize::MAX)]), 1..4)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn lists_are_unnested_as_datafusion_does(
            rows in proptest::collection::vec((list(), list(), 0_i64..3, prop_oneof![Just(1_i64), Just(-1), Just(3)]), 1..8),
            handling in prop_oneof![Just(NullHandling::Drop), Just(NullHandling::Preserve), Just(NullHandling::PreserveAndExpandEmpty)],
            both in any::<bool>(),
            limits in limits(),
        ) {
            let batch = batch_of(vec![
                ("a", lists(&rows.iter().map(|r| r.0.clone()).collect::<Vec<_>>())),
                ("k", Arc::new(Int64Array::from_iter_values(rows.iter().map(|r| r.2)))),
                ("b", lists(&rows.iter().map(|r| r.1.clone()).collect::<Vec<_>>())),
            ]);
            let weights: Vec<i64> = rows.iter().map(|r| r.3).collect();
            let columns: &[&str] = if both { &["a", "b"] } else { &["b"] };
            same(&batch, &weights, columns, UnnestOptions::new().with_null_handling(handling), &limits);
        }

        #[test]
        fn lists_of_lists_are_unnested_to_two_depths(
            rows in proptest::collection::vec(proptest::option::weighted(0.8, proptest::collection::vec(list(), 0..3)), 1..6),
            limits in limits(),
        ) {
            let inner: Vec<List> = rows.iter().flatten().flatten().cloned().collect();
            let offsets = OffsetBuffer::from_lengths(rows.iter().map(|r| r.as_ref().map_or(0, Vec::len)));
            let nulls = rows.iter().map(Option::is_some).collect::<Vec<_>>().into();
            let values = lists(&inner);
            let outer = ListArray::new(Arc::new(Field::new("item", values.data_type().clone(), true)), offsets, values, Some(nulls));
            let batch = batch_of(vec![("a", Arc::new(outer)), ("k", Arc::new(Int64Array::from_iter_values(0..rows.len() as i64)))]);
            let recursion = |name: &str, depth| RecursionUnnestOption { input_column: Column::from_name("a"), output_column: Column::from_name(name), depth };
            let options = UnnestOptions::new().with_recursions(recursion("deep", 2)).with_recursions(recursion("flat", 1));
            same(&batch, &vec![1; rows.len()], &["a"], options, &limits);
        }
    }

    #[test]
    fn structs_become_their_fields_and_null_structs_null_fields() {
        let fields = vec![Field::new("x", DataType::Int64, true), Field::new("y", DataType::Utf8, true)];
        let columns: Vec<ArrayRef> = vec![Arc::new(Int64Array::from(vec![1, 2])), Arc::new(StringArray::from(vec!["p", "q"]))];
        let structs = StructArray::new(fields.into(), columns, Some(vec![true, false].into()));
        let batch = batch_of(vec![("s", Arc::new(structs)), ("a", lists(&[Some(vec![Some(1), Some(2)]), Some(vec![Some(3)])]))]);

        let names: Vec<String> = ["x", "y", "a"].map(String::from).to_vec();
        let mut operator = Unnest::new(&batch.schema(), &[(1, 1)], &[0], &UnnestOptions::new(), &names).unwrap();
        let out = run(&mut operator, DeltaBatch::append(batch));
        let expected = [r#"{"x":1,"y":"p","a":1}"#, r#"{"x":1,"y":"p","a":2}"#, r#"{"x":null,"y":null,"a":3}"#];
        assert_eq!((0..3).map(|i| render_row(&out[0].rows, i)).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_map_gives_its_entries() {
        let mut builder = MapBuilder::new(None, StringBuilder::new(), Int64Builder::new());
        for (key, value) in [("a", 1), ("b", 2)] {
            builder.keys().append_value(key);
            builder.values().append_value(value);
        }
        builder.append(true).unwrap();

        let batch = batch_of(vec![("m", Arc::new(builder.finish()))]);
        let mut operator = Unnest::new(&batch.schema(), &[(0, 1)], &[], &UnnestOptions::new(), &["m".to_owned()]).unwrap();
        let out = run(&mut operator, DeltaBatch::append(batch));
        assert_eq!(out[0].num_rows(), 2);
        assert!(matches!(out[0].rows.column(0).data_type(), DataType::Struct(_)));
    }

    #[test]
    fn long_lists_beside_wide_columns_come_out_in_slices() {
        let long: List = Some(vec![Some(1); SLICE_ROWS / 4]);
        let batch = batch_of(vec![("a", lists(&vec![long; 10]))]);
        let mut operator = Unnest::new(&batch.schema(), &[(0, 1)], &[], &UnnestOptions::new(), &["a".to_owned()]).unwrap();
        let out = run(&mut operator, DeltaBatch::append(batch));
        assert_eq!(out.iter().map(DeltaBatch::num_rows).collect::<Vec<_>>(), [SLICE_ROWS, SLICE_ROWS, SLICE_ROWS / 2]);

        // A narrow row, one whose text is repeated 100 000 times, and a narrow one.
        let short = || Some(vec![Some(7); 3]);
        let texts = StringArray::from(vec!["a".to_owned(), "x".repeat(100_000), "b".to_owned()]);
        let batch =
            batch_of(vec![("a", lists(&[short(), Some((0..100_000).map(Some).collect()), short()])), ("t", Arc::new(texts))]);
        let names = ["a".to_owned(), "t".to_owned()];
        let mut operator = Unnest::new(&batch.schema(), &[(0, 1)], &[], &UnnestOptions::new(), &names).unwrap();

        let mut shard = Shard::new(ShardOptions { budget_bytes: 1 << 20 });
        let mut accounts = RowAccounts::default();
        let watermark = Watermark::MIN;
        let rows = &mut accounts;

        let mut cx = OpCx { shard: &mut shard, core: CoreId(0), epoch: Epoch(1), watermark, time_us: 0, may_wait: true, rows };
        let mut rest = DeltaBatch::append(batch);
        let mut seen = 0;
        for _ in 0..50 {
            let mut out = Output::default();
            let (largest, progress) = largest_of(|| operator.on_part(0, &mut rest, &mut cx, &mut out).unwrap());
            assert_eq!(progress, Progress::More);
            assert!(largest <= 2 * SLICE_BYTES, "{largest} bytes were asked for at once");
            for (_, batch) in out.batches {
                seen += batch.num_rows();
                let last = batch.rows.column(0).as_primitive::<Int64Type>().value(batch.num_rows() - 1);
                assert_eq!(last, if seen == 3 { 7 } else { seen as i64 - 4 }, "in their order");
            }
        }

        assert!(seen > 50 * 15, "{seen} rows in 50 slices");
    }

    #[test]
    fn what_is_no_list_is_refused() {
        let batch = batch_of(vec![("k", Arc::new(Int64Array::from(vec![1])))]);
        let refused = Unnest::new(&batch.schema(), &[(0, 1)], &[], &UnnestOptions::new(), &["k".to_owned()]).unwrap_err();
        assert_eq!(refused.code, Code::TypeMismatch);
    }
}
