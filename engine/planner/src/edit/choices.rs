//! Choices of the planner that don't change results, but decide where state is stored. An edited job repeats those of the old one.

use std::collections::BTreeMap;

use super::join_orders::stored_joins;
use super::outline::Outline;
use super::pairing::{Partner, pair};
use super::search::Candidate;
use crate::job::JobPlan;
use crate::job::planner::{Inherited, KeptChoices};
use crate::stream::aggregate::group::{groupings, split_distincts};

/// The choices of `best` with the checks that `old` has behind its changelogs; `None` if it has them already.
pub(super) fn with_stored_checks(best: &Candidate, old: &JobPlan) -> Option<KeptChoices> {
    let mut checks = old.checks.clone();
    checks.retain(|table, stored| best.plan.checks.get(table) != Some(stored));
    (!checks.is_empty()).then(|| KeptChoices { checks, ..best.plan.kept_choices().clone() })
}

/// The choices of `best` with the views shared as in `old`; `None` if they are already, or if the user has changed the setting.
pub(super) fn with_stored_sharing(best: &Candidate, old: &JobPlan) -> Option<KeptChoices> {
    let plan = &best.plan;
    let is_wanted = plan.settings.view_sharing == old.settings.view_sharing && disagree(&plan.shared_views, &old.shared_views);
    is_wanted.then(|| KeptChoices { shared_views: old.shared_views.clone(), ..plan.kept_choices().clone() })
}

/// The choices of `best` where statements break ties by the same columns as in `old`; `None` if they do already.
pub(super) fn with_stored_ties(best: &Candidate, old: &JobPlan) -> Option<KeptChoices> {
    // With fewer columns, a statement may disagree with a new one about a tie. That is only better than losing state.
    let loses_state = best.outcome.loses_state();
    let mut unpruned = old.unpruned.clone();
    unpruned.retain(|_, is_unpruned| *is_unpruned || loses_state);
    disagree(&best.plan.unpruned, &unpruned).then(|| KeptChoices { unpruned, ..best.plan.kept_choices().clone() })
}

/// Whether a name has different values in the two.
fn disagree(own: &BTreeMap<String, bool>, stored: &BTreeMap<String, bool>) -> bool {
    own.iter().any(|(name, choice)| stored.get(name).is_some_and(|stored| stored != choice))
}

/// The choices with which `plan` would have the operators of `old`; `None` if it has made them already.
pub(super) fn of_shape(plan: &JobPlan, old: &JobPlan) -> Option<Inherited> {
    let has_prefilters = plan.prefilters.iter().all(|(table, own)| old.prefilters.get(table).is_none_or(|stored| stored == own));
    let (join_orders, join_strategies) = stored_joins(&plan.join_orders, &old.join_orders);
    let has_orders = join_orders.iter().all(|(at, steps)| steps.iter().all(|step| plan.join_orders[*at].steps.contains(step)));
    let has_strategies = join_strategies.iter().all(|(at, paths)| plan.join_orders[*at].paths == *paths);

    (!has_prefilters || !has_orders || !has_strategies).then(|| Inherited {
        join_orders,
        join_strategies,
        prefilters: old.prefilters.clone(),
        ..Inherited::default()
    })
}

/// `shape`, and the choices with which the operators of `plan` would fit their partners; `None` if it has made them already.
pub(super) fn of_operators(plan: &JobPlan, old: &Outline<'_>, shape: Inherited) -> Option<Inherited> {
    if groupings(&plan.stream).is_empty() && plan.stream.joins().is_empty() {
        return None;
    }

    let (new, partners) = pair(plan, old);
    let partner = |node: usize| match partners.get(&node)? {
        Partner::Own(from) | Partner::Shared(from) => Some(*from),
        Partner::Ambiguous => None,
    };

    let planned = split_distincts(&plan.stream);
    let stored = split_distincts(&old.job.stream);
    let nodes = groupings(&plan.stream);
    let old_nodes = groupings(&old.job.stream);
    let stored_choice = |grouping: usize| {
        let from = partner(nodes[grouping])?;
        stored.get(&old_nodes.iter().position(|node| *node == from)?).copied()
    };
    let split_distincts: BTreeMap<_, _> =
        planned.iter().map(|(at, splits)| (*at, stored_choice(*at).unwrap_or(*splits))).collect();

    let key_order = |(at, node): (usize, usize)| {
        let own = new.entry(node).descriptor.key_terms();
        let mut order = Vec::new();
        for stored in old.entry(partner(node)?).descriptor.key_terms() {
            order.push((0..own.len()).find(|key| own[*key] == stored && !order.contains(key))?);
        }
        (!order.is_sorted()).then_some((at, order))
    };

    let join_keys: BTreeMap<_, _> = plan.stream.joins().into_iter().enumerate().filter_map(key_order).collect();
    (split_distincts != planned || !join_keys.is_empty()).then_some(Inherited { split_distincts, join_keys, ..shape })
}
