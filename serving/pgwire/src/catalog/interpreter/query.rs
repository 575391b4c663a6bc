//! WITH, set operations, VALUES and LIMIT.

use std::collections::BTreeSet;
use std::rc::Rc;

use pgwire::api::Type;
use sqlparser::ast::{Cte, LimitClause, OrderByExpr, OrderByKind, Query, SetExpr, SetOperator, SetQuantifier};

use super::binder::{Binder, Columns, Compute, Relation, Scalar, unsupported};
use super::calls::row;
use super::casts::{cast, common};
use super::from::rename;
use super::select::{Sorting, output_column};
use super::state::State;
use crate::catalog::value::{Row, Value};
use crate::error::Result;

type Bound = (Columns, Compute<Vec<Row>>);

impl Binder {
    pub fn query(&mut self, query: &Query) -> Result<Relation> {
        let order = match query.order_by.as_ref().map(|order| &order.kind) {
            _ if query.fetch.is_some() || !query.locks.is_empty() => return Err(unsupported(query)),
            Some(OrderByKind::All(_)) => return Err(unsupported("ORDER BY ALL")),
            Some(OrderByKind::Expressions(order)) => &order[..],
            None => &[],
        };

        let bounds = match &query.limit_clause {
            Some(LimitClause::LimitOffset { limit, offset, .. }) => [offset.as_ref().map(|offset| &offset.value), limit.as_ref()],
            Some(other) => return Err(unsupported(other)),
            None => [None; 2],
        };

        self.relation(|binder| {
            let outer_names = binder.named.len();
            if let Some(with) = &query.with {
                for named in &with.cte_tables {
                    binder.define(named, with.recursive)?;
                }
            }

            let (columns, rows) = binder.ordered(&query.body, order)?;
            let [offset, limit] = bounds.map(|bound| {
                bound.map_or(Ok(Scalar::constant(Type::INT8, Value::Null)), |bound| binder.typed(bound, &Type::INT8))
            });
            let offset = offset?.value;
            let limit = limit?.value;
            binder.named.truncate(outer_names);

            let limited = move |state: &mut State| {
                let [offset, limit] =
                    [offset(state)?, limit(state)?].map(|bound| bound.number().map(|count| count.max(0) as usize));
                Ok(rows(state)?.into_iter().skip(offset.unwrap_or(0)).take(limit.unwrap_or(usize::MAX)).collect())
            };
            Ok((columns, Rc::new(limited)))
        })
    }

    fn define(&mut self, named: &Cte, may_recurse: bool) -> Result<()> {
        let mut relation = match &*named.query.body {
            SetExpr::SetOperation { left, op: SetOperator::Union, set_quantifier, right } if may_recurse => {
                self.relation(|binder| binder.recursive(named, [left, right], *set_quantifier == SetQuantifier::All))?
            }
            _ => self.query(&named.query)?,
        };
        self.named.push((rename(&mut relation, &named.alias), relation));
        Ok(())
    }

    /// A slot holds the rows of the previous round, each as a list.
    fn recursive(&mut self, named: &Cte, [first, next]: [&SetExpr; 2], keeps_copies: bool) -> Result<Bound> {
        let first = self.ordered(first, &[])?;
        let slot = self.new_slot()?;
        let first_use = self.used.len();
        let rows =
            Rc::new(move |state: &mut State| Ok(state.slots[slot].iter().filter_map(Value::items).map(Row::from).collect()));
        let mut previous = Relation { columns: first.0.clone(), rows, outer: vec![slot] };
        self.named.push((rename(&mut previous, &named.alias), previous));

        let (columns, parts) = aligned(vec![first, self.ordered(next, &[])?])?;
        self.named.pop();
        if !self.used[first_use..].contains(&slot) || named.query.order_by.is_some() || named.query.limit_clause.is_some() {
            return Err(unsupported(named));
        }

        let rows = move |state: &mut State| {
            let mut all = Vec::new();
            let mut seen = BTreeSet::new();
            loop {
                let mut added = parts[all.len().min(1)](state)?;
                added.retain(|row| keeps_copies || seen.insert(row.clone()));
                if added.is_empty() {
                    return Ok(all);
                }
                state.slots[slot] = added.iter().cloned().map(Value::List).collect();
                all.extend(added);
            }
        };
        Ok((columns, Rc::new(rows)))
    }

