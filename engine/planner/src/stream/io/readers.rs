//! Finds which kinds of operator read each table, before its source is planned.

use std::collections::{HashMap, HashSet};

use datafusion::logical_expr::{Aggregate, Expr, GroupingSet, LogicalPlan};

use super::positions;
use crate::bind::context::{Leaf, LeafKind};
use crate::bind::pattern::PatternMatch;
use crate::bind::windows::session_call;
use crate::bind::windows::window_call::WindowTvf;
use crate::bind::windows::window_value::TIME_OF_WINDOW;
use crate::expr::{clock, column_at, plain_column};
use crate::optimize::time_join::{Kind, TimeJoin};
use crate::parse::table_mark::TableMark;

/// The first operator with state that a table's rows reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Reader {
    /// There is none.
    Stateless,
    /// A temporal join, which takes them as versions.
    Versions,
    /// An aggregation without a window. It keeps no rows.
    Total,
    /// An aggregation by keys: `Expiring` if the job has a time to live, else `Total`.
    Groups,
    /// A window function, with the time for which a row matters to it; `None` for sessions.
    Window(Option<i64>),
    /// An aggregation with a time to live. It keeps the columns that it reads, until they expire.
    Expiring,
    /// It keeps the columns that it reads.
    Rows,
}

/// One scan of a table.
#[derive(Clone, Debug)]
pub(crate) struct Scan {
    pub reader: Reader,
    /// Whether it is on the left of a time join, which may read its processing time.
    pub is_probe: bool,
    pub columns: Vec<String>,
}

/// The scans of each table in a job.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    scans: HashMap<String, Vec<Scan>>,
    shared: HashMap<String, LogicalPlan>,
    /// The shortest STATE_TTL hint other than 0.
    pub shortest_hint_us: Option<i64>,
    /// The `PROCTIME()` columns of the tables.
    pub clocks: HashSet<(String, String)>,
    /// The tables that a pattern reads directly.
    pub matched: HashSet<String>,
    visited: HashSet<(String, Reader, bool)>,
    /// The tables and streams whose rows a window function passes on to an operator that keeps them.
    kept_behind_window: HashSet<String>,
}

impl Readers {
    pub(crate) fn of(&self, table: &str) -> &[Scan] {
        self.scans.get(table).map_or(&[], Vec::as_slice)
    }

    /// The readers of a table, a stream or a materialized view.
    pub(crate) fn kinds(&self, name: &str) -> impl Iterator<Item = Reader> {
        let of_stream = self.visited.iter().filter(move |(stream, ..)| stream == name).map(|(_, reader, _)| *reader);
        self.of(name)
            .iter()
            .map(|scan| scan.reader)
            .chain(of_stream)
            .chain(self.kept_behind_window.get(name).map(|_| Reader::Rows))
    }

    fn keep_behind_window(&mut self, plan: &LogicalPlan) {
        if let LogicalPlan::TableScan(scan) = plan
            && let Some(leaf) = scan.source.downcast_ref::<Leaf>()
            && self.kept_behind_window.insert(leaf.name.clone())
            && let Some(query) = self.shared.get(&leaf.name).cloned()
        {
            self.keep_behind_window(&query);
        }

        for input in plan.inputs() {
            self.keep_behind_window(input);
        }
    }

    /// Adds a query. If it defines a stream or a materialized view, later queries read it as `name`.
    pub(crate) fn add(&mut self, query: &LogicalPlan, reader: Reader, name: Option<&String>) {
        self.walk(query, reader, false);
        self.shared.extend(name.map(|name| (name.clone(), query.clone())));
    }

    fn is_untimed_window(&self, plan: &LogicalPlan) -> bool {
        let LogicalPlan::Extension(extension) = plan else { return false };
        extension.node.as_any().downcast_ref::<WindowTvf>().is_some_and(|window| self.is_untimed(&window.time, &window.input))
    }

