//! Computes an operand row by row. Its state is a byte string, empty at first, so partial matches can be copied and compared.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, Field, Int64Type, Schema};
use tiderace_storage::{Shard, ShardOptions};

use super::rows::Row;
use super::{Function, Operand};
use crate::aggregate::arithmetic::numeric::I192;
use crate::aggregate::exact::Exact;
use crate::aggregate::{AggregateCall, AggregateFunction};
use crate::batch::DeltaBatch;
use crate::chain::ChainCx;
use crate::connect::Rejected;
use crate::error::Result;
use crate::ids::{CoreId, NodeId};
use crate::key::Keys;
use crate::key::ordinal::float_ordinal;
use crate::rank::slots::{Slots, push_part};
use crate::rank::{batch_of, take_bytes, take_i64};
use crate::state::{NULL_VALUE, Number, RowFormat, Rows, Tables};
use crate::{RowAccounts, Watermark};

const COUNT_BYTES: usize = size_of::<i64>();
const SUM_BYTES: usize = 24;

/// Results that failed, each with the reason, or with `None` if it is out of range.
type Failures = Vec<(usize, Option<Rejected>)>;

/// What follows the count of rows in a state.
enum Method {
    /// The value, once the count has passed the offset.
    First(i64),
    /// The values of the last rows, as far back as the offset.
    Last(i64),
    Count,
    /// The exact sum.
    Sum {
        is_average: bool,
    },
    /// The value that compares so with all others.
    Extreme(Ordering),
    /// The arguments of all rows. The call is over these, followed by their position.
    Collect(AggregateCall),
}

impl Operand {
    /// Whether a [`Predicate`](super::Predicate) can read it. A sum is left out, as it can fail.
    #[must_use]
    pub fn has_ordinal(&self) -> bool {
        let is_stored = match &self.function {
            Function::First { .. } | Function::Last { .. } => true,
            Function::Deferred { .. } => false,
            Function::Aggregate(call) => {
                matches!(method_of(call, &Schema::new([self.output.clone()])), Method::Count | Method::Extreme(_))
            }
        };
        is_stored && Number::supports(self.output.data_type())
    }
}

/// Updates the states of an operand, and gathers their results into a column.
pub(super) struct Accumulator {
    pub operand: Operand,
    method: Method,
    columns: Vec<usize>,
    input: RowFormat,
    arguments: RowFormat,
    output: RowFormat,
    /// Results, or the arguments of [`Method::Collect`].
    gathered: Rows,
    /// The result that each row of arguments belongs to.
    owners: Vec<usize>,
    results: usize,
    failures: Failures,
    value: Vec<u8>,
}

impl Accumulator {
    pub(super) fn new(operand: &Operand, input: &RowFormat) -> Result<Self> {
        let columns = operand.function.columns();
        let arguments = RowFormat::of_columns(input.schema(), &columns)?;
        let method = match &operand.function {
            Function::First { offset, .. } => Method::First(*offset as i64),
            Function::Last { offset, .. } => Method::Last(*offset as i64),
            Function::Aggregate(call) => method_of(call, arguments.schema()),
            Function::Deferred { call, .. } => collected(call),
        };

        Ok(Self {
            operand: operand.clone(),
            method,
            columns,
            input: input.clone(),
            arguments,
            output: RowFormat::new(&Arc::new(Schema::new([operand.output.clone()])))?,
            gathered: Rows::default(),
            owners: Vec::new(),
            results: 0,
            failures: Vec::new(),
            value: Vec::new(),
        })
    }

    fn argument_type(&self) -> &DataType {
        self.arguments.schema().field(0).data_type()
    }

    /// Of the first of these encoded arguments.
    fn ordinal(&self, values: &[u8]) -> Option<i128> {
        Some(match Number::read(self.argument_type(), values)? {
            Number::Whole(value) => value,
            Number::Float(value) => float_ordinal(value).into(),
        })
    }

    /// The result of a state, for an operand that [has an ordinal](Operand::has_ordinal).
    pub(super) fn result_ordinal(&self, mut state: &[u8]) -> Result<Option<i128>> {
        let count = if state.is_empty() { 0 } else { take_i64(&mut state)? };
        Ok(match self.method {
            Method::First(offset) | Method::Last(offset) if count > offset => self.ordinal(state),
            Method::Extreme(_) if count > 0 => self.ordinal(state),
            Method::Count => Some(count.into()),
            _ => None,
        })
    }

