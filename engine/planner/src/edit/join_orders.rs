//! Finds the joins of an old job in the regions of an edited one, so that neither new sizes nor new filters reorder them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::stream::join::order::{Inputs, JoinOrder, JoinStep, JoinedInput, Paths, Strategies, members};

/// For each region of `new` that has a choice, by position: the joins of its predecessor whose inputs it still has. Also the
/// strategy of each that has a predecessor.
pub(super) fn stored_joins(new: &[JoinOrder], old: &[JoinOrder]) -> (BTreeMap<usize, Vec<JoinStep>>, Strategies) {
    let mut candidates = Vec::new();
    for (at, own) in new.iter().enumerate() {
        for (from, stored) in old.iter().enumerate() {
            let places = places(own, stored);
            let pairs = || places.iter().zip(&stored.inputs).filter_map(|(place, input)| Some((&own.inputs[(*place)?], input)));
            let count = pairs().count();
            let unchanged = pairs().filter(|(own, stored)| own.plan == stored.plan).count();
            let is_same = count == own.inputs.len() && count == stored.inputs.len() && own.key_columns == stored.key_columns;
            if count > 1 {
                candidates.push((Reverse((own.output == stored.output, is_same, unchanged, count)), at, from, places));
            }
        }
    }

    candidates.sort();
    let mut found = BTreeMap::new();
    let mut strategies = Strategies::new();
    let mut claimed = BTreeSet::new();

    // A region has one successor. Others that repeat it take its order too, so that they can share its state.
    for may_repeat in [false, true] {
        for (Reverse((_, is_same, ..)), at, from, places) in &candidates {
            if !found.contains_key(at) && (claimed.insert(*from) || may_repeat && *is_same) {
                let moved = |side: Inputs| members(side).try_fold(0, |all, input| Some(all | 1 << places[input]?));
                found.insert(*at, old[*from].steps.iter().filter_map(|[a, b]| Some([moved(*a)?, moved(*b)?])).collect());
                let path = |path: &Vec<usize>| path.iter().filter_map(|input| places[*input]).collect();
                let paths = |paths: &Paths| paths.iter().filter(|_| *is_same).map(path).collect();
                strategies.insert(*at, old[*from].paths.as_ref().map(paths));
            }
        }
    }

    found.retain(|at, _| new[*at].steps.len() > 1);
    (found, strategies)
}

/// For each input of `old`, its place in `new`.
fn places(new: &JoinOrder, old: &JoinOrder) -> Vec<Option<usize>> {
    let tests: [fn(&JoinedInput, &JoinedInput) -> bool; 2] = [|a, b| a.name == b.name, |_, _| true];
    let mut places = vec![None; old.inputs.len()];
    for is_alike in tests {
        for (at, stored) in old.inputs.iter().enumerate() {
            let fits = |place: &usize| {
                let own = &new.inputs[*place];
                !places.contains(&Some(*place)) && own.tables == stored.tables && is_alike(own, stored)
            };
            let place = places[at].or_else(|| (0..new.inputs.len()).find(fits));
            places[at] = place;
        }
    }

    places
}
