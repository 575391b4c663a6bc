//! The values that depend on PostgreSQL's types, where a job has others.

use std::cell::LazyCell;

use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, Projection, Union, cast, lit};

use crate::expr::kept_names::keep_names;
use crate::expr::lineage::{Inputs, Property, of_columns};
use crate::expr::number_types::averaged;
use crate::functions::{builtin, exact_decimal};
use crate::parse::types::timestamp_ltz;
use crate::tree::{PlanWalk, Walk};

/// The DECIMAL that holds every integer.
const ANY_INTEGER: DataType = DataType::Decimal128(20, 0);
/// Functions whose result has the type of their first argument.
const OF_FIRST: &[&str] = &["abs", "any_value", "first_value", "lag", "last_value", "lead", "max", "min", "nth_value", "nullif"];
/// Functions whose result has the common type of their arguments.
const OF_ALL: &[&str] = &["coalesce", "greatest", "least", "mod"];

/// The type that PostgreSQL gives a value which is an integer here. Results keep their integer type, as drivers expect it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Integer {
    Int,
    BigInt,
    /// Its quotients have a fraction.
    Numeric,
}

impl Integer {
    fn of_type(kind: &DataType) -> Self {
        match kind {
            DataType::UInt32 | DataType::Int64 | DataType::UInt64 => Self::BigInt,
            _ => Self::Int,
        }
    }

    fn of_call(name: &str, arguments: &[Expr], inputs: &Inputs<Self>) -> Option<Self> {
        let mut of_arguments = arguments.iter().map(|argument| Self::of_expr(argument, inputs));
        match name {
            "date_part" | "ceil" | "floor" | "round" | "trunc" | "sign" => Some(Self::Numeric),
            "sum" => of_arguments.next().map(|summed| if summed == Self::Int { Self::BigInt } else { Self::Numeric }),
            _ if OF_FIRST.contains(&name) => of_arguments.next(),
            _ if OF_ALL.contains(&name) => of_arguments.max(),
            _ => None,
        }
    }
}

impl Property for Integer {
    fn of_field(field: &Field) -> Self {
        Self::of_type(field.data_type())
    }

    fn of_expr(expr: &Expr, inputs: &Inputs<Self>) -> Self {
        let of = |operand: &Expr| Self::of_expr(operand, inputs);
        let known = match expr {
            Expr::Literal(ScalarValue::Int64(Some(value)), _) if i32::try_from(*value).is_ok() => Some(Self::Int),
            Expr::Column(column) => inputs.column(column),
            Expr::Alias(alias) => Some(of(&alias.expr)),
            Expr::Negative(operand) => Some(of(operand)),
            Expr::BinaryExpr(binary) => Some(of(&binary.left).max(of(&binary.right))),
            Expr::Case(case) => case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr).map(|it| of(it)).max(),
            Expr::ScalarSubquery(subquery) => of_columns(&subquery.subquery).first().copied(),
            Expr::ScalarFunction(call) => Self::of_call(call.name(), &call.args, inputs),
            Expr::AggregateFunction(call) => Self::of_call(call.func.name(), &call.params.args, inputs),
            Expr::WindowFunction(call) => Self::of_call(call.fun.name(), &call.params.args, inputs),
            _ => None,
        };
        known.unwrap_or_else(|| expr.get_type(&inputs.schema).map_or(Self::Int, |kind| Self::of_type(&kind)))
    }
}

/// Corrects a plan whose types are not coerced yet.
pub(super) fn apply(plan: LogicalPlan) -> Result<LogicalPlan> {
    let mut has_changed = false;
    let done = plan.transform_up_nested(|node| {
        if let LogicalPlan::Union(union) = &node
            && let Some(typed) = with_typed_literals(union)?
        {
            has_changed = true;
            return Ok(Transformed::yes(LogicalPlan::Union(typed)));
        }

        let schema = merge_schema(&node.inputs());
        let names = NamePreserver::new(&node);
        let written = node.clone();
        let inputs = LazyCell::new(|| Inputs::of(&written.inputs()));
        let is_numeric = |operand: &Expr| Integer::of_expr(operand, &inputs) == Integer::Numeric;

        let mut change = |expr: Expr| expr.transform_up(|part| correct(part, &schema, &is_numeric));
        let done = node.map_exprs(|expr| keep_names(&names, expr, &mut change))?;
        has_changed |= done.transformed;
        if has_changed { done.map_data(LogicalPlan::recompute_schema) } else { Ok(done) }
    });
    Ok(done?.data)
}

