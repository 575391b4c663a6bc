//! Maps the columns of an operator's new inputs to those of its old ones.

use std::sync::Arc;

use datafusion::common::tree_node::Transformed;
use datafusion::physical_expr::expressions as df;

use super::descriptor::{Call, Class, Descriptor};
use super::flow::Flow;
use super::outline::{Entry, Outline};
use super::term::{Column, Physical, schema_of, widens};
use super::uses::Uses;
use crate::operators::chain::{FusedChain, Step};
use crate::state::ColumnMap;
use crate::tree::Walk;

/// For each new column, the old one with the same values. Among equal ones, a key is mapped to a key.
pub(super) fn by_lineage(old: &Descriptor, new: &Descriptor, input: usize) -> ColumnMap {
    let (before, after) = (&old.inputs[input], &new.inputs[input]);
    let mut sources: Vec<Option<usize>> = Vec::new();
    for (at, column) in after.columns.iter().enumerate() {
        let is_equal = |from: &usize| before.columns[*from].term == column.term && fits(&before.columns[*from], column);
        let has_other_role = |from: &usize| old.keys[input].contains(from) != new.keys[input].contains(&at);
        let best =
            (0..before.columns.len()).filter(is_equal).min_by_key(|from| (has_other_role(from), sources.contains(&Some(*from))));
        sources.push(best);
    }

    let mut map = ColumnMap::new(schema_of(&before.columns), schema_of(&after.columns), sources);
    map.is_append_only = !before.retracts && !after.retracts;
    map
}

fn fits(old: &Column, new: &Column) -> bool {
    widens(old.data_type(), new.data_type())
}

/// Also maps columns whose expression was edited: the argument of an aggregate, or a column of a result. Returns whether there are
/// any. Only for input that never retracts.
pub(super) fn add_edited(
    map: &mut ColumnMap,
    old_plan: &Outline<'_>,
    was: &Entry,
    new_plan: &Outline<'_>,
    is: &Entry,
    input: usize,
) -> bool {
    let (old, new) = (&was.descriptor, &is.descriptor);
    let (old_node, new_node) = (old_plan.node(was.node), new_plan.node(is.node));

    let (before, after) = (&old.inputs[input], &new.inputs[input]);
    let mut is_edited = false;
    for at in (0..after.columns.len()).filter(|at| !new.keys[input].contains(at)) {
        let continues = |from: &usize| match new.class {
            Class::Aggregate => continues_calls(old_plan, was, new_plan, is, &map.sources, *from, at),
            Class::Results | Class::Buffer => {
                let names = old_node.schema.fields().get(*from).zip(new_node.schema.fields().get(at));
                names.is_some_and(|(old, new)| old.name() == new.name())
            }
            Class::Source | Class::Values | Class::Sink | Class::Rows => false,
        };

        if map.sources[at].is_some() {
            continue;
        }

        let candidates = (0..before.columns.len()).filter(|from| fits(&before.columns[*from], &after.columns[at]));
        if let [from] = candidates.filter(continues).collect::<Vec<_>>()[..] {
            map.sources[at] = Some(from);
            is_edited = true;
        }
    }

    is_edited
}

/// Whether the new column `at` is an edit of the old column `from`: it reads some of the same table columns, and each call over it
/// replaces the same call over `from`, at the same position and with the same steps after it.
fn continues_calls(
    old_plan: &Outline<'_>,
    was: &Entry,
    new_plan: &Outline<'_>,
    is: &Entry,
    sources: &[Option<usize>],
    from: usize,
    at: usize,
) -> bool {
    let (old, new) = (&was.descriptor, &is.descriptor);
    let (before, after) = (&old.inputs[0], &new.inputs[0]);
    if before.columns[from].reads.is_disjoint(&after.columns[at].reads) {
        return false;
    }

    let in_old_columns = |call: &Call, source: &dyn Fn(usize) -> Option<usize>| {
        let columns = call.columns.iter().map(|column| source(*column)).collect::<Option<Vec<_>>>()?;
        Some(Call { shape: call.shape.clone(), columns }.text(before))
    };
    let continued: Vec<String> = new.calls.iter().filter_map(|call| in_old_columns(call, &|column| sources[column])).collect();
    let replaces = |(position, call): (usize, &Call)| {
        let Some(stored) = old.calls.get(position) else { return false };
        let text = stored.text(before);
        in_old_columns(call, &|column| if column == at { Some(from) } else { sources[column] }).as_ref() == Some(&text)
            && !continued.contains(&text)
            && Uses::of(old_plan, was, position, is).continue_in(&Uses::of(new_plan, is, position, was))
    };

    let mut calls = new.calls.iter().enumerate().filter(|(_, call)| call.columns.contains(&at)).peekable();
    calls.peek().is_some() && calls.all(replaces)
}

/// The conditions that `new` has in addition to those of `old`, as a filter over the columns that `map` finds in stored rows. `None`
/// if the rows differ in another way, or a condition needs other columns.
pub(super) fn stricter_filter(old: &Flow, new: &Flow, map: &ColumnMap) -> Option<FusedChain> {
    if old.base != new.base || !old.filters.keys().all(|condition| new.filters.contains_key(condition)) {
        return None;
    }

    let step = |(condition, columns): &(Physical, std::rc::Rc<[Column]>)| {
        let mut is_computable = true;
        let predicate = condition.clone().transform_up(|part| {
            is_computable &= !part.is_volatile_node();
            let Some(read) = part.downcast_ref::<df::Column>().map(|column| &columns[column.index()]) else {
                return Ok(Transformed::no(part));
            };

            let is_stored = |at: &usize| {
                map.sources[*at].is_some()
                    && new.columns[*at].term == read.term
                    && new.columns[*at].data_type() == read.data_type()
            };

            let found = (0..new.columns.len()).find(is_stored);
            is_computable &= found.is_some();
            Ok(match found {
                Some(at) => Transformed::yes(Arc::new(df::Column::new(map.new.field(at).name(), at)) as Physical),
                None => Transformed::no(part),
            })
        });

        let predicate = predicate.ok().filter(|_| is_computable)?.data;
        Some(Step::Filter { predicate, keep: (0..new.columns.len()).collect(), schema: map.new.clone() })
    };

    let added = new.filters.iter().filter(|(condition, _)| !old.filters.contains_key(*condition));
    Some(FusedChain::new(&map.new, added.map(|(_, condition)| step(condition)).collect::<Option<_>>()?, false))
}