    fn ordered(&mut self, body: &SetExpr, order: &[OrderByExpr]) -> Result<Bound> {
        let mut parts = Vec::<Bound>::new();
        let mut operation = None;
        match body {
            SetExpr::Select(select) => return self.select(select, order),
            SetExpr::Query(query) => {
                let Relation { columns, rows, .. } = self.query(query)?;
                parts.push((columns, Rc::new(move |state| Ok(rows(state)?.to_vec()))));
            }
            SetExpr::Values(values) => {
                for written in &values.rows {
                    let values = self.all(&written.content)?;
                    let columns =
                        (1..).zip(&values).map(|(number, value)| (format!("column{number}"), value.pg_type.clone())).collect();
                    parts.push((columns, Rc::new(move |state| Ok(vec![row(state, &values)?]))));
                }
            }
            SetExpr::SetOperation { left, op, set_quantifier, right } => {
                operation = match (op, set_quantifier) {
                    (SetOperator::Union, SetQuantifier::All) => None,
                    (_, SetQuantifier::None | SetQuantifier::Distinct) => Some(*op),
                    _ => return Err(unsupported(format!("{op} {set_quantifier}"))),
                };
                self.new_slot()?;
                parts = vec![self.ordered(left, &[])?, self.ordered(right, &[])?];
            }
            other => return Err(unsupported(other)),
        }

        let (columns, parts) = aligned(parts)?;
        let sorting = Sorting::new(order);
        let keys = order
            .iter()
            .map(|key| output_column(&key.expr, &columns).ok_or_else(|| unsupported(key)))
            .collect::<Result<Vec<_>>>()?;
        let rows = move |state: &mut State| {
            let parts = parts.iter().map(|part| part(state)).collect::<Result<Vec<_>>>()?;
            let set = |at: usize| BTreeSet::from_iter(parts[at].iter().cloned());
            let mut rows = match operation {
                None => parts.concat(),
                Some(SetOperator::Union) => Vec::from_iter(&set(0) | &set(1)),
                Some(SetOperator::Intersect) => Vec::from_iter(&set(0) & &set(1)),
                Some(SetOperator::Except | SetOperator::Minus) => Vec::from_iter(&set(0) - &set(1)),
            };

            let key = |row: &Row| Vec::from_iter(keys.iter().map(|at| row[*at].clone()));
            rows.sort_by(|a, b| sorting.compare(&key(a), &key(b)));
            Ok(rows)
        };
        Ok((columns, Rc::new(rows)))
    }
}

/// Gives the columns of all parts the same types.
fn aligned(parts: Vec<Bound>) -> Result<(Columns, Vec<Compute<Vec<Row>>>)> {
    let mut columns = parts.first().map(|(columns, _)| columns.clone()).unwrap_or_default();
    for (own, _) in &parts {
        if own.len() != columns.len() {
            return Err(unsupported("rows of different lengths"));
        }
        for ((_, so_far), (_, own)) in columns.iter_mut().zip(own) {
            common(so_far, own).map(|wider| *so_far = wider)?;
        }
    }

    let converted = Vec::from_iter(parts.into_iter().map(|(own, rows)| {
        let casts = Vec::from_iter(own.into_iter().zip(&columns).map(|((_, from), (_, to))| (from, to.clone())));
        Rc::new(move |state: &mut State| {
            let converted = rows(state)?.into_iter().map(|row| {
                let values: Result<_> =
                    row.iter().zip(&casts).map(|(value, (from, to))| cast(&state.objects, value, from, to)).collect();
                state.row(values?)
            });
            converted.collect()
        }) as Compute<Vec<Row>>
    }));
    Ok((columns, converted))
}
