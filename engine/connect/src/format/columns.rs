//! Typed column builders that decoders fill record by record.
//!
//! The rule that makes per-record errors cheap: **an append adds exactly one slot, whether it succeeds or fails**. A failed record leaves
//! filler in its slot; [`FieldSet::finish`] filters such slots away. Neighbours are never touched.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, BinaryViewBuilder, BooleanArray, BooleanBuilder, ListArray, MapArray, NullArray, NullBufferBuilder,
    RecordBatch, RecordBatchOptions, StructArray,
};
use arrow::buffer::{OffsetBuffer, ScalarBuffer};
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Field, FieldRef, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
    SchemaRef, Time64MicrosecondType, TimestampMicrosecondType, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
};

use super::builders::{Texts, Values};
use super::filter::RowFilter;
use super::scalar::{self, TimestampStandard, ValueError};
use super::stage::Cells;
use super::type_hints::advice;
use super::wire::Wire;
use crate::error::record::value;
use crate::error::{Code, Diagnostic, Result};
use crate::types::data_type_name;

/// What is wrong with a record.
#[derive(Clone, Debug, PartialEq)]
pub struct Flaw {
    /// The kind.
    pub code: Code,
    /// One sentence, in which texts of the record are [marked](value).
    pub message: String,
}

/// The result of decoding steps; boxed, since errors are rare and results are passed for every value.
pub type Decode<T> = std::result::Result<T, Box<Flaw>>;

/// A flaw as an error.
pub fn flaw<T>(code: Code, message: impl Into<String>) -> Decode<T> {
    Err(Box::new(Flaw { code, message: message.into() }))
}

/// How texts of timestamps and bytes are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct TextRules {
    /// The separator that timestamps must have; `None`: either.
    pub timestamps: Option<TimestampStandard>,
    /// Bytes are raw rather than base64.
    pub raw_bytes: bool,
}

/// A column that is being built.
pub struct Column {
    /// Its field.
    pub field: FieldRef,
    /// The builder.
    pub kind: Kind,
    /// How its values are encoded in the input.
    pub wire: Wire,
}

/// The builder of a column, by type. Strings, bytes, times and timestamps are built in one form each and cast at the end when the field
/// wants another.
pub enum Kind {
    Bool(BooleanBuilder),
    I8(Values<Int8Type>),
    I16(Values<Int16Type>),
    I32(Values<Int32Type>),
    I64(Values<Int64Type>),
    U8(Values<UInt8Type>),
    U16(Values<UInt16Type>),
    U32(Values<UInt32Type>),
    U64(Values<UInt64Type>),
    F32(Values<Float32Type>),
    F64(Values<Float64Type>),
    Decimal(Values<Decimal128Type>, u8, i8),
    Date(Values<Date32Type>),
    Time(Values<Time64MicrosecondType>),
    Timestamp(Values<TimestampMicrosecondType>, bool),
    Text(Texts),
    /// The text of a JSON value (a string field marked as `arrow.json`).
    Json(Texts),
    Bytes(BinaryViewBuilder),
    Null(usize),
    List {
        child: Box<Column>,
        offsets: Vec<i32>,
        validity: NullBufferBuilder,
    },
    Struct {
        children: Vec<Column>,
        names: super::names::NameTable,
        validity: NullBufferBuilder,
    },
    Map {
        entries: FieldRef,
        keys: Box<Column>,
        values: Box<Column>,
        offsets: Vec<i32>,
        validity: NullBufferBuilder,
    },
}

/// The metadata of Arrow's extension type for JSON.
const JSON_MARK: (&str, &str) = ("ARROW:extension:name", "arrow.json");

/// Makes [`is_json`] true or false for a string field.
#[doc(hidden)]
pub fn set_json(field: &mut Field, is_json: bool) {
    field.metadata_mut().remove(JSON_MARK.0);
    field.metadata_mut().extend(is_json.then(|| (JSON_MARK.0.to_owned(), JSON_MARK.1.to_owned())));
}

