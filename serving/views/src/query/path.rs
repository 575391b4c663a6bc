//! How one scan of a query reads its view: in which order, which ranges, and in which direction.

use std::cmp::Reverse;
use std::sync::Arc;

use arrow::compute::SortOptions;
use arrow::datatypes::Schema;
use datafusion::logical_expr::Expr;
use tiderace_base::error::Result;

use super::conditions::{Access, is_ordered};
use super::reader::Reader;
use crate::store::order::Order;
use crate::store::scan::Scan;
use crate::store::{Snapshot, Store};

/// A column of the view, and how it is sorted.
pub(super) type SortKey = (usize, SortOptions);

#[derive(Clone, Debug)]
pub(super) struct Path {
    pub store: Arc<Store>,
    snapshot: Snapshot,
    pub view: usize,
    /// Rows that fail these may be left out.
    filters: Arc<[Expr]>,
    pub order: usize,
    pub access: Access,
    /// The stored rows in its ranges. Copies count once, and recent changes extra.
    entries: usize,
    pub is_backward: bool,
    /// See [`Access::put_nulls_first`].
    has_nulls_first: bool,
    pub limit: Option<usize>,
    /// How many rows the query needs of a sorted scan, after its filters.
    pub wanted_rows: Option<usize>,
    /// Whether the keys of a join narrow it.
    pub is_joined: bool,
}

impl Path {
    /// The path that reads the fewest rows.
    pub fn new(store: &Arc<Store>, snapshot: &Snapshot, view: usize, filters: &[Expr], limit: Option<usize>) -> Result<Self> {
        let unchosen = Self {
            store: store.clone(),
            snapshot: snapshot.clone(),
            view,
            filters: filters.into(),
            order: 0,
            access: Access::default(),
            entries: 0,
            is_backward: false,
            has_nulls_first: false,
            limit,
            wanted_rows: None,
            is_joined: false,
        };

        let all = unchosen.in_each_order()?.into_iter().filter(|path| path.order == 0 || path.access.used_columns() > 0);
        Ok(all.min_by_key(|path| (path.entries, Reverse(path.access.used_columns()))).expect("each view has its key's order"))
    }

    fn in_each_order(&self) -> Result<Vec<Self>> {
        let content = self.store.content(&self.snapshot, self.view)?;
        let in_order = |(at, order): (usize, &Order)| {
            let access = Access::new(order, self.schema(), &self.filters);
            let mut entries = 0;
            for run in &content.orders[at].runs {
                for range in &access.ranges {
                    entries += run.rank(&range.end)?.saturating_sub(run.rank(&range.start)?);
                }
            }
            Ok(Self { order: at, access, entries, ..self.clone() })
        };
        self.orders().iter().enumerate().map(in_order).collect()
    }

    pub fn schema(&self) -> &Schema {
        &self.store.infos[self.view].schema
    }

    fn orders(&self) -> &[Order] {
        &self.store.orders[self.view]
    }

    /// The columns of its order.
    pub fn columns(&self) -> &[usize] {
        &self.orders()[self.order].columns
    }

    /// About how many rows it reads if the query doesn't stop earlier.
    pub fn rows(&self) -> usize {
        self.entries.min(self.limit.unwrap_or(usize::MAX))
    }

    /// How its rows are sorted.
    pub fn sort_keys(&self) -> impl Iterator<Item = SortKey> {
        let ordered = self.columns().iter().take_while(|column| is_ordered(self.schema().field(**column).data_type()));
        ordered.enumerate().map(|(at, column)| {
            let is_moved = self.has_nulls_first && at == self.access.fixed_columns;
            (*column, SortOptions { descending: self.is_backward, nulls_first: self.is_backward != is_moved })
        })
    }

    /// A path that finds the first `rows` by `keys` sooner, and whether it has all keys rather than the first few.
    pub fn sorted(&self, keys: &[SortKey], rows: usize) -> Result<Option<(Self, bool)>> {
        let sorted = self.in_each_order()?.into_iter().filter_map(|path| path.turned_to(keys));
        // The rows that pass the filters are taken to be spread evenly over an order that doesn't find them.
        let is_cheaper =
            |path: &Self| path.entries <= self.entries || rows.saturating_mul(path.entries) < self.entries.saturating_pow(2);
        let best = sorted.filter(|(path, _)| is_cheaper(path)).min_by_key(|(path, has_all)| (path.entries, !has_all));
        Ok(best.map(|(path, has_all)| (Self { wanted_rows: Some(rows), ..path }, has_all)))
    }

    fn turned_to(mut self, keys: &[SortKey]) -> Option<(Self, bool)> {
        let fixed = self.access.fixed_columns;
        let keys = Vec::from_iter(keys.iter().filter(|(column, _)| !self.columns()[..fixed].contains(column)));
        let Some((first, options)) = keys.first() else { return Some((self, true)) };

        self.is_backward = options.descending;
        self.has_nulls_first = options.nulls_first != options.descending;
        if self.has_nulls_first {
            self.access.put_nulls_first(self.store.infos[self.view].schema.field(*first))?;
        }

        let matched = self.sort_keys().skip(fixed).zip(&keys).take_while(|(own, wanted)| own == **wanted).count();
        (matched > 0).then_some((self, matched == keys.len()))
    }

    /// Whether a list of values of this column would narrow some order.
    pub fn could_use(&self, column: usize) -> bool {
        let equal_columns = |order| Access::new(order, self.schema(), &self.filters).equal_columns;
        self.orders().iter().any(|order| order.columns.iter().take(equal_columns(order) + 1).any(|own| *own == column))
    }

    /// The best path for the rows that also pass the filter of a join.
    pub fn joined(&self, filter: Expr) -> Result<Self> {
        let narrowed = Self::new(&self.store, &self.snapshot, self.view, &[&self.filters[..], &[filter]].concat(), None)?;
        Ok(Self { is_joined: self.is_joined || narrowed.entries < self.entries, ..narrowed })
    }

    pub fn reader(&self, projection: &[usize]) -> Result<Reader> {
        let ranges = self.access.ranges.clone();
        Ok(Reader {
            store: self.store.clone(),
            snapshot: self.snapshot.clone(),
            view: self.view,
            order: self.order,
            decoder: Arc::new(self.orders()[self.order].decoder(projection)?),
            scan: if self.is_backward { Scan::backward(ranges) } else { Scan::of_rows(ranges) },
            rows_left: self.limit.unwrap_or(usize::MAX),
        })
    }
}
