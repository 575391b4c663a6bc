//! Debezium's envelope in Avro: `before`, `after`, `op`. A partial old row is refused, as retracting it makes results wrong.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, StringArray, StructArray};
use arrow::buffer::NullBuffer;
use arrow::datatypes::{DataType, Field, Fields};
use memchr::memmem::Finder;
use smallvec::SmallVec;
use tiderace_base::error::record::value;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::record_stamp::RowImage;
use tiderace_connect::connect::{RowKind, UPSERT_KEY};
use tiderace_connect::format::Placeholder;
use tiderace_connect::format::columns::{Decode, FieldSet, flaw};
use tiderace_connect::format::records::Records;

use super::read::{Columns, Root, pick, plain, skip};
use super::schema::{Member, Type, TypeId, Types};
use super::write::WriteStep;
use crate::datum::Datum;
use crate::decoder::RowReader;
use crate::encoder::RowWriter;
use crate::input::Input;

const WHOLE_ROWS: &str = "set REPLICA IDENTITY FULL in PostgreSQL, binlog_row_image=FULL in MySQL";

/// Finds a placeholder in encoded data. Texts are searched with their length, so one that only mentions it doesn't match.
struct Unsent(Vec<Finder<'static>>);

impl Unsent {
    fn new(placeholder: &Placeholder) -> Self {
        // Zigzag varints below 8192.
        let number = |n: usize| if n < 64 { vec![2 * n as u8] } else { vec![(2 * n) as u8 | 0x80, (n >> 6) as u8] };
        let plain = placeholder.text();
        let hstore = format!(r#"{{"{plain}":"{plain}"}}"#);
        let texts = [plain, &hstore].into_iter().chain(placeholder.encoded().iter().map(String::as_str));
        let texts = texts.map(|text| [&number(text.len()), text.as_bytes()].concat());

        // An array of integers has the bytes of the text, each perhaps in a union with null.
        let integers =
            [&[][..], &[2]].map(|branch| plain.bytes().flat_map(|byte| [branch, &number(byte.into())].concat()).collect());
        Self(texts.chain(integers).map(|form: Vec<u8>| Finder::new(&form).into_owned()).collect())
    }

    fn is_in(&self, bytes: &[u8]) -> bool {
        self.0.iter().any(|finder| finder.find(bytes).is_some())
    }
}

/// The columns of an envelope around `columns`.
pub fn envelope(columns: &Fields) -> Fields {
    let image = |name| Field::new_struct(name, columns.clone(), true);
    vec![image("before"), image("after"), Field::new("op", DataType::Utf8, true)].into()
}

/// A field with its bytes.
type RawField<'a> = (&'a Member, &'a [u8]);

/// Resolves a union to the value's actual type and bytes.
fn unwrapped<'a>(types: &'a Types, id: TypeId, bytes: &'a [u8]) -> Decode<(&'a Type, Input<'a>)> {
    let mut input = Input::new(bytes);
    let id = if let Type::Union(branches) = &types[id] { *pick(branches, &mut input)? } else { id };
    Ok((&types[id], input))
}

/// The fields of a record; empty for other types.
fn split_fields<'a>(types: &'a Types, id: TypeId, bytes: &'a [u8]) -> Decode<SmallVec<RawField<'a>, 16>> {
    let mut raw_fields = SmallVec::new();
    if let (Type::Record { fields, .. }, mut input) = unwrapped(types, id, bytes)? {
        for field in fields {
            let start = input.rest;
            skip(types, field.kind, &mut input, 0)?;
            raw_fields.push((field, &start[..start.len() - input.rest.len()]));
        }
        input.end()?;
    }

    Ok(raw_fields)
}

fn named<'a>(raw_fields: &[RawField<'a>], name: &str) -> Option<RawField<'a>> {
    raw_fields.iter().find(|(field, _)| field.name == name).copied()
}

