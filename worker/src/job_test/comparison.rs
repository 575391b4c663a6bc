//! Compares expected and actual rows.

use std::collections::{HashMap, HashSet};

use tiderace_engine::connect::RowKind;

use super::sink_rows::{SinkColumns, SinkRow};

/// Above this many pairs, missing rows are not matched with similar extra rows.
const PAIRS_MAX: usize = 1_000_000;

/// A mismatched row; the numbers are indexes into the expected and the actual rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Difference {
    /// Expected but not emitted.
    Missing(usize),
    /// Emitted but not expected.
    Extra(usize),
    /// Expected, but a similar row was emitted instead.
    Changed(usize, usize),
}

/// How rows compare.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Comparison {
    /// In the order of the expected rows, with extra rows last.
    pub differences: Vec<Difference>,
    /// The rows match, but their order doesn't.
    pub is_out_of_order: bool,
}

/// What counts as equal.
pub(super) struct Rule<'r> {
    pub columns: &'r SinkColumns,
    pub tolerance: f64,
    pub is_ordered: bool,
}

impl Comparison {
    pub fn is_equal(&self) -> bool {
        self.differences.is_empty() && !self.is_out_of_order
    }

    /// `came` must be sorted by moments.
    pub fn new(wanted: &[SinkRow], came: &[SinkRow], rule: &Rule<'_>) -> Self {
        let (missing, extra) = rule.unmatched(wanted, came);
        let differences = paired(wanted, came, missing, extra);
        let is_out_of_order = rule.is_ordered && differences.is_empty() && !rule.is_in_order(wanted, came);
        Self { differences, is_out_of_order }
    }
}

impl Rule<'_> {
    /// The expected rows and the actual rows that have no match.
    fn unmatched(&self, wanted: &[SinkRow], came: &[SinkRow]) -> (Vec<usize>, Vec<usize>) {
        // Rows can match only if their non-float values are equal.
        let mut alike: HashMap<(Option<RowKind>, Vec<&str>), Alike> = HashMap::new();
        for (at, row) in wanted.iter().enumerate() {
            alike.entry((row.kind, self.exact(row))).or_default().wanted.push(at);
        }

        for (at, row) in came.iter().enumerate() {
            alike.entry((row.kind, self.exact(row))).or_default().came.push(at);
        }

        let mut missing = Vec::new();
        let mut extra = Vec::new();
        for rows in alike.values() {
            let mut partners: HashMap<usize, usize> = HashMap::new();
            let mut equal: HashMap<&[String], Vec<usize>> = HashMap::new();
            for at in rows.came.iter().rev() {
                equal.entry(&came[*at].cells).or_default().push(*at);
            }

            let mut left = Vec::new();
            for at in &rows.wanted {
                if let Some(other) = equal.get_mut(wanted[*at].cells.as_slice()).and_then(Vec::pop) {
                    partners.insert(other, *at);
                } else {
                    left.push(*at);
                }
            }

            if self.columns.floats.contains(&true) {
                let mut search = Search { rule: self, wanted, came, rows, partners: &mut partners, looks: PAIRS_MAX };
                left.retain(|at| !search.finds(*at, &mut HashSet::new(), 0));
            }
            missing.extend(left);
            extra.extend(rows.came.iter().filter(|at| !partners.contains_key(at)));
        }

        missing.sort_unstable();
        extra.sort_unstable();
        (missing, extra)
    }

    fn exact<'c>(&self, row: &'c SinkRow) -> Vec<&'c str> {
        row.cells.iter().zip(&self.columns.floats).map(|(cell, is_float)| if *is_float { "" } else { cell.as_str() }).collect()
    }

    fn is_near(&self, a: &SinkRow, b: &SinkRow) -> bool {
        a.cells.iter().zip(&b.cells).all(|(a, b)| a == b || near(a, b, self.tolerance))
    }

    /// Whether the rows of each moment are contiguous, and the moments in order.
    fn is_in_order(&self, wanted: &[SinkRow], came: &[SinkRow]) -> bool {
        let mut rest = wanted;
        came.chunk_by(|a, b| a.moment == b.moment).all(|together| {
            let (own, others) = rest.split_at(together.len().min(rest.len()));
            rest = others;
            let (missing, extra) = self.unmatched(own, together);
            missing.is_empty() && extra.is_empty()
        })
    }
}

/// Rows that differ in floats at most.
#[derive(Default)]
struct Alike {
    wanted: Vec<usize>,
    came: Vec<usize>,
}

/// Finds a maximum matching within the tolerance: a row may have to give up its partner to another.
struct Search<'s> {
    rule: &'s Rule<'s>,
    wanted: &'s [SinkRow],
    came: &'s [SinkRow],
    rows: &'s Alike,
    /// Maps each matched actual row to its expected row.
    partners: &'s mut HashMap<usize, usize>,
    looks: usize,
}

impl Search<'_> {
    /// How many rows may be rematched to place one.
    const DEPTH_MAX: usize = 1_000;

    fn finds(&mut self, at: usize, seen: &mut HashSet<usize>, depth: usize) -> bool {
        for other in &self.rows.came {
            if self.looks == 0 || depth > Self::DEPTH_MAX {
                return false;
            }

            self.looks -= 1;
            if !self.rule.is_near(&self.wanted[at], &self.came[*other]) || !seen.insert(*other) {
                continue;
            }

            let is_free = match self.partners.get(other).copied() {
                None => true,
                Some(before) => self.finds(before, seen, depth + 1),
            };
            if is_free {
                self.partners.insert(*other, at);
                return true;
            }
        }

        false
    }
}

