//! Type coercion, expression by expression: PostgreSQL's rules for numbers, DataFusion's for other types.
//!
//! It replaces DataFusion's coercion in the analyzer, for jobs and for queries over views. So later rules see numbers of one
//! type, casts that round, and functions that match PostgreSQL. Types are inferred bottom-up and passed along, so a long sum or
//! OR takes linear time.

use std::sync::Arc;

use arrow::compute::can_cast_types;
use arrow::datatypes::{DataType, Field};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNodeRewriter};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::type_coercion::binary::{BinaryTypeCoercer, type_union_resolution};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    BinaryExpr, Case, Cast, Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder, Operator, TryCast, Union, Values, binary_expr,
    lit,
};
use datafusion::optimizer::analyzer::type_coercion::{TypeCoercion, TypeCoercionRewriter};
use datafusion::optimizer::{Analyzer, AnalyzerRule};

use super::long_numbers::IsLong;
use super::text_literals;
use crate::expr::column_at;
use crate::expr::kept_names::keep_names;
use crate::expr::lineage::{Inputs, Property};
use crate::expr::number_types::{By, Side, arithmetic, averaged, compared, cut, float_of};
use crate::functions::{DECIMAL_PRODUCT, DecimalMath, cast_constant, casts_numbers, exact_decimal, json_text, number_cast};
use crate::parse::types::is_declared_json;
use crate::settings::edition::Edition;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::tree::{PlanWalk, Walk};
use crate::workarounds::nvl_types;
use crate::workarounds::repeated_arguments::computed_once;
use crate::workarounds::row_casts;

/// Functions that return or combine their arguments, which therefore need a common type.
const CHOOSE: &[&str] = &["coalesce", "nvl", "ifnull", "nvl2", "nullif", "greatest", "least", "make_array", "array_concat"];
/// Functions that compare an argument with the elements of a list.
const SEARCH: &[&str] = &["array_has", "array_position", "array_positions", "array_remove", "array_replace"];
/// Name prefixes of functions that search for an argument in a list or insert it.
const LIST_PREFIXES: &[&str] = &["array_", "list_", "flink_array_"];

/// DataFusion's analyzer rules, with our type coercion.
pub(crate) fn analyzer_rules() -> Vec<Arc<dyn AnalyzerRule + Send + Sync>> {
    let own: Arc<dyn AnalyzerRule + Send + Sync> = Arc::new(Coercion);
    Analyzer::new().rules.into_iter().map(|rule| if rule.name() == own.name() { own.clone() } else { rule }).collect()
}

#[derive(Debug, Clone, Copy)]
struct Coercion;

impl AnalyzerRule for Coercion {
    fn name(&self) -> &str {
        "type_coercion"
    }

    fn analyze(&self, plan: LogicalPlan, config: &ConfigOptions) -> Result<LogicalPlan> {
        if Edition::of(config) == Edition::First {
            return TypeCoercion::new().analyze(plan, config);
        }
        let rules = LogicalRules::of(config);
        plan.transform_up_nested(|plan| node(plan, &rules)).map(|done| done.data)
    }
}

