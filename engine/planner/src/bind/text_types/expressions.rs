//! Infers the kind of an expression from those of its operands, and converts these.

use std::mem::take;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, ScalarValue, plan_err};
use datafusion::logical_expr::expr::{Exists, InSubquery, ScalarFunction, SetComparison};
use datafusion::logical_expr::{BinaryExpr, Case, Cast, Expr, ExprSchemable, LogicalPlan, Operator, Subquery, TryCast, lit};
use tiderace_functions::postgres::PREFIX;

use super::{Kind, Typing, change_columns};
use crate::functions::json_text;
use crate::tree::Walk;

/// Functions whose result is, or is made of, their first argument.
const OF_FIRST: &str = "any_value array_agg array_any_value array_compact array_distinct array_element array_reverse \
    array_slice first_value json_elements json_extract_path json_member json_members lag last_value lead max min nth_value";
/// Those whose result may be any argument.
const OF_ANY: &str = "array_append array_concat array_prepend coalesce make_array nvl";

fn is_among(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

/// A job's functions have the names of a client's, after a prefix.
fn plain_name(name: &str) -> &str {
    name.strip_prefix(PREFIX).unwrap_or(name)
}

fn of_first(name: &str, kinds: &[Kind]) -> Kind {
    kinds.first().filter(|_| is_among(OF_FIRST, name)).map_or(Kind::Other, |kind| kind.settled())
}

fn compares_operands(expr: &Expr) -> bool {
    match expr {
        Expr::BinaryExpr(_) | Expr::Between(_) | Expr::InList(_) | Expr::InSubquery(_) | Expr::SetComparison(_) => true,
        Expr::AggregateFunction(call) => call.params.distinct || is_among("min max", call.func.name()),
        Expr::ScalarFunction(call) => is_among("json_of greatest least nullif array_sort", plain_name(call.name())),
        _ => false,
    }
}

impl Typing<'_> {
    pub(super) fn expr(&mut self, mut expr: Expr) -> Result<(Expr, Kind)> {
        use Operator::{Eq, Gt, GtEq, IsDistinctFrom, IsNotDistinctFrom, Lt, LtEq, NotEq, StringConcat};

        // The planner reads `text[n]` as a slice, of a cast that would hide JSON.
        if let Expr::ScalarFunction(call) = &mut expr
            && let ("__slice", [text, _, _]) = (call.func.name(), &mut call.args[..])
            && let Expr::Cast(cast) = text
            && cast.field.data_type().is_string()
            && self.type_of(&cast.expr) == Some(DataType::Utf8View)
        {
            *text = take(&mut *cast.expr);
        }

        let mut kinds = Vec::new();
        let operand =
            |operand| self.expr(operand).inspect(|(_, kind)| kinds.push(*kind)).map(|(operand, _)| Transformed::yes(operand));
        let mut expr = expr.map_children(operand)?.data;
        match self.dialect.parameter(&expr) {
            Some(Kind::Jsonb) => return Ok((self.convert(expr, Kind::Unknown, Kind::Jsonb), Kind::Jsonb)),
            Some(kind) => return Ok((expr, kind)),
            None => {}
        }

        if compares_operands(&expr) {
            Kind::check_by_value(&kinds)?;
        }

        let kind = match &mut expr {
            Expr::Column(column) => self.column(column).unwrap_or(Kind::Other),
            Expr::OuterReferenceColumn(field, column) => self.column(column).unwrap_or(self.dialect.kind_of(field)),
            Expr::Literal(value, _) => Kind::of_literal(value),
            Expr::Alias(_) => kinds[0],
            Expr::Cast(Cast { expr: value, field }) | Expr::TryCast(TryCast { expr: value, field }) => {
                if !field.data_type().is_string() && !self.is_array(value) {
                    **value = self.by_value("json_extract_path_text", take(value), kinds[0]);
                }
                self.dialect.kind_of(field)
            }
            Expr::BinaryExpr(BinaryExpr { left, op: StringConcat, right }) => {
                match (kinds[0].min(kinds[1]), kinds[0].max(kinds[1])) {
                    (_, Kind::Jsonb) | (Kind::Document | Kind::Json | Kind::Stored, Kind::Json | Kind::Stored) => {
                        return Ok((self.dialect.call("json_merge", vec![take(left), take(right)]), Kind::Jsonb));
                    }
                    _ => Kind::Other,
                }
            }
            Expr::BinaryExpr(BinaryExpr {
                left,
                op: Eq | NotEq | Lt | LtEq | Gt | GtEq | IsDistinctFrom | IsNotDistinctFrom,
                right,
            }) => self.compare([&mut **left, right], &kinds),
            Expr::Between(between) => self.compare([&mut *between.expr, &mut between.low, &mut between.high], &kinds),
            Expr::InList(search) => self.compare([&mut *search.expr].into_iter().chain(&mut search.list), &kinds),
            Expr::Case(case) => self.case(case, &kinds),
            Expr::ScalarSubquery(subquery) => self.subquery(subquery)?,
            Expr::Exists(Exists { subquery, .. }) => self.subquery(subquery).map(|_| Kind::Other)?,
            Expr::InSubquery(InSubquery { expr: value, subquery, .. })
            | Expr::SetComparison(SetComparison { expr: value, subquery, .. }) => {
                kinds.push(self.subquery(subquery)?);
                if kinds.iter().any(|kind| kind.is_json()) {
                    let key = |_, column| Some((self.dialect.call("json_sort_key", vec![column]), None));
                    subquery.subquery = Arc::new(change_columns(LogicalPlan::clone(&subquery.subquery), key)?);
                }
                self.compare([&mut **value], &kinds)
            }
            Expr::AggregateFunction(call) => {
                let parts = &mut call.params;
                if parts.distinct && !parts.order_by.is_empty() && kinds.iter().any(|kind| kind.is_json()) {
                    return plan_err!("an aggregate cannot sort distinct JSON; apply DISTINCT and ORDER BY to its input in FROM");
                }

                // PostgreSQL finds distinct values by sorting them.
                if let ("array_agg", [value], [], true) = (call.func.name(), &parts.args[..], &parts.order_by[..], parts.distinct)
                    && self.type_of(value).is_some_and(|data_type| !data_type.is_nested())
                {
                    parts.order_by.push(value.clone().sort(true, false));
                    kinds.push(kinds[0]);
                }

                Kind::check_by_value(&kinds[kinds.len() - parts.order_by.len()..])?;
                let order = parts.order_by.iter_mut().map(|order| &mut order.expr).rev().zip(kinds.iter().rev());
                let distinct = parts.args.iter_mut().zip(&kinds).filter(|_| parts.distinct);
                for (operand, kind) in order.chain(distinct) {
                    *operand = self.by_value(if parts.distinct { "json_unique" } else { "json_sort_key" }, take(operand), *kind);
                }
                of_first(call.func.name(), &kinds)
            }
            Expr::WindowFunction(call) => {
                Kind::check_by_value(&kinds[call.params.args.len()..])?;
                let keys =
                    call.params.partition_by.iter_mut().chain(call.params.order_by.iter_mut().map(|order| &mut order.expr));
                for (key, kind) in keys.zip(&kinds[call.params.args.len()..]) {
                    *key = self.by_value("json_sort_key", take(key), *kind);
                }
                if let ("lag" | "lead", [_, _, default]) = (call.fun.name(), &mut call.params.args[..]) {
                    *default = self.convert(take(default), kinds[2], kinds[0]);
                }
                of_first(call.fun.name(), &kinds)
            }
            Expr::ScalarFunction(call) => {
                return self.function(ScalarFunction::new_udf(call.func.clone(), take(&mut call.args)), &kinds);
            }
            _ => Kind::Other,
        };
        Ok((expr, kind))
    }

    fn subquery(&mut self, subquery: &mut Subquery) -> Result<Kind> {
        let (plan, kinds) = self.plan(Arc::unwrap_or_clone(take(&mut subquery.subquery)))?;
        subquery.subquery = Arc::new(plan);
        Ok(kinds.first().map_or(Kind::Other, |kind| kind.settled()))
    }

    fn case(&self, case: &mut Case, kinds: &[Kind]) -> Kind {
        let (first, rest) = kinds.split_at(usize::from(case.expr.is_some()));
        let (tests, results): (Vec<_>, Vec<_>) =
            case.when_then_expr.iter_mut().map(|(test, result)| (&mut **test, &mut **result)).unzip();
        let of_tests = Vec::from_iter(first.iter().copied().chain(rest.as_chunks::<2>().0.iter().map(|pair| pair[0])));
        self.compare(case.expr.as_deref_mut().into_iter().chain(tests), &of_tests);
        let of_results = Vec::from_iter(rest.chunks(2).filter_map(|pair| pair.last().copied()));
        self.unify(results.into_iter().chain(case.else_expr.as_deref_mut()), &of_results).settled()
    }

    fn function(&self, mut call: ScalarFunction, kinds: &[Kind]) -> Result<(Expr, Kind)> {
        let first = kinds.first().copied().unwrap_or(Kind::Other);
        let has_json = kinds.iter().any(|kind| kind.is_json());
        let has_documents = has_json || kinds.contains(&Kind::Declared);
        let kind = match (plain_name(call.func.name()), &mut call.args[..]) {
            ("pg_typeof", [value])
                if let Some(name) = self.type_of(value).and_then(|own| self.dialect.type_name(first, &own)) =>
            {
                return Ok((lit(ScalarValue::Utf8View(Some(name))), Kind::Other));
            }
            ("jsonb_in", [value]) if first == Kind::Jsonb && !self.is_array(value) => return Ok((take(value), first)),
            ("json_of", _) if has_documents => return Ok((self.dialect.call("json_of_documents", call.args), Kind::Json)),
            // The result of a job's `->`.
            ("json_of", [value]) if matches!(self.type_of(value), Some(DataType::Union(..))) => {
                return Ok((self.dialect.call("json_of_documents", vec![json_text(take(value).unalias())]), Kind::Json));
            }
            ("nullif", [value, other]) if has_json => {
                let result = Box::new(value.clone());
                self.compare([&mut *value, &mut *other], kinds);
                let differs = Box::new(take(value).eq(take(other)).is_not_true());
                return Ok((Expr::Case(Case::new(None, vec![(differs, result)], None)), first.settled()));
            }
            ("__slice", [value, from, to]) if first.is_json() && from == to && !self.is_array(value) => {
                return Ok((self.dialect.call("json_extract_path", vec![take(value), take(from)]), first));
            }
            ("greatest" | "least" | "array_max" | "array_min" | "array_sort" | "__quantile", _) if has_json => {
                return plan_err!("{} cannot compare JSON", call.name().trim_start_matches('_'));
            }
            ("array_remove", [array, value]) if has_json => {
                let keys = [array.clone(), take(value)].map(|operand| self.each("json_sort_key", operand));
                return Ok((self.dialect.call("json_remove", [take(array)].into_iter().chain(keys).collect()), first.settled()));
            }
            ("array_remove", _) => first.settled(),
            ("struct" | "named_struct", _) if has_documents || kinds.contains(&Kind::Row) => Kind::Row,
            ("array_has" | "array_has_all" | "array_has_any" | "array_position", [array, other, ..]) => {
                self.compare([array, other], &kinds[..2])
            }
            // The rows of `json_each` have the kind of their values.
            ("get_field", [_, name]) if has_json => {
                if *name == lit("value") {
                    first
                } else {
                    Kind::Other
                }
            }
            ("get_field", _) => {
                let expr = Expr::ScalarFunction(call);
                let field = self.scopes.iter().rev().find_map(|(schema, _)| expr.to_field(schema).ok());
                return Ok((expr, field.map_or(Kind::Other, |(_, field)| self.dialect.kind_of(&field))));
            }
            ("make_array", all) => self.unify(all, kinds),
            (name, all) if is_among(OF_ANY, name) || matches!(name, "nullif" | "greatest" | "least") => {
                self.unify(all, kinds).settled()
            }
            (name, _) => match self.dialect.result_of(&call.func, first) {
                Some(_) if is_among(OF_FIRST, name) => {
                    if matches!(first, Kind::Stored | Kind::Jsonb) {
                        first
                    } else {
                        Kind::Json
                    }
                }
                Some(kind) => kind,
                None => of_first(name, kinds),
            },
        };
        Ok((Expr::ScalarFunction(call), kind))
    }

    fn is_array(&self, expr: &Expr) -> bool {
        matches!(self.type_of(expr), Some(DataType::List(_)))
    }

    /// Calls a function of one text, for an array with each element.
    fn each(&self, name: &str, expr: Expr) -> Expr {
        self.dialect.call(&if self.is_array(&expr) { format!("_{name}") } else { name.to_owned() }, vec![expr])
    }

    /// Calls the function only for JSON.
    pub(super) fn by_value(&self, name: &str, expr: Expr, kind: Kind) -> Expr {
        if kind.is_json() { self.each(name, expr) } else { expr }
    }

    pub(super) fn convert(&self, expr: Expr, from: Kind, to: Kind) -> Expr {
        from.conversion(to).into_iter().fold(expr, |expr, name| self.each(name, expr))
    }

    /// Gives the operands their common kind.
    fn unify<'e>(&self, operands: impl IntoIterator<Item = &'e mut Expr>, kinds: &[Kind]) -> Kind {
        let common = Kind::common(kinds.iter().copied());
        for (operand, kind) in operands.into_iter().zip(kinds) {
            *operand = self.convert(take(operand), *kind, common);
        }
        common
    }

    /// Makes the operands compare by value. Returns the kind of a comparison.
    fn compare<'e>(&self, operands: impl IntoIterator<Item = &'e mut Expr>, kinds: &[Kind]) -> Kind {
        let common = Kind::common(kinds.iter().copied().filter(|kind| kind.settled() != Kind::Other));
        for (operand, kind) in operands.into_iter().zip(kinds) {
            *operand = if common.is_json() {
                self.each("json_sort_key", take(operand))
            } else {
                self.convert(take(operand), *kind, common)
            };
        }

        Kind::Other
    }
}
