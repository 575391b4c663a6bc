//! Reads records that have the *shape* of an earlier one: the same text, apart from their plain values.
//!
//! ```text
//! {"t": INT ─┬─ ,"auction": BIGINT ── ,"url": skip ── }
//!            └─ ,"id": BIGINT ── ,"name": text ── }
//! ```
//! Only records that the general path has accepted are learned, so a match needs no check of syntax, or of missing, unknown or
//! repeated fields. A record that matches no shape leaves no trace, and goes to the general path, which makes all messages.

mod learn;
#[cfg(test)]
mod tests;
mod values;

use super::strings::{self, Escapes, WINDOW_BYTES};
use crate::connect::Rejected;
use crate::format::columns::FieldSet;
use crate::format::run::Run;
use crate::format::stage::{ROWS_MAX, Stage, text_cell};
use crate::format::vector::{LANES, Vector, chunk};
use crate::format::wire::Wire;
pub use learn::Example;
use values::Conversion;

/// The steps of all shapes of a decoder.
const STEPS_MAX: usize = 4096;
/// A record without a shape wastes about the time that this many with one save.
const MISS_COST: usize = 8;
/// What misses may cost beyond that before shapes are paused.
const CREDIT_MAX: usize = 64 * MISS_COST;
/// The length of that pause, in records.
const PAUSE_RECORDS: usize = 16_384;

/// What follows the text of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Value {
    /// More text.
    Nothing,
    /// Any plain value, which no column takes.
    Skipped,
    BigInt,
    Text,
    Unquoted(Conversion),
    Quoted(Conversion),
    /// For a column of which only NULL fits a cell.
    Null,
    NewRowStart,
    NewRowEnd,
    /// The end of the record.
    End {
        has_old_row: bool,
        has_new_row: bool,
    },
}

#[derive(Clone, Copy)]
#[repr(align(64))]
struct ShapeStep {
    /// Its first `length` bytes count, which are fewer than all. `mask` has a bit for each.
    text: [u8; LANES],
    length: u8,
    mask: u32,
    value: Value,
    is_nullable: bool,
    /// See [`Stage::cells`].
    cell: u32,
    /// The step to try if this one doesn't match. If it does, the next one in the list follows.
    other: u16,
}

impl ShapeStep {
    const NO_OTHER: u16 = u16::MAX;
}

/// What a format with an envelope must see of its rows.
pub trait Observer {
    /// Whether a column may take this string, which still has its escapes.
    fn accepts(&self, text: &[u8]) -> bool;
    /// Called with the object of each new row.
    fn saw_new_row(&mut self, row: &[u8]);
}

/// The shapes of a decoder's records, as a tree of steps.
#[derive(Default)]
pub struct Shapes {
    steps: Vec<ShapeStep>,
    /// The columns' encodings that the steps are for.
    wires: Vec<Wire>,
    /// The cost of recent misses, less what matches have saved.
    debt: usize,
    paused_records: usize,
    has_missed: bool,
}

/// A record that has a shape.
struct Match {
    end: usize,
    has_old_row: bool,
    has_new_row: bool,
}

impl Shapes {
    /// Decodes the records of `run` up to the first without a shape. `record_column` gets each record's text.
    #[inline(always)]
    pub fn decode(
        &mut self,
        run: &mut Run<'_>,
        fields: &mut FieldSet,
        record_column: Option<usize>,
        observer: Option<&mut dyn Observer>,
    ) {
        self.has_missed = false;
        if self.paused_records > 0 {
            self.paused_records -= 1;
        } else if let Some(vector) = Vector::detect().filter(|_| run.is_followed_by(WINDOW_BYTES)) {
            self.check_wires(fields);
            let Some(mut stage) = Stage::new(run.input, fields) else { return };
            let matches = decode(vector, &self.steps, run, &mut stage, record_column, observer);
            self.has_missed = run.is_followed_by(WINDOW_BYTES);
            self.debt = self.debt.saturating_sub(matches) + if self.has_missed { MISS_COST } else { 0 };
            if self.debt > CREDIT_MAX {
                self.debt = 0;
                self.paused_records = PAUSE_RECORDS;
            }
        }
    }

    /// Whether the record that the general path has just read should be [learned](Self::learn).
    pub fn wants_example(&mut self) -> bool {
        std::mem::take(&mut self.has_missed)
    }