/// Whether two JSON values are the same but for floats, which may differ by `tolerance`.
fn near(a: &str, b: &str, tolerance: f64) -> bool {
    fn same(a: &serde_json::Value, b: &serde_json::Value, tolerance: f64) -> bool {
        use serde_json::Value;

        match (a, b) {
            (Value::Number(x), Value::Number(y)) => match (x.as_f64(), y.as_f64()) {
                (Some(x), Some(y)) => x == y || (x - y).abs() <= tolerance,
                _ => x == y,
            },
            (Value::Array(x), Value::Array(y)) => x.len() == y.len() && x.iter().zip(y).all(|(x, y)| same(x, y, tolerance)),
            (Value::Object(x), Value::Object(y)) => {
                x.len() == y.len() && x.iter().all(|(key, x)| y.get(key).is_some_and(|y| same(x, y, tolerance)))
            }
            _ => a == b,
        }
    }

    match (serde_json::from_str(a), serde_json::from_str(b)) {
        (Ok(a), Ok(b)) => same(&a, &b, tolerance),
        _ => false,
    }
}

/// Pairs a missing and an extra row as one changed row if at least half of their values are equal.
fn paired(wanted: &[SinkRow], came: &[SinkRow], missing: Vec<usize>, mut extra: Vec<usize>) -> Vec<Difference> {
    let looks = missing.len().saturating_mul(extra.len()) <= PAIRS_MAX;
    let mut differences = Vec::with_capacity(missing.len() + extra.len());
    for at in missing {
        let alike = |other: usize| {
            let row = &wanted[at];
            let other = &came[other];
            let same = row.cells.iter().zip(&other.cells).filter(|(a, b)| a == b).count();
            (row.kind == other.kind && same > 0 && 2 * same >= row.cells.len()).then_some(same)
        };
        let best = extra.iter().enumerate().filter(|_| looks).filter_map(|(place, other)| Some((alike(*other)?, place)));

        // Ties go to the first.
        match best.max_by_key(|(same, place)| (*same, std::cmp::Reverse(*place))) {
            Some((_, place)) => differences.push(Difference::Changed(at, extra.remove(place))),
            None => differences.push(Difference::Missing(at)),
        }
    }

    differences.extend(extra.into_iter().map(Difference::Extra));
    differences
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::datatypes::{DataType, Field, Schema};

    use super::*;

    fn rows(texts: &[(u64, &str)]) -> Vec<SinkRow> {
        let row = |(moment, text): &(u64, &str)| SinkRow {
            kind: None,
            cells: text.split(' ').map(str::to_owned).collect(),
            moment: *moment,
        };
        texts.iter().map(row).collect()
    }

    fn compare(wanted: &[(u64, &str)], came: &[(u64, &str)], tolerance: f64, is_ordered: bool) -> Comparison {
        let fields = vec![Field::new("k", DataType::Int64, true), Field::new("v", DataType::Float64, true)];
        let columns = SinkColumns::new(&Arc::new(Schema::new(fields)), vec![0, 1]);
        Comparison::new(&rows(wanted), &rows(came), &Rule { columns: &columns, tolerance, is_ordered })
    }

    #[test]
    fn rows_are_a_bag_unless_order_is_asked_for() {
        let wanted = [(0, "1 0.5"), (0, "1 0.5"), (0, "2 1.0")];
        let came = [(1, "2 1.0"), (2, "1 0.5"), (3, "1 0.5")];
        assert!(compare(&wanted, &came, 0.0, false).is_equal());
        assert!(compare(&wanted, &came, 0.0, true).is_out_of_order);
        let at_once = [(1, "2 1.0"), (1, "1 0.5"), (1, "1 0.5")];
        assert!(compare(&wanted, &at_once, 0.0, true).is_equal(), "what comes at the same moment has no order");
        let twice = compare(&wanted, &came[..2], 0.0, false);
        assert_eq!(twice.differences, [Difference::Missing(1)], "a row that stands twice comes twice");
    }

    #[test]
    fn floats_may_differ_by_the_tolerance_and_nothing_else_may() {
        assert!(compare(&[(0, "1 0.5")], &[(1, "1 0.51")], 0.1, false).is_equal());
        assert!(!compare(&[(0, "1 0.5")], &[(1, "1 0.51")], 0.001, false).is_equal());
        assert!(!compare(&[(0, "1 0.5")], &[(1, "2 0.5")], 5.0, false).is_equal());
        assert!(compare(&[(0, "1 0.0")], &[(1, "1 -0.0")], 0.0, false).is_equal());
        // 0.6 has an exact match but yields it to 0.5, which has nothing else near it.
        assert!(compare(&[(0, "1 0.5"), (0, "1 0.6")], &[(1, "1 0.6"), (1, "1 0.7")], 0.15, false).is_equal());
    }

    #[test]
    fn rows_that_are_alike_are_one_that_changed() {
        let found = compare(&[(0, "1 0.5"), (0, "3 1.5")], &[(1, "4 9.0"), (1, "1 0.7")], 0.0, false);
        assert_eq!(found.differences, [Difference::Changed(0, 1), Difference::Missing(1), Difference::Extra(0)]);
    }
}
