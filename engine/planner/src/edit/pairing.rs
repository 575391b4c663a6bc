//! Finds the old operator whose state each new one may take over.

use std::collections::{BTreeMap, BTreeSet};

use super::descriptor::Class;
use super::outline::{Entry, Ids, Outline};
use super::targets;
use super::term::widens;
use crate::job::JobPlan;

/// The counterpart of an operator in the old plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Partner {
    /// The node that it succeeds.
    Own(usize),
    /// A node that has all the state that it needs, and another successor.
    Shared(usize),
    Ambiguous,
}

/// Describes `job`. An operator with a partner has that one's id, so that the terms of their readers can be compared.
pub(super) fn pair<'j>(job: &'j JobPlan, old: &Outline<'_>) -> (Outline<'j>, BTreeMap<usize, Partner>) {
    let mut ids = Ids::besides(old.entries().map(|entry| &entry.id));
    let mut pairing = Pairing { old, partners: BTreeMap::new(), claimed: BTreeSet::new() };
    let outline = Outline::new(job, &targets::old_names(old, job), &mut |entries| {
        pairing.pair_level(entries);
        for entry in entries {
            entry.id = match pairing.partners.get(&entry.node) {
                Some(Partner::Own(node) | Partner::Shared(node)) => old.entry(*node).id.clone(),
                Some(Partner::Ambiguous) | None => ids.next(entry.descriptor.kind),
            };
        }
    });
    (outline, pairing.partners)
}

struct Pairing<'o> {
    old: &'o Outline<'o>,
    partners: BTreeMap<usize, Partner>,
    claimed: BTreeSet<usize>,
}

impl<'o> Pairing<'o> {
    fn pair_level(&mut self, entries: &[Entry]) {
        let has_uid =
            |new: &Entry, old: &Entry| new.uid.as_ref().is_some_and(|uid| old.uid.as_ref() == Some(uid) || old.id == *uid);

        // Two hints that differ say that these are different statements.
        let is_nearby = |new: &Entry, old: &Entry| new.shares_output(old) && (new.uid.is_none() || old.uid.is_none());
        self.take_first(entries, |new, old| has_uid(new, old) && new.text == old.text);
        self.take_only(entries, has_uid);
        self.take_first(entries, |new, old| new.shares_output(old) && new.text == old.text);
        self.take_only(entries, |new, old| is_nearby(new, old) && has_same_rows(new, old));
        self.take_only(entries, is_nearby);

        for new in self.unpaired(entries) {
            if self.free(new).any(|old| has_uid(new, old) || is_nearby(new, old))
                && !self.old.entries().any(|old| covers(old, new))
            {
                self.partners.insert(new.node, Partner::Ambiguous);
            }
        }

        self.take_first(entries, |new, old| new.text == old.text);
        self.take_first(entries, |new, old| covers(old, new));

        // Constant rows are sent once, so a copy of their position would send none.
        for new in self.unpaired(entries).into_iter().filter(|new| new.descriptor.class != Class::Values) {
            let donor = self.old.entries().find(|old| covers(old, new));
            self.partners.extend(donor.map(|old| (new.node, Partner::Shared(old.node))));
        }
    }

    fn unpaired<'e>(&self, entries: &'e [Entry]) -> Vec<&'e Entry> {
        entries.iter().filter(|new| !self.partners.contains_key(&new.node)).collect()
    }

    /// The old operators that are like `new`, and have no successor yet.
    fn free<'s>(&'s self, new: &'s Entry) -> impl Iterator<Item = &'s Entry> {
        self.old.entries().filter(move |old| !self.claimed.contains(&old.node) && new.is_like(old))
    }

    fn claim(&mut self, new: usize, old: usize) {
        self.partners.insert(new, Partner::Own(old));
        self.claimed.insert(old);
    }

    /// Pairs in the order of the plans, for a test by which all candidates are equally good.
    fn take_first(&mut self, entries: &[Entry], matches: impl Fn(&Entry, &Entry) -> bool) {
        for new in self.unpaired(entries) {
            let found = self.free(new).find(|old| matches(new, old)).map(|old| old.node);
            if let Some(old) = found {
                self.claim(new.node, old);
            }
        }
    }

    /// Pairs two operators that match each other and no third.
    fn take_only(&mut self, entries: &[Entry], matches: impl Fn(&Entry, &Entry) -> bool) {
        let candidates = |new: &Entry| self.free(new).filter(|old| matches(new, old)).map(|old| old.node).collect::<Vec<_>>();
        let all: Vec<(usize, Vec<usize>)> = self.unpaired(entries).into_iter().map(|new| (new.node, candidates(new))).collect();
        for (new, candidates) in &all {
            if let [old] = candidates[..]
                && all.iter().filter(|(_, others)| others.contains(&old)).count() == 1
            {
                self.claim(*new, old);
            }
        }
    }
}

fn has_same_rows(new: &Entry, old: &Entry) -> bool {
    new.descriptor.inputs.iter().zip(&old.descriptor.inputs).all(|(new, old)| new.rows() == old.rows())
}

/// Whether `old` has seen the rows of `new`, with all of its columns and calls.
fn covers(old: &Entry, new: &Entry) -> bool {
    let has_columns = new.descriptor.inputs.iter().zip(&old.descriptor.inputs).all(|(new, old)| {
        new.columns
            .iter()
            .all(|new| old.columns.iter().any(|old| old.term == new.term && widens(old.data_type(), new.data_type())))
    });

    new.is_like(old)
        && has_same_rows(new, old)
        && has_columns
        && new.descriptor.call_terms().is_subset(&old.descriptor.call_terms())
}