    /// Forgets all shapes, as the general path would now read them differently.
    pub fn clear(&mut self) {
        self.steps.clear();
        self.has_missed = false;
    }

    fn check_wires(&mut self, fields: &FieldSet) {
        let wires = fields.columns.iter().map(|column| column.wire);
        if !wires.clone().eq(self.wires.iter().copied()) {
            self.wires = wires.collect();
            self.clear();
        }
    }
}

/// Returns the number of records.
#[inline(never)]
fn decode(
    vector: Vector,
    steps: &[ShapeStep],
    run: &mut Run<'_>,
    stage: &mut Stage<'_>,
    record_column: Option<usize>,
    mut observer: Option<&mut dyn Observer>,
) -> usize {
    vector.enable(
        #[inline(always)]
        move || {
            let input = run.input;
            let mut matches = 0;
            let mut new_row = 0..0;
            while let Some(start) = run.start() {
                let cells = stage.cells();
                let Some(found) = read(vector, steps, input, start, cells, observer.as_deref(), &mut new_row) else { break };
                let length = found.end - start;
                if !run.take(found.end, found.has_old_row, found.has_new_row) {
                    break;
                }

                // Its texts come from a `str`, and its strings were checked.
                if let Some(column) = record_column.filter(|_| length <= Rejected::RAW_BYTES_MAX) {
                    cells[column * ROWS_MAX] = text_cell(start, length, Escapes::None);
                }

                if let Some(observer) = observer.as_mut().filter(|_| found.has_new_row) {
                    observer.saw_new_row(&input[new_row.clone()]);
                }
                stage.end_rows(usize::from(found.has_old_row) + usize::from(found.has_new_row));
                matches += 1;
            }

            matches
        },
    )
}

/// Follows the steps from `start` on, and fills `cells`. It doesn't know where the record ends, so it may read beyond.
#[inline(always)]
fn read(
    vector: Vector,
    steps: &[ShapeStep],
    input: &[u8],
    start: usize,
    cells: &mut [i64],
    observer: Option<&dyn Observer>,
    new_row: &mut std::ops::Range<usize>,
) -> Option<Match> {
    let mut next = steps.iter();
    let mut unread = input.get(start..)?;
    loop {
        let step = next.next()?;
        if unread.len() < WINDOW_BYTES {
            return None;
        }

        if vector.differences(chunk(unread, 0), &step.text) & step.mask == 0 {
            let rest = &unread[usize::from(step.length) % LANES..];
            let at = input.len() - rest.len();
            let mut store = |read: values::Read| {
                let (cell, length) = read?;
                cells[step.cell as usize] = cell;
                Some(length)
            };

            let length = match &step.value {
                Value::BigInt => store(values::integer(vector, rest)),
                Value::Skipped if rest[0] == b'"' => strings::measure(vector, &rest[1..]).map(|(length, _)| length + 2),
                Value::Skipped => values::skip_unquoted(vector, rest),
                Value::Text if rest[0] == b'"' => {
                    let (length, escapes) = strings::measure(vector, &rest[1..])?;
                    if observer.is_some_and(|observer| !observer.accepts(&rest[1..=length])) {
                        return None;
                    }
                    store(Some((text_cell(at + 1, length, escapes), length + 2)))
                }
                Value::Unquoted(conversion) => store(conversion.read(vector, rest)),
                Value::Quoted(conversion) if rest[0] == b'"' => {
                    store(conversion.read_quoted(vector, &rest[1..])).map(|length| length + 2)
                }
                Value::Nothing => Some(0),
                Value::NewRowStart if rest[0] == b'{' => {
                    new_row.start = at;
                    Some(0)
                }
                Value::NewRowEnd => {
                    new_row.end = at;
                    Some(0)
                }
                &Value::End { has_old_row, has_new_row } => return Some(Match { end: at, has_old_row, has_new_row }),
                Value::Text | Value::Quoted(_) | Value::Null | Value::NewRowStart => None,
            };

            if let Some(length) = length.or_else(|| (step.is_nullable && rest.starts_with(b"null")).then_some(4)) {
                unread = rest.get(length..)?;
                continue;
            }
        }

        next = steps.get(usize::from(step.other)..)?.iter();
    }
}