fn node(plan: LogicalPlan, rules: &LogicalRules) -> Result<Transformed<LogicalPlan>> {
    let mut schema = merge_schema(&plan.inputs());
    if let LogicalPlan::TableScan(scan) = &plan {
        schema.merge(&DFSchema::try_from_qualified_schema(scan.table_name.clone(), &scan.source.schema())?);
    }

    let plan = match plan {
        LogicalPlan::Filter(mut filter) => {
            // `WHERE NULL`
            filter.predicate = filter.predicate.cast_to(&DataType::Boolean, &schema)?;
            LogicalPlan::Filter(filter)
        }
        LogicalPlan::Values(rows) => LogicalPlan::Values(values(rows, rules)?),
        LogicalPlan::Union(inputs) => LogicalPlan::Union(union(inputs)?),
        LogicalPlan::Join(mut join) => {
            let keys = std::mem::take(&mut join.on).into_iter().map(|(left, right)| {
                let kinds = (left.get_type(join.left.schema())?, right.get_type(join.right.schema())?);
                Ok(match compared(&[(&kinds.0, constant(&left)), (&kinds.1, constant(&right))]) {
                    Some(both) => (converted(left, &kinds.0, &both), converted(right, &kinds.1, &both)),
                    None => (left, right),
                })
            });
            join.on = keys.collect::<Result<_>>()?;
            LogicalPlan::Join(join)
        }
        other => other,
    };

    let names = NamePreserver::new(&plan);
    let input = match &plan {
        LogicalPlan::Aggregate(aggregate) => Some(aggregate.input.clone()),
        LogicalPlan::Window(window) => Some(window.input.clone()),
        _ => None,
    };

    let types = Types { schema: &schema, aggregated: input.as_deref(), rules };
    plan.map_exprs(|expr| keep_names(&names, expr, &mut |expr| Ok(Transformed::yes(types.of(expr)?.0))))?
        .map_data(|plan| TypeCoercionRewriter::new(&schema).coerce_plan(plan))?
        .map_data(LogicalPlan::recompute_schema)
}

/// The value of a constant.
fn constant(expr: &Expr) -> Option<&ScalarValue> {
    if let Expr::Literal(value, _) = expr { Some(value) } else { None }
}

/// Converts `expr` from type `from` to type `to`.
fn converted(expr: Expr, from: &DataType, to: &DataType) -> Expr {
    if from == to {
        return expr;
    }
    cast(expr, from, &Arc::new(Field::new("", to.clone(), true)), false)
}

/// Converts a column to a sink's type. Casts between DECIMAL and floats preserve the displayed digits. Conversion to integers is
/// left to the sink.
pub(crate) fn for_sink(column: Expr, from: &DataType, to: &DataType) -> Expr {
    if to.is_integer() || !from.is_numeric() { column } else { converted(column, from, to) }
}

/// A cast that rounds as PostgreSQL does. Constants are folded where possible.
fn cast(expr: Expr, from: &DataType, field: &arrow::datatypes::FieldRef, is_try: bool) -> Expr {
    let to = field.data_type();
    if let Expr::Literal(value, metadata) = &expr
        && !value.is_null()
        && from.is_numeric()
        && to.is_numeric()
        && let Some(value) =
            cast_constant(value, to).or_else(|| if casts_numbers(from, to) { None } else { value.cast_to(to).ok() })
    {
        return Expr::Literal(value, metadata.clone());
    }

    if casts_numbers(from, to) {
        return number_cast(expr, to, is_try);
    }

    let expr = Box::new(expr);
    let field = field.clone();
    if is_try { Expr::TryCast(TryCast { expr, field }) } else { Expr::Cast(Cast { expr, field }) }
}

/// Normalizes a numeric literal so that an exponent or excess digits don't give it an unusable type.
fn literal(value: ScalarValue) -> ScalarValue {
    let (digits, scale) = match &value {
        ScalarValue::Decimal128(Some(digits), _, scale) if *scale < 0 => (digits.to_string(), *scale),
        ScalarValue::Decimal256(Some(digits), _, scale) => (digits.to_string(), *scale),
        // Too large for a BIGINT.
        ScalarValue::UInt64(Some(digits)) if i64::try_from(*digits).is_err() => (digits.to_string(), 0),
        _ => return value,
    };

    let text = format!("{digits}e{}", -i16::from(scale));
    match exact_decimal(&text) {
        Some((digits, precision, scale)) => ScalarValue::Decimal128(Some(digits), precision, scale),
        None => ScalarValue::Float64(text.parse().ok()),
    }
}

/// The expressions of one node.
struct Types<'s> {
    schema: &'s DFSchema,
    /// The input of the node, if it has aggregates.
    aggregated: Option<&'s LogicalPlan>,
    rules: &'s LogicalRules,
}

