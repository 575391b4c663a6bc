//! One SELECT with its ORDER BY.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use pgwire::api::Type;
use sqlparser::ast::{Distinct, Expr, GroupByExpr, OrderByExpr, SelectItem, SelectItemQualifiedWildcardKind};
use tiderace_planner::plan::served::column_name;

use super::binder::{Binder, Columns, Compute, Frame, Scalar, Scope, enter, folded, parts, unsupported};
use super::calls::row;
use super::from::{self, Join, side_by_side};
use super::state::State;
use crate::catalog::value::{Row, Value};
use crate::error::Result;

/// For each key, whether it descends and whether NULLs come first.
pub(super) struct Sorting(Vec<(bool, bool)>);

impl Sorting {
    pub fn new(order: &[OrderByExpr]) -> Self {
        let options = order.iter().map(|key| (key.options.asc == Some(false), key.options.nulls_first));
        Self(options.map(|(descends, nulls_first)| (descends, nulls_first.unwrap_or(descends))).collect())
    }

    pub fn compare(&self, a: &[Value], b: &[Value]) -> Ordering {
        let orders = a.iter().zip(b).zip(&self.0).map(|((a, b), (descends, nulls_first))| {
            let is_reversed = if a.is_null() || b.is_null() { nulls_first } else { descends };
            if *is_reversed { b.cmp(a) } else { a.cmp(b) }
        });
        orders.fold(Ordering::Equal, Ordering::then)
    }
}

/// The column of the result that a key names, by its name or its number.
pub(super) fn output_column(key: &Expr, columns: &Columns) -> Option<usize> {
    match key {
        Expr::Identifier(name) => columns.iter().position(|(column, _)| *column == folded(name)),
        Expr::Value(number) => number.to_string().parse::<usize>().ok()?.checked_sub(1).filter(|at| *at < columns.len()),
        _ => None,
    }
}

struct Select {
    joins: Vec<Join>,
    scope: Scope,
    groups: Vec<Scalar>,
    having: Option<Scalar>,
    outputs: Vec<Scalar>,
    distinct: Vec<Scalar>,
    keys: Vec<Scalar>,
    sorting: Sorting,
}

impl Binder {
    pub fn select(&mut self, select: &sqlparser::ast::Select, order: &[OrderByExpr]) -> Result<(Columns, Compute<Vec<Row>>)> {
        let is_plain = select.into.is_none()
            && select.top.is_none()
            && select.qualify.is_none()
            && select.named_window.is_empty()
            && select.sort_by.is_empty();

        let GroupByExpr::Expressions(grouped, _) = &select.group_by else { return Err(unsupported(&select.group_by)) };
        self.outer_scopes.push(std::mem::take(&mut self.scope));

        let joins = self.from(&select.from, select.selection.as_ref())?;
        if !is_plain || self.scope.aggregates.len() + self.scope.windows.len() + self.scope.sets.len() > 0 {
            return Err(unsupported(select));
        }

        let items = select.projection.iter().map(|item| self.item(item)).collect::<Result<Vec<_>>>()?;
        let (columns, outputs): (Columns, Vec<_>) =
            items.into_iter().flatten().map(|(name, value)| ((name, value.pg_type.clone()), value)).unzip();
        let key = |binder: &mut Self, key: &Expr| {
            output_column(key, &columns).map_or_else(|| binder.scalar(key), |at| Ok(outputs[at].clone()))
        };
        let group = |group: &Expr| {
            if let Expr::Identifier(_) = group { self.scalar(group).or_else(|_| key(self, group)) } else { key(self, group) }
        };
        let groups = grouped.iter().map(group).collect::<Result<_>>()?;
        let having = select.having.as_ref().map(|having| self.typed(having, &Type::BOOL)).transpose()?;
        let keys = order.iter().map(|one| key(self, &one.expr)).collect::<Result<_>>()?;

        let distinct = match &select.distinct {
            None | Some(Distinct::All) => Vec::new(),
            Some(Distinct::Distinct) => outputs.clone(),
            Some(Distinct::On(all)) => all.iter().map(|one| key(self, one)).collect::<Result<_>>()?,
        };

        let scope = std::mem::replace(&mut self.scope, self.outer_scopes.pop().unwrap_or_default());
        let select = Select { joins, scope, groups, having, outputs, distinct, keys, sorting: Sorting::new(order) };
        Ok((columns, Rc::new(move |state| select.run(state))))
    }

