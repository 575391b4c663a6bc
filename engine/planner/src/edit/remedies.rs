//! Finds the earlier rows that an edit lacks: in the job's views, in a new snapshot, or by a replay. The cheapest way comes first.

use std::collections::BTreeSet;

use super::Verdict;
use super::compare::{Comparison, Outcome, Stored, compare};
use super::descriptor::Class;
use super::outline::{Entry, Outline};
use super::replay::Replay;
use super::resync::Resync;
use crate::error::Result;
use crate::ids::NodeId;
use crate::job::JobPlan;
use crate::runtime::graph::Role;

/// What a comparison may use besides the state of an operator's own inputs. Nodes are those of the new plan.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Remedies {
    /// Whether the user has asked for a replay, or is assumed to.
    pub is_asked: bool,
    /// Views and stored tables list the rows of the node that they read.
    pub uses_listers: bool,
    /// The nodes whose tables are read again from new snapshots.
    pub reloaded: BTreeSet<usize>,
    pub replay: Replay,
}

/// Compares two plans, with each remedy that improves the verdicts. A replay is used only if the user asks for it.
pub(super) fn best_outcome(old: &Outline<'_>, job: &JobPlan, stored: &Stored) -> Result<Outcome> {
    let mut best = with_remedies(old, job, stored, stored.replays)?;
    if !stored.replays && !best.lacking.is_empty() {
        let asked = with_remedies(old, job, stored, true)?;
        best.can_replay = !asked.loses_state() && asked.lacking.len() < best.lacking.len();
    }
    Ok(best)
}

fn with_remedies(old: &Outline<'_>, job: &JobPlan, stored: &Stored, is_asked: bool) -> Result<Outcome> {
    let mut remedies = Remedies { is_asked, ..Remedies::default() };
    let mut best = compare(old, job, stored, &remedies)?;

    let changes: [fn(&mut Remedies, &Outcome); 2] = [
        |remedies, outcome| remedies.uses_listers = !outcome.lacking.is_empty(),
        |remedies, outcome| remedies.reloaded.clone_from(&outcome.reloadable),
    ];
    for change in changes {
        let mut more = remedies.clone();
        change(&mut more, &best);
        let other = (more != remedies).then(|| compare(old, job, stored, &more)).transpose()?;
        if let Some(other) = other.filter(|other| other.cost() < best.cost()) {
            (remedies, best) = (more, other);
        }
    }

    // A replayed node may leave a sink without a way to list its rows, which the second round adds.
    for _ in 0..2 {
        if best.replay != remedies.replay {
            remedies.replay = best.replay;
            best = compare(old, job, stored, &remedies)?;
        }
    }
    Ok(best)
}

impl Comparison<'_> {
    /// The nodes whose own verdicts are for want of earlier rows. A copy of a database decides for itself what it reads again.
    pub(super) fn lacking(&self) -> BTreeSet<usize> {
        let lacks_rows = |entry: &&Entry| {
            let decision = &self.decisions[&entry.node];
            let is_inexact = matches!(decision.verdict, Verdict::Forward | Verdict::Partial | Verdict::Refuse);
            let is_operator = !entry.descriptor.inputs.is_empty() && entry.descriptor.class != Class::Sink;
            decision.lacks_rows || is_operator && is_inexact && !self.limit_conflicts.contains_key(&entry.node)
        };
        self.new.entries().filter(lacks_rows).map(|entry| entry.node).filter(|node| !self.reads_copied_table(*node)).collect()
    }

    fn reads_copied_table(&self, node: usize) -> bool {
        let job = self.new.job;
        let mut upstream = job.stream.upstream_ids(NodeId(node as u32), |_| true).into_iter();
        upstream.any(|at| matches!(&job.graph.nodes[at.0 as usize].role, Role::Source(spec) if spec.source.capabilities().copied_table.is_some()))
    }

    /// Whether a new snapshot could give a lacking node its rows.
    pub(super) fn can_reload(&self, node: usize) -> bool {
        // Over rows that retract, an operator is `forward` only for a setting that applies from now on.
        let decision = &self.decisions[&node];
        let would_help = decision.lacks_rows || decision.verdict != Verdict::Forward;
        let may_restart =
            |node: &usize| self.resync.contains(*node) || self.new.get(*node).is_none_or(|entry| self.may_replace_rows(entry));
        would_help && Resync::reloading(self.new, node).is_some_and(|nodes| nodes.iter().all(may_restart))
    }
}