    /// Adds a row to a state.
    pub(super) fn update(&self, state: &mut Vec<u8>, row: Row<'_>) -> Result<()> {
        let value = self.columns.first().map_or(Ok(&[][..]), |column| row.value(&self.input, *column))?;
        state.resize(state.len().max(COUNT_BYTES), 0);

        let mut rest = &state[..];
        let mut count = take_i64(&mut rest)? + 1;
        match self.method {
            Method::First(offset) if count > offset + 1 => return Ok(()),
            Method::First(offset) => state.extend_from_slice(if count > offset { value } else { &[] }),
            Method::Last(offset) => {
                if count > offset + 1 {
                    let oldest = self.arguments.take_value(0, &mut rest)?.len();
                    state.drain(COUNT_BYTES..COUNT_BYTES + oldest);
                    count -= 1;
                }
                state.extend_from_slice(value);
            }
            Method::Count => count -= i64::from(value == NULL_VALUE),
            Method::Sum { .. } => match Number::read(self.argument_type(), value) {
                None => return Ok(()),
                Some(Number::Whole(value)) => {
                    state.resize(COUNT_BYTES + SUM_BYTES, 0);
                    I192::read(&state[COUNT_BYTES..]).add(value.into()).write(&mut state[COUNT_BYTES..]);
                }
                Some(Number::Float(value)) => {
                    let mut sum = Exact::<false>::decode(rest);
                    sum.add_double(value, 1);
                    state.truncate(COUNT_BYTES);
                    sum.encode(state);
                }
            },
            Method::Extreme(wanted) => {
                if self.ordinal(value).is_none_or(|new| self.ordinal(rest).is_some_and(|old| new.cmp(&old) != wanted)) {
                    return Ok(());
                }
                state.truncate(COUNT_BYTES);
                state.extend_from_slice(value);
                count = 1;
            }
            Method::Collect(_) => {
                for column in &self.columns {
                    state.extend_from_slice(row.value(&self.input, *column)?);
                }
            }
        }

        // Counts stop where they no longer matter, so that more states are equal.
        if matches!(self.method, Method::Sum { is_average: false }) {
            count = 1;
        }
        state[..COUNT_BYTES].copy_from_slice(&count.to_le_bytes());
        Ok(())
    }

    /// Adds the result of `FIRST` or `LAST` to the column, given the row that it selects.
    pub(super) fn push_row(&mut self, row: Option<Row<'_>>) -> Result<()> {
        self.gathered.push(row.map_or(Ok(NULL_VALUE), |row| row.value(&self.input, self.columns[0]))?);
        self.results += 1;
        Ok(())
    }

    /// Adds the result of a state to the column.
    pub(super) fn push(&mut self, mut state: &[u8]) -> Result<()> {
        let count = if state.is_empty() { 0 } else { take_i64(&mut state)? };
        match self.method {
            Method::First(offset) | Method::Last(offset) if count > offset => {
                self.gathered.push(self.arguments.take_value(0, &mut state)?);
            }
            Method::Extreme(_) if count > 0 => self.gathered.push(state),
            Method::Count => self.push_number(Some(Number::Whole(count.into()))),
            Method::Sum { is_average } if count > 0 && self.argument_type().is_floating() => {
                self.push_number(Some(Number::Float(Exact::<false>::decode(state).over(if is_average { count } else { 1 }))));
            }
            Method::Sum { is_average } if count > 0 => {
                let scale = |kind: &DataType| if let DataType::Decimal128(_, scale) = kind { *scale } else { 0 };
                let digits = (scale(self.operand.output.data_type()) - scale(self.argument_type())) as u32;
                let sum = I192::read(&take_bytes::<SUM_BYTES>(&mut state)?);
                self.push_number(if is_average { sum.average(count, digits) } else { sum.to_i128() }.map(Number::Whole));
            }
            Method::First(_) | Method::Last(_) | Method::Extreme(_) | Method::Sum { .. } => self.gathered.push(NULL_VALUE),
            Method::Collect(_) => {
                for _ in 0..count {
                    let row = state;
                    for at in 0..self.columns.len() {
                        self.arguments.take_value(at, &mut state)?;
                    }
                    self.gathered.push(&row[..row.len() - state.len()]);
                    self.owners.push(self.results);
                }
            }
        }

        self.results += 1;
        Ok(())
    }

