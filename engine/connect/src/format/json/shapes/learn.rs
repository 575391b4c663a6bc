//! Turns a record into the steps of its shape, and adds them to the tree.

use super::values::Conversion;
use super::{STEPS_MAX, ShapeStep, Shapes, Value};
use crate::format::columns::{Column, FieldSet, Kind};
use crate::format::json::scan::Scanner;
use crate::format::names::{NameTable, Place, Target};
use crate::format::scalar::TimestampStandard;
use crate::format::stage::ROWS_MAX;
use crate::format::vector::LANES;
use crate::format::wire::Wire;

/// A record that the general path has accepted.
pub struct Example<'a> {
    pub text: &'a str,
    /// The objects in `text` that became a retraction and an insert.
    pub old_row: Option<&'a str>,
    pub new_row: Option<&'a str>,
    /// The members outside of rows whose plain values decide how the record is read. None if the record is just a row.
    pub deciding: &'a [&'a str],
    /// A member outside of rows whose whole value does.
    pub constant: Option<&'a str>,
}

impl<'a> Example<'a> {
    pub fn of_row(text: &'a str) -> Self {
        Self { text, old_row: None, new_row: Some(text.trim_ascii_start()), deciding: &[], constant: None }
    }
}

impl Shapes {
    /// Adds the example's shape, unless one of its values doesn't fit a cell.
    #[cold]
    pub fn learn(
        &mut self,
        example: &Example<'_>,
        fields: &FieldSet,
        names: &mut NameTable,
        standard: Option<TimestampStandard>,
    ) {
        self.check_wires(fields);
        let scanner = Scanner::new(example.text);
        let columns = &fields.columns[..];
        let learner = Learner {
            example,
            scanner,
            columns,
            names,
            standard,
            scratch: String::new(),
            covered: 0,
            rows: 0,
            steps: Vec::new(),
        };

        let Some(steps) = learner.record() else { return };
        if self.steps.len() + steps.len() > STEPS_MAX {
            self.clear();
        }

        let mut at = 0;
        let mut new = &steps[..];
        while let (Some(known), Some((step, was_null))) = (self.steps.get(at), new.first()) {
            let is_same_value = known.cell == step.cell && (known.value == step.value || *was_null);
            if is_same_value && (known.text, known.length) == (step.text, step.length) {
                at += 1;
                new = &new[1..];
            } else if known.other == ShapeStep::NO_OTHER {
                self.steps[at].other = self.steps.len() as u16;
                break;
            } else {
                at = known.other as usize;
            }
        }

        self.steps.extend(new.iter().map(|(step, _)| *step));
    }
}

struct Learner<'a> {
    example: &'a Example<'a>,
    scanner: Scanner<'a>,
    columns: &'a [Column],
    names: &'a mut NameTable,
    standard: Option<TimestampStandard>,
    scratch: String,
    /// How much of the text is in steps.
    covered: usize,
    /// How many rows were found.
    rows: usize,
    /// Each with whether its column was null, which any step of that column matches.
    steps: Vec<(ShapeStep, bool)>,
}

