//! Estimates the rows of joins, and finds an order by always making the smallest one next.
//!
//! Workers must find the same order, so this uses only arithmetic that IEEE 754 defines exactly.

use std::collections::BTreeMap;

use super::facts::{Facts, OTHER_SHARE};
use super::region::{Region, crosses};
use super::{Inputs, JoinStep, Paths, members};
use crate::stream::io::row_keys::exact_column;

/// The rows of a table of unknown size, unless a known one is larger.
const ROWS_DEFAULT: f64 = 1e6;
/// Such a table is taken to be this much smaller than one that refers to its key, over at most so many levels.
const REFERRED_SHARE: f64 = 0.25;
const REFERRED_LEVELS: usize = 4;
/// How much a join of tables with keys multiplies rows, if it uses none of these keys.
const MANY_TO_MANY: f64 = 10.0;
/// Likewise, if the query never joins on so few of its equalities.
const UNINTENDED: f64 = 1000.0;
/// Rows count this often if no key limits their number.
const UNPROVEN_WEIGHT: f64 = 2.0;
/// The estimates are rough, so another order must cost at most this share of the written one.
const COST_SHARE_MAX: f64 = 0.75;

/// The result of joining some inputs.
#[derive(Clone, Copy)]
struct PartialJoin {
    rows: f64,
    /// The share of its rows that conditions keep.
    share: f64,
    /// Whether each of its joins uses a unique key.
    is_proven: bool,
}

impl PartialJoin {
    fn cost(self) -> f64 {
        if self.is_proven { self.rows } else { self.rows * UNPROVEN_WEIGHT }
    }
}

type Parts = BTreeMap<Inputs, PartialJoin>;

pub(super) struct Search<'a> {
    region: &'a Region<'a>,
    facts: &'a [Facts],
    /// For each class of equal operands, the inputs that have one.
    classes: BTreeMap<usize, Inputs>,
    /// For each input, its unique keys; for each of their columns, the inputs that have an equal value.
    keys: Vec<Vec<Vec<Inputs>>>,
    /// The rows of each input before its filters.
    rows: Vec<f64>,
}

impl<'a> Search<'a> {
    pub(super) fn new(region: &'a Region<'a>, facts: &'a [Facts]) -> Self {
        let of_operands = region.classes();
        let mut classes = BTreeMap::<usize, Inputs>::new();
        for (at, operand) in region.operands.iter().enumerate() {
            *classes.entry(of_operands.of(at)).or_default() |= 1 << operand.input;
        }

        let equal_to = |input: usize, column: usize| {
            let own = region.operands.iter().enumerate().filter(|(_, operand)| operand.input == input);
            let same = own.filter(|(_, operand)| exact_column(operand.expr, region.inputs[input].schema()) == Some(column));
            same.fold(0, |all, (at, _)| all | classes[&of_operands.of(at)])
        };

        let keys_of = |(input, facts): (usize, &Facts)| {
            facts.keys.iter().map(|key| key.iter().map(|column| equal_to(input, *column)).collect()).collect()
        };
        let keys = facts.iter().enumerate().map(keys_of).collect();
        let mut search = Self { region, facts, classes, keys, rows: Vec::new() };
        search.rows = search.sizes();
        search
    }

    fn sizes(&self) -> Vec<f64> {
        let inputs = 0..self.facts.len();
        let refers = |from: usize, to: usize| self.finds_one(1 << from, 1 << to) && !self.finds_one(1 << to, 1 << from);
        let largest = self.facts.iter().filter_map(|facts| facts.rows).fold(ROWS_DEFAULT, f64::max);

        let mut guessed = vec![largest; inputs.len()];
        for _ in 0..REFERRED_LEVELS {
            let smaller =
                |to: usize| inputs.clone().filter(move |from| refers(*from, to)).map(|from| guessed[from] * REFERRED_SHARE);
            guessed = inputs.clone().map(|to| smaller(to).fold(largest, f64::min)).collect();
        }

        self.facts.iter().zip(guessed).map(|(facts, guessed)| facts.rows.unwrap_or(guessed)).collect()
    }

    /// Whether unique keys give each row of `from` at most one partner in `to`.
    fn finds_one(&self, from: Inputs, to: Inputs) -> bool {
        let mut known = from;
        let is_fixed =
            |input: usize, known: Inputs| self.keys[input].iter().any(|key| key.iter().all(|equal| equal & known != 0));
        while let Some(input) = members(to & !known).find(|input| is_fixed(*input, known)) {
            known |= 1 << input;
        }
        to & !known == 0
    }