/// Whether a field holds JSON text rather than plain text.
#[must_use]
pub fn is_json(field: &Field) -> bool {
    field.metadata().get(JSON_MARK.0).is_some_and(|name| name == JSON_MARK.1)
}

impl Column {
    /// A builder for `field`; an error when no text format can hold its type.
    pub fn new(field: &FieldRef) -> Result<Self> {
        let kind = match field.data_type() {
            DataType::Boolean => Kind::Bool(BooleanBuilder::new()),
            DataType::Int8 => Kind::I8(Values::default()),
            DataType::Int16 => Kind::I16(Values::default()),
            DataType::Int32 => Kind::I32(Values::default()),
            DataType::Int64 => Kind::I64(Values::default()),
            DataType::UInt8 => Kind::U8(Values::default()),
            DataType::UInt16 => Kind::U16(Values::default()),
            DataType::UInt32 => Kind::U32(Values::default()),
            DataType::UInt64 => Kind::U64(Values::default()),
            DataType::Float32 => Kind::F32(Values::default()),
            DataType::Float64 => Kind::F64(Values::default()),
            DataType::Decimal128(precision, scale) => Kind::Decimal(Values::default(), *precision, *scale),
            DataType::Date32 => Kind::Date(Values::default()),
            DataType::Time32(_) | DataType::Time64(_) => Kind::Time(Values::default()),
            DataType::Timestamp(_, zone) => Kind::Timestamp(Values::default(), zone.is_some()),
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => {
                let builder = Texts::default();
                if is_json(field) { Kind::Json(builder) } else { Kind::Text(builder) }
            }
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => Kind::Bytes(BinaryViewBuilder::new()),
            DataType::Null => Kind::Null(0),
            DataType::List(child) => {
                Kind::List { child: Box::new(Self::new(child)?), offsets: vec![0], validity: NullBufferBuilder::new(0) }
            }
            DataType::Struct(fields) => Kind::Struct {
                children: fields.iter().map(Self::new).collect::<Result<_>>()?,
                names: super::names::NameTable::new(
                    fields.iter().map(|f| f.name().as_str()),
                    fields.iter().map(|f| f.name().as_str()),
                ),
                validity: NullBufferBuilder::new(0),
            },
            DataType::Map(entries, _) => {
                let DataType::Struct(pair) = entries.data_type() else { return Err(unsupported(field)) };
                let [key, value] = &pair[..] else { return Err(unsupported(field)) };
                if key.data_type().is_nested() {
                    return Err(unsupported(field));
                }

                Kind::Map {
                    entries: Arc::clone(entries),
                    keys: Box::new(Self::new(key)?),
                    values: Box::new(Self::new(value)?),
                    offsets: vec![0],
                    validity: NullBufferBuilder::new(0),
                }
            }
            _ => return Err(unsupported(field)),
        };
        Ok(Self { field: Arc::clone(field), kind, wire: Wire::Plain })
    }

    /// How many slots it has.
    #[must_use]
    #[inline]
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> usize {
        use arrow::array::ArrayBuilder as _;

        match &self.kind {
            Kind::Bool(b) => b.len(),
            Kind::I8(b) => b.len(),
            Kind::I16(b) => b.len(),
            Kind::I32(b) => b.len(),
            Kind::I64(b) => b.len(),
            Kind::U8(b) => b.len(),
            Kind::U16(b) => b.len(),
            Kind::U32(b) => b.len(),
            Kind::U64(b) => b.len(),
            Kind::F32(b) => b.len(),
            Kind::F64(b) => b.len(),
            Kind::Decimal(b, ..) => b.len(),
            Kind::Date(b) => b.len(),
            Kind::Time(b) => b.len(),
            Kind::Timestamp(b, _) => b.len(),
            Kind::Text(b) | Kind::Json(b) => b.len(),
            Kind::Bytes(b) => b.len(),
            Kind::Null(len) => *len,
            Kind::List { offsets, .. } | Kind::Map { offsets, .. } => offsets.len() - 1,
            Kind::Struct { validity, .. } => validity.len(),
        }
    }

