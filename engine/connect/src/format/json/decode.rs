//! JSON records to columns.

use arrow::datatypes::SchemaRef;

use super::JsonOptions;
use super::expected::{self, Progress};
use super::lenient::{self, relaxed};
use super::scan::{Scanner, check_depth};
use super::shapes::{Example, Observer, Shapes};
use crate::connect::Rejected;
use crate::error::{Code, Result};
use crate::format::IS_RECORD;
use crate::format::columns::{Column, Decode, FieldSet, Flaw, Kind, TextRules, close_list, flaw};
use crate::format::marks::Marker;
use crate::format::names::{NameTable, Place, Target};
use crate::format::run::Run;
use crate::format::scalar::ValueError;
use crate::format::wire::Wire;

/// Fills columns from the objects of a JSON text.
#[doc(hidden)]
pub struct RecordReader {
    fields: FieldSet,
    names: NameTable,
    values: ValueReader,
    marker: Marker,
    pub(in crate::format) shapes: Shapes,
    /// The number of fields read from the record. The next field, if any, holds the record's raw text.
    valued: usize,
}

/// The policies, and memory for strings with escapes.
pub(super) struct ValueReader {
    pub(super) options: JsonOptions,
    pub(super) scratch: String,
    /// A record had a field `schema` that the table lacks, as Kafka Connect's envelopes do.
    saw_schema: bool,
    /// A record that fills no column is rejected.
    requires_column: bool,
}

impl RecordReader {
    /// For the columns `schema` of a table that has the physical columns `declared`.
    pub fn new(schema: &SchemaRef, declared: &SchemaRef, options: JsonOptions) -> Result<Self> {
        let keeps_record = schema.fields().last().is_some_and(|field| field.metadata().contains_key(IS_RECORD));
        let valued = schema.fields().len() - usize::from(keeps_record);
        let built = schema.fields().iter().take(valued).map(|f| f.name().as_str());
        let declared = declared.fields().iter().map(|f| f.name().as_str());

        Ok(Self {
            fields: FieldSet::new(schema)?,
            names: NameTable::new(built, declared),
            values: ValueReader { options, scratch: String::new(), saw_schema: false, requires_column: false },
            marker: Marker::default(),
            shapes: Shapes::default(),
            valued,
        })
    }

    /// The columns and rows so far.
    pub fn fields(&mut self) -> &mut FieldSet {
        &mut self.fields
    }

    /// The columns with values of the record.
    pub fn columns(&mut self) -> &mut [Column] {
        &mut self.fields.columns[..self.valued]
    }

    /// The table that maps field names to columns.
    pub fn names(&mut self) -> &mut NameTable {
        &mut self.names
    }

    /// Reads a text that is one object, as one row. After an error the caller discards the row with [`FieldSet::kill_from`].
    pub fn record(&mut self, text: &str) -> Decode<()> {
        self.read::<false>(text)
    }

    /// Like `record`, for values encoded according to their columns' [`Wire`].
    pub fn encoded_record(&mut self, text: &str) -> Decode<()> {
        self.read::<true>(text)
    }

    /// Decodes the records of `run` that have a known shape. `observer` is for those with an envelope.
    pub(in crate::format) fn run(&mut self, run: &mut Run<'_>, observer: Option<&mut dyn Observer>) {
        let record_column = (self.valued < self.fields.columns.len()).then_some(self.valued);
        // In an envelope, each row has a text of its own.
        if record_column.is_none() || observer.is_none() {
            self.shapes.decode(run, &mut self.fields, record_column, observer);
        }
    }

    /// Learns the shape of the record that was just read, if a run has stopped at it.
    #[inline]
    pub(in crate::format) fn learn(&mut self, example: &Example<'_>) {
        if self.shapes.wants_example() {
            self.shapes.learn(example, &self.fields, &mut self.names, self.values.options.timestamps);
        }
    }

    fn read<const ENCODED: bool>(&mut self, text: &str) -> Decode<()> {
        let mut scanner = Scanner::marked(text, &mut self.marker);
        if scanner.peek() != Some(b'{') {
            scanner.skip(0, &mut self.values.scratch)?;
            scanner.end()?;
            return flaw(Code::BadRecord, "the record is not a JSON object");
        }

        let rows = self.fields.rows();
        let (columns, record) = self.fields.columns.split_at_mut(self.valued);
        self.values.members::<ENCODED>(&mut scanner, columns, &mut self.names, rows, 0)?;
        scanner.end()?;

        if let Some(Column { kind: Kind::Text(texts), .. }) = record.first_mut() {
            // A truncated record can't be parsed again, so the row's columns are more useful.
            texts.append_option((text.len() <= Rejected::RAW_BYTES_MAX).then_some(text));
        }
        self.fields.end_row();
        Ok(())
    }
}

