//! Counts the rows in which the old and the new result differ, and keeps examples. Values are compared as text, as an edit may
//! change their types.

use std::cmp::Ordering;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex};

use arrow::array::Array;
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::error::{Diagnostic, Result};
use tiderace_engine::sync::lock;
use twox_hash::XxHash3_64;

use crate::output::result_table::formatters;
use crate::side_job::Reader;
use crate::side_job::session::temporary_failed;
use crate::side_job::sorter::{SortRecord, Sorter};

/// For each result and kind of change.
const EXAMPLES_MAX: usize = 5;
/// These end a value in a row's text. UTF-8 has neither.
const END: u8 = 0xFE;
const NULL: u8 = 0xFF;
/// In place of the address of a row's text, which a retraction doesn't store.
const NO_TEXT: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Old,
    New,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Added,
    Removed,
    Changed,
}

impl Kind {
    pub const ALL: [Self; 3] = [Self::Added, Self::Removed, Self::Changed];

    pub fn name(self) -> &'static str {
        ["added", "removed", "changed"][self as usize]
    }
}

/// The text of each value; `None` for NULL.
pub(super) type Row = Vec<Option<String>>;

/// A row that differs. The side that lacks it is empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Example {
    pub kind: Kind,
    pub old: Row,
    pub new: Row,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Counts {
    /// By [`Side`].
    pub rows: [u64; 2],
    /// By [`Kind`].
    pub changes: [u64; 3],
    pub examples: Vec<Example>,
}

/// The rows of all results. A record has the hash of the key, that of the row, the address of its text, and a [`Mark`].
pub(super) struct Tally {
    sorter: Sorter,
    /// Each row with its length.
    texts: File,
    length: u64,
}

struct Mark {
    result: usize,
    side: Side,
    weight: i32,
}

impl Mark {
    fn encode(&self) -> u64 {
        (self.result as u64) << 33 | (self.side as u64) << 32 | u64::from(self.weight.cast_unsigned())
    }

    fn decode(number: u64) -> Self {
        let side = if number >> 32 & 1 == 0 { Side::Old } else { Side::New };
        Self { result: (number >> 33) as usize, side, weight: (number as u32).cast_signed() }
    }
}

/// Adds the rows of one node to the tally.
#[derive(Clone)]
pub(super) struct Counter {
    pub tally: Arc<Mutex<Tally>>,
    pub result: usize,
    pub side: Side,
    /// Where the node has each column of either side.
    pub columns: Vec<Option<usize>>,
    /// Indexes into `columns`. Without a key, the whole row serves as one.
    pub key: Vec<usize>,
}

impl Reader for Counter {
    fn read(&mut self, DeltaBatch { rows, weights, .. }: &DeltaBatch) -> Result<()> {
        let formatters = formatters(rows)?;
        let nulls = Vec::from_iter(rows.columns().iter().map(Array::logical_nulls));
        let write = |column: Option<usize>, row: usize, out: &mut Vec<u8>| {
            match column.filter(|at| nulls[*at].as_ref().is_none_or(|nulls| nulls.is_valid(row))) {
                Some(at) => write!(out, "{}", formatters[at].value(row)).map(|()| out.push(END)),
                None => out.write_all(&[NULL]),
            }
            .map_err(Diagnostic::internal)
        };
        let hash = |text: &[u8]| XxHash3_64::oneshot_with_seed(self.result as u64, text);

        let mut texts = Vec::new();
        let mut records = Vec::with_capacity(rows.num_rows());
        let mut text = Vec::new();
        let mut key = Vec::new();
        for row in 0..rows.num_rows() {
            text.clear();
            key.clear();
            self.columns.iter().try_for_each(|column| write(*column, row, &mut text))?;
            self.key.iter().try_for_each(|at| write(self.columns[*at], row, &mut key))?;

            let weight = i32::try_from(weights.get(row)).map_err(Diagnostic::internal)?;
            let address = if weight > 0 { texts.len() as u64 } else { NO_TEXT };
            if weight > 0 {
                texts.extend(text.len().to_ne_bytes());
                texts.extend(&text);
            }

            let mark = Mark { result: self.result, side: self.side, weight };
            records.push([hash(if self.key.is_empty() { &text } else { &key }), hash(&text), address, mark.encode()]);
        }

        lock(&self.tally).add(&records, &texts)
    }
}