    /// Like [`Self::finds_one`], but only by keys that are certain.
    fn proves_one(&self, from: Inputs, to: Inputs) -> bool {
        self.finds_one(from, to) && members(to).all(|input| !self.facts[input].may_repeat)
    }

    /// Whether keys or measured sizes show that `joined` has no more rows than an input or a join of the written order.
    pub(super) fn is_limited(&self, joined: Inputs) -> bool {
        let inputs = (0..self.facts.len()).map(|input| 1 << input);
        let mut written = inputs.chain(self.region.steps().into_iter().map(|[left, right]| left | right));
        if written.any(|part| part & !joined == 0 && self.proves_one(part, joined & !part)) {
            return true;
        }

        let measured = |facts: &Facts| facts.rows.filter(|_| !facts.may_repeat);
        let pairs: Option<f64> = members(joined).map(|input| measured(&self.facts[input])).product();
        let mut unfiltered = self.facts.iter().filter(|facts| facts.share >= 1.0).filter_map(measured);
        pairs.is_some_and(|pairs| unfiltered.any(|rows| pairs <= rows))
    }

    /// Whether a change reads no more rows along its path than it does in the pairwise joins `steps`. Each lookup before the last
    /// must find one row, or give the rows of one of those joins. Otherwise it may find many that a later one drops.
    pub(super) fn reads_no_more(&self, path: &[usize], steps: &[JoinStep]) -> bool {
        let mut joined = 0;
        path[..path.len() - 1].iter().all(|input| {
            let before = joined;
            joined |= 1 << input;
            before == 0 || self.proves_one(before, 1 << input) || steps.iter().any(|[left, right]| left | right == joined)
        })
    }

    pub(super) fn has_key(&self, step @ [left, right]: JoinStep) -> bool {
        self.classes.values().any(|class| class & left != 0 && class & right != 0)
            || self.region.written.iter().flat_map(|written| &written.keys).any(|key| crosses(*key, step))
    }

    fn estimate(&self, parts: &Parts, step @ [left, right]: JoinStep) -> PartialJoin {
        let a = parts[&left];
        let b = parts[&right];
        let written = &self.region.written;
        let (of_left, of_right) = (a.rows * b.share, b.rows * a.share);
        let multiplied =
            |factor: f64| (self.rows.iter().copied().fold(0.0, f64::max) * a.share * b.share).max(of_left).max(of_right) * factor;
        let (rows, is_proven) = match (self.finds_one(left, right), self.finds_one(right, left)) {
            (true, true) => (of_left.min(of_right), true),
            (true, false) => (of_left, true),
            (false, true) => (of_right, true),
            _ if !written.iter().any(|join| join.keys.iter().all(|key| crosses(*key, step))) => (multiplied(UNINTENDED), false),
            _ if members(left | right).all(|input| !self.keys[input].is_empty()) => (multiplied(MANY_TO_MANY), false),
            // One side is likely to have a key that isn't declared.
            _ => (of_left.max(of_right), false),
        };

        let is_new = |inputs: Inputs| inputs & !(left | right) == 0 && inputs & left != 0 && inputs & right != 0;
        let others = written.iter().flat_map(|join| &join.others).filter(|(_, inputs)| is_new(*inputs));
        let share = others.fold(1.0, |share, _| share * OTHER_SHARE);

        PartialJoin {
            rows: rows.min(a.rows.max(1.0) * b.rows.max(1.0)) * share,
            share: a.share * b.share * share,
            is_proven: is_proven && a.is_proven && b.is_proven,
        }
    }

    fn inputs(&self) -> Parts {
        let part = |(facts, rows): (&Facts, &f64)| PartialJoin { rows: rows * facts.share, share: facts.share, is_proven: true };
        self.facts.iter().zip(&self.rows).map(part).enumerate().map(|(at, part)| (1 << at, part)).collect()
    }

    fn join(&self, parts: &mut Parts, step: JoinStep) -> PartialJoin {
        let joined = self.estimate(parts, step);
        parts.retain(|inputs, _| !step.contains(inputs));
        parts.insert(step[0] | step[1], joined);
        joined
    }

    /// Those of `steps` that still join two parts by a key.
    pub(super) fn possible(&self, steps: &[JoinStep]) -> Vec<JoinStep> {
        let mut parts = self.inputs();
        let mut steps = steps.to_vec();
        steps.retain(|step| {
            let is_possible = step[0] != step[1] && step.iter().all(|side| parts.contains_key(side)) && self.has_key(*step);
            if is_possible {
                self.join(&mut parts, *step);
            }
            is_possible
        });

        steps
    }