    /// Appends NULL. Only where the field is nullable.
    pub fn append_null(&mut self) {
        debug_assert!(self.field.is_nullable(), "NULL in a NOT NULL column");
        match &mut self.kind {
            Kind::Bool(b) => b.append_null(),
            Kind::I8(b) => b.append_null(),
            Kind::I16(b) => b.append_null(),
            Kind::I32(b) => b.append_null(),
            Kind::I64(b) => b.append_null(),
            Kind::U8(b) => b.append_null(),
            Kind::U16(b) => b.append_null(),
            Kind::U32(b) => b.append_null(),
            Kind::U64(b) => b.append_null(),
            Kind::F32(b) => b.append_null(),
            Kind::F64(b) => b.append_null(),
            Kind::Decimal(b, ..) => b.append_null(),
            Kind::Date(b) => b.append_null(),
            Kind::Time(b) => b.append_null(),
            Kind::Timestamp(b, _) => b.append_null(),
            Kind::Text(b) | Kind::Json(b) => b.append_null(),
            Kind::Bytes(b) => b.append_null(),
            Kind::Null(len) => *len += 1,
            Kind::List { child, offsets, validity } => close_list(child.len(), offsets, validity, false),
            Kind::Map { keys, offsets, validity, .. } => close_list(keys.len(), offsets, validity, false),
            Kind::Struct { children, validity, .. } => {
                for child in children.iter_mut() {
                    Self::append_filler(child);
                }
                validity.append_null();
            }
        }
    }

    /// Appends a placeholder: NULL, or a minimal value in a NOT NULL column.
    pub fn append_filler(&mut self) {
        if self.field.is_nullable() {
            return self.append_null();
        }

        match &mut self.kind {
            Kind::Bool(b) => b.append_value(false),
            Kind::I8(b) => b.append_value(0),
            Kind::I16(b) => b.append_value(0),
            Kind::I32(b) => b.append_value(0),
            Kind::I64(b) => b.append_value(0),
            Kind::U8(b) => b.append_value(0),
            Kind::U16(b) => b.append_value(0),
            Kind::U32(b) => b.append_value(0),
            Kind::U64(b) => b.append_value(0),
            Kind::F32(b) => b.append_value(0.0),
            Kind::F64(b) => b.append_value(0.0),
            Kind::Decimal(b, ..) => b.append_value(0),
            Kind::Date(b) => b.append_value(0),
            Kind::Time(b) => b.append_value(0),
            Kind::Timestamp(b, _) => b.append_value(0),
            Kind::Text(b) | Kind::Json(b) => b.append_value(""),
            Kind::Bytes(b) => b.append_value(b""),
            Kind::Null(len) => *len += 1,
            Kind::List { child, offsets, validity } => close_list(child.len(), offsets, validity, true),
            Kind::Map { keys, offsets, validity, .. } => close_list(keys.len(), offsets, validity, true),
            Kind::Struct { children, validity, .. } => {
                for child in children.iter_mut() {
                    Self::append_filler(child);
                }
                validity.append_non_null();
            }
        }
    }

    /// Parses and appends `text`; appends filler on error.
    pub fn append_text(&mut self, text: &str, rules: TextRules) -> Decode<()> {
        let answer = self.try_append_text(text, rules);
        answer.or_else(|error| {
            self.append_filler();
            self.invalid_value(error, text)
        })
    }