    /// Whether an expression over `input` is certain not to be a time attribute. It is only followed through stateless steps.
    fn is_untimed(&self, time: &Expr, input: &LogicalPlan) -> bool {
        let Some(column) = plain_column(time) else { return !clock::needs_time(time) && !is_time_of_window(time) };
        let Some(at) = input.schema().maybe_index_of_column(column) else { return false };

        let is_so_in = |plan: &LogicalPlan, at: usize| self.is_untimed(&column_at(plan.schema(), at), plan);
        match input {
            LogicalPlan::Projection(projection) => self.is_untimed(&projection.expr[at], &projection.input),
            LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => {
                input.inputs().into_iter().all(|plan| is_so_in(plan, at))
            }
            LogicalPlan::TableScan(scan) => scan.source.downcast_ref::<Leaf>().is_some_and(|leaf| {
                let at = leaf.schema.index_of(&column.name).ok();
                match leaf.kind {
                    LeafKind::Table => at != leaf.event_time && !self.clocks.contains(&(leaf.name.clone(), column.name.clone())),
                    LeafKind::Shared => self.shared.get(&leaf.name).zip(at).is_some_and(|(query, at)| is_so_in(query, at)),
                }
            }),
            _ => false,
        }
    }

    fn walk(&mut self, plan: &LogicalPlan, above: Reader, is_probe: bool) {
        if let Some(join) = TimeJoin::of(plan) {
            self.walk(&join.left, above, true);
            return self.walk(&join.right, if join.kind == Kind::Temporal { Reader::Versions } else { Reader::Stateless }, false);
        }

        let mark = TableMark::of(plan);
        if let Some(TableMark::KeyTtl { ttl_us: ttl_us @ 1.., .. } | TableMark::RowTtl { ttl_us: ttl_us @ 1.. }) = mark {
            self.shortest_hint_us = self.shortest_hint_us.into_iter().chain([ttl_us]).min();
        }
        self.matched.extend(PatternMatch::of(plan).and_then(positions::table_of).map(str::to_owned));

        let reader = match plan {
            LogicalPlan::TableScan(scan) => {
                let Some(leaf) = scan.source.downcast_ref::<Leaf>() else { return };
                if leaf.kind == LeafKind::Table {
                    let columns = scan.projected_schema.fields().iter().map(|field| field.name().clone()).collect();
                    self.scans.entry(leaf.name.clone()).or_default().push(Scan { reader: above, is_probe, columns });
                } else if self.visited.insert((leaf.name.clone(), above, is_probe))
                    && let Some(query) = self.shared.get(&leaf.name).cloned()
                {
                    self.walk(&query, above, is_probe);
                }
                return;
            }
            LogicalPlan::SubqueryAlias(_) => match (above, mark) {
                (Reader::Groups, Some(TableMark::KeyTtl { ttl_us: 0, .. })) => Reader::Total,
                (Reader::Groups, Some(TableMark::KeyTtl { .. })) => Reader::Expiring,
                _ => above,
            },
            LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::Union(_) | LogicalPlan::Unnest(_) => above,
            LogicalPlan::Aggregate(aggregate) if session_call::is_below(aggregate) => Reader::Window(None),
            LogicalPlan::Aggregate(aggregate) if has_total(aggregate) => Reader::Total,
            LogicalPlan::Aggregate(_) => Reader::Groups,
            _ if self.is_untimed_window(plan) => above,
            LogicalPlan::Extension(extension) if extension.node.as_any().is::<WindowTvf>() => {
                if above == Reader::Rows {
                    self.keep_behind_window(plan);
                }
                let windows = extension.node.as_any().downcast_ref::<WindowTvf>().and_then(|call| call.spec.assign(0).ok());
                // A day may have 25 hours.
                Reader::Window(windows.iter().flatten().map(|window| (window.end_us - window.start_us) / 16 * 17).max())
            }
            _ if session_call::as_session(plan).is_some() => Reader::Window(None),
            _ => Reader::Rows,
        };

        for input in plan.inputs() {
            self.walk(input, reader, is_probe);
        }
    }
}

fn is_time_of_window(expr: &Expr) -> bool {
    matches!(expr.clone().unalias(), Expr::ScalarFunction(call) if call.name() == TIME_OF_WINDOW)
}

/// Whether one of its groups has all rows. Such an aggregation never expires.
pub(crate) fn has_total(aggregate: &Aggregate) -> bool {
    match &aggregate.group_expr[..] {
        [Expr::GroupingSet(GroupingSet::GroupingSets(sets))] => sets.iter().any(Vec::is_empty),
        [] | [Expr::GroupingSet(_)] => true,
        _ => false,
    }
}
