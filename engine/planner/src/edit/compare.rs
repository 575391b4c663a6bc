//! Compares two plans: a decision for each source, stateful operator and sink, from the sources down.

use std::collections::{BTreeMap, BTreeSet};

use super::descriptor::Class;
use super::outline::{Entry, Ids, Outline};
use super::owners::Owners;
use super::pairing::{Partner, pair};
use super::remedies::Remedies;
use super::replay::Replay;
use super::resync::{self, Resync};
use super::{OperatorVerdict, Verdict, limits, targets};
use crate::error::Result;
use crate::job::JobPlan;
use crate::lower::withholds_failures;
use crate::runtime::restore::{Backfill, Origin};
use crate::settings::resync::ResyncRequest;
use crate::stream::op::StreamOp;

pub(super) const SECOND_JOB: &str = "resume with the old SQL, and run the new SQL as a second job with its own checkpoint directory \
                                     and sinks, so that it reads its sources again";

const OTHER_MOVED_CONDITIONS: &str = "a condition on its keys that is written after it has changed. That condition runs before it, so \
                                      its state is for other keys than the new SQL needs";

/// What happens to one node.
#[derive(Clone, Debug)]
pub(super) struct Decision {
    pub verdict: Verdict,
    pub reason: String,
    pub hint: Option<&'static str>,
    pub is_inherited: bool,
    /// The old node whose state it takes; `None` if it starts empty.
    pub from: Option<usize>,
    /// Whether it starts empty and gets earlier rows, whose results it emits again.
    pub replays: bool,
    /// Whether stored rows are removed without retracting their results.
    pub is_filtered: bool,
    /// Whether it starts empty and needs no earlier rows itself, although its readers may.
    pub skips_earlier_rows: bool,
    /// For a sink: whether the verdict is only for want of its earlier rows.
    pub lacks_rows: bool,
}

impl Decision {
    pub(super) fn empty(verdict: Verdict, reason: impl Into<String>) -> Self {
        Self {
            verdict,
            reason: reason.into(),
            hint: None,
            is_inherited: false,
            from: None,
            replays: false,
            is_filtered: false,
            skips_earlier_rows: false,
            lacks_rows: false,
        }
    }

    pub(super) fn of(from: usize, verdict: Verdict, reason: impl Into<String>) -> Self {
        Self { from: Some(from), ..Self::empty(verdict, reason) }
    }

    pub(super) fn unchanged(from: usize) -> Self {
        Self::of(from, Verdict::Keep, "unchanged")
    }

    pub(super) fn refuse(reason: impl Into<String>, hint: &'static str) -> Self {
        Self { hint: Some(hint), ..Self::empty(Verdict::Refuse, reason) }
    }

    pub(super) fn lacking_rows(self) -> Self {
        Self { lacks_rows: true, ..self }
    }

    /// Whether it has state when the job starts.
    pub(super) fn has_state(&self) -> bool {
        self.from.is_some() || self.verdict == Verdict::Replay
    }

    /// Adds a finding. The more severe verdict wins.
    pub(super) fn add(&mut self, verdict: Verdict, reason: &str) {
        self.reason = if self.verdict == Verdict::Keep { reason.to_owned() } else { format!("{}; {reason}", self.reason) };
        if verdict.severity() > self.verdict.severity() {
            self.verdict = verdict;
        }
    }
}

/// The result of a comparison.
#[derive(Default)]
pub(super) struct Outcome {
    pub verdicts: Vec<OperatorVerdict>,
    pub origins: Vec<Origin>,
    pub backfills: Vec<Backfill>,
    /// The id of each operator, by node.
    pub ids: BTreeMap<usize, String>,
    /// Since when the results of a node are incomplete.
    pub incomplete: BTreeMap<usize, i64>,
    /// The columns of sink nodes that get NULL in a retraction, by node.
    pub padded: BTreeMap<usize, BTreeSet<usize>>,
    pub removes_sinks: bool,
    /// As in [`Stored`], but including the old job.
    pub may_have_skipped: bool,
    /// Likewise.
    pub former_targets: Vec<String>,
    /// See [`Resync::replaced_tables`].
    pub replaced: Vec<String>,
    /// The nodes that would get a better verdict if they had their earlier rows.
    pub lacking: BTreeSet<usize>,
    /// Those of them that a new snapshot could fill.
    pub reloadable: BTreeSet<usize>,
    /// The replay that would fill them.
    pub replay: Replay,
    /// See [`RestorePlan::can_replay`](super::RestorePlan::can_replay).
    pub can_replay: bool,
    /// The nodes of the side job, if there is one.
    pub side_nodes: BTreeSet<usize>,
}