    /// The error for a text that does not fit this column.
    pub fn invalid_value<T>(&self, error: ValueError, text: &str) -> Decode<T> {
        let shown: String = text.chars().take(80).collect();
        let more = if shown.len() < text.len() { "…" } else { "" };
        let name = self.field.name();
        let wanted = sql_type(&self.field);
        let shown = value(format_args!("'{shown}{more}'"));
        let advice = advice(&self.field, error, text).map(|advice| format!(": {advice}")).unwrap_or_default();
        match error {
            ValueError::TypeMismatch => {
                flaw(Code::FieldType, format!("field '{name}': cannot parse {shown} as {wanted}{advice}"))
            }
            ValueError::OutOfRange => {
                flaw(Code::FieldRange, format!("field '{name}': {shown} is out of range for {wanted}{advice}"))
            }
        }
    }

    fn try_append_text(&mut self, text: &str, rules: TextRules) -> std::result::Result<(), ValueError> {
        macro_rules! integer {
            ($b:expr) => {
                $b.append_value(scalar::parse_integer(text)?.try_into().map_err(|_| ValueError::OutOfRange)?)
            };
        }

        match &mut self.kind {
            // PostgreSQL writes a letter.
            Kind::Bool(b) => b.append_value(match text {
                _ if text.eq_ignore_ascii_case("true") || text == "t" => true,
                _ if text.eq_ignore_ascii_case("false") || text == "f" => false,
                _ => return Err(ValueError::TypeMismatch),
            }),
            Kind::I8(b) => integer!(b),
            Kind::I16(b) => integer!(b),
            Kind::I32(b) => integer!(b),
            Kind::I64(b) => integer!(b),
            Kind::U8(b) => integer!(b),
            Kind::U16(b) => integer!(b),
            Kind::U32(b) => integer!(b),
            Kind::U64(b) => integer!(b),
            Kind::F32(b) => {
                let wide = scalar::parse_double(text)?;
                // Parse directly: going through f64 would round twice.
                let value: f32 = if wide.is_finite() { text.parse().map_err(|_| ValueError::TypeMismatch)? } else { wide as f32 };
                if wide.is_finite() && !value.is_finite() {
                    return Err(ValueError::OutOfRange);
                }
                b.append_value(value);
            }
            Kind::F64(b) => b.append_value(scalar::parse_double(text)?),
            Kind::Decimal(b, precision, scale) => b.append_value(scalar::parse_decimal(text, *precision, *scale)?),
            Kind::Date(b) => b.append_value(scalar::parse_date(text)?),
            Kind::Time(b) => b.append_value(scalar::parse_time(text)?),
            Kind::Timestamp(b, zoned) => b.append_value(scalar::parse_timestamp(text, *zoned, rules.timestamps)?),
            Kind::Text(b) => b.append_value(text),
            Kind::Json(b) => {
                serde_json::from_str::<serde::de::IgnoredAny>(text).map_err(|_| ValueError::TypeMismatch)?;
                b.append_value(text);
            }
            Kind::Bytes(b) if rules.raw_bytes => b.append_value(text.as_bytes()),
            Kind::Bytes(b) => {
                // PostgreSQL's hex format, or else base64.
                let bytes = match text.strip_prefix(r"\x") {
                    Some(digits) => scalar::parse_hex(digits),
                    None => scalar::parse_base64(text),
                };
                b.append_value(bytes.ok_or(ValueError::TypeMismatch)?);
            }
            Kind::Null(_) | Kind::List { .. } | Kind::Struct { .. } | Kind::Map { .. } => return Err(ValueError::TypeMismatch),
        }

        Ok(())
    }