/// `None` for nested values.
fn datum<'a>(types: &'a Types, (field, bytes): RawField<'a>) -> Option<Datum<'a>> {
    match unwrapped(types, field.kind, bytes).ok()? {
        (Type::Plain(kind), mut input) => plain(kind, &mut input).ok(),
        (Type::Null, _) => Some(Datum::Null),
        _ => None,
    }
}

fn column<'c>(among: &'c Fields, field: &Member) -> Option<&'c Field> {
    among.iter().find(|column| column.name().eq_ignore_ascii_case(&field.name)).map(AsRef::as_ref)
}

pub struct ChangeReader {
    types: Types,
    envelope: TypeId,
    before: Root,
    after: Root,
    columns: Columns,
    unsent: Unsent,
    /// The user has declared, or a record has shown, that the database logs complete old rows.
    are_whole: bool,
    /// The job keeps each key's last row, so an old row only tells the key.
    is_upsert: bool,
}

impl ChangeReader {
    pub fn new(
        types: Types,
        envelope: TypeId,
        reader: Option<TypeId>,
        columns: &Columns,
        are_whole: bool,
        placeholder: &Placeholder,
    ) -> Result<Self, String> {
        let image = |name: &str| {
            let of = |id: TypeId| types.members(id).iter().find(|field| field.name == name).map(|field| field.kind);
            let writer = of(envelope).filter(|id| !types.members(*id).is_empty());
            let writer = writer.ok_or_else(|| {
                format!("not a Debezium envelope: it has no record '{name}'; use the format 'avro-confluent' for plain rows")
            })?;
            Root::new(&types, writer, reader.and_then(of), columns)
        };

        let (before, after) = (image("before")?, image("after")?);
        let is_upsert = columns.declared.iter().any(|column| column.metadata().contains_key(UPSERT_KEY));
        Ok(Self {
            types,
            envelope,
            before,
            after,
            columns: columns.clone(),
            unsent: Unsent::new(placeholder),
            are_whole,
            is_upsert,
        })
    }

    /// Whether a deletion shows that old rows are complete. PostgreSQL logs only the key by default, and Debezium fills the rest
    /// with null, 0 and the empty string.
    fn check_deleted(&self, before: RawField<'_>, source: Option<RawField<'_>>) -> Decode<bool> {
        let types = &self.types;
        let Columns { built, declared } = &self.columns;
        let source = source.map(|(field, bytes)| split_fields(types, field.kind, bytes)).transpose()?.unwrap_or_default();
        if !matches!(named(&source, "connector").and_then(|name| datum(types, name)), Some(Datum::Text("postgresql"))) {
            return Ok(true);
        }

        let mut beside_key = split_fields(types, before.0.kind, before.1)?;
        beside_key.retain(|(field, _)| column(declared, field).is_none_or(Field::is_nullable));

        let is_filler = |raw: &RawField<'_>| match datum(types, *raw) {
            Some(Datum::Null | Datum::Decimal(0, _)) => true,
            Some(Datum::Text(text)) if matches!(text, "{}" | "00:00:00Z") || text.starts_with("1970-01-01T00:00:00") => true,
            Some(Datum::Text(text)) if text.bytes().all(|byte| matches!(byte, b'0' | b'.')) => true,
            _ => {
                raw.1.iter().all(|byte| *byte == 0)
                    || super::write::default_bytes(types, raw.0).is_ok_and(|default| default == raw.1)
            }
        };

        // Without a declared key, a single value is assumed to be the key.
        let has_no_key = declared.iter().all(|column| column.is_nullable());
        if beside_key.iter().filter(|raw| !is_filler(raw)).count() > usize::from(has_no_key) {
            return Ok(true);
        }
        let Some((field, _)) = beside_key.iter().find(|raw| is_filler(raw) && column(built, raw.0).is_some()) else {
            return Ok(false);
        };

