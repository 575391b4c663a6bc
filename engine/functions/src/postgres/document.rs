//! Reads and writes the text of a JSON value, one level at a time. Numbers stay text, so they keep all digits.

use std::borrow::Cow;
use std::fmt::{self, Write};

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::{check_length, limit};
use crate::error::{Code, Diagnostic, Result};
use crate::format::cells::write_json_string;

/// Each level reads the text below it again.
const DEPTH_MAX: usize = 100;
/// Of a number, as in PostgreSQL.
const DIGITS_MAX: i64 = 131_072;

/// Elements and values are JSON texts.
pub enum Json<'a> {
    Null,
    Text(Cow<'a, str>),
    Number(&'a str),
    Bool(bool),
    Array(Vec<&'a str>),
    /// As written, so keys may repeat.
    Object(Vec<(String, &'a str)>),
}

/// How [`normalize`] writes a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Jsonb,
    /// Without trailing zeros, so that equal values have equal texts.
    Unique,
    Pretty,
    /// Without spaces and without members that are `null`; keys keep their order.
    Stripped,
}

struct Members;

impl<'a> Visitor<'a> for Members {
    type Value = Json<'a>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> std::result::Result<Json<'a>, A::Error> {
        let mut members = Vec::new();
        while let Some((key, value)) = map.next_entry::<String, &RawValue>()? {
            members.push((key, value.get()));
        }
        Ok(Json::Object(members))
    }
}

fn invalid(error: serde_json::Error) -> Diagnostic {
    Diagnostic::new(Code::InvalidCast, format!("invalid JSON: {:.200}", error.to_string()))
}

/// The value without the spaces around it.
pub fn validate(text: &str) -> Result<&str> {
    serde_json::from_str(text).map(RawValue::get).map_err(invalid)
}

pub fn deeper(depth: usize) -> Result<usize> {
    let deep = || limit(format!("JSON is nested more than {DEPTH_MAX} levels deep"), "use a part of it");
    Some(depth + 1).filter(|depth| *depth <= DEPTH_MAX).ok_or_else(deep)
}

impl<'a> Json<'a> {
    /// A view's column may hold text that is no JSON. Clients see that as a string.
    pub fn read(text: &'a str) -> Self {
        let mut input = serde_json::Deserializer::from_str(text);
        let value = match text.trim_start().bytes().next() {
            Some(b'{') => input.deserialize_map(Members),
            Some(b'[') => Vec::deserialize(&mut input).map(|items| Self::Array(items.into_iter().map(RawValue::get).collect())),
            Some(b'"') => String::deserialize(&mut input).map(|text| Self::Text(text.into())),
            _ => <&RawValue>::deserialize(&mut input).map(|value| match value.get() {
                "null" => Self::Null,
                word @ ("true" | "false") => Self::Bool(word == "true"),
                number => Self::Number(number),
            }),
        };
        value.ok().filter(|_| input.end().is_ok()).unwrap_or(Self::Text(text.into()))
    }

    /// As `jsonb` stores it: shorter keys first, and the last of equal ones.
    pub fn sorted(text: &'a str) -> Self {
        let mut value = Self::read(text);
        if let Self::Object(members) = &mut value {
            members.reverse();
            members.sort_by(|(a, _), (b, _)| (a.len(), a).cmp(&(b.len(), b)));
            members.dedup_by(|a, b| a.0 == b.0);
        }
        value
    }

    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Text(_) => "string",
            Self::Number(_) => "number",
            Self::Bool(_) => "boolean",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }

    pub fn unexpected(&self, expected: &str) -> Diagnostic {
        Diagnostic::new(Code::InvalidArgument, format!("expected a JSON {expected}, got {}", self.type_name()))
            .hint("check the value with json_typeof first")
    }

    /// The position and the value of a member, or of an element. Negative indexes count from the end.
    pub fn find(&self, key: &str) -> Option<(usize, &'a str)> {
        match self {
            Self::Object(members) => members.iter().rposition(|member| member.0 == key).map(|at| (at, members[at].1)),
            Self::Array(items) => {
                let index: isize = key.parse().ok()?;
                let at = if index < 0 { items.len() } else { 0 }.checked_add_signed(index)?;
                Some((at, items.get(at)?))
            }
            _ => None,
        }
    }

    /// Writes each part of an array or object with `part`.
    fn write(&self, form: Form, depth: usize, out: &mut String, part: &dyn Fn(&str, &mut String) -> Result<()>) -> Result<()> {
        let ([open, close], parts): (_, &mut dyn Iterator<Item = (Option<&String>, &str)>) = match self {
            Self::Array(items) => (['[', ']'], &mut items.iter().map(|item| (None, *item))),
            Self::Object(members) => (['{', '}'], &mut members.iter().map(|(key, value)| (Some(key), *value))),
            Self::Number(text) if form != Form::Stripped => return Number::parse(text).map(|number| number.write(form, out)),
            scalar => {
                match scalar {
                    Self::Text(text) => write_json_string(text, out),
                    Self::Number(text) => out.push_str(text),
                    Self::Bool(value) => out.push_str(if *value { "true" } else { "false" }),
                    _ => out.push_str("null"),
                }
                return Ok(());
            }
        };

        let new_line =
            |depth, out: &mut String| out.extend((form == Form::Pretty).then(|| format!("\n{}", "    ".repeat(depth))));
        out.push(open);

        for (at, (key, value)) in
            parts.filter(|(key, value)| form != Form::Stripped || key.is_none() || *value != "null").enumerate()
        {
            out.extend((at > 0).then_some(if matches!(form, Form::Jsonb | Form::Unique) { ", " } else { "," }));
            new_line(depth + 1, out);
            if let Some(key) = key {
                write_json_string(key, out);
                out.push_str(if form == Form::Stripped { ":" } else { ": " });
            }
            part(value, out)?;
            check_length(out.len())?;
        }

        new_line(depth, out);
        out.push(close);
        Ok(())
    }

    /// Its text, with its parts as they are.
    pub fn text(&self) -> Result<String> {
        let mut text = String::new();
        let copy = |part: &str, out: &mut String| {
            out.push_str(part);
            Ok(())
        };
        self.write(Form::Jsonb, 0, &mut text, &copy).map(|()| text)
    }
}

pub fn normalize(text: &str, form: Form, depth: usize, out: &mut String) -> Result<()> {
    let value = if form == Form::Stripped { Json::read(text) } else { Json::sorted(text) };
    value.write(form, depth, out, &|part, out| normalize(part, form, deeper(depth)?, out))
}

/// Writes a text that sorts as PostgreSQL sorts `jsonb`: by type, then by size, then by content.
pub fn sort_key(text: &str, depth: usize, out: &mut String) -> Result<()> {
    let string = |text: &str, out: &mut String| out.extend(["2", &text.replace('\0', "\0\x01"), "\0\0"]);
    match Json::sorted(text) {
        Json::Array(items) if items.is_empty() && depth == 0 => out.push('0'),
        Json::Null => out.push('1'),
        Json::Text(text) => string(&text, out),
        Json::Number(text) => Number::parse(text)?.sort_key(out),
        Json::Bool(value) => out.push(if value { '7' } else { '6' }),
        Json::Array(items) => {
            let _infallible = write!(out, "8{:08x}", items.len());
            for item in &items {
                sort_key(item, deeper(depth)?, out)?;
            }
        }
        Json::Object(members) => {
            let _infallible = write!(out, "9{:08x}", members.len());
            for (key, value) in members {
                string(&key, out);
                sort_key(value, deeper(depth)?, out)?;
            }
        }
    }

    check_length(out.len())
}

/// `0.digits × 10^point`.
struct Number {
    is_negative: bool,
    /// Without zeros at either end.
    digits: String,
    point: i64,
    /// The decimal places that were written.
    scale: i64,
}

impl Number {
    fn parse(text: &str) -> Result<Self> {
        let (mantissa, exponent) =
            text.trim_start_matches('-').split_once(['e', 'E']).unwrap_or((text.trim_start_matches('-'), "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let exponent =
            exponent.parse::<i32>().ok().map(i64::from).filter(|exponent| exponent.abs() + text.len() as i64 <= DIGITS_MAX);
        let exponent =
            exponent.ok_or_else(|| Diagnostic::new(Code::Overflow, format!("the JSON number {text:.40} is out of range")))?;
        let all = [whole, fraction].concat();

        let scale = fraction.len() as i64 - exponent;
        let digits = all.trim_matches('0').to_owned();
        let point = if digits.is_empty() { 0 } else { all.trim_start_matches('0').len() as i64 - scale };
        Ok(Self { is_negative: text.starts_with('-') && !digits.is_empty(), digits, point, scale })
    }

    fn write(&self, form: Form, out: &mut String) {
        let scale = if form == Form::Unique { self.digits.len() as i64 - self.point } else { self.scale };
        let digit = |at| usize::try_from(at).ok().and_then(|at| self.digits.get(at..=at)).unwrap_or("0");
        out.extend(self.is_negative.then_some('-'));
        out.extend(((self.point - 1).min(0)..self.point).map(digit));
        out.extend((scale > 0).then_some('.'));
        out.extend((self.point..self.point + scale).map(digit));
    }

    fn sort_key(&self, out: &mut String) {
        let _infallible = if self.digits.is_empty() {
            write!(out, "4")
        } else if self.is_negative {
            let inverted = String::from_iter(self.digits.bytes().map(|digit| char::from(b'9' - digit + b'0')));
            write!(out, "3{:06}{inverted}~", DIGITS_MAX - self.point)
        } else {
            write!(out, "5{:06}{} ", DIGITS_MAX + self.point, self.digits)
        };
    }
}