/// `ENCODED`: whether columns may have a non-plain [`Wire`]; if false, it isn't checked.
impl ValueReader {
    /// Reads the members of the next object into `columns`, which have `rows` slots each, and one more on success.
    fn members<const ENCODED: bool>(
        &mut self,
        scanner: &mut Scanner<'_>,
        columns: &mut [Column],
        names: &mut NameTable,
        rows: usize,
        depth: usize,
    ) -> Decode<()> {
        check_depth(depth)?;
        let mut progress = Progress::default();
        loop {
            let target = match expected::members::<ENCODED>(scanner, columns, names, rows, &mut progress) {
                Some(target) => target,
                None if progress.place != Place::default() && scanner.take_directly(b'}') => break,
                None => match self.next_member(scanner, names, &mut progress.place, depth)? {
                    Some(target) => target,
                    None => break,
                },
            };

            let Target::Column(index) = target else {
                scanner.skip(depth + 1, &mut self.scratch)?;
                continue;
            };

            let column = &mut columns[index];
            if column.len() > rows {
                return repeated(names.name(progress.place), column);
            }

            progress.filled += 1;
            self.value::<ENCODED>(scanner, column, depth + 1)?;
        }

        if progress.filled < columns.len() {
            if self.requires_column && depth == 0 && progress.filled == 0 {
                return unmatched(columns);
            }
            for column in columns.iter_mut().filter(|c| c.len() == rows) {
                if !column.field.is_nullable() || self.options.fail_on_missing_field {
                    return flaw(Code::MissingField, format!("field '{}' is missing", column.field.name()));
                }
                column.append_null();
            }
        }

        Ok(())
    }

    /// Goes to the value of a member that wasn't expected, and expects it next time; `None` at the object's end.
    fn next_member(
        &mut self,
        scanner: &mut Scanner<'_>,
        names: &mut NameTable,
        place: &mut Place,
        depth: usize,
    ) -> Decode<Option<Target>> {
        let start = scanner.place();
        let from = *place;
        let mut is_first = from == Place::default() && scanner.open(b'{', depth)?;
        if !scanner.next_item(b'}', &mut is_first)? {
            return Ok(None);
        }

        let name = scanner.name(&mut self.scratch)?;
        let target = names.find(place, name);
        match target {
            Target::Ambiguous => {
                let name: String = name.chars().take(80).collect();
                return flaw(Code::BadRecord, format!("field '{name}' matches several columns that differ only in case"));
            }
            Target::Extra if self.options.fail_on_unknown_field => {
                self.saw_schema |= depth == 0 && matches!(name, "schema" | "payload");
                let name: String = name.chars().take(80).collect();
                return flaw(Code::ExtraField, format!("the table has no column for field '{name}'"));
            }
            Target::Extra if depth == 0 && name == "schema" => self.saw_schema = true,
            Target::Column(_) | Target::Unneeded | Target::Extra => {
                scanner.peek();
                names.expect(from, *place, scanner.since(start));
            }
        }

        Ok(Some(target))
    }

    /// Reads one value into one slot of `column`; filler after an error.
    fn value<const ENCODED: bool>(&mut self, scanner: &mut Scanner<'_>, column: &mut Column, depth: usize) -> Decode<()> {
        let slots = column.len();
        let answer = self.try_value::<ENCODED>(scanner, column, depth);
        if answer.is_err() && column.len() == slots {
            column.append_filler();
        }
        answer
    }

    fn try_value<const ENCODED: bool>(&mut self, scanner: &mut Scanner<'_>, column: &mut Column, depth: usize) -> Decode<()> {
        let first = scanner.peek();
        if ENCODED
            && column.wire != Wire::Plain
            && let Some(answer) = self.encoded_value(scanner, column, first, depth)
        {
            return answer;
        }

        macro_rules! small_integer {
            ($b:expr) => {
                if let Some(value) = scanner.short_integer() {
                    return match value.try_into() {
                        Ok(value) => Ok($b.append_value(value)),
                        Err(_) => column.invalid_value(ValueError::OutOfRange, &value.to_string()),
                    };
                }
            };
        }

        // The common cases first; what falls through is decided by the kind of JSON value.
        match (&mut column.kind, first) {
            (Kind::I64(b), Some(b'-' | b'0'..=b'9')) => {
                if let Some(value) = scanner.short_integer() {
                    b.append_value(value);
                    return Ok(());
                }
            }
            (Kind::Text(b), Some(b'"')) => {
                b.append_value(scanner.string(&mut self.scratch)?);
                return Ok(());
            }
            (Kind::I32(b), Some(b'-' | b'0'..=b'9')) => small_integer!(b),
            (Kind::I16(b), Some(b'-' | b'0'..=b'9')) => small_integer!(b),
            (Kind::I8(b), Some(b'-' | b'0'..=b'9')) => small_integer!(b),
            (_, Some(b'n')) => {
                scanner.word("null")?;
                if !column.field.is_nullable() {
                    return flaw(
                        Code::MissingField,
                        format!("field '{}' is null, but its column is NOT NULL", column.field.name()),
                    );
                }
                column.append_null();
                return Ok(());
            }
            (Kind::Json(b), _) => {
                b.append_value(scanner.skip(depth, &mut self.scratch)?);
                return Ok(());
            }
            (Kind::Struct { children, names, validity }, Some(b'{')) => {
                let rows = validity.len();
                let answer = self.members::<ENCODED>(scanner, children, names, rows, depth);
                if answer.is_err() {
                    for child in children.iter_mut().filter(|c| c.len() == rows) {
                        child.append_filler();
                    }
                }
                validity.append_non_null();
                return answer;
            }
            (Kind::List { child, offsets, validity }, Some(b'[')) => {
                let answer = self.elements::<ENCODED>(scanner, child, depth);
                close_list(child.len(), offsets, validity, true);
                return answer;
            }
            (Kind::Map { keys, values, offsets, validity, .. }, Some(b'{')) => {
                let answer = self.entries::<ENCODED>(scanner, keys, values, depth);
                close_list(keys.len(), offsets, validity, true);
                return answer;
            }
            _ => {}
        }

        let rules = TextRules { timestamps: self.options.timestamps, raw_bytes: false };
        match first {
            Some(b'"') => {
                let text = scanner.string(&mut self.scratch)?;
                column.append_text(if matches!(column.kind, Kind::Bytes(_)) { text } else { text.trim() }, rules)
            }
            Some(b'-' | b'0'..=b'9') => {
                let text = scanner.number()?;
                match column.kind {
                    // A number is not a date; its unit would be a guess.
                    Kind::Date(_) | Kind::Time(_) | Kind::Timestamp(..) | Kind::Bytes(_) | Kind::Bool(_) => {
                        column.invalid_value(ValueError::TypeMismatch, text)
                    }
                    _ => column.append_text(text, rules),
                }
            }
            Some(b't' | b'f') => {
                let text = scanner.skip(depth, &mut self.scratch)?;
                if matches!(column.kind, Kind::Bytes(_)) {
                    return column.invalid_value(ValueError::TypeMismatch, text); // "true" is base64, too
                }
                column.append_text(text, rules)
            }
            // An array or object where a plain value is wanted; STRING takes its text.
            _ => {
                let text = scanner.skip(depth, &mut self.scratch)?;
                match &column.kind {
                    Kind::Text(_) => column.append_text(text, rules),
                    _ => column.invalid_value(ValueError::TypeMismatch, text),
                }
            }
        }
    }

