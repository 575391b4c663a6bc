//! Binds expressions.

use pgwire::api::Type;
use sqlparser::ast::{self, AccessExpr, CaseWhen, CastKind, Expr, Query, Subscript, TrimWhereField, UnaryOperator};
use tiderace_base::error::Code;

use super::binder::{Binder, Scalar, Shape, folded, unsupported};
use super::casts::array_of;
use super::operators::{negate, symbol};
use crate::catalog::value::{Kind, Value};
use crate::error::{Error, Result};
use crate::values::types;

const PARAMETERS_MAX: usize = 10_000;

impl Binder {
    pub fn all<'a>(&mut self, all: impl IntoIterator<Item = &'a Expr>) -> Result<Vec<Scalar>> {
        all.into_iter().map(|one| self.scalar(one)).collect()
    }

    pub fn typed(&mut self, expr: &Expr, to: &Type) -> Result<Scalar> {
        self.scalar(expr).and_then(|value| self.coerce(value, to))
    }

    pub fn scalar(&mut self, expr: &Expr) -> Result<Scalar> {
        match expr {
            Expr::Identifier(name) if matches!(&*folded(name), "current_schema" | "current_role") => {
                self.function(&folded(name), Vec::new())
            }
            Expr::Identifier(name) => self.column(std::slice::from_ref(name)),
            Expr::CompoundIdentifier(path) => self.column(path),
            Expr::CompoundFieldAccess { root, access_chain } => self.access(root, access_chain),
            Expr::Value(literal) => self.literal(&literal.value),
            Expr::Nested(inner) | Expr::UnaryOp { op: UnaryOperator::Plus, expr: inner } => self.scalar(inner),
            Expr::Collate { expr, collation } if crate::dialect::compares_bytes(collation) => self.scalar(expr),
            Expr::Cast { kind: CastKind::Cast | CastKind::DoubleColon, expr, data_type, .. } => {
                let value = self.scalar(expr)?;
                self.cast(value, &types::named(&data_type.to_string()).ok_or_else(|| unsupported(data_type))?)
            }
            Expr::UnaryOp { op: UnaryOperator::Minus, expr } => {
                self.scalar(expr).and_then(|value| self.operator(Scalar::constant(Type::INT2, 0.into()), "-", value))
            }
            Expr::BinaryOp { left, op, right } => self.binary(left, &symbol(left, op), right),
            Expr::Function(call) => self.call(call),
            Expr::Substring { expr, substring_from: Some(from), substring_for, .. } => self
                .all([&**expr, from].into_iter().chain(substring_for.as_deref()))
                .and_then(|all| self.function("substring", all)),
            Expr::Trim { expr, trim_where: None | Some(TrimWhereField::Both), trim_what, trim_characters: None } => {
                self.all([&**expr].into_iter().chain(trim_what.as_deref())).and_then(|all| self.function("btrim", all))
            }
            Expr::Position { expr, r#in } => self.all([&**r#in, expr]).and_then(|all| self.function("strpos", all)),
            Expr::Case { operand, conditions, else_result, .. } => {
                self.case(operand.as_deref(), conditions, else_result.as_deref())
            }
            Expr::Array(array) => {
                let (element, items) = self.all(&array.elem).and_then(|items| self.unify(items))?;
                Ok(Scalar::call(array_of(&element)?, items, |_, items| Ok(Value::List(items.into()))))
            }
            Expr::Subquery(query) => {
                let (pg_type, list) = self.list(query)?;
                Ok(Scalar::call(pg_type, vec![list], |_, list| match list[0].items().unwrap_or_default() {
                    [_, _, ..] => Err(Error::new(Code::SubqueryRows, "a subquery has more than one row").hint("add LIMIT 1")),
                    items => Ok(items.first().cloned().into()),
                }))
            }
            _ => self.predicate(expr).map(|(holds, is_negated)| if is_negated { negate(holds) } else { holds }),
        }
    }

    /// A condition, and whether it is negated.
    fn predicate(&mut self, expr: &Expr) -> Result<(Scalar, bool)> {
        let is =
            |value: Scalar, wanted: Value| Scalar::new(Type::BOOL, move |state| Ok(((value.value)(state)? == wanted).into()));
        let is_negated = matches!(expr, Expr::IsNotNull(_) | Expr::IsNotTrue(_) | Expr::IsNotFalse(_) | Expr::IsDistinctFrom(..));

        Ok(match expr {
            Expr::UnaryOp { op: UnaryOperator::Not, expr } => (self.typed(expr, &Type::BOOL)?, true),
            Expr::IsNull(inner) | Expr::IsNotNull(inner) => (is(self.scalar(inner)?, Value::Null), is_negated),
            Expr::IsTrue(inner) | Expr::IsNotTrue(inner) => (is(self.typed(inner, &Type::BOOL)?, true.into()), is_negated),
            Expr::IsFalse(inner) | Expr::IsNotFalse(inner) => (is(self.typed(inner, &Type::BOOL)?, false.into()), is_negated),
            Expr::IsDistinctFrom(a, b) | Expr::IsNotDistinctFrom(a, b) => {
                let (_, both) = self.all([&**a, b]).and_then(|both| self.unify(both))?;
                (Scalar::call(Type::BOOL, both, |_, both| Ok((both[0] == both[1]).into())), is_negated)
            }
            Expr::Like { negated, any: false, expr, pattern, escape_char: None } => (self.binary(expr, "~~", pattern)?, *negated),
            Expr::ILike { negated, any: false, expr, pattern, escape_char: None } => {
                (self.binary(expr, "~~*", pattern)?, *negated)
            }
            Expr::Between { expr, negated, low, high } => {
                let value = self.scalar(expr)?;
                let low = self.scalar(low)?;
                let high = self.scalar(high)?;
                let above = self.operator(value.clone(), ">=", low)?;
                let below = self.operator(value, "<=", high)?;
                (self.operator(above, "AND", below)?, *negated)
            }
            Expr::InList { expr, list, negated } => {
                let (_, all) = self.all([&**expr].into_iter().chain(list)).and_then(|all| self.unify(all))?;
                let is_in = |all: &[Value]| {
                    if !all[0].is_null() && all[1..].contains(&all[0]) {
                        Some(true)
                    } else {
                        (!all.contains(&Value::Null)).then_some(false)
                    }
                };
                (Scalar::call(Type::BOOL, all, move |_, all| Ok(is_in(all).into())), *negated)
            }
            Expr::InSubquery { expr, subquery, negated } => {
                (self.quantified(expr, "=", &Expr::Subquery(subquery.clone()), true)?, *negated)
            }
            Expr::AnyOp { left, compare_op, right, .. } => {
                (self.quantified(left, &symbol(left, compare_op), right, true)?, false)
            }
            Expr::AllOp { left, compare_op, right } => (self.quantified(left, &symbol(left, compare_op), right, false)?, false),
            Expr::Exists { subquery, negated } => {
                let rows = self.query(subquery)?.rows;
                (Scalar::new(Type::BOOL, move |state| Ok(rows(state)?.is_empty().into())), !negated)
            }
            _ => return Err(unsupported(expr)),
        })
    }

    /// The type of a query's only column, and its values.
    pub fn list(&mut self, query: &Query) -> Result<(Type, Scalar)> {
        let relation = self.query(query)?;
        let [(_, pg_type)] = &relation.columns[..] else { return Err(unsupported(query)) };
        Ok((
            pg_type.clone(),
            Scalar::new(Type::RECORD, move |state| Ok(Value::list((relation.rows)(state)?.iter().map(|row| row[0].clone())))),
        ))
    }

    fn literal(&mut self, literal: &ast::Value) -> Result<Scalar> {
        let (pg_type, value) = match literal {
            ast::Value::Null => (Type::UNKNOWN, Value::Null),
            ast::Value::Boolean(flag) => (Type::BOOL, (*flag).into()),
            ast::Value::SingleQuotedString(text) | ast::Value::EscapedStringLiteral(text) => {
                (Type::UNKNOWN, text.as_str().into())
            }
            ast::Value::Number(digits, _) => {
                let number: i64 = digits.parse().map_err(|_| unsupported(digits))?;
                (if number > i32::MAX.into() { Type::INT8 } else { Type::INT4 }, number.into())
            }
            ast::Value::Placeholder(name) => {
                let number = name[1..]
                    .parse()
                    .ok()
                    .filter(|number| (1..=PARAMETERS_MAX).contains(number))
                    .ok_or_else(|| unsupported(name))?;
                self.parameters.resize(self.parameters.len().max(number), None);

                let pg_type = self.parameters[number - 1].clone().unwrap_or(Type::UNKNOWN);
                if Kind::of(&pg_type) == Kind::Other || pg_type == Type::FLOAT4 {
                    return Err(unsupported(pg_type));
                }

                let missing = move || Error::request("42P02", format!("there is no value for parameter ${number}"));
                let value = Scalar::new(pg_type, move |state| state.parameters.get(number - 1).cloned().ok_or_else(missing));
                return Ok(Scalar { shape: Shape::Parameter(number - 1), ..value });
            }
            other => return Err(unsupported(other)),
        };
        Ok(Scalar::constant(pg_type, value))
    }

    fn access(&mut self, root: &Expr, mut chain: &[AccessExpr]) -> Result<Scalar> {
        let mut path = Vec::from_iter(if let Expr::Identifier(first) = root { Some(first.clone()) } else { None });
        while let ([_, ..], [AccessExpr::Dot(Expr::Identifier(name)), rest @ ..]) = (&path[..], chain) {
            path.push(name.clone());
            chain = rest;
        }

        let mut value = if path.is_empty() { self.scalar(root) } else { self.column(&path) }?;
        for access in chain {
            let (pg_type, index, first) = match (access, Kind::of(&value.pg_type)) {
                (AccessExpr::Subscript(Subscript::Index { index }), Kind::List { element, is_vector }) => {
                    (element, self.typed(index, &Type::INT4)?, !is_vector)
                }
                // The only records are those of `_pg_expandarray`.
                (AccessExpr::Dot(Expr::Identifier(name)), Kind::Record) if matches!(&*folded(name), "x" | "n") => {
                    (Type::INT4, Scalar::constant(Type::INT4, i64::from(folded(name) == "n").into()), false)
                }
                _ => return Err(unsupported(access)),
            };

            let item = move |both: &[Value]| {
                both[0].items()?.get(usize::try_from(both[1].number()?).ok()?.checked_sub(first.into())?).cloned()
            };
            value = Scalar::call(pg_type, vec![value, index], move |_, both| Ok(item(both).into()));
        }

        Ok(value)
    }

    fn case(&mut self, operand: Option<&Expr>, branches: &[CaseWhen], otherwise: Option<&Expr>) -> Result<Scalar> {
        let operand = self.all(operand)?.pop();
        let mut conditions = Vec::new();
        for condition in self.all(branches.iter().map(|branch| &branch.condition))? {
            conditions.push(match &operand {
                Some(operand) => self.operator(operand.clone(), "=", condition)?,
                None => self.coerce(condition, &Type::BOOL)?,
            });
        }

        let (pg_type, results) =
            self.all(branches.iter().map(|branch| &branch.result).chain(otherwise)).and_then(|all| self.unify(all))?;

        Ok(Scalar::new(pg_type, move |state| {
            for (at, result) in results.iter().enumerate() {
                if conditions.get(at).map_or(Ok(true), |condition| condition.holds(state))? {
                    return (result.value)(state);
                }
            }
            Ok(Value::Null)
        }))
    }
}