/// Sums up the records of one key, which come in the order of their rows' hashes, and then of their addresses.
#[derive(Default)]
struct Group {
    key: u64,
    result: usize,
    /// The current row's hash, the address of its text, and its weight on each side.
    row: Option<(u64, u64, [i64; 2])>,
    /// By [`Side`], as are the next two.
    rows: [u64; 2],
    /// The rows that the other side lacks.
    surplus: [u64; 2],
    /// The address of one of those, or else of any row.
    texts: [Option<u64>; 2],
}

impl Group {
    fn add(&mut self, [_, hash, address, mark]: SortRecord) {
        if self.row.is_some_and(|(current, ..)| current != hash) {
            self.end_row();
        }

        let Mark { side, weight, .. } = Mark::decode(mark);
        self.row.get_or_insert((hash, address, [0; 2])).2[side as usize] += i64::from(weight);
    }

    fn end_row(&mut self) {
        let Some((_, address, weights)) = self.row.take() else { return };
        let counts = weights.map(|weight| weight.max(0).cast_unsigned());
        for side in 0..2 {
            let surplus = counts[side].saturating_sub(counts[1 - side]);
            self.rows[side] += counts[side];
            self.surplus[side] += surplus;
            if surplus > 0 || counts[side] > 0 && self.texts[side].is_none() {
                self.texts[side] = Some(address);
            }
        }
    }

    /// Adds its rows to `counts`, and returns how it differs. A target has one row for a key, even if the result has several.
    fn count(&mut self, has_key: bool, counts: &mut Counts) -> Option<Kind> {
        self.end_row();
        let rows = self.rows.map(|rows| if has_key { rows.min(1) } else { rows });
        counts.rows = [counts.rows[0] + rows[0], counts.rows[1] + rows[1]];

        let [old, new] = rows;
        let kind = match old.cmp(&new) {
            _ if self.surplus == [0, 0] => return None,
            Ordering::Less => Kind::Added,
            Ordering::Greater => Kind::Removed,
            Ordering::Equal => Kind::Changed,
        };
        counts.changes[kind as usize] += old.abs_diff(new).max(1);
        Some(kind)
    }
}

impl Tally {
    pub fn new(memory_bytes: usize) -> Result<Self> {
        Ok(Self { sorter: Sorter::new(memory_bytes), texts: tempfile::tempfile().map_err(temporary_failed)?, length: 0 })
    }

    /// The addresses in `records` count from the start of `texts`.
    fn add(&mut self, records: &[SortRecord], texts: &[u8]) -> Result<()> {
        let start = self.length;
        self.texts.write_all(texts).map_err(temporary_failed)?;
        self.length += texts.len() as u64;
        self.sorter.extend(records.iter().map(|&[key, row, address, mark]| [key, row, address.saturating_add(start), mark]))
    }

    /// The counts of each result; `have_keys` has an entry for each. `each` is called for each record, to show progress.
    pub fn finish(&mut self, have_keys: &[bool], mut each: impl FnMut() -> Result<()>) -> Result<Vec<Counts>> {
        let mut all = vec![Counts::default(); have_keys.len()];
        let texts = &self.texts;
        let mut end_group = |mut group: Group| {
            let counts = &mut all[group.result];
            let Some(kind) = group.count(have_keys[group.result], counts) else { return Ok(()) };
            if counts.examples.iter().filter(|example| example.kind == kind).count() < EXAMPLES_MAX {
                let row = |side: Side, unless| {
                    group.texts[side as usize].filter(|_| kind != unless).map_or(Ok(Row::new()), |at| read_row(texts, at))
                };
                counts.examples.push(Example { kind, old: row(Side::Old, Kind::Added)?, new: row(Side::New, Kind::Removed)? });
            }
            Ok::<_, Diagnostic>(())
        };

        let mut current = None::<Group>;
        self.sorter.drain(|record| {
            let [key, _, _, mark] = record;
            current.take_if(|group| group.key != key).map_or(Ok(()), &mut end_group)?;
            current.get_or_insert_with(|| Group { key, result: Mark::decode(mark).result, ..Group::default() }).add(record);
            each()
        })?;
        current.map_or(Ok(()), end_group)?;

        for counts in &mut all {
            counts.examples.sort();
        }
        Ok(all)
    }
}

fn read_row(texts: &File, address: u64) -> Result<Row> {
    let mut length = [0; size_of::<usize>()];
    texts.read_exact_at(&mut length, address).map_err(temporary_failed)?;
    let mut text = vec![0; usize::from_ne_bytes(length)];
    texts.read_exact_at(&mut text, address + length.len() as u64).map_err(temporary_failed)?;

    let values = text.split_inclusive(|byte| *byte >= END);
    Ok(values.map(|value| Some(String::from_utf8_lossy(value.strip_suffix(&[END])?).into_owned())).collect())
}