/// What is known about the checkpoint.
#[derive(Clone, Default)]
pub(super) struct Stored {
    pub time_us: i64,
    /// The sink nodes that have output which is not published yet, by name.
    pub unpublished: BTreeSet<String>,
    /// Whether a run before the old job could skip changing rows for which a module failed.
    pub may_have_skipped: bool,
    /// See [`targets::Succession::former`].
    pub former_targets: Vec<String>,
    /// By node of the old plan.
    pub incomplete: BTreeMap<usize, i64>,
    /// The requests that it has begun to follow.
    pub resynced: BTreeSet<ResyncRequest>,
    /// See [`RestoreOptions::resync`](super::RestoreOptions::resync).
    pub requested: Vec<ResyncRequest>,
    /// The tables whose rows came from a table of a copied database that is gone.
    pub ended: BTreeSet<String>,
    /// See [`RestoreOptions::replays`](super::RestoreOptions::replays).
    pub replays: bool,
    pub owners: Owners,
}

impl Stored {
    /// What the requests that are new to the checkpoint start again.
    fn resync(&self, new: &Outline<'_>) -> Result<Resync> {
        let is_new = |request: &&ResyncRequest| !self.resynced.contains(request);
        let requested = self.requested.iter().filter(is_new).filter(|request| resync::named(new, request).is_ok());
        Resync::select(new, new.job.resync_requests().iter().filter(is_new).chain(requested), true)
    }
}

pub(super) struct Comparison<'a> {
    pub old: &'a Outline<'a>,
    pub new: &'a Outline<'a>,
    pub stored: &'a Stored,
    pub remedies: &'a Remedies,
    pub resync: Resync,
    pub side_nodes: BTreeSet<usize>,
    pub decisions: BTreeMap<usize, Decision>,
    pub origins: Vec<Origin>,
    pub backfills: Vec<Backfill>,
    pub padded: BTreeMap<usize, BTreeSet<usize>>,
    pub limit_conflicts: BTreeMap<usize, String>,
}

pub(super) fn compare(old: &Outline<'_>, job: &JobPlan, stored: &Stored, remedies: &Remedies) -> Result<Outcome> {
    let (new, partners) = pair(job, old);
    let origins = vec![Origin::Empty; job.stream.nodes.len()];
    let may_have_skipped = stored.may_have_skipped || limits::skips_rows(old.job);
    let mut it = Comparison {
        old,
        new: &new,
        stored,
        remedies,
        resync: stored.resync(&new)?.with(&new, &remedies.reloaded)?,
        side_nodes: BTreeSet::new(),
        decisions: BTreeMap::new(),
        origins,
        backfills: Vec::new(),
        padded: BTreeMap::new(),
        limit_conflicts: limits::conflicts(old.job, job, may_have_skipped),
    };

    for entry in new.entries().filter(|entry| entry.descriptor.class != Class::Sink) {
        let decision = match entry.descriptor.class {
            Class::Source if it.resync.contains(entry.node) => it.resynchronized(entry),
            Class::Source => it.source(entry),
            _ => it.operator(entry, partners.get(&entry.node).copied()),
        };
        it.decide(entry, decision);
    }

    let succession = targets::succession(old, &new, &stored.former_targets);
    for (table, writer) in succession.writers {
        it.sinks(table, writer);
    }

    Ok(it.finish(&partners, may_have_skipped, succession.former))
}

