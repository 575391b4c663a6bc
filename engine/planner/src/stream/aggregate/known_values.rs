//! Evaluates a chain, while planning, for a row of which only some values are known.

use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions, new_null_array};
use arrow::datatypes::{Field, Schema};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::expressions::{BinaryExpr, CaseExpr, Literal};
use datafusion::physical_expr::split_conjunction;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_plan::PhysicalExpr;

use crate::compile::true_if_error::TrueIfError;
use crate::operators::chain::{FusedChain, Step, time_fields};

/// `None` is an unknown value. So are those beyond the end.
pub(super) type Row = Vec<Option<ScalarValue>>;

/// An expression fails because of the known values.
pub(super) struct Fails;

type Value = Result<Option<ScalarValue>, Fails>;

const TRUE: ScalarValue = ScalarValue::Boolean(Some(true));

/// The chain's result for a row of `input`, or `None` if it certainly drops the row.
pub(super) fn through_chain(chain: &FusedChain, input: &Schema, mut row: Row) -> Result<Option<Row>, Fails> {
    let clock = time_fields().into_iter().filter(|_| chain.uses_time()).map(Arc::new);
    let mut current = Arc::new(Schema::new(input.fields().iter().cloned().chain(clock).collect::<Vec<_>>()));
    for step in chain.steps() {
        row.resize(current.fields().len(), None);
        let Some(known) = Known::new(&current, &row) else { return Ok(Some(Row::new())) };
        (row, current) = match step {
            Step::Filter { predicate, keep, schema } => {
                let values: Vec<Value> = split_conjunction(predicate).into_iter().map(|part| known.value(part)).collect();
                if values.iter().any(|value| matches!(value, Ok(Some(value)) if *value != TRUE)) {
                    return Ok(None);
                }
                for value in values {
                    value?;
                }
                (keep.iter().map(|at| row[*at].clone()).collect(), schema.clone())
            }
            Step::Project { exprs, schema } => {
                (exprs.iter().map(|expr| known.value(expr)).collect::<Result<_, _>>()?, schema.clone())
            }
        };
    }

    Ok(Some(row))
}

/// A row as a batch, with NULL for each unknown value.
struct Known {
    batch: RecordBatch,
    is_known: Vec<bool>,
}

impl Known {
    fn new(schema: &Schema, row: &Row) -> Option<Self> {
        let fields: Vec<Field> = schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
        let columns = row.iter().zip(&fields).map(|(value, field)| match value {
            Some(value) => value.to_array().ok(),
            None => Some(new_null_array(field.data_type(), 1)),
        });
        let columns = columns.collect::<Option<_>>()?;
        let options = RecordBatchOptions::new().with_row_count(Some(1));
        let batch = RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options).ok()?;
        Some(Self { batch, is_known: row.iter().map(Option::is_some).collect() })
    }

    /// Whether `expr` reads a known value, and whether it reads an unknown one.
    fn reads(&self, expr: &Arc<dyn PhysicalExpr>) -> (bool, bool) {
        let columns = collect_columns(expr);
        let reads = |is_known: bool| columns.iter().any(|column| self.is_known.get(column.index()) == Some(&is_known));
        (reads(true), reads(false))
    }

    fn evaluate(&self, expr: &Arc<dyn PhysicalExpr>) -> Option<ScalarValue> {
        ScalarValue::try_from_array(&expr.evaluate(&self.batch).ok()?.into_array(1).ok()?, 0).ok()
    }

    fn value(&self, expr: &Arc<dyn PhysicalExpr>) -> Value {
        match self.reads(expr) {
            (false, false) => return Ok(self.evaluate(expr)),
            (false, true) => return Ok(None),
            (true, false) => return self.evaluate(expr).map(Some).ok_or(Fails),
            (true, true) => {}
        }

        if let Some(case) = expr.downcast_ref::<CaseExpr>() {
            return self.case(case);
        }

        match expr.downcast_ref::<BinaryExpr>() {
            Some(binary) if matches!(binary.op(), Operator::And | Operator::Or) => {
                let decisive = Some(ScalarValue::Boolean(Some(*binary.op() == Operator::Or)));
                let is_decided = self.value(binary.left())? == decisive || self.value(binary.right())? == decisive;
                Ok(decisive.filter(|_| is_decided))
            }
            _ if expr.downcast_ref::<TrueIfError>().is_some() => Ok(None),
            binary => self.call(expr, binary.is_some_and(|binary| *binary.op() == Operator::Multiply)),
        }
    }

    fn case(&self, case: &CaseExpr) -> Value {
        let operand = case.expr().map_or(Ok(Some(TRUE)), |operand| self.value(operand))?;
        let mut is_reached = true;
        for (when, then) in case.when_then_expr() {
            match operand.as_ref().zip(self.value(when)?) {
                Some((operand, value)) if value.is_null() || *operand != value => {}
                Some(_) => return Ok(self.value(then)?.filter(|_| is_reached)),
                // A condition on the known values may be what guards the branches.
                None if self.reads(when).0 => return Ok(None),
                None => {
                    self.value(then)?;
                    is_reached = false;
                }
            }
        }

        Ok(case.else_expr().map_or(Ok(None), |otherwise| self.value(otherwise))?.filter(|_| is_reached))
    }

    /// A call with known and unknown arguments. It fails because of the known ones if it fails with 1 for each unknown one, but
    /// not with 1 for all.
    fn call(&self, expr: &Arc<dyn PhysicalExpr>, is_product: bool) -> Value {
        let args = expr.children();
        let values = args.iter().map(|arg| self.value(arg)).collect::<Result<Row, _>>()?;
        let result = |keeps_known: bool| {
            let literals = args.iter().zip(&values).map(|(arg, value)| {
                let value = value.clone().filter(|_| keeps_known || !self.reads(arg).0);
                let value = value.or_else(|| ScalarValue::new_one(&arg.data_type(self.batch.schema_ref()).ok()?).ok())?;
                Some(Arc::new(Literal::new(value)) as Arc<dyn PhysicalExpr>)
            });
            self.evaluate(&expr.clone().with_new_children(literals.collect::<Option<_>>()?).ok()?)
        };

        match result(true) {
            None if result(false).is_some() => Err(Fails),
            value if values.iter().all(Option::is_some) => Ok(value),
            value => {
                Ok(value.filter(|value| is_product && ScalarValue::new_zero(&value.data_type()).is_ok_and(|zero| zero == *value)))
            }
        }
    }
}
