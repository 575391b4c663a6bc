//! Finds the keys that differ in one round, and relates them to those of the round before. Knows only hashes.

use tiderace_engine::error::Result;

use super::digest::Mark;
use crate::side_job::sorter::{Records, SortRecord, Sorter, Spool};

/// How a key differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Missing,
    Extra,
    Differing,
}

impl Kind {
    pub const ALL: [Self; 3] = [Self::Missing, Self::Extra, Self::Differing];

    pub fn name(self) -> &'static str {
        ["missing", "extra", "differing"][self as usize]
    }
}

/// The rows of a key on one side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Side {
    /// The hash of one of them; 0 without any.
    pub row: u64,
    /// Changes whenever they do.
    sum: u64,
}

impl Side {
    fn add(&mut self, row: u64, count: i64) {
        if count > 0 {
            self.row = row;
            self.sum = self.sum.wrapping_add(row.wrapping_mul(count as u64));
        }
    }
}

/// A key that has differed in every round so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Suspect {
    pub table: usize,
    /// Its hash.
    pub key: u64,
    pub expected: Side,
    pub found: Side,
    /// The number of its rows in the target.
    pub copies: u64,
    /// The number that the target should have.
    expected_copies: u64,
    /// For how many rounds in a row the target has not changed. Its source may have.
    pub stable_rounds: u64,
}

pub(super) type Suspects = Spool<9>;

impl Suspect {
    pub fn kind(&self) -> Kind {
        match (self.expected.row, self.copies) {
            (_, copies) if copies < self.expected_copies.max(1) => Kind::Missing,
            (0, _) | (_, 2..) => Kind::Extra,
            _ => Kind::Differing,
        }
    }

    fn encode(&self) -> [u64; 9] {
        let Self { table, key, expected, found, copies, expected_copies, stable_rounds } = *self;
        [table as u64, key, expected.row, expected.sum, found.row, found.sum, copies, expected_copies, stable_rounds]
    }

    pub fn read(records: &mut Records<'_, 9>) -> Result<Option<Self>> {
        Ok(records.take()?.map(
            |[table, key, expected, expected_sum, found, found_sum, copies, expected_copies, stable_rounds]| Self {
                table: table as usize,
                key,
                expected: Side { row: expected, sum: expected_sum },
                found: Side { row: found, sum: found_sum },
                copies,
                expected_copies,
                stable_rounds,
            },
        ))
    }
}

/// Sums up the records of one key, which come in the order of their rows' hashes.
#[derive(Default)]
struct Group {
    key: Suspect,
    is_multiset: bool,
    /// The current row, and how often it is expected and found.
    row: (u64, i64, i64),
    has_unequal_counts: bool,
    has_expected_row: bool,
    /// Of a topic: the split and the sequence of the key's last record, and its row unless it is a delete.
    last_upsert: Option<(u64, u64, Option<u64>)>,
    has_several_splits: bool,
}

impl Group {
    fn add(&mut self, row: u64, mark: Mark) {
        if row != self.row.0 {
            self.end_row();
            self.row.0 = row;
        }

        match mark {
            Mark::Expected(weight) => self.row.1 += weight,
            Mark::Found => self.row.2 += 1,
            Mark::Upsert { split, sequence, is_delete } => {
                self.has_several_splits |= self.last_upsert.is_some_and(|last| last.0 != split);
                if self.last_upsert.is_none_or(|last| last.1 < sequence) {
                    self.last_upsert = Some((split, sequence, (!is_delete).then_some(row)));
                    self.has_expected_row = false;
                }
            }
        }
    }

    fn end_row(&mut self) {
        let (row, expected, found) = std::mem::take(&mut self.row);
        self.key.expected.add(row, expected);
        self.key.found.add(row, found);
        self.key.copies += found as u64;
        self.key.expected_copies += expected.max(0) as u64;
        self.has_unequal_counts |= expected != found;
        self.has_expected_row |= expected > 0 && (found > 0 || self.last_upsert.is_some_and(|last| last.2 == Some(row)));
    }