impl Types<'_> {
    /// Coerces the operands of `expr`, and returns it with its type.
    fn of(&self, expr: Expr) -> Result<(Expr, DataType)> {
        match expr {
            Expr::BinaryExpr(_) => self.chain(expr),
            // Its type was a guess, made before its factors were typed: see `LongProduct`.
            Expr::ScalarFunction(mut call) if call.name() == DECIMAL_PRODUCT && call.args.len() == 2 => {
                let right = call.args.remove(1);
                self.chain(call.args.remove(0) * right)
            }
            Expr::Literal(value, metadata) => {
                let value = literal(value);
                let kind = value.data_type();
                Ok((Expr::Literal(value, metadata), kind))
            }
            Expr::Column(_) => {
                let kind = expr.get_type(self.schema)?;
                Ok((expr, kind))
            }
            Expr::Alias(mut alias) => {
                let (inner, kind) = self.of(*alias.expr)?;
                alias.expr = Box::new(inner);
                Ok((Expr::Alias(alias), kind))
            }
            other => {
                let expr = other.map_children(|child| Ok(Transformed::yes(self.of(child)?.0)))?.data;
                let expr = match self.with_typed_literals(expr)? {
                    changed if changed.transformed => return self.of(changed.data),
                    same => same.data,
                };
                let expr = self.together(self.length_of_list(expr)?)?;
                let expr = TypeCoercionRewriter::new(self.schema).f_up(expr)?.data;
                let expr = computed_once(self.computed(self.rounding(expr)?)?, self.rules)?;
                let kind = expr.get_type(self.schema)?;
                Ok((expr, kind))
            }
        }
    }

    /// Types the string literals that `expr` casts to an array, passes to a function, or compares with a subquery.
    fn with_typed_literals(&self, mut expr: Expr) -> Result<Transformed<Expr>> {
        let is_try = matches!(expr, Expr::TryCast(_));
        let is_changed = match &mut expr {
            Expr::Cast(Cast { expr: text, field }) | Expr::TryCast(TryCast { expr: text, field })
                if matches!(field.data_type(), DataType::List(_))
                    && text.get_type(self.schema)?.is_string()
                    && self.rules.uses(PlanRule::TypedLiterals) =>
            {
                return text_literals::array(text, field, is_try).map(Transformed::yes);
            }
            Expr::InSubquery(within) => {
                let kind = within.subquery.subquery.schema().field(0).data_type();
                text_literals::adapt(std::slice::from_mut(&mut *within.expr), &[kind], self.rules)?
            }
            Expr::ScalarFunction(ScalarFunction { func, args })
                if CHOOSE.contains(&func.name()) || SEARCH.contains(&func.name()) =>
            {
                let first = usize::from(func.name() == "nvl2").min(args.len());
                let is_changed = self.adapt_literals(&mut args[first..])?;
                if is_changed && func.name() == "nullif" {
                    // The second argument is never returned, so its digits don't widen the result.
                    let kind = args[0].get_type(self.schema)?;
                    return Ok(Transformed::yes(Expr::Cast(Cast::new(Box::new(expr), kind))));
                }
                is_changed
            }
            _ => false,
        };

        Ok(Transformed::new_transformed(expr, is_changed))
    }

    /// Types string literals by the other `values`. Returns whether any changed.
    fn adapt_literals(&self, values: &mut [Expr]) -> Result<bool> {
        if !values.iter().filter_map(constant).any(|value| value.try_as_str().is_some()) {
            return Ok(false);
        }
        let kinds = self.kinds(values)?;
        text_literals::adapt(values, &kinds.iter().map(innermost).collect::<Vec<_>>(), self.rules)
    }

    /// `length` of an array counts its elements, not the characters of its text.
    fn length_of_list(&self, expr: Expr) -> Result<Expr> {
        if let Expr::ScalarFunction(call) = &expr
            && let ("character_length", [list]) = (call.name(), call.args.as_slice())
            && matches!(list.get_type(self.schema)?, DataType::List(_))
        {
            let length = datafusion::functions_nested::expr_fn::array_length(list.clone());
            return Ok(Expr::Cast(Cast::new(Box::new(length), DataType::Int32)));
        }
        Ok(expr)
    }

    /// Coerces a possibly long left-deep chain `a op b op c …`, from the innermost operator outwards.
    fn chain(&self, expr: Expr) -> Result<(Expr, DataType)> {
        let mut first = expr;
        let mut above = Vec::new();
        while let Expr::BinaryExpr(BinaryExpr { left, op, right }) = first {
            above.push((op, *right));
            first = *left;
        }

        let (mut left, mut kind) = self.of(first)?;
        while let Some((op, right)) = above.pop() {
            let (right, right_kind) = self.of(right)?;
            (left, kind) = self.binary((left, kind), op, (right, right_kind))?;
        }

        Ok((left, kind))
    }

    fn binary(&self, left: (Expr, DataType), op: Operator, right: (Expr, DataType)) -> Result<(Expr, DataType)> {
        let joined = |left: Expr, right: Expr| Expr::BinaryExpr(BinaryExpr::new(Box::new(left), op, Box::new(right)));
        let is_comparison = matches!(
            op,
            Operator::Eq
                | Operator::NotEq
                | Operator::Lt
                | Operator::LtEq
                | Operator::Gt
                | Operator::GtEq
                | Operator::IsDistinctFrom
                | Operator::IsNotDistinctFrom
        );

        let (left, right) = if is_comparison { exact_texts(left, right) } else { (left, right) };
        let mut operands = [left.0, right.0];
        let from = left.1;
        let right_from = right.1;
        let joins_bytes = op == Operator::StringConcat && (from.is_binary() || right_from.is_binary());
        let is_changed =
            (is_comparison || joins_bytes) && text_literals::adapt(&mut operands, &[&from, &right_from], self.rules)?;
        let [left, right] = operands;
        if is_changed {
            return self.chain(joined(left, right));
        }

        if let Some(types) = arithmetic(op, (&from, constant(&left)), (&right_from, constant(&right))) {
            let args = (converted(left, &from, &types.left), converted(right, &right_from, &types.right));
            let expr = match types.by {
                By::Operator => joined(args.0, args.1),
                By::Quotient => DecimalMath::Quotient.call(vec![args.0, args.1], types.result.clone()),
                By::Product => DecimalMath::Product.call(vec![args.0, args.1], types.result.clone()),
            };
            return Ok((expr, types.result));
        }

        if is_comparison {
            let both = match compared(&[(&from, constant(&left)), (&right_from, constant(&right))]) {
                None if from == right_from && !from.is_null() => Some(from.clone()),
                both => both,
            };
            if let Some(both) = both {
                return Ok((joined(converted(left, &from, &both), converted(right, &right_from, &both)), DataType::Boolean));
            }
        }

        let is_logic = matches!(op, Operator::And | Operator::Or) && from == DataType::Boolean;
        let is_text = op == Operator::StringConcat && from == DataType::Utf8View;
        if from == right_from && (is_logic || is_text) {
            return Ok((joined(left, right), from));
        }

        let wanted = BinaryTypeCoercer::new(&from, &op, &right_from).get_input_types()?;
        if can_cast_types(&from, &wanted.0) && can_cast_types(&right_from, &wanted.1) {
            let kind = BinaryTypeCoercer::new(&wanted.0, &op, &wanted.1).get_result_type()?;
            return Ok((joined(self.cast_to(left, &from, &wanted.0)?, self.cast_to(right, &right_from, &wanted.1)?), kind));
        }

        // Dates and times with numbers.
        let expr = TypeCoercionRewriter::new(self.schema).f_up(joined(left, right))?.data;
        let kind = expr.get_type(self.schema)?;
        Ok((expr, kind))
    }

    /// Casts an operand as DataFusion does, which pushes the cast of a subquery into the subquery.
    fn cast_to(&self, expr: Expr, from: &DataType, to: &DataType) -> Result<Expr> {
        match expr {
            _ if from == to => Ok(expr),
            Expr::ScalarSubquery(_) => expr.cast_to(to, self.schema),
            _ => Ok(converted(expr, from, to)),
        }
    }

    /// Coerces compared or alternative numbers to floats if any of them is a float.
    fn together(&self, expr: Expr) -> Result<Expr> {
        Ok(match expr {
            Expr::Between(mut between) => {
                let parts = self.comparable(vec![*between.expr, *between.low, *between.high])?;
                if let Ok([expr, low, high]) = <[Expr; 3]>::try_from(parts) {
                    between.expr = Box::new(expr);
                    between.low = Box::new(low);
                    between.high = Box::new(high);
                    Expr::Between(between)
                } else {
                    return datafusion::common::internal_err!("BETWEEN lost a part");
                }
            }
            Expr::InList(mut list) => {
                let parts = std::iter::once(*list.expr).chain(list.list).collect();
                let mut parts = self.comparable(parts)?;
                list.expr = Box::new(parts.remove(0));
                list.list = parts;
                Expr::InList(list)
            }
            Expr::Case(case) => self.case(case)?,
            // DataFusion's cast keeps the mark of a JSON column; an operator drops it.
            Expr::Cast(cast) if self.is_json_to_text(&cast) => {
                binary_expr(Expr::Cast(cast), Operator::StringConcat, lit(ScalarValue::Utf8View(Some(String::new()))))
            }
            // Arrow's cast of a union is NULL for all values but strings.
            Expr::Cast(Cast { expr, field }) if self.is_json_part_to_text(&expr, &field) => {
                Expr::Cast(Cast { expr: Box::new(json_text(*expr)), field })
            }
            Expr::AggregateFunction(mut call) if call.func.name() == "avg" => {
                self.narrow_for_average(&mut call.params.args)?;
                Expr::AggregateFunction(call)
            }
            Expr::WindowFunction(mut call) if call.fun.name() == "avg" => {
                self.narrow_for_average(&mut call.params.args)?;
                Expr::WindowFunction(call)
            }
            Expr::Cast(Cast { expr, field }) => Expr::Cast(Cast { expr: self.by_position(expr, field.data_type())?, field }),
            Expr::TryCast(TryCast { expr, field }) => {
                Expr::TryCast(TryCast { expr: self.by_position(expr, field.data_type())?, field })
            }
            Expr::WindowFunction(mut call) if matches!(call.fun.name(), "lag" | "lead") => {
                self.widen_for_default(&mut call.params.args)?;
                Expr::WindowFunction(call)
            }
            Expr::InSubquery(mut within) => {
                let kind = within.expr.get_type(self.schema)?;
                let other = within.subquery.subquery.schema().field(0).data_type();
                if let Some(both) = float_of([&kind, other]) {
                    let other = other.clone();
                    within.expr = Box::new(converted(*within.expr, &kind, &both));
                    if other != both {
                        let plan = within.subquery.subquery.as_ref().clone();
                        let column = converted(column_at(plan.schema(), 0), &other, &both);
                        within.subquery.subquery =
                            Arc::new(LogicalPlanBuilder::from(plan).project([column.alias("x")])?.build()?);
                    }
                }

                Expr::InSubquery(within)
            }
            Expr::ScalarFunction(ScalarFunction { func, args }) => {
                let name = func.name();
                let mut args = args;
                if CHOOSE.contains(&name) || LIST_PREFIXES.iter().any(|start| name.starts_with(start)) {
                    // nvl2 only tests its first argument for NULL and never returns it.
                    let values = args.split_off(usize::from(name == "nvl2").min(args.len()));
                    args.extend(self.of_one_kind(values)?);
                }
                let call = Expr::ScalarFunction(ScalarFunction::new_udf(func, args));
                nvl_types::retyped(&call, self.schema).filter(|_| self.rules.uses(PlanRule::IfnullKeepsTypes)).unwrap_or(call)
            }
            other => other,
        })
    }

    fn is_json_to_text(&self, cast: &Cast) -> bool {
        *cast.field.data_type() == DataType::Utf8View
            && !is_declared_json(&cast.field)
            && cast.expr.to_field(self.schema).is_ok_and(|(_, field)| is_declared_json(&field))
            && self.rules.uses(PlanRule::JsonValues)
    }

    fn is_json_part_to_text(&self, value: &Expr, to: &Field) -> bool {
        to.data_type().is_string()
            && matches!(value.get_type(self.schema), Ok(DataType::Union(..)))
            && self.rules.uses(PlanRule::JsonValues)
    }

    /// An average keeps all integer digits of its argument, and a sum has 38. Like a quotient, it gives some up for a fraction,
    /// unless they are declared.
    fn narrow_for_average(&self, args: &mut [Expr]) -> Result<()> {
        let [value] = args else { return Ok(()) };
        let from = value.get_type(self.schema)?;
        let Some(to) = averaged(&from).filter(|_| self.rules.uses(PlanRule::AverageScale)) else { return Ok(()) };
        let is_long = self.aggregated.is_some_and(|input| IsLong::of_expr(value, &Inputs::of(&[input])).0);
        if !(is_long && self.rules.uses(PlanRule::LongAverages)) {
            *value = converted(std::mem::take(value), &from, &to);
        }
        Ok(())
    }

    /// Prepares the operand of a cast, so that the fields of its ROWs are matched by position, unless they have the same names.
    fn by_position(&self, value: Box<Expr>, to: &DataType) -> Result<Box<Expr>> {
        if !to.is_nested() {
            return Ok(value);
        }
        let renamed = row_casts::renamed(&value, &value.get_type(self.schema)?, to, &mut |rule| self.rules.uses(rule));
        Ok(renamed.map_or(value, Box::new))
    }

    /// Widens the value of LAG or LEAD if its type cannot hold the default.
    fn widen_for_default(&self, args: &mut [Expr]) -> Result<()> {
        let [value, _, default] = args else { return Ok(()) };
        let kinds = [value.get_type(self.schema)?, default.get_type(self.schema)?];
        let [from, other] = &kinds;
        let survives =
            |given: &ScalarValue| given.cast_to(from).and_then(|cast| cast.cast_to(other)).is_ok_and(|back| back == *given);
        let are_alike = kinds.iter().all(DataType::is_numeric) || kinds.iter().all(DataType::is_temporal);

        if are_alike
            && !constant(default).is_some_and(survives)
            && let Some(both) = float_of(&kinds).or_else(|| type_union_resolution(&kinds))
            && both != *from
            && self.rules.uses(PlanRule::ExactDefaults)
        {
            *value = converted(std::mem::take(value), from, &both);
        }

        Ok(())
    }

    fn kinds(&self, exprs: &[Expr]) -> Result<Vec<DataType>> {
        exprs.iter().map(|expr| expr.get_type(self.schema)).collect()
    }

    /// Values that are compared with each other.
    fn comparable(&self, mut exprs: Vec<Expr>) -> Result<Vec<Expr>> {
        self.adapt_literals(&mut exprs)?;
        let kinds = self.kinds(&exprs)?;
        let sides: Vec<Side<'_>> = kinds.iter().zip(&exprs).map(|(kind, expr)| (kind, constant(expr))).collect();
        let Some(both) = compared(&sides) else { return self.of_one_kind(exprs) };
        Ok(exprs.into_iter().zip(&kinds).map(|(expr, kind)| converted(expr, kind, &both)).collect())
    }

    /// Coerces alternative values, or lists of them. DECIMALs mixed with floats become floats.
    fn of_one_kind(&self, exprs: Vec<Expr>) -> Result<Vec<Expr>> {
        let kinds = self.kinds(&exprs)?;
        let Some(float) = float_among(&kinds) else { return Ok(exprs) };
        Ok(exprs.into_iter().zip(&kinds).map(|(expr, kind)| converted(expr, kind, &with_float(kind, &float))).collect())
    }

    fn case(&self, case: Case) -> Result<Expr> {
        let Case { expr, when_then_expr, else_expr } = case;
        let (mut whens, mut thens): (Vec<Expr>, Vec<Expr>) =
            when_then_expr.into_iter().map(|(when, then)| (*when, *then)).unzip();
        let has_else = else_expr.is_some();
        thens.extend(else_expr.map(|otherwise| *otherwise));

        let mut thens = self.of_one_kind(thens)?;
        let else_expr = if has_else { thens.pop().map(Box::new) } else { None };
        let mut operand = None;
        if let Some(expr) = expr {
            whens.push(*expr);
            whens = self.comparable(whens)?;
            operand = whens.pop().map(Box::new);
        }

        let pairs = whens.into_iter().zip(thens).map(|(when, then)| (Box::new(when), Box::new(then))).collect();
        Ok(Expr::Case(Case::new(operand, pairs, else_expr)))
    }

    /// Gives PostgreSQL's semantics to explicit casts and to those that DataFusion adds to arguments.
    fn rounding(&self, expr: Expr) -> Result<Expr> {
        let own = |expr: Expr| -> Result<Transformed<Expr>> {
            let (inner, field, is_try) = match expr {
                Expr::Cast(Cast { expr, field }) => (expr, field, false),
                Expr::TryCast(TryCast { expr, field }) => (expr, field, true),
                other => return Ok(Transformed::no(other)),
            };
            let from = inner.get_type(self.schema)?;
            Ok(Transformed::yes(cast(*inner, &from, &field, is_try)))
        };
        Ok(own(expr.map_children(own)?.data)?.data)
    }

    /// Replaces numeric functions whose results differ from PostgreSQL's.
    fn computed(&self, expr: Expr) -> Result<Expr> {
        let Expr::ScalarFunction(call) = &expr else { return Ok(expr) };
        let name = call.func.name();
        if !matches!(name, "ceil" | "floor" | "trunc" | "sign" | "round") {
            return Ok(expr);
        }

        let digits = match call.args.get(1).map(constant) {
            None => Some(0),
            Some(Some(ScalarValue::Int64(Some(digits)))) => Some((*digits).clamp(-38, 38) as i8),
            Some(_) => None,
        };

        let kind = call.args.first().map(|arg| arg.get_type(self.schema)).transpose()?;
        let (math, result) = match (name, kind, digits) {
            ("ceil", Some(DataType::Decimal128(precision, scale)), _) => (DecimalMath::Ceil, cut(precision, scale, 0, scale > 0)),
            ("floor", Some(DataType::Decimal128(precision, scale)), _) => {
                (DecimalMath::Floor, cut(precision, scale, 0, scale > 0))
            }
            ("trunc", Some(DataType::Decimal128(precision, scale)), Some(digits)) => {
                (DecimalMath::Trunc(digits), cut(precision, scale, digits.max(0), false))
            }
            ("sign", Some(DataType::Decimal128(..)), _) => (DecimalMath::Sign, DataType::Decimal128(1, 0)),
            ("round", Some(kind @ (DataType::Float64 | DataType::Float32)), _) if call.args.len() == 1 => {
                (DecimalMath::RoundFloat, kind)
            }
            _ => return Ok(expr),
        };

        let Expr::ScalarFunction(call) = expr else { return Ok(expr) };
        Ok(math.call(call.args, result))
    }
}