    fn push_number(&mut self, number: Option<Number>) {
        self.value.clear();
        if number.and_then(|number| number.write(self.operand.output.data_type(), &mut self.value)).is_none() {
            self.failures.push((self.results, None));
            self.value.extend_from_slice(NULL_VALUE);
        }
        self.gathered.push(&self.value);
    }

    pub(super) fn gathered_bytes(&self) -> usize {
        self.gathered.byte_len()
    }

    /// Takes the column, and the rows in which it has no result.
    pub(super) fn finish(&mut self, accounts: &mut RowAccounts) -> Result<(ArrayRef, Failures)> {
        let column = match &self.method {
            Method::Collect(call) => self.aggregate(call, accounts)?,
            _ => (self.output.decode_columns(self.gathered.iter())?.remove(0), std::mem::take(&mut self.failures)),
        };
        self.gathered.clear();
        self.owners.clear();
        self.results = 0;
        Ok(column)
    }

    /// Runs the aggregate of `GROUP BY` over the gathered arguments, in a temporary shard.
    fn aggregate(&self, call: &AggregateCall, accounts: &mut RowAccounts) -> Result<(ArrayRef, Failures)> {
        let mut fields = self.arguments.schema().fields().to_vec();
        let mut columns = self.arguments.decode_columns(self.gathered.iter())?;
        fields.push(Arc::new(Field::new("position", DataType::Int64, false)));
        columns.push(Arc::new(Int64Array::from_iter_values(0..self.owners.len() as i64)));

        let rows = DeltaBatch::append(batch_of(&Arc::new(Schema::new(fields)), columns, self.owners.len())?);
        let owners = |part: &DeltaBatch| {
            let positions = part.rows.column(part.rows.num_columns() - 1).as_primitive::<Int64Type>();
            Vec::from_iter(positions.values().iter().map(|at| self.owners[*at as usize]))
        };

        let mut failures = Failures::new();
        let (schema, parts) = match &self.operand.function {
            Function::Deferred { arguments, .. } => {
                // They don't read the clock.
                let cx = &mut ChainCx { time_us: 0, watermark: Watermark::MIN, rows: accounts };
                let parts = arguments.apply_or(rows, cx, &mut |row, bad, _| {
                    failures.push((owners(row)[0], Some(bad)));
                    Ok(())
                })?;
                (arguments.output().clone(), parts)
            }
            _ => (rows.rows.schema(), vec![rows]),
        };

        let shard = &mut Shard::new(ShardOptions { budget_bytes: usize::MAX });
        let tables = &mut Tables::of(NodeId(0));
        let mut slots = Slots::new(std::slice::from_ref(call), &schema, true, tables, "matches", CoreId(0))?;
        let mut keys = Keys::default();
        for result in 0..self.results as i64 {
            push_part(&mut keys, 0, &[], result);
        }

        let records = slots.records(shard, &keys);
        for part in &parts {
            slots.add(shard, &Vec::from_iter(owners(part).into_iter().map(|owner| records[owner])), part)?;
        }

        let mut results = slots.evaluate(shard, &records)?;
        failures.extend(results.failures.iter().map(|failure| (failure.row, None)));
        Ok((results.columns.remove(0), failures))
    }
}

fn method_of(call: &AggregateCall, arguments: &Schema) -> Method {
    use AggregateFunction as F;

    let is_plain = !call.distinct && call.filter.is_none();
    let is_of_numbers = is_plain && arguments.fields().iter().all(|field| Number::supports(field.data_type()));
    match call.function {
        F::Count if is_plain => Method::Count,
        F::Sum | F::Avg if is_of_numbers => Method::Sum { is_average: call.function == F::Avg },
        F::Min if is_of_numbers => Method::Extreme(Ordering::Less),
        F::Max if is_of_numbers => Method::Extreme(Ordering::Greater),
        _ => collected(call),
    }
}

fn collected(call: &AggregateCall) -> Method {
    use AggregateFunction as F;

    let mut call = call.clone();
    let mut width = 0;
    for column in call.args.iter_mut().chain(&mut call.filter).chain(call.order_by.iter_mut().map(|(at, _)| at)) {
        *column = width;
        width += 1;
    }

    let is_ordered = matches!(call.function, F::ArrayAgg | F::StringAgg | F::FirstValue | F::LastValue);
    if is_ordered && !call.distinct && call.statistic().is_none() {
        call.order_by.push((width, SortOptions::default()));
    }

    Method::Collect(call)
}