    /// The key, and whether it differs.
    fn finish(mut self) -> (Suspect, bool) {
        self.end_row();
        if let Some((.., Some(row))) = self.last_upsert {
            self.key.found.add(row, 1);
            self.key.copies = 1;
            self.has_unequal_counts = true;
        }

        if self.is_multiset {
            return (self.key, self.has_unequal_counts);
        }

        // If the result has several rows with the key, the target keeps the newest, which may be any.
        self.key.expected_copies = self.key.expected_copies.min(1);
        let is_right = !self.has_unequal_counts || self.key.copies == 1 && self.has_expected_row;
        (self.key, !is_right && !self.has_several_splits)
    }
}

/// What a round has found in a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    /// The keys of the result, or its rows if it has no key.
    pub rows: u64,
    /// Changes whenever a side does.
    pub sums: [u64; 2],
    pub suspects: u64,
    /// The keys that are in several splits of a topic.
    pub unordered: u64,
    /// The suspects whose target is as in the round before.
    pub unchanged: u64,
    /// The suspects of the round before for which only the target has changed: the job is still catching up.
    pub caught_up: u64,
}

/// How a table is compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Scope {
    /// Not at all: it was not read completely.
    #[default]
    None,
    All,
    /// The target may have other keys.
    ExpectedKeys,
    /// It has no key. A whole row serves as one, and both sides must have it equally often.
    Multiset,
}

