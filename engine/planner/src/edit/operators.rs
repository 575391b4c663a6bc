//! The rules for a stateful operator. Kind, origins, keys and parameters are those of its partner; rows, columns, calls and settings
//! may differ.

use datafusion::common::JoinType;

use super::Verdict;
use super::backfill::History;
use super::columns::{add_edited, by_lineage, stricter_filter};
use super::compare::{Comparison, Decision, SECOND_JOB};
use super::descriptor::{Class, LATENESS, TTL};
use super::flow::Flow;
use super::outline::{Entry, Outline};
use super::pairing::Partner;
use super::sources::declares;
use crate::operators::join::{Alone, JoinKind};
use crate::runtime::restore::Origin;
use crate::state::{ColumnMap, Fit, InputEdit};
use crate::stream::op::{KnownRowsInput, StreamOp};

const UNDO_CHECK: &str = "this operator keeps a changelog's rows to find deletes of unknown ones. It has only those that passed the old filters. \
                          If you changed 'consistency' or 'plan.version', set it back; \
                          otherwise run the new SQL as a second job with its own checkpoint directory";

const RELOAD_TABLE: &str = "this operator keeps the rows of another job's view, and has only the columns that were read. \
                            Resynchronize that table along with the edit, by the setting 'resync.TABLE', \
                            or run the new SQL as a second job with its own checkpoint directory";

const NAME_STATEMENTS: &str =
    "edit one of them at a time, or first give each statement a name, as in SELECT /*+ UID('totals') */ …";

/// The nodes that keep the DISTINCT values of a grouping with two phases, each with its input column.
pub(super) fn distinct_parts(outline: &Outline<'_>, at: usize) -> Vec<(usize, usize)> {
    let part = |from: usize| {
        let StreamOp::DistinctCount { plan, set } = &outline.node(from).op else { return None };
        Some((from, *plan.distinct_columns().ok()?.get(*set)?))
    };
    outline.node(at).inputs.iter().filter_map(|edge| part(edge.from.0 as usize)).collect()
}

fn is_inner_join(op: &StreamOp) -> bool {
    match op {
        StreamOp::Index { .. } => true,
        StreamOp::IntervalJoin(plan) => plan.kind == JoinType::Inner,
        _ => op
            .as_join()
            .is_some_and(|plan| plan.kind == JoinKind::Pairs && plan.sides.iter().all(|side| side.alone == Alone::Never)),
    }
}

/// Whether the operator gets the same types in the same order.
fn is_identity(map: &ColumnMap) -> bool {
    let mut fields = map.old.fields().iter().zip(map.new.fields());
    map.filter.is_none()
        && map.sources.iter().copied().eq((0..map.old.fields().len()).map(Some))
        && fields.all(|(old, new)| old.data_type() == new.data_type() && old.is_nullable() == new.is_nullable())
}

