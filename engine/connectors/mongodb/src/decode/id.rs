//! The column `_id`: two ids must be equal in SQL exactly if they are equal in MongoDB.

use mongodb::bson::RawBsonRef;
use mongodb::bson::spec::BinarySubtype;
use tiderace_connect::format::columns::{Column, Decode, Kind, TextRules};

use super::text::{Numbers, write_json, write_plain};
use super::values::{self, mismatch};

/// Ids of one type have different texts. Checkpoints store these numbers.
#[derive(Clone, Copy, PartialEq)]
enum IdType {
    String = 0,
    Number = 1,
    ObjectId = 2,
    Uuid = 3,
    Binary = 4,
    Date = 5,
    Other = 6,
}

const TYPE_NAMES: [&str; 7] = ["strings", "numbers", "ObjectIds", "UUIDs", "binary values", "dates", "documents or other values"];

fn type_of(id: RawBsonRef<'_>) -> IdType {
    match id {
        RawBsonRef::String(_) | RawBsonRef::Symbol(_) => IdType::String,
        RawBsonRef::Int32(_) | RawBsonRef::Int64(_) | RawBsonRef::Double(_) | RawBsonRef::Decimal128(_) => IdType::Number,
        RawBsonRef::ObjectId(_) => IdType::ObjectId,
        RawBsonRef::Binary(binary) if binary.subtype == BinarySubtype::Uuid => IdType::Uuid,
        RawBsonRef::Binary(binary) if binary.subtype == BinarySubtype::Generic => IdType::Binary,
        RawBsonRef::DateTime(_) => IdType::Date,
        _ => IdType::Other,
    }
}

/// Appends at most one slot to a STRING, JSON or integer column, and leaves the id's text in `text`.
pub fn append(column: &mut Column, id: RawBsonRef<'_>, text: &mut String) -> Decode<()> {
    text.clear();
    match (&column.kind, type_of(id)) {
        (Kind::Json(_), _) | (_, IdType::Number) => write_json(id, Numbers::Canonical, text)?,
        _ if id == RawBsonRef::Null => return values::append(column, id, text),
        (Kind::Text(_), IdType::Other) => write_json(id, Numbers::Canonical, text)?,
        (Kind::Text(_), _) => write_plain(id, text)?,
        _ => return mismatch(column, id),
    }

    column.append_text(text, TextRules::default())
}

/// For each [`shape`] of text, the type of the ids that had it. While each shape has one type, no two ids share a text.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct IdTypes(pub [Option<u8>; SHAPES]);

impl IdTypes {
    /// Returns the names of both types if ids of another type had the same shape.
    pub(super) fn add(&mut self, id: RawBsonRef<'_>, text: &str) -> Option<(&'static str, &'static str)> {
        let new = type_of(id) as u8;
        let known = *self.0[shape(text)].get_or_insert(new);
        let name = |number: u8| TYPE_NAMES.get(usize::from(number)).copied().unwrap_or_default();
        (known != new).then(|| (name(known), name(new)))
    }
}

const SHAPES: usize = 10;

/// Groups texts by the type that they look like. Checkpoints depend on these numbers.
fn shape(text: &str) -> usize {
    let bytes = text.as_bytes();
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    match text.len() {
        24 if is_hex => 0,
        _ if text.ends_with(|last: char| last.is_ascii_digit()) && text.parse::<f64>().is_ok() => 1,
        length if is_hex && length.is_multiple_of(2) => 2,
        36 if [8, 13, 18, 23].iter().all(|at| bytes[*at] == b'-') => 3,
        20.. if bytes[10] == b'T' && text.ends_with('Z') => 4,
        _ if text.starts_with(r#"{"$number"#) => 5,
        _ if text.starts_with(r#"{"$date"#) => 6,
        _ if text.starts_with('{') => 7,
        _ if matches!(text, "true" | "false") => 8,
        _ => 9,
    }
}