/// Compares the rows in `sorter`. `earlier` has the suspects of the round before, if there was one; no other key becomes one.
/// `each` is called for each record, to show progress.
pub(super) fn compare(
    sorter: &mut Sorter,
    scopes: &[Scope],
    mut earlier: Option<Records<'_, 9>>,
    mut each: impl FnMut() -> Result<()>,
) -> Result<(Suspects, Vec<Totals>)> {
    let mut suspects = Suspects::default();
    let mut totals = vec![Totals::default(); scopes.len()];
    let is_first = earlier.is_none();
    let mut read = || earlier.as_mut().map_or(Ok(None), Suspect::read);
    let mut next = read()?;

    // Without a group, it takes the rest of the earlier suspects.
    let mut judge = |group: Option<Group>| -> Result<()> {
        if let Some(group) = group.as_ref().filter(|group| group.has_several_splits) {
            totals[group.key.table].unordered += 1;
        }

        let now = group.map(Group::finish);
        let place = now.map_or((usize::MAX, 0), |(key, _)| (key.table, key.key));
        let mut before = None;
        while let Some(suspect) = next.filter(|suspect| (suspect.table, suspect.key) <= place) {
            if (suspect.table, suspect.key) == place {
                before = Some(suspect);
            } else {
                // The key is gone from both sides.
                totals[suspect.table].caught_up += u64::from(suspect.expected.row == 0);
            }
            next = read()?;
        }

        let Some((mut key, differs)) = now else { return Ok(()) };
        let totals = &mut totals[key.table];
        totals.rows += key.expected_copies;
        totals.sums = [totals.sums[0].wrapping_add(key.expected.sum), totals.sums[1].wrapping_add(key.found.sum)];

        if let Some(before) = before {
            totals.caught_up += u64::from(before.expected == key.expected && before.found != key.found);
            key.stable_rounds = if before.found == key.found { before.stable_rounds + 1 } else { 0 };
        }

        if differs && (is_first || before.is_some()) && (scopes[key.table] != Scope::ExpectedKeys || key.expected.row != 0) {
            totals.suspects += 1;
            totals.unchanged += u64::from(key.stable_rounds > 0);
            suspects.push(key.encode())?;
        }

        Ok(())
    };

    let mut current: Option<Group> = None;
    sorter.drain(|[table, key, row, mark]: SortRecord| {
        let table = table as usize;
        if scopes[table] != Scope::None {
            if let Some(done) = current.take_if(|group| (group.key.table, group.key.key) != (table, key)) {
                judge(Some(done))?;
            }
            let is_multiset = scopes[table] == Scope::Multiset;
            let new = || Group { key: Suspect { table, key, ..Suspect::default() }, is_multiset, ..Group::default() };
            current.get_or_insert_with(new).add(row, Mark::decode(mark));
        }
        each()
    })?;

    judge(current)?;
    judge(None)?;
    Ok((suspects, totals))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const EXPECTED: Mark = Mark::Expected(1);

    /// `rows` are keys, rows and marks. Returns each suspect's key, kind and stable rounds.
    fn round(earlier: &mut Option<Suspects>, rows: &[(u64, u64, Mark)]) -> (Vec<(u64, Kind, u64)>, Totals) {
        let mut sorter = Sorter::new(1 << 20);
        sorter.extend(rows.iter().map(|(key, row, mark)| [0, *key, *row, mark.encode()])).unwrap();
        let before = earlier.as_mut().map(|suspects| suspects.read_all().unwrap());
        let (suspects, totals) = compare(&mut sorter, &[Scope::All], before, || Ok(())).unwrap();
        let mut records = earlier.insert(suspects).read_all().unwrap();
        let all = std::iter::from_fn(|| Suspect::read(&mut records).unwrap());
        (all.map(|suspect| (suspect.key, suspect.kind(), suspect.stable_rounds)).collect(), totals[0])
    }

    #[test]
    fn a_key_is_right_if_the_target_has_one_of_its_current_rows_once() {
        let retracted = [(1, 10, EXPECTED), (1, 10, Mark::Expected(-1)), (1, 11, EXPECTED), (1, 10, Mark::Found)];
        let one_of_two = [(2, 20, EXPECTED), (2, 21, EXPECTED), (2, 20, Mark::Found)];
        let twice = [(3, 30, EXPECTED), (3, 30, Mark::Found), (3, 30, Mark::Found)];
        let alone = [(4, 40, EXPECTED), (5, 50, Mark::Found)];
        let (found, totals) = round(&mut None, &[&retracted[..], &one_of_two, &twice, &alone].concat());
        assert_eq!(found, [(1, Kind::Differing, 0), (3, Kind::Extra, 0), (4, Kind::Missing, 0), (5, Kind::Extra, 0)]);
        assert_eq!(totals.rows, 4);
    }

    #[test]
    fn the_last_record_of_a_topic_counts() {
        let upsert = |split, sequence, is_delete| Mark::Upsert { split, sequence, is_delete };
        let updated = [(1, 10, EXPECTED), (1, 11, upsert(0, 0, false)), (1, 10, upsert(0, 1, false))];
        let overwritten = [(2, 20, EXPECTED), (2, 20, upsert(1, 2, false)), (2, 21, upsert(1, 3, false))];
        let deleted = [(3, 30, EXPECTED), (3, 30, upsert(0, 4, false)), (3, 31, upsert(0, 5, true))];
        let gone = [(4, 41, upsert(0, 6, false)), (4, 40, upsert(0, 7, true))];

        let moved = [(5, 50, EXPECTED), (5, 50, upsert(0, 8, false)), (5, 51, upsert(1, 9, false))];
        let (found, totals) = round(&mut None, &[&updated[..], &overwritten, &deleted, &gone, &moved].concat());
        assert_eq!(found, [(2, Kind::Differing, 0), (3, Kind::Missing, 0)]);
        assert_eq!(totals.unordered, 1);
    }

    #[test]
    fn only_keys_that_differ_in_every_round_stay_suspects() {
        let mut suspects = None;
        round(&mut suspects, &[(1, 10, EXPECTED), (2, 20, EXPECTED), (3, 30, EXPECTED), (4, 40, Mark::Found)]);
        let second = [(1, 10, EXPECTED), (2, 21, EXPECTED), (3, 30, EXPECTED), (3, 30, Mark::Found), (5, 50, EXPECTED)];
        let (found, totals) = round(&mut suspects, &second);
        assert_eq!(found, [(1, Kind::Missing, 1), (2, Kind::Missing, 1)]);
        assert_eq!((totals.unchanged, totals.caught_up), (2, 2));
    }

    #[test]
    fn a_key_is_stable_while_its_target_stands_still() {
        let mut suspects = None;
        let mut step = |n: u64| {
            round(&mut suspects, &[(1, 10 + n, EXPECTED), (1, 1, Mark::Found), (2, 20 + n, EXPECTED), (2, 2 + n, Mark::Found)]).0
        };
        step(0);
        step(1);
        assert_eq!(step(2), [(1, Kind::Differing, 2), (2, Kind::Differing, 0)]);
    }
}