/// A string literal paired with a DECIMAL is parsed as an exact number.
fn exact_texts(left: (Expr, DataType), right: (Expr, DataType)) -> ((Expr, DataType), (Expr, DataType)) {
    let number = |side: (Expr, DataType), other: &DataType| {
        let text = constant(&side.0).and_then(|value| value.try_as_str().flatten());
        match text.filter(|_| matches!(other, DataType::Decimal128(..))).and_then(exact_decimal) {
            Some((digits, precision, scale)) => {
                let value = ScalarValue::Decimal128(Some(digits), precision, scale);
                let kind = value.data_type();
                (Expr::Literal(value, None), kind)
            }
            None => side,
        }
    };

    let kinds = (left.1.clone(), right.1.clone());
    (number(left, &kinds.1), number(right, &kinds.0))
}

/// The innermost element type of nested lists, or the type itself if it isn't a list.
fn innermost(kind: &DataType) -> &DataType {
    match kind {
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => innermost(item.data_type()),
        other => other,
    }
}

/// The float that DECIMALs become, if there are both among the types.
fn float_among<'t>(kinds: impl IntoIterator<Item = &'t DataType> + Clone) -> Option<DataType> {
    let numbers = || kinds.clone().into_iter().map(innermost).filter(|kind| kind.is_numeric());
    if numbers().any(|kind| matches!(kind, DataType::Decimal128(..))) { float_of(numbers()) } else { None }
}