fn correct(mut expr: Expr, schema: &DFSchema, is_numeric: &dyn Fn(&Expr) -> bool) -> Result<Transformed<Expr>> {
    let type_of = |operand: &Expr| operand.get_type(schema).unwrap_or(DataType::Null);
    let is_changed = match &mut expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Divide, right })
            if type_of(right).is_integer() && type_of(left).is_integer() && (is_numeric(left) || is_numeric(right)) =>
        {
            convert(left, ANY_INTEGER)
        }
        Expr::Case(case) => {
            let results = case.when_then_expr.iter_mut().map(|(_, then)| then).chain(&mut case.else_expr);
            type_literals(results.map(AsMut::as_mut).collect(), schema)
        }
        Expr::ScalarFunction(ScalarFunction { func, args }) => match (func.name(), args.as_mut_slice()) {
            ("to_timestamp", [_, _]) => {
                *func = builtin("to_timestamp_ltz")?.into();
                true
            }
            ("date_trunc", [_, day, ..]) if type_of(day) == DataType::Date32 => convert(day, timestamp_ltz()),
            (name, values) if OF_ALL.contains(&name) => type_literals(values.iter_mut().collect(), schema),
            _ => false,
        },
        Expr::AggregateFunction(call) if call.func.name() == "avg" => leave_room_for_fraction(&mut call.params.args, schema),
        Expr::WindowFunction(call) if call.fun.name() == "avg" => leave_room_for_fraction(&mut call.params.args, schema),
        _ => false,
    };

    Ok(Transformed::new_transformed(expr, is_changed))
}

/// Returns true.
fn convert(value: &mut Expr, to: DataType) -> bool {
    *value = cast(std::mem::take(value), to);
    true
}

/// A view's column of 38 digits is usually a sum. A cast asks for all of them.
fn leave_room_for_fraction(arguments: &mut [Expr], schema: &DFSchema) -> bool {
    let [value] = arguments else { return false };
    let narrower = value.get_type(schema).ok().and_then(|kind| averaged(&kind));
    narrower.filter(|_| !matches!(value, Expr::Cast(_))).is_some_and(|to| convert(value, to))
}

/// Gives the string literals among alternative values the type of the others. They stay texts if one has no such value.
fn type_literals(values: Vec<&mut Expr>, schema: &DFSchema) -> bool {
    let text_of = |value: &Expr| Some(value.as_literal()?.try_as_str()??.to_owned());
    let (texts, others): (Vec<_>, Vec<_>) = values.into_iter().partition(|value| text_of(value).is_some());
    if texts.is_empty() {
        return false;
    }
    let kinds: Vec<DataType> = others.iter().filter_map(|other| other.get_type(schema).ok()).filter(|it| !it.is_null()).collect();
    let Some(kind) = kinds.first().filter(|_| !kinds.iter().any(DataType::is_string)) else { return false };
    let Some(typed) = texts.iter().map(|text| literal_of(&text_of(text)?, kind)).collect::<Option<Vec<_>>>() else {
        return false;
    };

    for (text, typed) in texts.into_iter().zip(typed) {
        *text = typed;
    }
    true
}

/// `None` if no column of the union mixes string literals with other types.
fn with_typed_literals(union: &Union) -> Result<Option<Union>> {
    let mut inputs = union.inputs.clone();
    let mut is_changed = false;
    for column in 0..union.schema.fields().len() {
        let written = inputs.iter().map(|input| literal_or_null(input, column)).collect::<Result<Vec<_>>>()?;
        let mut typed = written.clone();
        is_changed |= type_literals(typed.iter_mut().collect(), &DFSchema::empty());

        for ((input, written), typed) in inputs.iter_mut().zip(written).zip(typed) {
            if let LogicalPlan::Projection(projection) = input.as_ref()
                && typed != written
            {
                let (table, field) = projection.schema.qualified_field(column);
                let mut values = projection.expr.clone();
                values[column] = typed.alias_qualified(table.cloned(), field.name());
                *input = LogicalPlan::Projection(Projection::try_new(values, projection.input.clone())?).into();
            }
        }
    }

    is_changed.then(|| Union::try_new_with_loose_types(inputs)).transpose()
}

/// The literal that `plan` selects as its `column`, or else a NULL of that column's type.
fn literal_or_null(plan: &LogicalPlan, column: usize) -> Result<Expr> {
    if let LogicalPlan::Projection(projection) = plan
        && let literal @ Expr::Literal(..) = projection.expr[column].clone().unalias()
    {
        return Ok(literal);
    }
    ScalarValue::try_from(plan.schema().field(column).data_type()).map(lit)
}

fn literal_of(text: &str, kind: &DataType) -> Option<Expr> {
    match kind {
        _ if kind.is_integer() => text.trim().parse::<i64>().ok().map(lit),
        DataType::Decimal128(..) => {
            let (digits, precision, scale) = exact_decimal(text)?;
            Some(lit(ScalarValue::Decimal128(Some(digits), precision, scale)))
        }
        _ if kind.is_floating() || kind.is_temporal() || *kind == DataType::Boolean => {
            ScalarValue::from(text).cast_to(kind).is_ok().then(|| cast(lit(text), kind.clone()))
        }
        _ => None,
    }
}
