//! The rules for delta joins. Their state is in the indexes of their inputs, from which any result can be computed.

use super::Verdict;
use super::compare::{Comparison, Decision};
use super::outline::Entry;
use super::pairing::Partner;
use super::term::{Column, widens};
use crate::runtime::restore::{Backfill, Origin};
use crate::state::InputEdit;
use crate::stream::op::{DeltaJoinOp, StreamOp};

impl Comparison<'_> {
    /// Gives each index of an input the old one with its key, or else the rows of the first.
    pub(super) fn take_over_indexes(&mut self, entry: &Entry, before: &Entry, edit: &InputEdit, decision: &mut Decision) {
        let is_converted = matches!(self.origins[entry.node], Origin::Converted(..));
        for (index, key) in self.new.job.stream.indexes(entry.node) {
            let same = self.old.job.stream.indexes(before.node).find(|(_, stored)| *stored == key && !is_converted);
            if same.is_none() && decision.verdict == Verdict::Keep {
                decision.add(Verdict::Convert, "its rows are indexed by another key");
            }
            self.origins[index] =
                same.map_or_else(|| Origin::Converted(before.node, edit.clone()), |(from, _)| Origin::Kept(from));
        }
    }

    /// Fills an input of a pairwise join from an old index of the same rows, as when a delta join gets a time to live.
    pub(super) fn copy_of_index(&self, entry: &Entry, input: usize) -> Option<Backfill> {
        let wanted = &entry.descriptor.inputs[input];
        if !matches!(self.new.node(entry.node).op, StreamOp::Join(_)) || self.restarted_origin(wanted).is_some() {
            return None;
        }

        let indexes = self.old.entries().filter(|old| matches!(self.old.node(old.node).op, StreamOp::Index { .. }));
        indexes.filter(|old| !self.stored.incomplete.contains_key(&old.node)).find_map(|old| {
            let stored =
                old.descriptor.inputs.first().filter(|it| it.rows() == wanted.rows() && it.retracts == wanted.retracts)?;
            let source = |new: &Column| {
                stored.columns.iter().position(|it| it.term == new.term && widens(it.data_type(), new.data_type()))
            };
            let columns = Vec::from_iter(wanted.columns.iter().map(source));
            (!columns.contains(&None)).then_some(Backfill::Copy { node: entry.node, input, from: old.node, columns })
        })
    }

    /// A join with the same rows and conditions goes on. Any other emits its whole result.
    pub(super) fn delta_join(&mut self, entry: &Entry, op: &DeltaJoinOp, partner: Option<Partner>) -> Decision {
        let any_input = |holds: fn(&Decision) -> bool| self.inputs_of(entry).any(|(_, input)| holds(input));
        if !any_input(|input| input.from.is_some() || input.replays) {
            return Decision::empty(Verdict::New, "its inputs start empty");
        }

        let reason = if any_input(|input| input.from.is_none()) {
            // That input's rows find all others as they arrive.
            "one of its inputs starts empty"
        } else if let Some(Partner::Own(from) | Partner::Shared(from)) = partner {
            return Decision { is_filtered: any_input(|input| input.is_filtered), ..Decision::unchanged(from) };
        } else {
            self.backfills.push(Backfill::Insert { node: op.first_lookup.0 as usize, input: 0 });
            "it is new, or has other inputs or conditions"
        };
        Decision { replays: true, ..Decision::empty(Verdict::Rebuild, format!("{reason}; it is rebuilt from the indexes")) }
    }
}