impl Learner<'_> {
    fn record(mut self) -> Option<Vec<(ShapeStep, bool)>> {
        let has_old_row = self.example.old_row.is_some();
        let has_new_row = self.example.new_row.is_some();
        self.value(0, true)?;
        self.scanner.end().ok()?;
        self.step(Value::End { has_old_row, has_new_row })?;
        // In another line, that byte would be part of the line's end.
        (self.rows == usize::from(has_old_row) + usize::from(has_new_row) && !self.example.text.ends_with('\r'))
            .then_some(self.steps)
    }

    /// Adds the steps for the text up to the scanner, and returns the last one, which has `value`.
    fn step(&mut self, value: Value) -> Option<&mut (ShapeStep, bool)> {
        let mut rest = self.scanner.since(self.covered).as_bytes();
        self.covered = self.scanner.place();

        while self.steps.len() < STEPS_MAX {
            let length = rest.len().min(LANES - 1);
            let mut text = [0; LANES];
            text[..length].copy_from_slice(rest.split_off(..length)?);

            let value = if rest.is_empty() { value } else { Value::Nothing };
            let mask = !(u32::MAX << length);
            let step = ShapeStep {
                text,
                length: length as u8,
                mask,
                value,
                is_nullable: false,
                cell: u32::MAX,
                other: ShapeStep::NO_OTHER,
            };
            self.steps.push((step, false));
            if rest.is_empty() {
                return self.steps.last_mut();
            }
        }

        None
    }

    /// Leaves the next plain value out of the steps' texts.
    fn pass(&mut self) -> Option<()> {
        self.scanner.skip(0, &mut self.scratch).ok()?;
        self.covered = self.scanner.place();
        Some(())
    }

    /// A value that no column takes.
    fn value(&mut self, depth: usize, is_envelope: bool) -> Option<()> {
        let first = self.scanner.peek()?;
        let here = Some(self.example.text[self.scanner.place()..].as_ptr());
        let old_row = self.example.old_row.map(str::as_ptr);
        let new_row = self.example.new_row.map(str::as_ptr);
        match first {
            b'{' if here == old_row || here == new_row && depth == 0 => self.row(0, depth)?,
            b'{' if here == new_row => {
                self.step(Value::NewRowStart)?;
                self.row(old_row.is_some().into(), depth)?;
                self.step(Value::NewRowEnd)?;
            }
            b'{' => {
                let mut is_first = self.scanner.open(b'{', depth).ok()?;
                while self.scanner.next_item(b'}', &mut is_first).ok()? {
                    let name = self.scanner.name(&mut self.scratch).ok()?;
                    let decides = self.example.deciding.contains(&name) && self.scanner.peek() != Some(b'{');
                    if is_envelope && (decides || self.example.constant == Some(name)) {
                        self.scanner.skip(depth + 1, &mut self.scratch).ok()?;
                    } else {
                        self.value(depth + 1, is_envelope)?;
                    }
                }
            }
            b'[' => {
                let mut is_first = self.scanner.open(b'[', depth).ok()?;
                while self.scanner.next_item(b']', &mut is_first).ok()? {
                    self.value(depth + 1, false)?;
                }
            }
            _ => {
                self.step(Value::Skipped)?;
                self.pass()?;
            }
        }

        Some(())
    }

    /// The object of the record's first or second row.
    fn row(&mut self, row: usize, depth: usize) -> Option<()> {
        let mut is_first = self.scanner.open(b'{', depth).ok()?;
        let mut place = Place::default();
        while self.scanner.next_item(b'}', &mut is_first).ok()? {
            let Target::Column(index) = self.names.find(&mut place, self.scanner.name(&mut self.scratch).ok()?) else {
                self.value(depth + 1, false)?;
                continue;
            };

            let column = &self.columns[index];
            let first = self.scanner.peek()?;
            let value = match first {
                b'{' | b'[' => return None,
                b'n' => self.reading(column, false).or_else(|| self.reading(column, true)).unwrap_or(Value::Null),
                _ => self.reading(column, first == b'"')?,
            };

            let (step, was_null) = self.step(value)?;
            step.cell = (index * ROWS_MAX + row) as u32;
            step.is_nullable = column.field.is_nullable();
            *was_null = first == b'n';
            self.pass()?;
        }

        self.rows += 1;
        Some(())
    }

    fn reading(&self, column: &Column, is_quoted: bool) -> Option<Value> {
        match (&column.kind, is_quoted) {
            (Kind::I64(_), false) => Some(Value::BigInt),
            (Kind::Text(_), true) if !matches!(column.wire, Wire::Decimal(_)) => Some(Value::Text),
            (_, true) => Conversion::of(column, true, self.standard).map(Value::Quoted),
            (_, false) => Conversion::of(column, false, self.standard).map(Value::Unquoted),
        }
    }
}
