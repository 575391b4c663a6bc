//! Rows that a node gets from state before the sources resume.

use arrow::datatypes::Field;

use super::compare::Comparison;
use super::flow::Flow;
use super::outline::Entry;
use super::sinks::is_upserted;
use super::term::{Column, Physical, widens};
use crate::operators::PORT_MAIN;
use crate::operators::chain::{FusedChain, Step};
use crate::runtime::graph::Route;
use crate::runtime::restore::Backfill;
use crate::stream::op::StreamOp;
use crate::tree::Walk;

/// The most steps that are followed back from a sink. Unions of shared streams can have exponentially many paths.
pub(super) const PATH_STEPS_MAX: usize = 4096;

/// Where the rows of a flow are that were sent before the checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    /// There are none: all origins start empty.
    Ahead,
    /// The origins can list them.
    Stored,
    Gone,
}

pub(super) fn expressions(chain: &FusedChain) -> impl Iterator<Item = &Physical> {
    chain.steps().iter().flat_map(|step| match step {
        Step::Filter { predicate, .. } => std::slice::from_ref(predicate),
        Step::Project { exprs, .. } => exprs.as_slice(),
    })
}

pub(super) fn is_repeatable(chain: &FusedChain) -> bool {
    !chain.uses_time() && !expressions(chain).any(|expr| expr.exists(|part| Ok(part.is_volatile_node())).unwrap_or(true))
}

