//! Parsed JSON that borrows from its text. Unlike `serde_json::Value`, it keeps every digit of a number.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::de::{Error as _, IgnoredAny};
use serde_json::{Error, Result};

/// The most levels of arrays and objects, as in `serde_json`.
const DEPTH_MAX: usize = 127;

/// How numbers are read.
#[derive(Clone, Copy)]
pub(super) enum Numbers {
    AsWritten,
    /// As a 64-bit integer or a DOUBLE, for plan version 1.
    Rounded,
}

/// It is displayed as compact JSON with sorted keys.
#[derive(Clone, Default)]
pub(super) enum Value<'a> {
    #[default]
    Null,
    /// A number, `true` or `false`.
    Literal(&'a str),
    Rounded(serde_json::Number),
    String(Cow<'a, str>),
    Array(Vec<Self>),
    Object(BTreeMap<Cow<'a, str>, Self>),
}

impl<'a> Value<'a> {
    pub(super) fn parse(text: &'a str, numbers: Numbers) -> Result<Self> {
        serde_json::from_str::<IgnoredAny>(text)?;
        Reader { rest: text, numbers }.value(0)
    }

    pub(super) fn as_array(&self) -> Option<&[Self]> {
        if let Self::Array(elements) = self { Some(elements) } else { None }
    }

    pub(super) fn as_object(&self) -> Option<&BTreeMap<Cow<'a, str>, Self>> {
        if let Self::Object(members) = self { Some(members) } else { None }
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    pub(super) fn is_array(&self) -> bool {
        matches!(self, Self::Array(_))
    }

    pub(super) fn is_object(&self) -> bool {
        matches!(self, Self::Object(_))
    }
}

/// Takes apart text that is known to be valid JSON.
struct Reader<'a> {
    rest: &'a str,
    numbers: Numbers,
}

impl<'a> Reader<'a> {
    fn value(&mut self, depth: usize) -> Result<Value<'a>> {
        Ok(match self.peek() {
            Some(b'[' | b'{') if depth == DEPTH_MAX => return Err(Error::custom(format!("more than {DEPTH_MAX} levels"))),
            Some(b'[') => {
                let mut elements = Vec::new();
                self.items(|reader| reader.value(depth + 1).map(|element| elements.push(element)))?;
                Value::Array(elements)
            }
            Some(b'{') => {
                let mut members = BTreeMap::new();
                self.items(|reader| {
                    members.insert(reader.string()?, reader.value(depth + 1)?);
                    Ok(())
                })?;
                Value::Object(members)
            }
            Some(b'"') => Value::String(self.string()?),
            _ => {
                let end = self.rest.bytes().position(|byte| matches!(byte, b',' | b']' | b'}' | ..=b' '));
                match (self.take(end.unwrap_or(self.rest.len())), self.numbers) {
                    ("null", _) => Value::Null,
                    (text @ ("true" | "false"), _) | (text, Numbers::AsWritten) => Value::Literal(text),
                    (number, Numbers::Rounded) => Value::Rounded(number.parse()?),
                }
            }
        })
    }

    /// Calls `read` at each item between a pair of brackets.
    fn items(&mut self, mut read: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        self.take(1);
        while !matches!(self.peek(), Some(b']' | b'}') | None) {
            read(self)?;
        }
        self.take(1);
        Ok(())
    }

    fn string(&mut self) -> Result<Cow<'a, str>> {
        let bytes = self.rest.as_bytes();
        if let Some(length) = memchr::memchr2(b'"', b'\\', &bytes[1..]).filter(|length| bytes[length + 1] == b'"') {
            return Ok(Cow::Borrowed(&self.take(length + 2)[1..=length]));
        }
        let mut strings = serde_json::Deserializer::from_str(self.rest).into_iter::<String>();
        let text = strings.next().transpose()?.unwrap_or_default();
        self.take(strings.byte_offset());
        Ok(Cow::Owned(text))
    }

    /// Skips separators and white space.
    fn peek(&mut self) -> Option<u8> {
        self.take(self.rest.bytes().take_while(|byte| matches!(byte, b',' | b':' | ..=b' ')).count());
        self.rest.bytes().next()
    }

    fn take(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }
}

impl fmt::Display for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let comma = |at: usize| if at == 0 { "" } else { "," };
        match self {
            Self::Null => f.write_str("null"),
            Self::Literal(text) => f.write_str(text),
            Self::Rounded(number) => write!(f, "{number}"),
            // Only a string without escapes is borrowed.
            Self::String(Cow::Borrowed(text)) => write!(f, "\"{text}\""),
            Self::String(Cow::Owned(text)) => write!(f, "{}", serde_json::Value::from(text.as_str())),
            Self::Array(elements) => {
                f.write_str("[")?;
                for (at, element) in elements.iter().enumerate() {
                    write!(f, "{}{element}", comma(at))?;
                }
                f.write_str("]")
            }
            Self::Object(members) => {
                f.write_str("{")?;
                for (at, (key, value)) in members.iter().enumerate() {
                    write!(f, "{}{}:{value}", comma(at), Self::String(key.clone()))?;
                }
                f.write_str("}")
            }
        }
    }
}