    fn elements<const ENCODED: bool>(&mut self, scanner: &mut Scanner<'_>, child: &mut Column, depth: usize) -> Decode<()> {
        let mut is_first = scanner.open(b'[', depth)?;
        while scanner.next_item(b']', &mut is_first)? {
            self.value::<ENCODED>(scanner, child, depth + 1)?;
        }
        Ok(())
    }

    fn entries<const ENCODED: bool>(
        &mut self,
        scanner: &mut Scanner<'_>,
        keys: &mut Column,
        values: &mut Column,
        depth: usize,
    ) -> Decode<()> {
        let mut is_first = scanner.open(b'{', depth)?;
        let rules = TextRules { timestamps: self.options.timestamps, raw_bytes: false };
        while scanner.next_item(b'}', &mut is_first)? {
            let name = scanner.name(&mut self.scratch)?;
            let key = keys.append_text(name, rules);
            // Key and value both get a slot, even if the key is invalid.
            let value = self.value::<ENCODED>(scanner, values, depth + 1);
            key.and(value)?;
        }

        Ok(())
    }
}

/// The error for a second field of a column. `name` is empty if it wasn't cached.
#[cold]
fn repeated(name: &str, column: &Column) -> Decode<()> {
    let column = column.field.name();
    let message = match name {
        "" => format!("two fields match column '{column}'"),
        _ if name == column => format!("field '{name}' occurs twice"),
        _ => format!("field '{name}' and another field both match column '{column}'"),
    };
    flaw(Code::BadRecord, message)
}

#[cold]
fn unmatched(columns: &[Column]) -> Decode<()> {
    let example = columns[0].field.name();
    flaw(Code::MissingField, format!("the object has none of the table's columns, such as '{example}', at its top level"))
}

/// JSON lines: one row per record.
pub struct JsonLines {
    reader: RecordReader,
    is_file: bool,
    /// No record of the file has been read yet.
    is_start: bool,
    /// The first record of the file, if it names none of the table's columns. If it is the only record, it is a wrapper around
    /// rows rather than a row.
    deferred: Option<String>,
}

impl JsonLines {
    /// See [`RecordReader::new`].
    pub fn new(schema: &SchemaRef, declared: &SchemaRef, options: JsonOptions) -> Result<Self> {
        Ok(Self { reader: RecordReader::new(schema, declared, options)?, is_file: true, is_start: true, deferred: None })
    }

    /// For records that don't come from a file: the first gets no special treatment, and messages give no advice on files.
    #[must_use]
    pub fn of_no_file(self) -> Self {
        Self { is_file: false, is_start: false, ..self }
    }

    /// See [`crate::format::TextOptions::request_decoder`].
    pub fn for_requests(schema: &SchemaRef, declared: &SchemaRef, options: JsonOptions) -> Result<Self> {
        let mut lines = Self::new(schema, declared, options)?.of_no_file();
        lines.reader.values.requires_column = true;
        Ok(lines)
    }
}