        flaw(
            Code::PartialRow,
            format!(
                "'before' seems to contain only the key, and the old row cannot be retracted without '{}': {WHOLE_ROWS}; if that is already done, set \
                 'debezium-avro-confluent.whole-old-rows' = 'true'",
                field.name
            ),
        )
    }

    /// A row with the values that weren't sent taken from `before`, and the columns that it still lacks.
    fn completed<'a>(&self, before: Option<RawField<'_>>, row: RawField<'a>) -> Decode<(Cow<'a, [u8]>, Vec<usize>)> {
        if !self.unsent.is_in(row.1) {
            return Ok((Cow::Borrowed(row.1), Vec::new()));
        }

        let old = before.map(|before| split_fields(&self.types, before.0.kind, before.1)).transpose()?.unwrap_or_default();
        let new = split_fields(&self.types, row.0.kind, row.1)?;
        let mut whole = row.1[..row.1.len() - new.iter().map(|raw| raw.1.len()).sum::<usize>()].to_vec();
        let mut lacking = Vec::new();
        for (field, mut bytes) in new {
            let column = self.columns.built.iter().position(|column| column.name().eq_ignore_ascii_case(&field.name));
            if let Some(column) = column.filter(|_| self.unsent.is_in(bytes)) {
                match named(&old, &field.name) {
                    // A single byte encodes null or empty, so it can't be the long value.
                    Some((of, old)) if of.kind == field.kind && old.len() > 1 && !self.unsent.is_in(old) => bytes = old,
                    _ => lacking.push(column),
                }
            }
            whole.extend_from_slice(bytes);
        }

        Ok((Cow::Owned(whole), lacking))
    }

    fn refuse_lacking(&self, mut lacking: impl Iterator<Item = usize>) -> Decode<()> {
        let Some(name) = lacking.next().map(|at| self.columns.built[at].name()) else { return Ok(()) };
        flaw(Code::PartialRow, format!("field '{name}' is missing because the update did not change it: {WHOLE_ROWS}"))
    }

    /// `accepts_unchanged`: as in [`RowReader::read_upsert`].
    fn change(
        &mut self,
        record: &[u8],
        fields: &mut FieldSet,
        weights: &mut Vec<i64>,
        accepts_unchanged: bool,
    ) -> Decode<Option<Vec<usize>>> {
        let types = &self.types;
        let parts = split_fields(types, self.envelope, record)?;
        let Some(Datum::Text(op)) = named(&parts, "op").and_then(|op| datum(types, op)) else {
            return flaw(Code::BadRecord, "the envelope has no 'op'");
        };

        let image = |name: &str| match named(&parts, name).filter(|image| datum(types, *image).is_none()) {
            Some(image) => Ok(image),
            None => flaw(Code::PartialRow, format!("'{name}' is null in an event with op \"{op}\": {WHOLE_ROWS}")),
        };

        let mut add = |root: &Root, bytes: &[u8], weight: i64| {
            root.read(types, &mut Input::new(bytes), fields).map(|()| weights.push(weight))
        };
        match op {
            "c" | "r" => {
                // Debezium turns the change of a key into a delete and an insert.
                let (after, lacking) = self.completed(None, image("after")?)?;
                self.refuse_lacking(lacking.into_iter())?;
                add(&self.after, &after, 1)?;
            }
            "u" => {
                let before = if self.is_upsert { image("before").ok() } else { Some(image("before")?) };
                let (after, lacking) = self.completed(before, image("after")?)?;

                // Only Debezium omits values, and its updates keep their key.
                if self.is_upsert && accepts_unchanged && (before.is_none() || !lacking.is_empty()) {
                    let is_key = |at: &usize| {
                        let declared = self.columns.declared.find(self.columns.built[*at].name());
                        declared.is_some_and(|(_, column)| column.metadata().contains_key(UPSERT_KEY))
                    };
                    self.refuse_lacking(lacking.iter().copied().filter(is_key))?;
                    return add(&self.after, &after, 1).map(|()| Some(lacking));
                }

                self.refuse_lacking(lacking.into_iter())?;
                if let Some(before) = before {
                    add(&self.before, before.1, -1)?;
                }
                add(&self.after, &after, 1)?;
                self.are_whole |= before.is_some();
            }
            "d" => {
                let before = image("before")?;
                if !self.is_upsert {
                    self.refuse_lacking(self.completed(None, before)?.1.into_iter())?;
                }
                self.are_whole = self.are_whole || self.is_upsert || self.check_deleted(before, named(&parts, "source"))?;
                add(&self.before, before.1, -1)?;
            }
            "t" => return flaw(Code::PartialRow, "cannot apply a truncate event: it does not list the deleted rows"),
            _ => {
                return flaw(Code::BadRecord, format!("unknown op {}; expected c, r, u or d", value(format_args!("'{op:.20}'"))));
            }
        }

        Ok(None)
    }
}

