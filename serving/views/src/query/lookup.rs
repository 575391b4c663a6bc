//! `SELECT columns FROM view [WHERE a = $1 AND b = $2] [LIMIT n]`, where an order starts with exactly these columns. It runs
//! without planning.

use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr, FetchType, LogicalPlan, Operator};
use tiderace_planner::plan::served::parameter_index;

use super::conditions::key_of;
use super::reader::Reader;
use super::table::ViewTable;
use crate::store::Snapshot;
use crate::store::order::Decoder;
use crate::store::scan::{Scan, with_prefix};

#[derive(Debug)]
pub(super) struct Lookup {
    table: ViewTable,
    order: usize,
    /// The leading columns of the order, each with a literal or a parameter.
    key: Vec<(usize, Expr)>,
    decoder: Arc<Decoder>,
    limit: usize,
}

impl Lookup {
    pub fn of(plan: &LogicalPlan) -> Option<Self> {
        let (LogicalPlan::Projection(projection), limit) = below_limit(plan)? else { return None };
        let (input, conditions) = match &*projection.input {
            LogicalPlan::Filter(filter) => (&filter.input, split_conjunction(&filter.predicate)),
            _ => (&projection.input, Vec::new()),
        };
        let table = whole_view(input)?;
        let schema = input.schema();
        let columns: Vec<usize> = projection.expr.iter().map(|expr| column_of(expr, schema)).collect::<Option<_>>()?;
        let equalities: Vec<_> = conditions.into_iter().map(|expr| equality(expr, schema)).collect::<Option<_>>()?;
        let (order, key) = table.orders().iter().enumerate().find_map(|(at, order)| {
            let leading = order.columns.get(..equalities.len())?.iter();
            let key = leading.map(|column| equalities.iter().find(|(compared, _)| compared == column).cloned());
            Some((at, key.collect::<Option<_>>()?))
        })?;

        let decoder = Arc::new(table.orders()[order].decoder(&columns).ok()?);
        Some(Self { table, order, key, decoder, limit })
    }

    pub fn has_key(&self) -> bool {
        !self.key.is_empty()
    }

    /// `None` if a value needs the planner's rules for NULLs or for other types.
    pub fn reader(&self, snapshot: &Snapshot, parameters: &[ScalarValue]) -> Option<Reader> {
        let schema = self.table.schema();
        let mut prefix = Vec::new();
        for (column, operand) in &self.key {
            let value = operand.as_literal().or_else(|| parameters.get(parameter_index(operand)?))?;
            prefix.extend(key_of(value, schema.field(*column))?);
        }

        if self.has_key() {
            self.table.count_lookup();
        }

        Some(Reader {
            store: self.table.store.clone(),
            snapshot: snapshot.clone(),
            view: self.table.view,
            order: self.order,
            decoder: self.decoder.clone(),
            scan: Scan::of_rows(vec![with_prefix(&prefix)]),
            rows_left: self.limit,
        })
    }
}

fn below_limit(plan: &LogicalPlan) -> Option<(&LogicalPlan, usize)> {
    let LogicalPlan::Limit(limit) = plan else { return Some((plan, usize::MAX)) };
    match (&limit.skip, limit.get_fetch_type().ok()?) {
        (None, FetchType::Literal(Some(rows))) => Some((&limit.input, rows)),
        _ => None,
    }
}

pub(super) fn whole_view(plan: &LogicalPlan) -> Option<ViewTable> {
    match plan {
        LogicalPlan::SubqueryAlias(alias) => whole_view(&alias.input),
        LogicalPlan::TableScan(scan) if scan.projection.is_none() && scan.filters.is_empty() && scan.fetch.is_none() => {
            ViewTable::of(scan)
        }
        _ => None,
    }
}

fn column_of(expr: &Expr, schema: &DFSchema) -> Option<usize> {
    match expr {
        Expr::Alias(alias) => column_of(&alias.expr, schema),
        Expr::Column(column) => schema.maybe_index_of_column(column),
        _ => None,
    }
}

fn equality(expr: &Expr, schema: &DFSchema) -> Option<(usize, Expr)> {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = expr else { return None };
    [(left, right), (right, left)].into_iter().find_map(|(column, value)| {
        let is_constant = value.as_literal().is_some() || parameter_index(value).is_some();
        Some((column_of(column, schema).filter(|_| is_constant)?, Expr::clone(value)))
    })
}