impl Comparison<'_> {
    /// The decisions on the nodes that `entry` reads.
    pub(super) fn inputs_of<'s>(&'s self, entry: &'s Entry) -> impl Iterator<Item = (usize, &'s Decision)> {
        entry.descriptor.inputs.iter().flat_map(|input| &input.origins).map(|origin| (*origin, &self.decisions[origin]))
    }

    /// Whether the checkpoint has output of this old sink node that is not published yet.
    pub(super) fn is_unpublished(&self, sink: &Entry) -> bool {
        self.stored.unpublished.contains(&self.old.node(sink.node).name)
    }

    /// Records a decision, after adding what follows from those on the inputs.
    pub(super) fn decide(&mut self, entry: &Entry, mut decision: Decision) {
        if let Some(reason) = self.limit_conflicts.get(&entry.node).filter(|_| decision.from.is_some()) {
            decision = Decision { from: decision.from, ..Decision::refuse(reason, limits::HINT) };
        }

        let has_results = !matches!(self.new.node(entry.node).op, StreamOp::DeltaJoin(_));
        let only_appends = entry.descriptor.class == Class::Sink && !entry.descriptor.inputs[0].retracts;
        let passed_on = |input: &Decision| match input.verdict {
            // A replay reads all rows with the table's new options.
            Verdict::Forward if decision.verdict == Verdict::Replay => Verdict::Keep,
            Verdict::Forward | Verdict::Partial | Verdict::Refuse => input.verdict,
            Verdict::Replay if only_appends && decision.from.is_some() => Verdict::Forward,
            _ if input.is_filtered && has_results && decision.from.is_some() && !decision.replays => Verdict::Forward,
            _ => Verdict::Keep,
        };

        let worst =
            self.inputs_of(entry).map(|(node, input)| (passed_on(input), node)).max_by_key(|(verdict, _)| verdict.severity());
        if let Some((verdict, node)) = worst.filter(|(verdict, _)| verdict.severity() > decision.verdict.severity()) {
            let input = self.new.subject(self.new.entry(node));
            let reason = match verdict {
                Verdict::Refuse => format!("it reads {input}, which is refused"),
                Verdict::Partial => format!("it reads {input}, which is incomplete"),
                _ => format!("earlier rows of {input} follow the old SQL"),
            };

            if verdict == Verdict::Refuse {
                decision.verdict = Verdict::Keep;
            }
            decision.add(verdict, &reason);
            decision.is_inherited = true;
        }

        if decision.verdict == Verdict::Forward && decision.from.is_some_and(|from| self.has_other_moved_conditions(entry, from))
        {
            decision.add(Verdict::Partial, OTHER_MOVED_CONDITIONS);
            decision.is_inherited = false;
        }

        if let Some(from) = decision.from {
            if matches!(self.origins[entry.node], Origin::Empty) {
                self.origins[entry.node] = Origin::Kept(from);
            }
            self.keep_steps(entry.node, from);
        }

        self.decisions.insert(entry.node, decision);
    }

    /// Lets the steps before two paired nodes keep their watermarks, as far as they correspond. An `UpsertOrder` keeps its
    /// records too, which depend only on the key that it shares with its reader.
    fn keep_steps(&mut self, new: usize, old: usize) {
        let mut open = vec![(new, old)];
        while let Some((new, old)) = open.pop() {
            for (after, before) in self.new.node(new).inputs.iter().zip(&self.old.node(old).inputs) {
                let (new, old) = (after.from.0 as usize, before.from.0 as usize);
                let op = &self.new.node(new).op;
                let old_op = &self.old.node(old).op;
                let is_plain = matches!(
                    op,
                    StreamOp::Chain { .. }
                        | StreamOp::Union
                        | StreamOp::Unnest(_)
                        | StreamOp::WindowAssign { .. }
                        | StreamOp::Untimed
                        | StreamOp::UpsertOrder(_)
                        | StreamOp::LastChanges(_)
                );

                if is_plain && op.kind() == old_op.kind() && matches!(self.origins[new], Origin::Empty) {
                    self.origins[new] = Origin::Kept(old);
                    open.push((new, old));
                }
            }
        }
    }

    /// A chain that gets its rows again starts anew, so that it doesn't count those that it withholds twice.
    fn forget_withheld_rows(&mut self) {
        let plan = &self.new.job.stream;
        let is_step = |at: usize| self.new.get(at).is_none();
        let inputs = |at: usize| plan.nodes[at].inputs.iter().map(|edge| edge.from.0 as usize);

        let mut is_backfilled = vec![false; plan.nodes.len()];
        for backfill in &self.backfills {
            if let Backfill::Insert { node, input } | Backfill::Listed { node, input, .. } = *backfill {
                is_backfilled[plan.nodes[node].inputs[input].from.0 as usize] = true;
            }
        }

        for at in (0..plan.nodes.len()).rev().filter(|at| is_step(*at)) {
            if is_backfilled[at] {
                for from in inputs(at) {
                    is_backfilled[from] = true;
                }
            }
        }

        let mut is_rebuilt = Vec::with_capacity(plan.nodes.len());
        for (at, node) in plan.nodes.iter().enumerate() {
            is_rebuilt.push(match is_step(at) {
                true => inputs(at).all(|from| is_rebuilt[from]),
                false => matches!(self.origins[at], Origin::Empty),
            });
            if is_step(at) && (is_backfilled[at] || is_rebuilt[at]) && withholds_failures(plan, node) {
                self.origins[at] = Origin::Empty;
            }
        }
    }

    /// The old nodes whose state or rows a new one takes.
    fn taken(&self) -> impl Iterator<Item = usize> {
        let copied = self.backfills.iter().filter_map(|it| if let Backfill::Copy { from, .. } = it { Some(*from) } else { None });
        self.decisions.values().filter_map(|decision| decision.from).chain(copied)
    }

    /// The old nodes whose state the new plan can compute again.
    fn derivable(&self) -> BTreeSet<usize> {
        let kept: BTreeSet<usize> = self.taken().collect();
        let read_again = self.new.entries().filter(|new| new.descriptor.class == Class::Source && self.resync.contains(new.node));
        let read_again = BTreeSet::from_iter(read_again.map(|new| &new.id));
        let sources = self.old.entries().filter(|old| old.descriptor.class == Class::Source && read_again.contains(&old.id));

        let mut derivable = BTreeSet::from_iter(sources.map(|old| old.node));
        for entry in self.old.entries().filter(|entry| !entry.descriptor.inputs.is_empty() && !entry.descriptor.depends_on_time) {
            let is_known =
                |origin: &usize| if kept.contains(origin) { self.old.has_snapshot(*origin) } else { derivable.contains(origin) };
            if entry.descriptor.inputs.iter().all(|input| !input.is_transient && input.origins.iter().all(is_known)) {
                derivable.insert(entry.node);
            }
        }

        derivable
    }

    /// The verdicts on old nodes without a successor, and whether one of them is a sink.
    fn dropped(&self, partners: &BTreeMap<usize, Partner>) -> (Vec<OperatorVerdict>, bool) {
        let succeeded = partners.values().filter_map(|partner| if let Partner::Own(old) = partner { Some(*old) } else { None });
        let succeeded: BTreeSet<usize> = succeeded.chain(self.taken()).collect();
        let left: Vec<&Entry> = self.old.entries().filter(|old| !succeeded.contains(&old.node) && !old.is_repeated).collect();
        let derivable = if left.is_empty() { BTreeSet::new() } else { self.derivable() };
        let is_replaced = |old: &Entry| self.new.entries().any(|new| self.decisions[&new.node].replays && new.shares_output(old));
        let is_ended = |old: &Entry| !old.outputs.is_empty() && old.outputs.iter().all(|table| self.stored.ended.contains(table));

        let mut verdicts = Vec::new();
        let mut removes_sinks = false;
        for old in left {
            let has_table =
                |new: &Entry| new.descriptor.class == old.descriptor.class && new.descriptor.table == old.descriptor.table;
            let decision = match old.descriptor.class {
                _ if is_ended(old) => continue,
                Class::Sink => {
                    removes_sinks = true;
                    if !self.is_unpublished(old) || self.new.entries().any(has_table) {
                        continue;
                    }
                    super::sinks::unpublished("the table is no longer written")
                }
                Class::Source if self.new.entries().any(has_table) => continue,
                Class::Source => Decision::empty(Verdict::Dropped, "the table is no longer read, and its position is lost"),
                Class::Values => continue,
                _ if matches!(self.old.node(old.node).op, StreamOp::DeltaJoin(_)) => continue,
                _ if derivable.contains(&old.node) && is_replaced(old) => continue,
                _ if self.new.entries().any(|new| self.remedies.replay.contains(new.node) && new.shares_output(old)) => continue,
                _ => Decision::empty(Verdict::Dropped, "it is in the old plan, and no new operator has its kind, input and key"),
            };
            verdicts.push(OperatorVerdict { statement: None, ..verdict(self.old, old, &old.id, &decision) });
        }

        (verdicts, removes_sinks)
    }

    fn finish(mut self, partners: &BTreeMap<usize, Partner>, may_have_skipped: bool, former_targets: Vec<String>) -> Outcome {
        let mut fresh = Ids::besides(self.old.entries().chain(self.new.entries()).map(|entry| &entry.id));
        let mut verdicts = Vec::new();
        let mut ids = BTreeMap::new();
        let mut incomplete = BTreeMap::new();

        for entry in self.new.entries().filter(|entry| !entry.is_repeated) {
            let decision = &self.decisions[&entry.node];
            let is_copy = matches!(partners.get(&entry.node), Some(Partner::Shared(_)));
            let id = if is_copy { fresh.next(entry.descriptor.kind) } else { entry.id.clone() };
            verdicts.push(verdict(self.new, entry, &id, decision));
            ids.insert(entry.node, id);
            let own = decision.from.and_then(|from| self.stored.incomplete.get(&from).copied());
            let of_inputs = self.inputs_of(entry).filter_map(|(input, _)| incomplete.get(&input).copied());
            let since = of_inputs.chain(own).chain((decision.verdict == Verdict::Partial).then_some(self.stored.time_us)).min();
            incomplete.extend(since.map(|since| (entry.node, since)));
        }

        let (dropped, removes_sinks) = self.dropped(partners);
        verdicts.extend(dropped);
        self.forget_withheld_rows();

        let lacking = self.lacking();
        let reloadable = lacking.iter().copied().filter(|node| self.can_reload(*node)).collect();
        let is_replayed_sink = |entry: &&Entry| entry.descriptor.class == Class::Sink && self.side_nodes.contains(&entry.node);
        let mut replaced = BTreeSet::from_iter(self.resync.replaced_tables(self.new));
        replaced.extend(self.new.entries().filter(is_replayed_sink).filter_map(|sink| sink.descriptor.table.clone()));

        // A row must be gone before its replacement arrives.
        self.backfills.sort_by_key(|backfill| matches!(backfill, Backfill::Insert { .. } | Backfill::Listed { .. }));
        Outcome {
            verdicts,
            replaced: replaced.into_iter().collect(),
            replay: self.replay_for(&lacking),
            lacking,
            reloadable,
            can_replay: false,
            side_nodes: self.side_nodes,
            origins: self.origins,
            backfills: self.backfills,
            ids,
            incomplete,
            padded: self.padded,
            removes_sinks,
            may_have_skipped,
            former_targets,
        }
    }
}