impl Comparison<'_> {
    pub(super) fn operator(&mut self, entry: &Entry, partner: Option<Partner>) -> Decision {
        if self.remedies.replay.contains(entry.node) {
            return self.replayed(entry);
        }

        let is_resynced = self.resync.contains(entry.node);
        if let StreamOp::DeltaJoin(op) = &self.new.node(entry.node).op {
            return self.delta_join(entry, op, partner.filter(|_| !is_resynced));
        }

        if is_resynced {
            let decision = self.start_empty(entry, "it is resynchronized");
            // The lines of its sources and sinks say enough.
            return Decision { is_inherited: matches!(decision.verdict, Verdict::Rebuild | Verdict::New), ..decision };
        }

        let old = self.old;
        let from = match partner {
            Some(Partner::Own(from) | Partner::Shared(from)) => old.entry(from),
            // They may belong to one statement, so naming statements wouldn't help.
            Some(Partner::Ambiguous) if matches!(self.new.node(entry.node).op, StreamOp::Index { .. }) => {
                return self.start_empty(entry, "several indexes of its input were edited at once");
            }
            Some(Partner::Ambiguous) => {
                return Decision::refuse(
                    "several operators of this kind and key were edited, so it is unclear whose state is whose",
                    NAME_STATEMENTS,
                );
            }
            None if entry.descriptor.class == Class::Values => {
                return Decision::empty(Verdict::New, "these constant rows are new");
            }
            None => return self.start_empty(entry, "it is new, or has another input, key, window, order or condition"),
        };

        self.take_over(entry, from).unwrap_or_else(|why| {
            let mut decision = self.start_empty(entry, &why);
            if decision.skips_earlier_rows {
                decision.add(Verdict::Partial, "the rows that it holds are lost");
            }
            decision
        })
    }

    /// Keeps or converts the state of `before`. The error says why the operator can only start empty.
    fn take_over(&mut self, entry: &Entry, before: &Entry) -> Result<Decision, String> {
        let (old, new) = (&before.descriptor, &entry.descriptor);
        let new_node = self.new.node(entry.node);
        if new.class != Class::Aggregate && old.key_terms() != new.key_terms() {
            return Err("the columns of its key have another order".into());
        }

        let mut decision = Decision::unchanged(before.node);
        let mut maps = Vec::new();
        let is_narrowed = self.is_narrowed(entry);
        for (input, (was, is)) in old.inputs.iter().zip(&new.inputs).enumerate() {
            let mut map = by_lineage(old, new, input);
            if was.rows() != is.rows() && self.may_filter_stored_rows(entry, is) {
                map.filter = stricter_filter(was, is, &map);
            }
            self.check_rows(was, is, is_narrowed || map.filter.is_some())?;
            if new.keys[input].iter().any(|key| map.sources[*key].is_none()) {
                return Err("its key has another type".into());
            }
            if is.retracts && map.sources.contains(&None) {
                return Err("it needs a new or changed column of rows that can be retracted".into());
            }

            if !is.retracts && add_edited(&mut map, self.old, before, self.new, entry, input) {
                decision.add(Verdict::Forward, "an expression has changed, and earlier rows keep their old values");
            }
            maps.push(map);
        }

        let is_grouping = matches!(new_node.op, StreamOp::GroupAggregate(_) | StreamOp::Distinct(_));
        if let Some(first) = maps.first().cloned().filter(|_| !is_grouping) {
            // Deletes by key have the columns of the other inputs.
            maps.resize(new_node.inputs.len(), first);
        }

        let mut edit = InputEdit::new(maps);
        let mut fit = self.fit(entry, before, &edit);
        if matches!(fit, Fit::Incompatible(_)) && edit.inputs.iter().any(|map| map.filter.is_some()) {
            for (was, is) in old.inputs.iter().zip(&new.inputs) {
                self.check_rows(was, is, false)?;
            }
            for map in &mut edit.inputs {
                map.filter = None;
            }
            fit = self.fit(entry, before, &edit);
        }

        let parts = self.convert_parts(entry, before, &edit)?;
        let adds_calls = new.inputs.iter().any(|input| input.retracts) && !new.call_terms().is_subset(&old.call_terms());

        // Rebuilding an operator that only appends would emit its rows twice.
        let may_rebuild = || (new.parameter("emits").is_some() || new.class == Class::Results) && self.can_rebuild(entry);
        match &fit {
            Fit::Same => {}
            Fit::Convert(how) => decision.add(Verdict::Convert, how),
            Fit::Forward(why) | Fit::Partial(why) if adds_calls => return Err(why.clone()),
            Fit::Forward(why) if new.class == Class::Aggregate || !self.lacks_old_values(entry, &edit) => {
                decision.add(Verdict::Forward, why)
            }
            Fit::Forward(_) | Fit::Partial(_) if may_rebuild() => return Err("it needs values that it has not stored".into()),
            Fit::Forward(why) | Fit::Partial(why) => decision.add(Verdict::Partial, why),
            Fit::Incompatible(why) => return Err(why.clone()),
            _ => return Err("its state cannot be converted for this change".into()),
        }

        if !matches!(fit, Fit::Forward(_)) {
            for setting in [TTL, LATENESS].into_iter().filter(|setting| old.parameter(setting) != new.parameter(setting)) {
                decision.add(Verdict::Forward, &format!("its {setting} has changed, which applies from now on"));
            }
        }
        decision.is_filtered = edit.inputs.iter().any(|map| map.filter.is_some());

        let mut inputs = old.inputs.iter().zip(&new.inputs).zip(&edit.inputs);
        if !is_narrowed && inputs.any(|((was, is), map)| was.rows() != is.rows() && map.filter.is_none()) {
            if new.class == Class::Rows {
                decision.add(
                    Verdict::Partial,
                    "a filter or another step before it has changed, but its stored rows were chosen by the old one",
                );
            } else {
                decision.add(
                    Verdict::Forward,
                    "a filter or another step before it has changed, and earlier rows count by the old one",
                );
            }
        }

        let is_inexact = matches!(decision.verdict, Verdict::Forward | Verdict::Partial) && !new_node.has_ttl();
        if is_inexact && self.remedies.uses_listers && may_rebuild() {
            return Err("a filter or an expression before it has changed".into());
        }

        if decision.is_filtered && decision.verdict == Verdict::Keep {
            decision.add(Verdict::Convert, "stored rows that fail the new filter are removed");
        }

        for (node, origin) in parts {
            self.origins[node] = origin;
        }

        if fit != Fit::Same || decision.is_filtered {
            self.origins[entry.node] = Origin::Converted(before.node, edit.clone());
        }
        self.take_over_indexes(entry, before, &edit, &mut decision);
        Ok(decision)
    }

    /// Whether it checks a changelog, and now gets only a part of the rows that it got. Its readers ignore the others.
    fn is_narrowed(&self, entry: &Entry) -> bool {
        let is_check = matches!(self.new.node(entry.node).op, StreamOp::KnownRows { .. } | StreamOp::RestoreMetadata { .. });
        let narrows = |source: &usize| {
            let [old, new] = [self.old, self.new].map(|outline| outline.job.prefilters.get(&self.new.node(*source).name));
            old.zip(new).is_some_and(|(old, new)| new.narrows(old))
        };
        is_check && entry.descriptor.inputs[0].origins.iter().any(narrows)
    }

    /// Whether a stricter filter on `input` removes stored rows. An input that retracts is rebuilt instead, unless the other can't be.
    fn may_filter_stored_rows(&self, entry: &Entry, input: &Flow) -> bool {
        let lacks_other_input =
            || self.history(input) == History::Stored && !self.can_rebuild(entry) && self.new.has_snapshot(entry.node);
        is_inner_join(&self.new.node(entry.node).op) && (!input.retracts || lacks_other_input())
    }

    /// Every retraction must match a row that its reader holds, and no row may arrive twice. `is_narrowed`: the rows that no longer
    /// arrive do no harm in its state.
    fn check_rows(&self, was: &Flow, is: &Flow, is_narrowed: bool) -> Result<(), String> {
        if was.retracts != is.retracts {
            return Err(format!("its input {} rows", if is.retracts { "now retracts" } else { "no longer retracts" }));
        }
        if is.retracts && !is_narrowed && was.rows() != is.rows() {
            return Err("a filter or another step before it has changed".into());
        }

        match self.restarted_origin(is) {
            Some(origin) => Err(format!("the rows of {} change", self.new.subject(self.new.entry(origin)))),
            None => Ok(()),
        }
    }

    /// An origin of `flow` that sends rows again, or that will never retract some of those that it has sent.
    pub(super) fn restarted_origin(&self, flow: &Flow) -> Option<usize> {
        flow.origins.iter().copied().find(|origin| {
            let decision = &self.decisions[origin];
            decision.replays || flow.retracts && (decision.from.is_none() || decision.is_filtered)
        })
    }

    fn fit(&self, entry: &Entry, before: &Entry, edit: &InputEdit) -> Fit {
        let (old, new) = (&before.descriptor, &entry.descriptor);
        let has_same_layout = (&old.keys, &old.calls, &old.settings) == (&new.keys, &new.calls, &new.settings)
            && edit.inputs.iter().all(is_identity)
            && distinct_parts(self.old, before.node).len() == distinct_parts(self.new, entry.node).len();
        let fit = if has_same_layout { Fit::Same } else { self.ask(entry.node, before.node, edit) };

        // It has no key that would show where its rows belong.
        let was = self.old.node(before.node);
        let is = self.new.node(entry.node);
        if fit == Fit::Same && matches!(is.op, StreamOp::EmitAfterWatermark { .. }) && was.inputs[0].route != is.inputs[0].route {
            return Fit::Convert("its rows move to the cores that get their retractions".into());
        }

        fit
    }

    fn ask(&self, new: usize, old: usize, edit: &InputEdit) -> Fit {
        match (self.new.operator(new), self.old.operator(old)) {
            (Some(new), Some(old)) => new.fit(old.as_ref(), edit),
            _ => Fit::Incompatible("its state cannot be converted for this change".into()),
        }
    }

    /// The origins of the nodes that keep a grouping's DISTINCT values. That of a new column starts empty.
    fn convert_parts(&self, entry: &Entry, before: &Entry, edit: &InputEdit) -> Result<Vec<(usize, Origin)>, String> {
        let stored = distinct_parts(self.old, before.node);
        let mut origins = Vec::new();
        for (part, column) in distinct_parts(self.new, entry.node) {
            let Some((from, _)) = stored.iter().find(|(_, old)| Some(*old) == edit.inputs[0].sources[column]) else { continue };
            let is_same = before.descriptor.calls == entry.descriptor.calls && is_identity(&edit.inputs[0]);
            origins.push(match if is_same { Fit::Same } else { self.ask(part, *from, edit) } {
                Fit::Same => (part, Origin::Kept(*from)),
                Fit::Incompatible(why) => return Err(why),
                _ => (part, Origin::Converted(*from, edit.clone())),
            });
        }

        Ok(origins)
    }

    /// Whether a new column had values in the stored rows. One that is new in its table is rightly NULL there.
    fn lacks_old_values(&self, entry: &Entry, edit: &InputEdit) -> bool {
        let columns =
            entry.descriptor.inputs.iter().zip(&edit.inputs).flat_map(|(input, map)| input.columns.iter().zip(&map.sources));
        columns.filter(|(_, source)| source.is_none()).any(|(column, _)| {
            column.reads.is_empty() || column.reads.iter().any(|(table, name)| declares(self.old.job, table, name))
        })
    }

    fn can_rebuild(&self, entry: &Entry) -> bool {
        !entry.descriptor.depends_on_time && entry.descriptor.inputs.iter().all(|input| self.history(input) != History::Gone)
    }

    /// Decides on an operator that has no state to take over. `why` is the reason for that.
    fn start_empty(&mut self, entry: &Entry, why: &str) -> Decision {
        let descriptor = &entry.descriptor;
        let is_buffer = descriptor.class == Class::Buffer;
        if is_buffer && !descriptor.inputs[0].retracts && self.history(&descriptor.inputs[0]) != History::Ahead {
            let decision = Decision::empty(Verdict::Forward, format!("{why}; it gets the rows from now on"));
            return Decision {
                skips_earlier_rows: true,
                replays: self.inputs_of(entry).any(|(_, input)| input.replays),
                ..decision
            };
        }

        // Without the earlier rows, it would take them for new ones when its table is loaded again.
        let finds_difference =
            matches!(self.new.node(entry.node).op, StreamOp::KnownRows { input: KnownRowsInput::Reloaded, .. });
        if finds_difference && self.history(&descriptor.inputs[0]) != History::Ahead {
            return Decision::refuse(format!("{why}; it would lack the rows that were already read"), RELOAD_TABLE);
        }

        let mut filled = Vec::new();
        let mut copies = Vec::new();
        let mut is_incomplete = false;
        for (at, input) in descriptor.inputs.iter().enumerate() {
            let copy = self.copy_of_index(entry, at);
            match self.history(input) {
                History::Ahead => {}
                History::Gone if copy.is_some() => copies.extend(copy),
                History::Stored if is_buffer || !descriptor.depends_on_time => filled.push(at),
                History::Stored | History::Gone if input.retracts => {
                    let reason = format!(
                        "{why}; it would start empty and get deletes of rows that it never had, as it cannot be rebuilt from its input"
                    );
                    let checks_deletes = matches!(self.new.node(entry.node).op, StreamOp::KnownRows { .. });
                    return Decision::refuse(reason, if checks_deletes { UNDO_CHECK } else { SECOND_JOB });
                }
                History::Stored | History::Gone => is_incomplete = true,
            }
        }

        let replays = !filled.is_empty() || !copies.is_empty() || self.inputs_of(entry).any(|(_, input)| input.replays);
        self.backfills.extend(copies);
        for input in filled {
            self.insert(entry.node, input);
        }

        // Rows that are sent again are late for it.
        let decision = if is_incomplete || replays && descriptor.depends_on_time && !is_buffer {
            Decision::empty(Verdict::Partial, format!("{why}; it starts empty, without the rows that were already read"))
        } else if replays {
            Decision::empty(Verdict::Rebuild, format!("{why}; it is rebuilt from the state of its input"))
        } else {
            Decision::empty(Verdict::New, format!("{why}; it starts empty"))
        };
        Decision { replays, ..decision }
    }
}
