//! Computes the column by which `first_value` and `last_value` order a group's rows.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{Result as DfResult, ScalarValue};
use datafusion::logical_expr::{
    ColumnarValue, Expr, LogicalPlan, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility, lit,
};

use crate::bind::context::{Leaf, LeafKind};
use crate::error::{Code, Result};
use crate::expr::plans::peel;
use crate::expr::{column_at, compare_by, plain_column};
use crate::functions::builtin;
use crate::optimize::row_order::{ORDER_TYPE, RowOrder};
use crate::runtime::graph::Route;
use crate::stream::builder::Builder;
use crate::stream::emission::Emission;
use crate::stream::plan::StreamNode;
use crate::stream::properties::{ChangeKind, Stream, TimeRole};
use crate::stream::rank::narrowed;

pub(crate) fn plan(builder: &mut Builder<'_>, node: &RowOrder, emission: &Emission) -> Result<Stream> {
    let input = builder.build(&node.input, emission)?;
    let indexes = |exprs: &[Expr]| -> Vec<usize> {
        exprs.iter().filter_map(|expr| input.schema.maybe_index_of_column(plain_column(expr)?)).collect()
    };
    let times = indexes(&node.times);
    let keys = indexes(&node.keys);
    let is_window = |role| matches!(role, TimeRole::WindowEnd(_) | TimeRole::WindowTime(_) | TimeRole::WindowStart(_));
    let time = times.iter().find(|at| input.roles[**at] == TimeRole::Event);
    let time = time.or_else(|| times.iter().find(|at| is_window(input.roles[**at]))).copied();

    // A retraction must have the position of its insert, and an exchange interleaves rows differently on each run.
    let is_local = |node: &StreamNode| node.inputs.iter().all(|edge| edge.route == Route::Local);
    let has_arrival = input.kind == ChangeKind::Append && builder.plan.upstream(input.node, |_| true).all(is_local);
    let order = match time.map(|at| column_at(&input.schema, at)) {
        time if has_arrival => by_arrival(time).map_err(|e| builder.refuse(&e))?,
        Some(time) => call(vec![time], Volatility::Immutable),
        None if has_primary_key(builder, node)
            || input.unique_keys.iter().any(|unique| unique.iter().all(|at| keys.contains(at))) =>
        {
            lit(ScalarValue::Decimal128(Some(0), 38, 0))
        }
        None => {
            let why =
                if input.kind == ChangeKind::Append { "come from a join or a grouping" } else { "can be updated or deleted" };
            return Err(builder.unsupported(
                Code::NoRowOrder,
                &format!("first_value and last_value need ORDER BY here: the rows {why}, and have no event time"),
                "name the order, as in last_value(x ORDER BY updated_at); if any value of the group will do, use max(x)",
            ));
        }
    };

    let shown = time.map_or_else(|| "arrival".to_owned(), |at| input.shown[at].clone());
    let mut stream = narrowed(builder, input, vec![order], &node.schema)?;
    stream.shown.pop();
    stream.shown.push(shown);
    Ok(stream)
}

/// Whether the node reads a table whose primary key is the same throughout a group.
fn has_primary_key(builder: &Builder<'_>, node: &RowOrder) -> bool {
    let LogicalPlan::TableScan(scan) = peel(&node.input, true).1 else { return false };
    let leaf = scan.source.downcast_ref::<Leaf>().filter(|leaf| leaf.kind == LeafKind::Table);
    leaf.and_then(|leaf| builder.tables.planned.get(&leaf.name)).is_some_and(|table| {
        let is_fixed =
            |at: &usize| node.keys.iter().filter_map(plain_column).any(|key| key.name == *table.schema.field(*at).name());
        !table.def.primary_key.is_empty() && table.def.primary_key.iter().all(is_fixed)
    })
}

/// The position of a row of an append-only stream: by `time`, or else by the job's clock, and then by arrival.
pub(crate) fn by_arrival(time: Option<Expr>) -> DfResult<Expr> {
    let now = builtin("proctime")?.call(Vec::new());
    Ok(call(vec![time.unwrap_or_else(|| now.clone()), now], Volatility::Volatile))
}

fn call(args: Vec<Expr>, volatility: Volatility) -> Expr {
    ScalarUDF::from(Position { signature: Signature::any(args.len(), volatility), next: AtomicI64::new(0) }).call(args)
}

/// `row_order(time)` or `row_order(time, now)`: the time in the high bits. With `now`, the low 63 bits number the rows.
#[derive(Debug)]
struct Position {
    signature: Signature,
    /// The number of the next row. It is at least the job's clock in ns, so it also grows across a restart, without state.
    next: AtomicI64,
}

compare_by!(Position, signature);

impl ScalarUDFImpl for Position {
    fn name(&self) -> &str {
        "row_order"
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _types: &[DataType]) -> DfResult<DataType> {
        Ok(ORDER_TYPE)
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> DfResult<ColumnarValue> {
        let rows = args.number_rows;
        let micros = |value: &ColumnarValue| -> DfResult<ArrayRef> { Ok(cast(&value.to_array(rows)?, &DataType::Int64)?) };
        let mut first = 0;
        let mut step = 0;
        if let Some(now) = args.args.get(1) {
            let now_us = micros(now)?.as_primitive::<Int64Type>().values().first().copied().unwrap_or(0);
            self.next.fetch_max(now_us.saturating_mul(1000), Ordering::Relaxed);
            first = i128::from(self.next.fetch_add(rows as i64, Ordering::Relaxed));
            step = 1;
        }

        let times = micros(&args.args[0])?;
        let times = times.as_primitive::<Int64Type>();
        let positions = (0i128..).zip(times.values()).map(|(row, time)| (i128::from(*time) << 63) + first + row * step);
        let positions = Decimal128Array::new(positions.collect(), times.nulls().cloned());
        Ok(ColumnarValue::Array(Arc::new(positions.with_data_type(ORDER_TYPE))))
    }
}