/// The same type with `float` in place of a DECIMAL.
fn with_float(kind: &DataType, float: &DataType) -> DataType {
    let inside = |item: &Arc<Field>| Arc::new(item.as_ref().clone().with_data_type(with_float(item.data_type(), float)));
    match kind {
        DataType::Decimal128(..) => float.clone(),
        DataType::List(item) => DataType::List(inside(item)),
        DataType::LargeList(item) => DataType::LargeList(inside(item)),
        DataType::FixedSizeList(item, length) => DataType::FixedSizeList(inside(item), *length),
        other => other.clone(),
    }
}

/// Columns of a UNION in which DECIMALs meet floats.
fn union(union: Union) -> Result<Union> {
    let floats = (0..union.schema.fields().len()).map(|at| {
        let fields = union.inputs.iter().filter_map(|input| input.schema().fields().get(at));
        float_among(&fields.map(|field| field.data_type().clone()).collect::<Vec<_>>())
    });
    let floats: Vec<Option<DataType>> = floats.collect();
    if floats.iter().all(Option::is_none) {
        return Ok(union);
    }

    let inputs = union.inputs.iter().map(|input| {
        let schema = input.schema();
        let exprs: Vec<Expr> = floats
            .iter()
            .enumerate()
            .map(|(at, float)| {
                let column = column_at(schema, at);
                let field = schema.field(at);
                match float {
                    Some(float) => {
                        converted(column, field.data_type(), &with_float(field.data_type(), float)).alias(field.name())
                    }
                    None => column,
                }
            })
            .collect();
        LogicalPlanBuilder::from(input.as_ref().clone()).project(exprs)?.build().map(Arc::new)
    });
    Union::try_new_with_loose_types(inputs.collect::<Result<_>>()?)
}