impl Comparison<'_> {
    pub(super) fn history(&self, flow: &Flow) -> History {
        match self.history_in_origins(flow) {
            History::Gone if self.listers_of(flow).is_some() => History::Stored,
            history => history,
        }
    }

    fn history_in_origins(&self, flow: &Flow) -> History {
        let is_kept = |origin: &&usize| self.decisions[*origin].has_state() && !self.new.never_has_rows(**origin);
        let mut kept = flow.origins.iter().filter(is_kept).peekable();
        if flow.origins.iter().any(|origin| self.decisions[origin].skips_earlier_rows) {
            History::Gone
        } else if kept.peek().is_none() {
            History::Ahead
        } else if !flow.is_transient && kept.all(|origin| self.new.has_snapshot(*origin)) {
            History::Stored
        } else {
            History::Gone
        }
    }

    /// Gives an input of `node` the current rows of its origins.
    pub(super) fn insert(&mut self, node: usize, input: usize) {
        let reader = self.new.node(node);
        let flow = &self.new.entry(node).descriptor.inputs[input];
        let listers = self.listers_of(flow).filter(|_| self.history_in_origins(flow) == History::Gone);
        let insertion = |node, input| match listers.clone() {
            Some(listers) => Backfill::Listed { node, input, listers },
            None => Backfill::Insert { node, input },
        };

        if !matches!(&reader.op, StreamOp::GroupAggregate(group) | StreamOp::Distinct(group) if group.is_second_phase) {
            return self.backfills.push(insertion(node, input));
        }

        for phase in reader.inputs.iter().map(|edge| edge.from.0 as usize) {
            let before = self.new.node(phase).inputs[0].from.0 as usize;
            let node = if matches!(self.new.node(before).op, StreamOp::LocalDistinct { .. }) { before } else { phase };
            self.backfills.push(insertion(node, 0));
        }
    }

    /// Has the new sink node retract the current rows of an old one of its table. The error says why it can't.
    pub(super) fn retract(&mut self, sink: &Entry, old: &Entry) -> Result<(), String> {
        let paths = self.old_paths(old.node).ok_or("the old plan has no state that lists the rows that it has written")?;
        let before = &self.old.node(old.node).schema;
        let after = &self.new.node(sink.node).schema;
        let declared = self.new.job.tables.iter().find(|table| Some(&table.name) == sink.descriptor.table.as_ref());

        // A sink that takes its columns from its query gives their nullability to such a format.
        let options =
            sink.descriptor.table.as_ref().and_then(|table| self.new.job.table_options.get(table)).into_iter().flatten();
        let has_schema = options.filter(|(key, _)| key.ends_with("format")).any(|(_, format)| !format.ends_with("json"));

        let mut columns = Vec::new();
        for (at, field) in after.fields().iter().enumerate() {
            let name = field.name();
            let from = before.index_of(name).ok();
            let declared = declared.and_then(|table| table.schema.field_with_name(name).ok());
            let may_be_null = match is_upserted(sink) {
                // Only the key of a retraction is written.
                true => !sink.descriptor.keys[0].contains(&at),
                false => declared.map_or(field.is_nullable() || !has_schema, Field::is_nullable),
            };

            match from {
                Some(from) if !widens(before.field(from).data_type(), field.data_type()) => {
                    return Err(format!("column `{name}` has another type in the rows that were written"));
                }
                None if !may_be_null => {
                    return Err(format!("the rows that were written have no value for column `{name}`, which cannot be NULL"));
                }
                _ => columns.push(from),
            }
        }

        let route = self.route(sink).ok_or("its rows are not partitioned by its own columns")?;
        let has_nulls = |at: &usize| columns[*at].is_none_or(|from| before.field(from).is_nullable());
        let padded: Vec<usize> = (0..columns.len()).filter(|at| !after.field(*at).is_nullable()).filter(has_nulls).collect();
        if !padded.is_empty() {
            self.padded.entry(sink.node).or_default().extend(padded);
        }

        let retract =
            |path| Backfill::Retract { node: sink.node, input: 0, path, columns: columns.clone(), route: route.clone() };
        self.backfills.extend(paths.into_iter().map(retract));
        Ok(())
    }

    /// Each way from a node with a snapshot to the old sink node `sink`, without the sink and the steps that change no row.
    fn old_paths(&self, sink: usize) -> Option<Vec<Vec<usize>>> {
        let mut paths = Vec::new();
        let mut open = vec![(&self.old.node(sink).inputs[0], Vec::new())];
        for _ in 0..PATH_STEPS_MAX {
            let Some((edge, mut path)) = open.pop() else { return Some(paths) };
            let at = edge.from.0 as usize;
            let node = self.old.node(edge.from.0 as usize);
            match &node.op {
                _ if edge.port != PORT_MAIN => return None,
                StreamOp::Chain { chain, .. } if is_repeatable(chain) => path.insert(0, at),
                StreamOp::Unnest(_) | StreamOp::WindowAssign { .. } => path.insert(0, at),
                StreamOp::Union | StreamOp::Untimed | StreamOp::NetChanges => {}
                _ if self.old.get(at).is_some() && self.old.has_snapshot(at) => {
                    paths.push([vec![at], path].concat());
                    continue;
                }
                _ => return None,
            }

            open.extend(node.inputs.iter().map(|edge| (edge, path.clone())));
        }

        None
    }

    /// How the rows of a new sink node are spread over the cores. A retraction must meet the row that replaces it.
    pub(super) fn route(&self, sink: &Entry) -> Option<Route> {
        let route = &self.new.node(sink.node).inputs[0].route;
        let input = &sink.descriptor.inputs[0];
        if *route != Route::Local {
            return Some(route.clone());
        }

        let of_origin = || {
            let origin = &self.new.entry(*input.origins.first().filter(|_| input.origins.len() == 1)?).descriptor;
            let key = origin.keys.first()?;
            let rows = origin.inputs.first()?;
            let column = |at: &usize| {
                let is_key =
                    |own: &Column| own.term == rows.columns[*at].term && own.data_type() == rows.columns[*at].data_type();
                input.columns.iter().position(is_key)
            };
            if key.is_empty() { Some(Route::Single) } else { key.iter().map(column).collect::<Option<_>>().map(Route::Hash) }
        };
        of_origin().or_else(|| sink.descriptor.keys[0].is_empty().then_some(Route::Single))
    }
}
