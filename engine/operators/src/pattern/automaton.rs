//! Compiles a pattern to a position automaton whose transitions are in the standard's order of preference.

use std::collections::HashSet;
use std::fmt;

use super::{Skip, Variables};
use crate::error::{Code, Diagnostic, Result};

/// The most positions in a pattern, with its counted repetitions written out.
const POSITIONS_MAX: usize = 10_000;
const TRANSITIONS_MAX: usize = 1 << 20;
/// The target that ends a match.
pub(super) const ACCEPT: u32 = u32::MAX;

/// A regular expression over variables.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Pattern {
    Variable(usize),
    Sequence(Vec<Pattern>),
    /// The first is preferred.
    Alternatives(Vec<Pattern>),
    Repeat {
        body: Box<Pattern>,
        min: u32,
        max: Option<u32>,
        is_greedy: bool,
    },
}

impl Pattern {
    fn can_be_empty(&self) -> bool {
        match self {
            Self::Variable(_) => false,
            Self::Sequence(parts) => parts.iter().all(Self::can_be_empty),
            Self::Alternatives(parts) => parts.iter().any(Self::can_be_empty),
            Self::Repeat { body, min, .. } => *min == 0 || body.can_be_empty(),
        }
    }
}

/// With numbers for variables. Checkpoints store this text.
impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let joined = |parts: &[Self], by| parts.iter().map(Self::to_string).collect::<Vec<_>>().join(by);
        match self {
            Self::Variable(variable) => write!(f, "v{variable}"),
            Self::Sequence(parts) => write!(f, "({})", joined(parts, " ")),
            Self::Alternatives(parts) => write!(f, "({})", joined(parts, " | ")),
            Self::Repeat { body, min, max, is_greedy } => {
                let max = max.map(|max| max.to_string()).unwrap_or_default();
                write!(f, "{body}{{{min},{max}}}{}", if *is_greedy { "" } else { "?" })
            }
        }
    }
}

/// One occurrence of a variable.
#[derive(Debug)]
pub(super) struct Position {
    pub variable: usize,
    /// The positions for the next row, or [`ACCEPT`], the preferred one first.
    pub targets: Vec<u32>,
}

/// State refers to its positions by number, so the numbering is a part of the operator's layout.
#[derive(Debug, Default)]
pub struct Automaton {
    pub(super) positions: Vec<Position>,
    pub(super) starts: Vec<u32>,
    transitions: usize,
    loops: u32,
}

fn invalid(what: impl Into<String>, hint: &str) -> Diagnostic {
    Diagnostic::new(Code::InvalidPattern, what).hint(hint)
}

/// Drops repeated targets, and those that a finished match is preferred to.
fn reduced(targets: impl IntoIterator<Item = u32>) -> Vec<u32> {
    let mut seen = HashSet::new();
    targets.into_iter().filter(|target| !seen.contains(&ACCEPT) && seen.insert(*target)).collect()
}

impl Automaton {
    /// Refuses a pattern that is too large or can be empty, and a skip that never advances.
    pub fn new(pattern: &Pattern, skip: Skip) -> Result<Self> {
        if pattern.can_be_empty() {
            return Err(invalid("the pattern can match no rows at all", "require at least one row, as with + instead of *"));
        }

        let mut it = Self::default();
        it.starts = it.add(pattern, &[ACCEPT])?;

        let is_never_later = |variable| it.positions.iter().all(|from| !super::has(it.variables(&from.targets), variable));
        let is_stuck = match skip {
            Skip::ToFirst(variable) => it.variables(&it.starts) == 1 << variable || is_never_later(variable),
            Skip::ToLast(variable) => is_never_later(variable),
            Skip::PastLastRow | Skip::ToNextRow => false,
        };

        if is_stuck {
            let what = "AFTER MATCH SKIP can never move past the first row of a match";
            return Err(invalid(what, "skip to a later variable, or write SKIP TO NEXT ROW"));
        }

        Ok(it)
    }

    /// Adds `pattern` before the targets `next`, and returns the targets that enter it.
    fn add(&mut self, pattern: &Pattern, next: &[u32]) -> Result<Vec<u32>> {
        match pattern {
            Pattern::Variable(variable) => {
                self.positions.push(Position { variable: *variable, targets: next.to_vec() });
                self.grow(next.len())?;
                Ok(vec![self.positions.len() as u32 - 1])
            }
            Pattern::Sequence(parts) => parts.iter().rev().try_fold(next.to_vec(), |next, part| self.add(part, &next)),
            Pattern::Alternatives(parts) => {
                Ok(reduced(parts.iter().map(|part| self.add(part, next)).collect::<Result<Vec<_>>>()?.concat()))
            }
            Pattern::Repeat { body, min, max, is_greedy } => {
                if max.is_some_and(|max| max < (*min).max(1)) {
                    return Err(invalid(
                        "a quantifier has an invalid upper bound",
                        "make it at least 1, and at least the lower bound",
                    ));
                }

                if *max != Some(1) && body.can_be_empty() {
                    return Err(invalid("a repeated group can match no rows at all", "require at least one row in the group"));
                }

                let optional = |body: &[u32]| reduced(if *is_greedy { [body, next] } else { [next, body] }.concat());
                let (entry, required) = match max {
                    Some(max) => {
                        let mut entry = next.to_vec();
                        for _ in *min..*max {
                            entry = optional(&self.add(body, &entry)?);
                        }
                        (entry, *min)
                    }
                    None if *min == 0 => (optional(&self.add_loop(body, &optional)?), 0),
                    None => (self.add_loop(body, &optional)?, min - 1),
                };
                (0..required).try_fold(entry, |next, _| self.add(body, &next))
            }
        }
    }

    /// Adds `body` before the targets that `after` makes of its own entry.
    fn add_loop(&mut self, body: &Pattern, after: &dyn Fn(&[u32]) -> Vec<u32>) -> Result<Vec<u32>> {
        self.loops += 1;
        let placeholder = ACCEPT - self.loops;
        let first = self.positions.len();
        let entry = self.add(body, &[placeholder])?;
        let again = after(&entry);
        for position in first..self.positions.len() {
            let targets = &mut self.positions[position].targets;
            if let Some(at) = targets.iter().position(|target| *target == placeholder) {
                *targets = reduced([&targets[..at], &again, &targets[at + 1..]].concat());
                self.grow(again.len())?;
            }
        }

        Ok(entry)
    }

    fn grow(&mut self, transitions: usize) -> Result<()> {
        self.transitions += transitions;
        if self.positions.len() > POSITIONS_MAX || self.transitions > TRANSITIONS_MAX {
            let what = format!("the pattern is too large: written out, it may have {POSITIONS_MAX} variables");
            return Err(invalid(what, "use + instead of a large count, and filter the matches by a measure with count(*)"));
        }
        Ok(())
    }

    /// The variables of these targets.
    pub(super) fn variables(&self, targets: &[u32]) -> Variables {
        targets.iter().filter_map(|at| self.positions.get(*at as usize)).fold(0, |all, position| all | 1 << position.variable)
    }

    /// For each position, the variables that later rows of its match can have.
    pub(super) fn later_variables(&self) -> Vec<Variables> {
        let mut later: Vec<Variables> = self.positions.iter().map(|from| self.variables(&from.targets)).collect();
        let mut has_grown = true;
        while std::mem::take(&mut has_grown) {
            for (at, from) in self.positions.iter().enumerate() {
                let all = from.targets.iter().filter_map(|to| later.get(*to as usize)).fold(later[at], |all, more| all | more);
                has_grown |= std::mem::replace(&mut later[at], all) != all;
            }
        }

        later
    }
}