    /// The array of all slots; the column is empty afterwards.
    pub fn finish(&mut self) -> std::result::Result<ArrayRef, arrow::error::ArrowError> {
        let built: ArrayRef = match &mut self.kind {
            Kind::Bool(b) => Arc::new(b.finish()),
            Kind::I8(b) => Arc::new(b.finish()),
            Kind::I16(b) => Arc::new(b.finish()),
            Kind::I32(b) => Arc::new(b.finish()),
            Kind::I64(b) => Arc::new(b.finish()),
            Kind::U8(b) => Arc::new(b.finish()),
            Kind::U16(b) => Arc::new(b.finish()),
            Kind::U32(b) => Arc::new(b.finish()),
            Kind::U64(b) => Arc::new(b.finish()),
            Kind::F32(b) => Arc::new(b.finish()),
            Kind::F64(b) => Arc::new(b.finish()),
            Kind::Decimal(b, ..) => Arc::new(b.finish().with_data_type(self.field.data_type().clone())),
            Kind::Date(b) => Arc::new(b.finish()),
            Kind::Time(b) => Arc::new(b.finish()),
            Kind::Timestamp(b, _) => match self.field.data_type() {
                DataType::Timestamp(_, Some(zone)) => Arc::new(b.finish().with_timezone(Arc::clone(zone))),
                _ => Arc::new(b.finish()),
            },
            Kind::Text(b) | Kind::Json(b) => Arc::new(b.finish()),
            Kind::Bytes(b) => Arc::new(b.finish()),
            Kind::Null(len) => Arc::new(NullArray::new(std::mem::take(len))),
            Kind::List { child, offsets, validity } => {
                let DataType::List(item) = self.field.data_type() else { unreachable!("built for a list") };
                let offsets = OffsetBuffer::new(ScalarBuffer::from(std::mem::replace(offsets, vec![0])));
                Arc::new(ListArray::try_new(Arc::clone(item), offsets, child.finish()?, validity.finish())?)
            }
            Kind::Struct { children, validity, .. } => {
                let DataType::Struct(fields) = self.field.data_type() else { unreachable!("built for a struct") };
                let len = validity.len();
                let arrays = children.iter_mut().map(Self::finish).collect::<std::result::Result<Vec<_>, _>>()?;
                Arc::new(StructArray::try_new_with_length(fields.clone(), arrays, validity.finish(), len)?)
            }
            Kind::Map { entries, keys, values, offsets, validity } => {
                let (DataType::Struct(pair), DataType::Map(_, sorted)) = (entries.data_type(), self.field.data_type()) else {
                    unreachable!("built for a map")
                };
                let arrays = StructArray::try_new(pair.clone(), vec![keys.finish()?, values.finish()?], None)?;
                let offsets = OffsetBuffer::new(ScalarBuffer::from(std::mem::replace(offsets, vec![0])));
                Arc::new(MapArray::try_new(Arc::clone(entries), offsets, arrays, validity.finish(), *sorted)?)
            }
        };
        if built.data_type() == self.field.data_type() { Ok(built) } else { arrow::compute::cast(&built, self.field.data_type()) }
    }
}

/// Ends a list or map slot at child `end`.
pub fn close_list(end: usize, offsets: &mut Vec<i32>, validity: &mut NullBufferBuilder, is_valid: bool) {
    // Can't overflow: a slot takes at least one byte of input, and batches end after some MiB of input.
    offsets.push(i32::try_from(end).expect("fewer than 2^31 elements in a batch"));
    validity.append(is_valid);
}

fn unsupported(field: &Field) -> Diagnostic {
    Diagnostic::new(
        Code::UnsupportedSchema,
        format!("column '{}' of type {} is not supported by text formats", field.name(), sql_type(field)),
    )
    .hint("use BOOLEAN, a number, STRING, BYTES, DATE, TIME, TIMESTAMP, ARRAY, ROW or MAP with plain keys")
}

