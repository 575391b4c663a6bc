//! BSON values as text: plain, or as relaxed Extended JSON with the spacing of Flink CDC.

use std::fmt::{Display, Write};
use std::ops::RangeInclusive;

use mongodb::bson::raw::RawIter;
use mongodb::bson::spec::BinarySubtype;
use mongodb::bson::{Decimal128, RawBsonRef, Uuid};
use tiderace_base::error::Code;
use tiderace_connect::format::cells::write_json_string;
use tiderace_connect::format::columns::{Decode, Flaw, flaw};
use tiderace_connect::format::scalar::{TimestampStandard, parse_integer, write_base64, write_timestamp};

/// The server's own limit.
const DEPTH_MAX: usize = 200;
/// The years 1 to 9999.
const DATES_MS: RangeInclusive<i64> = -62_135_596_800_000..=253_402_300_799_999;

#[derive(Clone, Copy, PartialEq)]
pub enum Numbers {
    Typed,
    /// Equal numbers have one text, whatever their types. A replacement can turn the id 1 into 1.0.
    Canonical,
}

pub fn malformed(_: mongodb::bson::error::Error) -> Box<Flaw> {
    Box::new(Flaw { code: Code::BadRecord, message: "the document has invalid BSON or UTF-8".into() })
}

/// The instant of a date or timestamp, if SQL can hold it.
pub fn instant_us(value: RawBsonRef<'_>) -> Option<i64> {
    match value {
        RawBsonRef::DateTime(date) => Some(date.timestamp_millis()).filter(|ms| DATES_MS.contains(ms)).map(|ms| ms * 1000),
        RawBsonRef::Timestamp(stamp) => Some(i64::from(stamp.time) * 1_000_000),
        _ => None,
    }
}

fn put(out: &mut String, text: impl Display) {
    let _infallible = write!(out, "{text}");
}

/// Appends the value of a STRING column.
pub fn write_plain(value: RawBsonRef<'_>, out: &mut String) -> Decode<()> {
    match value {
        RawBsonRef::String(text) | RawBsonRef::Symbol(text) | RawBsonRef::JavaScriptCode(text) => out.push_str(text),
        RawBsonRef::ObjectId(id) => write_hex(&id.bytes(), out),
        RawBsonRef::Double(f64::INFINITY) => out.push_str("Infinity"),
        RawBsonRef::Double(f64::NEG_INFINITY) => out.push_str("-Infinity"),
        RawBsonRef::Double(number) => put(out, format_args!("{number:?}")),
        RawBsonRef::Decimal128(number) => put(out, number),
        RawBsonRef::Binary(binary) => match binary.bytes.try_into() {
            Ok(bytes) if binary.subtype == BinarySubtype::Uuid => put(out, Uuid::from_bytes(bytes)),
            _ => write_hex(binary.bytes, out),
        },
        RawBsonRef::RegularExpression(regex) => put(out, format_args!("/{}/{}", regex.pattern, regex.options)),
        _ => match instant_us(value) {
            Some(us) => write_timestamp(us, true, TimestampStandard::Iso8601, out),
            None => write_json(value, Numbers::Typed, out)?,
        },
    }

    Ok(())
}

fn write_hex(bytes: &[u8], out: &mut String) {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    out.extend(digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])));
}

pub fn write_json(value: RawBsonRef<'_>, numbers: Numbers, out: &mut String) -> Decode<()> {
    Json { out, numbers, depth: 0 }.value(value)
}

struct Json<'a> {
    out: &'a mut String,
    numbers: Numbers,
    depth: usize,
}