impl JsonLines {
    /// Retries a record that didn't parse as an object: an array yields one row per element, and common non-standard JSON is
    /// accepted.
    #[cold]
    fn again(&mut self, text: &str, flaw: Box<Flaw>, weights: &mut Vec<i64>) -> Decode<()> {
        if flaw.code != Code::BadRecord {
            return Err(flaw);
        }

        if text.trim_start().starts_with('[') {
            self.discard_row(weights);
            return self.elements(text, weights);
        }

        let is_file = self.is_file;
        let advised = |mut flaw: Box<Flaw>| {
            if let Some(advice) = lenient::advice(text, is_file) {
                flaw.message = format!("{}: {advice}", flaw.message);
            }
            Err(flaw)
        };

        let Some(relaxed) = relaxed(text, &mut self.reader.names) else { return advised(flaw) };
        self.discard_row(weights);

        match self.reader.record(&relaxed) {
            Err(again) if again.code == Code::BadRecord => advised(flaw),
            answer => answer.map(|()| weights.push(1)),
        }
    }

    fn elements(&mut self, text: &str, weights: &mut Vec<i64>) -> Decode<()> {
        let mut scratch = String::new();
        let mut scanner = Scanner::new(text);
        scanner.peek();

        let mut is_first = scanner.open(b'[', 0)?;
        while scanner.next_item(b']', &mut is_first)? {
            let element = scanner.skip(1, &mut scratch)?;
            self.reader.record(element)?;
            weights.push(1);
        }

        scanner.end()
    }

    /// Discards the partial row.
    fn discard_row(&mut self, weights: &mut Vec<i64>) {
        let fields = self.reader.fields();
        fields.kill_from(weights.len());
        weights.resize(fields.rows(), 0);
    }
}

impl crate::format::lines::LineDecoder for JsonLines {
    const HAS_RUNS: bool = true;

    fn run(&mut self, run: &mut Run<'_>) {
        if !self.is_start && self.deferred.is_none() {
            self.reader.run(run, None);
        }
    }

    fn line(&mut self, text: &str, weights: &mut Vec<i64>) -> Decode<()> {
        let is_first = std::mem::take(&mut self.is_start);
        let result = self.reader.record(text);
        let saw_schema = std::mem::take(&mut self.reader.values.saw_schema);
        if saw_schema && lenient::is_connect_envelope(text, &mut self.reader.names) {
            return flaw(
                Code::MissingField,
                "the record is a Kafka Connect envelope with its columns inside 'payload': declare a column payload ROW<…>, or set \
                 value.converter.schemas.enable=false in the connector",
            );
        }

        match result {
            Ok(()) if is_first && lenient::around_rows(text, &mut self.reader.names).is_some() => {
                self.discard_row(weights);
                self.deferred = Some(text.to_owned());
                Ok(())
            }
            Ok(()) => {
                if !saw_schema {
                    self.reader.learn(&Example::of_row(text));
                }
                weights.push(1);
                Ok(())
            }
            Err(flaw) => self.again(text, flaw, weights),
        }
    }

    fn begin(&mut self) {
        self.is_start = self.is_file;
        self.deferred = None;
        self.reader.shapes.clear();
    }

    fn decode_deferred(&mut self, weights: &mut Vec<i64>) {
        // The record has already been parsed once.
        if let Some(text) = self.deferred.take()
            && self.reader.record(&text).is_ok()
        {
            weights.push(1);
        }
    }

    fn end(&mut self) -> Option<(Box<Flaw>, String)> {
        let text = self.deferred.take()?;
        let what = lenient::around_rows(&text, &mut self.reader.names)?;
        Some((Box::new(Flaw { code: Code::MissingField, message: what }), text))
    }