/// The SQL spelling of a field's type, as a table can declare it: the narrowest type that holds all its values.
#[must_use]
pub fn sql_type(field: &Field) -> String {
    match field.data_type() {
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View if is_json(field) => "JSON".into(),
        DataType::Float16 => "REAL".into(),
        DataType::Decimal32(precision, scale) | DataType::Decimal64(precision, scale) => format!("DECIMAL({precision}, {scale})"),
        // No DECIMAL has more digits.
        DataType::Decimal256(precision, scale) => format!("DECIMAL({}, {scale})", precision.min(&38)),
        DataType::FixedSizeBinary(_) => "BYTES".into(),
        DataType::Dictionary(_, value) => sql_type(&Field::new(field.name(), value.as_ref().clone(), true)),
        DataType::List(child)
        | DataType::LargeList(child)
        | DataType::FixedSizeList(child, _)
        | DataType::ListView(child)
        | DataType::LargeListView(child) => format!("ARRAY<{}>", sql_type(child)),
        DataType::Struct(fields) => {
            let inner: Vec<_> = fields.iter().map(|f| format!("{} {}", f.name(), sql_type(f))).collect();
            format!("ROW<{}>", inner.join(", "))
        }
        DataType::Map(entries, _) => match entries.data_type() {
            DataType::Struct(pair) if pair.len() == 2 => format!("MAP<{}, {}>", sql_type(&pair[0]), sql_type(&pair[1])),
            other => data_type_name(other),
        },
        other => data_type_name(other),
    }
}

/// The columns of a table under construction, with a count of finished rows.
pub struct FieldSet {
    /// In the order of the schema.
    pub columns: Vec<Column>,
    schema: SchemaRef,
    rows: usize,
    dead: Vec<usize>,
    /// The memory and the filter of a [`Stage`](super::stage::Stage).
    pub(super) cells: Vec<Cells>,
    pub(super) filter: Option<RowFilter<usize>>,
}

impl FieldSet {
    /// Builders for all fields of `schema`.
    pub fn new(schema: &SchemaRef) -> Result<Self> {
        let columns = schema.fields().iter().map(Column::new).collect::<Result<_>>()?;
        Ok(Self { columns, schema: Arc::clone(schema), rows: 0, dead: Vec::new(), cells: Vec::new(), filter: None })
    }

    /// Applies `filter` to the rows that come through a [`Stage`](super::stage::Stage).
    pub fn set_filter(&mut self, filter: &RowFilter) {
        self.filter = Some(filter.resolve(&self.schema));
    }

    /// Rows so far, dead ones included.
    #[must_use]
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Ends a row; every column has its slot.
    pub fn end_row(&mut self) {
        self.end_rows(1);
    }

    pub(super) fn end_rows(&mut self, count: usize) {
        self.rows += count;
        debug_assert!(self.columns.iter().all(|c| c.len() == self.rows), "a slot a row");
    }

    /// Discards all rows from number `from` on, and the one that is being built: [`Self::finish`] leaves them out.
    pub fn kill_from(&mut self, from: usize) {
        let mut is_partial = false;
        for column in &self.columns {
            is_partial |= column.len() > self.rows;
        }

        if is_partial {
            for column in &mut self.columns {
                if column.len() == self.rows {
                    column.append_filler();
                }
            }
            self.rows += 1;
        }

        self.dead.extend(from..self.rows);
    }

    /// Which rows stay, in order; `None`: all.
    #[must_use]
    pub fn alive(&self) -> Option<BooleanArray> {
        if self.dead.is_empty() {
            return None;
        }
        let mut mask = vec![true; self.rows];
        for row in &self.dead {
            mask[*row] = false;
        }
        Some(mask.into())
    }

    /// The batch of all rows that are not dead; the set is empty afterwards.
    pub fn finish(&mut self) -> Result<RecordBatch> {
        let alive = self.alive();
        let rows = alive.as_ref().map_or(self.rows, BooleanArray::true_count);
        self.rows = 0;
        self.dead.clear();

        let arrays = self.columns.iter_mut().map(|column| {
            let array = column.finish()?;
            match &alive {
                Some(mask) => arrow::compute::filter(&array, mask),
                None => Ok(array),
            }
        });

        let arrays = arrays.collect::<std::result::Result<Vec<_>, _>>();
        arrays
            .and_then(|arrays| {
                let options = RecordBatchOptions::new().with_row_count(Some(rows));
                RecordBatch::try_new_with_options(Arc::clone(&self.schema), arrays, &options)
            })
            .map_err(|e| Diagnostic::internal(format!("decoded batch does not match its schema: {e}")))
    }
}