fn verdict(outline: &Outline<'_>, entry: &Entry, id: &str, decision: &Decision) -> OperatorVerdict {
    let node = outline.node(entry.node);
    OperatorVerdict {
        id: id.to_owned(),
        name: node.name.clone(),
        subject: outline.subject(entry),
        node: entry.node,
        statement: node.text.statement,
        verdict: decision.verdict,
        reason: decision.reason.clone(),
        hint: decision.hint.map(str::to_owned),
        is_inherited: decision.is_inherited,
    }
}

impl Outcome {
    /// All nodes start empty, or else all keep their state.
    pub(super) fn uniform(outline: &Outline<'_>, stored: Option<&Stored>) -> Self {
        let entries = || outline.entries().filter(|entry| !entry.is_repeated);
        let decision = |entry: &Entry| match stored {
            Some(_) => Decision::unchanged(entry.node),
            None => Decision::empty(Verdict::New, "there is no checkpoint"),
        };

        Self {
            verdicts: entries().map(|entry| verdict(outline, entry, &entry.id, &decision(entry))).collect(),
            origins: (0..outline.job.stream.nodes.len()).map(|at| stored.map_or(Origin::Empty, |_| Origin::Kept(at))).collect(),
            ids: entries().map(|entry| (entry.node, entry.id.clone())).collect(),
            incomplete: stored.map(|stored| stored.incomplete.clone()).unwrap_or_default(),
            may_have_skipped: stored.is_some_and(|stored| stored.may_have_skipped),
            former_targets: stored.map(|stored| stored.former_targets.clone()).unwrap_or_default(),
            ..Self::default()
        }
    }

    pub(super) fn keeps_all(&self) -> bool {
        self.verdicts.iter().all(|one| one.verdict == Verdict::Keep)
    }

    /// Whether it needs consent, or is refused.
    pub(super) fn loses_state(&self) -> bool {
        self.verdicts.iter().any(|one| one.verdict.severity() >= Verdict::Partial.severity())
    }

    /// Orders outcomes by their worst verdict, then by the next worst, and so on.
    pub(super) fn cost(&self) -> Vec<u8> {
        let changed = self.verdicts.iter().filter(|one| one.verdict != Verdict::Keep);
        let mut severities: Vec<u8> = changed.map(|one| one.verdict.severity()).collect();
        severities.sort_unstable_by(|a, b| b.cmp(a));
        severities
    }

    /// Whether all state becomes what the new SQL would have made, without being computed again.
    pub(super) fn is_exact(&self) -> bool {
        self.verdicts.iter().all(|one| matches!(one.verdict, Verdict::Keep | Verdict::Convert))
    }
}