impl RowReader for ChangeReader {
    fn read(&mut self, record: &[u8], fields: &mut FieldSet, weights: &mut Vec<i64>) -> Decode<()> {
        self.change(record, fields, weights, false).map(drop)
    }

    fn read_upsert(&mut self, record: &[u8], fields: &mut FieldSet, weights: &mut Vec<i64>) -> Decode<Option<Vec<usize>>> {
        self.change(record, fields, weights, true)
    }

    fn row_images(&self, record: &[u8], images: &mut Vec<RowImage>) -> Decode<()> {
        let types = &self.types;
        let parts = split_fields(types, self.envelope, record)?;
        let Some(Datum::Text(op)) = named(&parts, "op").and_then(|op| datum(types, op)) else { return Ok(()) };
        let row = |name: &str| named(&parts, name).filter(|row| datum(types, *row).is_none());
        let source = row("source").map(|(field, bytes)| split_fields(types, field.kind, bytes)).transpose()?;
        let source = ["txId", "lsn", "ts_ms"].map(|name| match datum(types, named(source.as_ref()?, name)?) {
            Some(Datum::Int(number)) => Some(number),
            // As with Oracle.
            Some(Datum::Text(_)) if name == "txId" => Some(0),
            _ => None,
        });
        // `before` and `after` may be different branches of their unions.
        let image = |field: &Member, bytes: &[u8]| {
            unwrapped(types, field.kind, bytes).map(|(_, row)| RowImage::of(row.rest).with_source(source))
        };

        let old_row = row("before").filter(|_| matches!(op, "u" | "d"));
        if let Some((field, bytes)) = old_row {
            images.push(image(field, bytes)?);
        }
        if let Some(new_row) = row("after").filter(|_| op != "d") {
            let (bytes, _) = self.completed(old_row, new_row)?;
            images.push(RowImage { overwrites: op != "c" && old_row.is_none(), ..image(new_row.0, &bytes)? });
        }
        Ok(())
    }
}

/// Writes an update as a deletion and an insertion, as Flink does: each goes to the partition of its own key.
pub struct ChangeWriter(pub WriteStep);

impl RowWriter for ChangeWriter {
    fn write(&self, frame: &[u8], rows: &RecordBatch, kinds: Option<&[RowKind]>, out: &mut Records) -> Result<()> {
        let is_old = |row: usize| kinds.is_some_and(|kinds| matches!(kinds[row], RowKind::UpdateBefore | RowKind::Delete));
        let image = |old: bool| {
            let present: NullBuffer = (0..rows.num_rows()).map(|row| is_old(row) == old).collect();
            StructArray::try_new(rows.schema().fields().clone(), rows.columns().to_vec(), Some(present))
                .map(|image| Arc::new(image) as ArrayRef)
        };

        let op: ArrayRef =
            Arc::new(StringArray::from_iter_values((0..rows.num_rows()).map(|row| if is_old(row) { "d" } else { "c" })));
        let envelopes =
            image(true).and_then(|before| RecordBatch::try_from_iter([("before", before), ("after", image(false)?), ("op", op)]));
        self.0.write(frame, &envelopes.map_err(|e| Diagnostic::new(Code::Internal, e.to_string()))?, None, out)
    }
}