/// Rows of VALUES, which DataFusion has cast to DECIMALs already when it built the node.
fn values(rows: Values, rules: &LogicalRules) -> Result<Values> {
    let Values { schema, mut values } = rows;
    let empty = DFSchema::empty();
    let types = Types { schema: &empty, aggregated: None, rules };

    let mut fields: Vec<Arc<Field>> = schema.fields().iter().cloned().collect();
    for (at, field) in fields.iter_mut().enumerate() {
        if !matches!(field.data_type(), DataType::Decimal128(..) | DataType::Decimal256(..) | DataType::UInt64) {
            continue;
        }

        let written = |cell: &Expr| match cell {
            Expr::Cast(cast) if cast.field.data_type() == field.data_type() => cast.expr.as_ref().clone(),
            other => other.clone(),
        };
        let cells = values.iter().map(|row| types.of(written(&row[at]))).collect::<Result<Vec<_>>>()?;
        let is_null = |cell: &Expr| constant(cell).is_some_and(ScalarValue::is_null);
        let kinds: Vec<DataType> = cells.iter().filter(|(cell, _)| !is_null(cell)).map(|(_, kind)| kind.clone()).collect();
        let is_odd = !matches!(field.data_type(), DataType::Decimal128(_, 0..));

        // If all values are casts of floats, the user wrote those casts.
        let is_mixed = float_among(&kinds).is_some();
        let wanted = if is_mixed || is_odd { float_of(&kinds).or_else(|| type_union_resolution(&kinds)) } else { None };
        let Some(wanted) = wanted else { continue };

        for (row, (cell, kind)) in values.iter_mut().zip(cells) {
            row[at] = if is_null(&cell) {
                Expr::Literal(ScalarValue::try_from(&wanted)?, None)
            } else {
                converted(cell, &kind, &wanted)
            };
        }

        *field = Arc::new(field.as_ref().clone().with_data_type(wanted));
    }

    let schema = DFSchema::from_unqualified_fields(fields.into(), schema.metadata().clone())?;
    Ok(Values { schema: Arc::new(schema), values })
}