    fn item(&mut self, item: &SelectItem) -> Result<Vec<(String, Scalar)>> {
        let wanted = match item {
            SelectItem::ExprWithAlias { expr, alias } => return Ok(vec![(folded(alias), self.scalar(expr)?)]),
            SelectItem::UnnamedExpr(expr) => {
                let name = match expr {
                    Expr::Identifier(name) => folded(name),
                    Expr::CompoundIdentifier(path) => parts(&path.clone().into()).1,
                    _ => column_name(expr).to_lowercase(),
                };
                return Ok(vec![(name, self.scalar(expr)?)]);
            }
            SelectItem::Wildcard(_) => None,
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => Some(parts(name).1),
            _ => return Err(unsupported(item)),
        };

        let mut all = Vec::new();
        for table in self.scope.tables.iter().filter(|table| wanted.as_ref().is_none_or(|name| *name == table.name)) {
            let shown =
                table.columns.iter().enumerate().filter(|(_, (name, _))| wanted.is_some() || !table.hidden.contains(name));
            let shown = shown.filter(|(_, (name, _))| from::SYSTEM_COLUMNS.iter().all(|(system, _)| system != name));
            all.extend(shown.map(|(at, (name, pg_type))| (name.clone(), Scalar::column(pg_type.clone(), table.slot, at))));
        }

        if all.is_empty() { Err(unsupported(item)) } else { self.count_columns(all.len()).map(|()| all) }
    }
}

impl Select {
    fn run(&self, state: &mut State) -> Result<Vec<Row>> {
        let Scope { tables, aggregates, windows, sets } = &self.scope;
        let mut frames = Vec::<Frame>::new();
        from::run(&self.joins, state, &mut |state| {
            frames.push(tables.iter().map(|table| (table.slot, state.slots[table.slot].clone())).collect());
            state.charge(size_of::<Frame>() * (2 + tables.len() + 3 * (aggregates.len() + windows.len())))
        })?;

        if !aggregates.is_empty() || !self.groups.is_empty() || self.having.is_some() {
            frames = self.group(state, frames)?;
        }

        for (slot, window) in windows {
            for (value, frame) in window(state, &frames)?.into_iter().zip(&mut frames) {
                frame.push((*slot, [value].into()));
            }
        }

        let mut rows = Vec::new();
        let mut seen = BTreeSet::new();

        for frame in &frames {
            enter(state, frame);
            let lists = sets.iter().map(|(_, list)| (list.value)(state)).collect::<Result<Vec<_>>>()?;
            for items in side_by_side(&lists).chain(sets.is_empty().then(Vec::new)) {
                for ((slot, _), item) in sets.iter().zip(items) {
                    state.slots[*slot] = [item].into();
                }
                rows.push([row(state, &self.keys)?, row(state, &self.distinct)?, row(state, &self.outputs)?]);
            }
        }

        rows.sort_by(|[a, ..], [b, ..]| self.sorting.compare(a, b));
        Ok(rows
            .into_iter()
            .filter_map(|[_, distinct, row]| (distinct.is_empty() || seen.insert(distinct)).then_some(row))
            .collect())
    }

    /// A group's other columns are those of its first row, as they mostly depend on its OID.
    fn group(&self, state: &mut State, frames: Vec<Frame>) -> Result<Vec<Frame>> {
        let mut groups = BTreeMap::<Row, Vec<Frame>>::from_iter(self.groups.is_empty().then(Default::default));
        let mut passed = Vec::new();

        for frame in frames {
            enter(state, &frame);
            groups.entry(row(state, &self.groups)?).or_default().push(frame);
        }

        for frames in groups.values() {
            let mut group = frames.first().cloned().unwrap_or_default();
            for (slot, aggregate) in &self.scope.aggregates {
                group.push((*slot, [aggregate(state, frames)?].into()));
            }
            enter(state, &group);
            passed.extend(self.having.as_ref().map_or(Ok(true), |having| having.holds(state))?.then_some(group));
        }

        Ok(passed)
    }
}