    fn fields(&mut self) -> &mut FieldSet {
        self.reader.fields()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::{Array, AsArray, RecordBatch};
    use arrow::datatypes::{DataType, Field, Fields, Int32Type, Int64Type, Schema, TimeUnit};
    use proptest::prelude::*;

    use super::*;
    use crate::format::lines::LineFramer;
    use crate::format::{Decoded, Decoder};

    fn schema(fields: Vec<Field>) -> SchemaRef {
        Arc::new(Schema::new(fields))
    }

    fn nullable(name: &str, data_type: DataType) -> Field {
        Field::new(name, data_type, true)
    }

    /// Decodes `input` in blocks that end at `cuts`.
    fn decode(schema: &SchemaRef, options: JsonOptions, input: &[u8], cuts: &[usize]) -> Decoded {
        let mut decoder = LineFramer::new(JsonLines::new(schema, schema, options).unwrap(), 1000);
        decoder.begin("t.json");

        let mut start = 0;
        for cut in cuts {
            let cut = (*cut).clamp(start, input.len());
            decoder.push(&input[start..cut]);
            start = cut;
        }

        decoder.push(&input[start..]);
        decoder.end();
        decoder.finish().unwrap()
    }

    fn one(field: Field, value: &str) -> std::result::Result<RecordBatch, Rejected> {
        let mut decoded = decode(&schema(vec![field]), JsonOptions::default(), format!("{{\"v\": {value}}}").as_bytes(), &[]);
        assert_eq!(decoded.rows.num_rows() + decoded.rejected.len(), 1, "{value}");
        decoded.rejected.pop().map_or(Ok(decoded.rows), Err)
    }

    #[test]
    fn values_of_each_type_are_read_or_refused_with_their_code() {
        let timestamp = |zone: Option<&str>| DataType::Timestamp(TimeUnit::Microsecond, zone.map(Into::into));
        let item = |data_type| Arc::new(nullable("item", data_type));
        for (data_type, good, wrong_type, out_of_range) in [
            (DataType::Boolean, vec!["true", "false", "\"TRUE\"", "null"], vec!["1", "\"yes\"", "[]"], vec![]),
            (DataType::Int8, vec!["127", "-128", "1e2", "\"12\""], vec!["1.5", "\"\"", "true"], vec!["128", "-129", "1e3"]),
            (DataType::Int32, vec!["2147483647", "2.0", "-0"], vec!["0.1", "{}"], vec!["2147483648", "99999999999999999999999"]),
            (
                DataType::Int64,
                vec!["9223372036854775807", "-9223372036854775808", "1e18"],
                vec!["\"abc\"", "1e-1", "false", "[1]", "{\"a\":1}"],
                vec!["9223372036854775808", "-9223372036854775809", "1e400"],
            ),
            (DataType::UInt64, vec!["18446744073709551615"], vec!["\"x\""], vec!["-1", "18446744073709551616"]),
            (DataType::Float32, vec!["1", "1e38", "\"NaN\""], vec!["\"x\"", "true"], vec!["1e39"]),
            (DataType::Float64, vec!["1", "1e308", "-0.0", "\"-Infinity\""], vec!["\"inf\"", "[]"], vec!["1e309"]),
            (DataType::Decimal128(5, 2), vec!["999.99", "-1e2", "0.001", "\"1.5\""], vec!["\"1,5\""], vec!["1000", "999.995"]),
            (DataType::Utf8View, vec!["\"a\\u0041\\ud83d\\ude00\"", "12.50", "true", "{\"a\": [1]}"], vec![], vec![]),
            (
                DataType::Date32,
                vec!["\"2024-02-29\""],
                vec!["19000", "\"2024-2-29\"", "\"\""],
                vec!["\"2023-02-29\"", "\"2023-13-01\""],
            ),
            (DataType::Time64(TimeUnit::Nanosecond), vec!["\"23:59:59.999999\""], vec!["1", "\"1:2:3\""], vec!["\"24:00:00\""]),
            (
                timestamp(None),
                vec!["\"2024-01-01 00:00:00\"", "\"2024-01-01T00:00:00.5\""],
                vec!["1700000000", "\"2024-01-01 00:00:00Z\""],
                vec!["\"2024-01-01 00:60:00\""],
            ),
            (
                timestamp(Some("UTC")),
                vec!["\"2024-01-01 00:00:00Z\"", "\"2024-01-01T01:00:00+01:00\""],
                vec!["\"2024-01-01 00:00:00\""],
                vec![],
            ),
            (DataType::Binary, vec!["\"AQID\"", "\"\""], vec!["\"AQI\"", "12", "true"], vec![]),
            (
                DataType::List(item(DataType::Int32)),
                vec!["[]", "[1, null, 3]"],
                vec!["1", "[\"a\"]", "[1.5]"],
                vec!["[1, 2147483648]"],
            ),
            (
                DataType::Struct(Fields::from(vec![nullable("x", DataType::Int32), Field::new("y", DataType::Utf8View, true)])),
                vec!["{}", "{\"Y\": \"a\", \"x\": 1, \"z\": []}"],
                vec!["[]", "{\"x\": \"a\"}"],
                vec!["{\"y\": \"a\", \"x\": 1e10}"],
            ),
        ] {
            for value in good {
                let batch =
                    one(nullable("v", data_type.clone()), value).unwrap_or_else(|bad| panic!("{data_type} {value}: {bad:?}"));
                assert_eq!(*batch.column(0).data_type(), data_type);
                assert_eq!(batch.column(0).is_null(0), value == "null");
            }

            for (code, values) in [(Code::FieldType, wrong_type), (Code::FieldRange, out_of_range)] {
                for value in values {
                    let bad = one(nullable("v", data_type.clone()), value).map_err(|bad| bad.code);
                    assert_eq!(bad.err(), Some(code), "{data_type} {value}");
                }
            }
        }
    }

    #[test]
    fn maps_and_json_text_keep_what_they_held() {
        let entries = Fields::from(vec![Field::new("key", DataType::Utf8View, false), nullable("value", DataType::Int64)]);
        let map = DataType::Map(Arc::new(Field::new("entries", DataType::Struct(entries), false)), false);
        let batch = one(nullable("v", map.clone()), r#"{"a": 1, "b": null}"#).unwrap();
        let map_column = batch.column(0).as_map();
        assert_eq!(map_column.keys().as_string_view().iter().flatten().collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(map_column.values().as_primitive::<Int64Type>().iter().collect::<Vec<_>>(), [Some(1), None]);
        assert_eq!(one(nullable("v", map), r#"{"a": "x"}"#).unwrap_err().code, Code::FieldType);

        let json = nullable("v", DataType::Utf8View)
            .with_metadata([("ARROW:extension:name".to_owned(), "arrow.json".to_owned())].into());
        assert_eq!(
            one(json.clone(), r#"{"a":  [1, "x\n"]}"#).unwrap().column(0).as_string_view().value(0),
            r#"{"a":  [1, "x\n"]}"#
        );
        assert_eq!(one(json, r#""text""#).unwrap().column(0).as_string_view().value(0), r#""text""#);
    }

    #[test]
    fn a_bad_record_takes_no_neighbour_with_it() {
        let list = DataType::List(Arc::new(Field::new("item", DataType::Int32, false)));
        let inner = DataType::Struct(Fields::from(vec![Field::new("n", DataType::Int32, false), nullable("l", list.clone())]));
        let schema = schema(vec![
            Field::new("id", DataType::Int32, false),
            Field::new("s", inner, false),
            nullable("l", list),
            Field::new("t", DataType::Utf8View, false),
        ]);

        let good = |id: i32| format!(r#"{{"id":{id},"s":{{"n":{id},"l":[1,2]}},"l":[{id}],"t":"t{id}"}}"#);
        let bad = [
            (Code::FieldType, r#"{"id":1,"s":{"n":1,"l":[1,"x"]},"l":[1],"t":"a"}"#),
            (Code::FieldRange, r#"{"id":1,"s":{"n":1,"l":[1]},"l":[1,9999999999],"t":"a"}"#),
            (Code::MissingField, r#"{"id":1,"s":{"l":[1,2]},"l":[1],"t":"a"}"#),
            (Code::MissingField, r#"{"id":1,"s":{"n":1},"l":[null],"t":"a"}"#),
            (Code::MissingField, r#"{"id":1,"s":{"n":1}}"#),
            (Code::MissingField, r#"{"id":null,"s":{"n":1},"t":"a"}"#),
            (Code::BadRecord, r#"{"id":1,"id":2,"s":{"n":1},"t":"a"}"#),
            (Code::BadRecord, r#"{"id":1,"s":{"n":1,"n":1},"t":"a"}"#),
            (Code::BadRecord, r#"{"id":1,"s":{"n":1},"t":"a""#),
            (Code::BadRecord, r#"{"id":1,"s":{"n":1},"t":"a"} x"#),
            (Code::BadRecord, r#"{"id":1,"s":{"n":1},"t":"a","other":[1,}"#),
            (Code::BadRecord, "[1]"),
            (Code::BadRecord, "null"),
            (Code::BadUtf8, "{\"id\":1,\"s\":{\"n\":1},\"t\":\"\u{1}\"}"),
        ];

        let mut input = Vec::new();
        for (i, (_, line)) in bad.iter().enumerate() {
            input.extend_from_slice(good(i as i32).as_bytes());
            input.extend_from_slice(b"\r\n\n");
            // A byte that is never UTF-8 stands in for the control character.
            input.extend(line.bytes().map(|b| if b == 1 { 0xFF } else { b }));
            input.push(b'\n');
        }

        input.extend_from_slice(good(bad.len() as i32).as_bytes());
        for cuts in [vec![], (0..input.len()).collect(), vec![1, 57, 58, 400]] {
            let decoded = decode(&schema, JsonOptions::default(), &input, &cuts);
            let ids: Vec<_> = decoded.rows.column(0).as_primitive::<Int32Type>().values().to_vec();
            assert_eq!(ids, (0..=bad.len() as i32).collect::<Vec<_>>());
            let lists = decoded.rows.column(2).as_list::<i32>();
            assert!((0..ids.len()).all(|i| lists.value(i).as_primitive::<Int32Type>().values()[..] == [ids[i]]));

            let texts = decoded.rows.column(3).as_string_view();
            assert!((0..ids.len()).all(|i| texts.value(i) == format!("t{i}")));
            assert_eq!(decoded.lines, (0..=bad.len() as i64).map(|i| i * 3 + 1).collect::<Vec<_>>());

            let codes: Vec<_> = decoded.rejected.iter().map(|r| (r.code, r.position)).collect();
            let wanted: Vec<_> = bad.iter().enumerate().map(|(i, (code, _))| (*code, Some(i as u64 * 3 + 3))).collect();
            assert_eq!(codes, wanted);
            assert!(decoded.rejected.iter().all(|r| r.origin == "t.json" && !r.raw.is_empty()));
        }
    }

    #[test]
    fn policies_for_missing_and_extra_fields() {
        let table = schema(vec![nullable("a", DataType::Int32), nullable("b", DataType::Int32)]);
        let input = b"{\"a\":1}\n{\"a\":1,\"b\":2,\"c\":3}\n";
        let decoded = decode(&table, JsonOptions::default(), input, &[]);
        assert_eq!((decoded.rows.num_rows(), decoded.rows.column(1).null_count()), (2, 1));

        let strict = JsonOptions { fail_on_missing_field: true, fail_on_unknown_field: true, ..JsonOptions::default() };
        let codes: Vec<_> = decode(&table, strict, input, &[]).rejected.iter().map(|r| r.code).collect();
        assert_eq!(codes, [Code::MissingField, Code::ExtraField]);

        // A column that the plan does not need is not an extra field.
        let needed = schema(vec![nullable("a", DataType::Int32)]);
        let mut lines = JsonLines::new(&needed, &table, strict).unwrap();
        lines.reader.record(r#"{"a":1,"B":2}"#).unwrap();
        assert!(lines.reader.record(r#"{"a":1,"c":2}"#).is_err());
    }

    #[test]
    fn a_kafka_connect_envelope_is_rejected_unless_the_table_declares_its_payload() {
        let input = br#"{"schema":{"type":"struct"},"payload":{"id":1}}
            { "payload": {"id": 2}, "schema": null }
            {"id":3,"schema":{},"payload":{}}"#;
        let id = nullable("id", DataType::Int32);
        for fail_on_missing_field in [false, true] {
            let options = JsonOptions { fail_on_missing_field, ..JsonOptions::default() };
            let decoded = decode(&schema(vec![id.clone()]), options, input, &[]);
            assert_eq!((decoded.lines, decoded.rejected.len()), (vec![3], 2));
            assert!(decoded.rejected.iter().all(|bad| bad.message.contains("payload ROW<")));
        }

        let table = schema(vec![nullable("payload", DataType::Struct(vec![id].into()))]);
        assert_eq!(decode(&table, JsonOptions::default(), input, &[]).lines, [1, 2, 3]);
    }

    #[test]
    fn long_lines_and_a_missing_last_newline() {
        let table = schema(vec![nullable("a", DataType::Utf8View)]);
        let long = format!("{{\"a\":\"{}\"}}", "x".repeat(2000));
        let fits = format!("{{\"a\":\"{}\"}}", "x".repeat(1000 - 8));

        let input = format!("{{\"a\":\"1\"}}\n{long}\n{fits}\r\n{long}");
        for cuts in [vec![], (0..input.len()).collect::<Vec<_>>(), vec![2, 500, 1500, 2020]] {
            let decoded = decode(&table, JsonOptions::default(), input.as_bytes(), &cuts);
            assert_eq!(decoded.lines, [1, 3]);
            let bad: Vec<_> = decoded.rejected.iter().map(|r| (r.code, r.position)).collect();
            assert_eq!(bad, [(Code::RecordTooLong, Some(2)), (Code::RecordTooLong, Some(4))]);
        }
    }

    fn oracle_schema() -> SchemaRef {
        let item = Arc::new(nullable("item", DataType::Int64));
        let inner = Fields::from(vec![nullable("x", DataType::Utf8View), nullable("y", DataType::Float64)]);
        schema(vec![
            nullable("i", DataType::Int64),
            nullable("f", DataType::Float64),
            nullable("b", DataType::Boolean),
            nullable("s", DataType::Utf8View),
            nullable("l", DataType::List(item)),
            nullable("r", DataType::Struct(inner)),
        ])
    }

    /// Objects of that schema, with fields in any order, missing, null or unknown.
    fn oracle_record() -> impl Strategy<Value = serde_json::Value> {
        use serde_json::Value;
        fn text() -> impl Strategy<Value = Value> {
            "\\PC{0,20}|[\\x00-\\x7f]{0,20}".prop_map(Value::from)
        }

        fn float() -> impl Strategy<Value = Value> {
            (-1e9f64..1e9).prop_map(Value::from)
        }

        let some = |s: BoxedStrategy<Value>| prop_oneof![4 => s, 1 => Just(Value::Null)];
        let fields = (
            prop::option::of(some(any::<i64>().prop_map(Value::from).boxed())),
            prop::option::of(some(float().boxed())),
            prop::option::of(some(any::<bool>().prop_map(Value::from).boxed())),
            prop::option::of(some(text().boxed())),
            prop::option::of(some(prop::collection::vec(any::<i64>().prop_map(Value::from), 0..4).prop_map(Value::from).boxed())),
            prop::option::of((prop::option::of(text()), prop::option::of(float()))),
            prop::option::of(text()),
        );

        fields.prop_map(|(i, f, b, s, l, r, unknown)| {
            let pairs = [("i", i), ("f", f), ("b", b), ("s", s), ("l", l), ("unknown", unknown)];
            let mut object: serde_json::Map<_, _> = pairs.into_iter().filter_map(|(k, v)| Some((k.to_owned(), v?))).collect();
            if let Some((x, y)) = r {
                let inner: serde_json::Map<_, _> =
                    [("x", x), ("y", y)].into_iter().filter_map(|(k, v)| Some((k.to_owned(), v?))).collect();
                object.insert("r".into(), inner.into());
            }
            object.into()
        })
    }

    /// Objects with few different names, of which some are invalid.
    fn similar_record() -> impl Strategy<Value = String> {
        let integer = prop_oneof![12 => "-?[1-9][0-9]{0,8}", 4 => "-?[1-9][0-9]{6,19}", 1 => "-?[0-9]{0,2}(\\.5|e1| )?"];
        let string = prop_oneof![12 => r#""[aé]{0,70}""#, 3 => r#""([aé]{0,40}(\\["\\nx]|\\u00e9|\\ud800|\x1f)){1,2}""#];
        let any = prop_oneof![4 => integer.clone(), 4 => string.clone(), 1 => r#"null|true|\[1\]| 1|\{"i":1\}|"a"#];
        let member = prop_oneof![
            3 => (r#""[in]":"#, integer).prop_map(|(name, value)| name + &value),
            2 => (r#""s":"#, string).prop_map(|(name, value)| name + &value),
            1 => r#""r":\{("i":1,?){0,2}\}"#,
            4 => (r#""(x|x|x|x|I|s|schema|\\u0069|a_rather_long_name_[12]|a_name_that_is_too_long_to_expect)": ?"#, any).prop_map(|(name, value)| name + &value),
        ];

        let separator = prop_oneof![20 => Just(","), 4 => Just(", "), 1 => Just("{")];
        (prop::collection::vec(member, 0..4), separator)
            .prop_map(|(members, separator)| format!("{{{}}}", members.join(separator)))
    }

    #[test]
    fn the_members_of_a_second_record_are_expected() {
        let table = schema(vec![nullable("i", DataType::Int64), nullable("s", DataType::Utf8View)]);
        let record = r#"{"i": -1234567890, "other": "a\n", "s": "text", "n": 0}"#;
        let mut reader = RecordReader::new(&table, &table, JsonOptions::default()).unwrap();
        reader.record(record).unwrap();
        let mut scanner = Scanner::new(record);
        let mut progress = Progress::default();
        let pending = expected::members::<false>(&mut scanner, &mut reader.fields.columns, &reader.names, 1, &mut progress);
        assert_eq!((pending, progress.filled, scanner.place()), (None, 2, record.len() - 1));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(300))]
        /// A new decoder expects no member, so it takes only the general path.
        #[test]
        fn earlier_records_do_not_change_how_a_record_is_read(
            records in prop::collection::vec(similar_record(), 1..40),
            fail_on_unknown_field: bool,
        ) {
            let inner = DataType::Struct(vec![nullable("i", DataType::Int64)].into());
            let fields = [("i", DataType::Int64), ("n", DataType::Int32), ("s", DataType::Utf8View), ("r", inner)];
            let table = schema(fields.map(|(name, data_type)| nullable(name, data_type)).to_vec());
            let options = JsonOptions { fail_on_unknown_field, ..JsonOptions::default() };
            let reader = || RecordReader::new(&table, &table, options).unwrap();
            let read = |reader: &mut RecordReader, record: &str| {
                let result = reader.record(record).inspect_err(|_| reader.fields().kill_from(0));
                (result, reader.fields().finish().unwrap(), std::mem::take(&mut reader.values.saw_schema))
            };

            let mut experienced = reader();
            for record in records.iter().flat_map(|record| [record, record]) {
                prop_assert_eq!(read(&mut experienced, record), read(&mut reader(), record), "{}", record);
            }
        }

        #[test]
        fn batches_equal_those_of_arrow_json(
            records in prop::collection::vec(oracle_record(), 1..20),
            cuts in prop::collection::vec(0usize..2000, 0..6),
        ) {
            let mut input = String::new();
            for record in &records {
                input.push_str(&serde_json::to_string(record).unwrap());
                input.push('\n');
            }

            let mut cuts = cuts;
            cuts.sort_unstable();

            let schema = oracle_schema();
            let ours = decode(&schema, JsonOptions::default(), input.as_bytes(), &cuts);
            prop_assert!(ours.rejected.is_empty(), "{:?}", ours.rejected);

            let mut reader = arrow::json::ReaderBuilder::new(schema).build(input.as_bytes()).unwrap();
            prop_assert_eq!(ours.rows, reader.next().unwrap().unwrap());
        }

        #[test]
        fn any_bytes_become_rows_and_rejections_line_by_line(
            lines in prop::collection::vec(prop_oneof![
                oracle_record().prop_map(|v| v.to_string().into_bytes()),
                (oracle_record(), any::<prop::sample::Index>(), any::<u8>()).prop_map(|(v, at, byte)| {
                    let mut bytes = v.to_string().into_bytes();
                    let at = at.index(bytes.len());
                    bytes[at] = byte;
                    bytes
                }),
                prop::collection::vec(any::<u8>(), 0..40),
            ], 0..30),
            cuts in prop::collection::vec(0usize..2000, 0..6),
        ) {
            let input = lines.join(&b'\n');
            let mut cuts = cuts;
            cuts.sort_unstable();

            let decoded = decode(&oracle_schema(), JsonOptions::default(), &input, &cuts);
            let blank = |line: &[u8]| line.iter().all(|b| matches!(b, b' ' | b'\t' | b'\r'));
            let records = input.split(|b| *b == b'\n').filter(|l| !blank(l)).count();
            prop_assert_eq!(decoded.rows.num_rows() + decoded.rejected.len(), records);

            let whole = decode(&oracle_schema(), JsonOptions::default(), &input, &[]);
            prop_assert_eq!(whole.rows, decoded.rows);
            prop_assert_eq!(whole.rejected, decoded.rejected);
            prop_assert_eq!(whole.lines, decoded.lines);
        }
    }
}