impl Json<'_> {
    fn value(&mut self, value: RawBsonRef<'_>) -> Decode<()> {
        let out = &mut *self.out;
        let is_canonical = self.numbers == Numbers::Canonical;
        match value {
            RawBsonRef::Document(document) => self.members(document.iter_elements(), true)?,
            RawBsonRef::Array(array) => self.members(array.iter_elements(), false)?,
            RawBsonRef::Null | RawBsonRef::Undefined => out.push_str("null"),
            RawBsonRef::String(text) | RawBsonRef::Symbol(text) => write_json_string(text, out),
            RawBsonRef::Boolean(flag) => put(out, flag),
            RawBsonRef::Int32(number) => put(out, number),
            RawBsonRef::Int64(number) => put(out, number),
            RawBsonRef::Double(number) if is_canonical && number.fract() == 0.0 && number.abs() < i128::MAX as f64 => {
                put(out, number as i128);
            }
            RawBsonRef::Double(number) if number.is_finite() => write_plain(value, out)?,
            RawBsonRef::Double(_) => self.tagged("$numberDouble", value)?,
            RawBsonRef::Decimal128(number) if is_canonical => self.canonical_decimal(number)?,
            RawBsonRef::Decimal128(_) => self.tagged("$numberDecimal", value)?,
            RawBsonRef::ObjectId(_) => self.tagged("$oid", value)?,
            RawBsonRef::DateTime(_) if instant_us(value).is_some_and(|us| us >= 0) => self.tagged("$date", value)?,
            RawBsonRef::DateTime(date) => {
                put(out, format_args!(r#"{{"$date": {{"$numberLong": "{}"}}}}"#, date.timestamp_millis()))
            }
            RawBsonRef::Timestamp(at) => {
                put(out, format_args!(r#"{{"$timestamp": {{"t": {}, "i": {}}}}}"#, at.time, at.increment))
            }
            RawBsonRef::Binary(binary) => {
                out.push_str(r#"{"$binary": {"base64": ""#);
                write_base64(binary.bytes, out);
                put(out, format_args!(r#"", "subType": "{:02x}"}}}}"#, u8::from(binary.subtype)));
            }
            RawBsonRef::RegularExpression(regex) => {
                out.push_str(r#"{"$regularExpression": {"pattern": "#);
                write_json_string(regex.pattern.as_str(), out);
                out.push_str(r#", "options": "#);
                write_json_string(regex.options.as_str(), out);
                out.push_str("}}");
            }
            RawBsonRef::JavaScriptCode(code) => {
                out.push_str(r#"{"$code": "#);
                write_json_string(code, out);
                out.push('}');
            }
            RawBsonRef::MinKey => out.push_str(r#"{"$minKey": 1}"#),
            RawBsonRef::MaxKey => out.push_str(r#"{"$maxKey": 1}"#),
            RawBsonRef::JavaScriptCodeWithScope(_) | RawBsonRef::DbPointer(_) => {
                return flaw(Code::FieldType, format!("the deprecated BSON type {:?} is not supported", value.element_type()));
            }
        }

        Ok(())
    }

    /// For values whose plain text needs no escaping.
    fn tagged(&mut self, tag: &str, value: RawBsonRef<'_>) -> Decode<()> {
        put(self.out, format_args!(r#"{{"{tag}": ""#));
        write_plain(value, self.out)?;
        self.out.push_str("\"}");
        Ok(())
    }

    fn members(&mut self, members: RawIter<'_>, is_object: bool) -> Decode<()> {
        if self.depth == DEPTH_MAX {
            return flaw(Code::BadRecord, format!("the document is nested more than {DEPTH_MAX} levels deep"));
        }

        self.depth += 1;
        self.out.push(if is_object { '{' } else { '[' });

        for (at, member) in members.enumerate() {
            let member = member.map_err(malformed)?;
            self.out.push_str(if at > 0 { ", " } else { "" });
            if is_object {
                write_json_string(member.key().as_str(), self.out);
                self.out.push_str(": ");
            }
            self.value(member.value().map_err(malformed)?)?;
        }

        self.out.push(if is_object { '}' } else { ']' });
        self.depth -= 1;
        Ok(())
    }

    /// Writes the integer or double that is exactly equal, or else the decimal without trailing zeros.
    fn canonical_decimal(&mut self, number: Decimal128) -> Decode<()> {
        let text = number.to_string();
        if let Ok(whole) = parse_integer(&text) {
            put(self.out, whole);
            return Ok(());
        }

        let digits = |text: &str| text.split('E').next().unwrap_or_default().replace(['.', '-'], "").trim_matches('0').to_owned();
        let nearest: f64 = text.parse().unwrap_or(f64::NAN);

        // No double has more significant digits.
        if text.ends_with(char::is_alphabetic) || digits(&format!("{nearest:.767E}")) == digits(&text) {
            return self.value(nearest.into());
        }

        let (mantissa, exponent) = text.split_at(text.find('E').unwrap_or(text.len()));
        let mantissa = mantissa.trim_end_matches('0').trim_end_matches('.');
        self.tagged("$numberDecimal", format!("{mantissa}{exponent}").as_str().into())
    }
}