    /// An order that begins with `fixed`; `None` if it would need a join without a key, or one that it doesn't `allow`.
    pub(super) fn complete(&self, fixed: &[JoinStep], allow: &dyn Fn(Inputs) -> bool) -> Option<Vec<JoinStep>> {
        let mut parts = self.inputs();
        let mut steps = fixed.to_vec();
        let written = self.region.steps();
        for step in fixed {
            self.join(&mut parts, *step);
        }

        while parts.len() > 1 {
            let pairs = parts.keys().flat_map(|left| parts.keys().map(|right| [*left, *right]));
            // The side that comes first in the text is the left one.
            let pairs =
                pairs.filter(|[left, right]| left.trailing_zeros() < right.trailing_zeros() && self.has_key([*left, *right]));
            let pairs = pairs.filter(|[left, right]| allow(left | right));
            let rated = pairs.map(|step| (self.estimate(&parts, step).cost(), !written.contains(&step), step));
            let (.., step) = rated.min_by(|a, b| a.0.total_cmp(&b.0).then((a.1, a.2).cmp(&(b.1, b.2))))?;
            self.join(&mut parts, step);
            steps.push(step);
        }

        Some(steps)
    }

    /// Whether `steps` stores clearly fewer intermediate rows than `other`.
    pub(super) fn is_better(&self, steps: &[JoinStep], other: &[JoinStep]) -> bool {
        let cost = |steps: &[JoinStep]| {
            let mut parts = self.inputs();
            steps[..steps.len() - 1].iter().map(|step| self.join(&mut parts, *step).cost()).sum::<f64>()
        };
        cost(steps) < cost(other) * COST_SHARE_MAX
    }

    /// The rows that `steps` store for each of their sides, and whether each has a key of its own.
    pub(super) fn stored_rows(&self, steps: &[JoinStep]) -> BTreeMap<Inputs, (f64, bool)> {
        let mut parts = self.inputs();
        let mut stored = BTreeMap::new();
        for &[left, right] in steps {
            stored.extend(
                [(left, right), (right, left)].map(|(own, other)| (own, (parts[&own].cost(), self.finds_one(other, own)))),
            );
            self.join(&mut parts, [left, right]);
        }

        stored
    }

    /// The paths of a delta join. Each takes the lookup with the fewest results next.
    pub(super) fn paths(&self) -> Paths {
        let inputs = self.inputs();
        let mut starts = Vec::from_iter(0..self.facts.len());
        starts.sort_by(|a, b| inputs[&(1 << b)].rows.total_cmp(&inputs[&(1 << a)].rows));

        let path = |start: usize| {
            let mut parts: Parts = inputs.clone();
            let mut joined: Inputs = 1 << start;
            let mut path = vec![start];
            loop {
                let reached = parts.keys().copied().filter(|next| *next != joined && self.has_key([joined, *next]));
                let rated = reached.map(|next| (self.estimate(&parts, [joined, next]).cost(), next));
                let Some((_, next)) = rated.min_by(|a, b| a.0.total_cmp(&b.0)) else { return path };
                self.join(&mut parts, [joined, next]);
                joined |= next;
                path.extend(members(next));
            }
        };
        starts.into_iter().map(path).collect()
    }

    /// What the estimates of `steps` rest on, for EXPLAIN.
    pub(super) fn known(&self, steps: &[JoinStep], names: &[String]) -> Vec<String> {
        let list = |inputs: Inputs| Vec::from_iter(members(inputs).map(|input| names[input].as_str())).join(", ");
        let found = steps.iter().flat_map(|[left, right]| [[*left, *right], [*right, *left]]);
        let keyed = found.filter(|[from, to]| self.finds_one(*from, *to)).fold(0, |all, [_, to]| all | to);
        let filtered = (0..names.len()).filter(|input| self.facts[*input].share < 1.0).fold(0, |all, input| all | 1 << input);
        let sets = [("joined by a unique key", keyed), ("filtered", filtered)].into_iter().filter(|(_, inputs)| *inputs != 0);
        let sizes =
            names.iter().zip(self.facts).filter_map(|(name, facts)| Some(format!("rows of {name}: about {}", facts.rows?)));
        sets.map(|(what, inputs)| format!("{what}: {}", list(inputs))).chain(sizes).collect()
    }
}
