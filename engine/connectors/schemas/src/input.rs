//! The bytes of a record, and the varints that Avro and Protobuf share.

use tiderace_base::error::Code;
use tiderace_connect::format::columns::{Decode, flaw};

/// The deepest nesting of values that are skipped.
pub const DEPTH_MAX: usize = 100;

/// The unread part of a record.
pub struct Input<'a> {
    pub rest: &'a [u8],
    /// Avro has zero-length values, so a short record could describe endless work. This is the remaining budget of containers and
    /// items.
    values_left: usize,
}

#[cold]
pub fn damaged<T>(why: &str) -> Decode<T> {
    flaw(Code::BadRecord, format!("the record does not match its schema: {why}"))
}

impl<'a> Input<'a> {
    pub fn new(rest: &'a [u8]) -> Self {
        Self { rest, values_left: 1024 + 8 * rest.len() }
    }

    pub fn count_value(&mut self) -> Decode<()> {
        let Some(left) = self.values_left.checked_sub(1) else { return damaged("too many values for its size") };
        self.values_left = left;
        Ok(())
    }

    #[inline]
    pub fn take(&mut self, length: u64) -> Decode<&'a [u8]> {
        let Some((first, rest)) = self.rest.split_at_checked(length as usize) else { return damaged("unexpected end of data") };
        self.rest = rest;
        Ok(first)
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Decode<[u8; N]> {
        let Some((first, rest)) = self.rest.split_first_chunk() else { return damaged("unexpected end of data") };
        self.rest = rest;
        Ok(*first)
    }

    #[inline]
    pub fn varint(&mut self) -> Decode<u64> {
        let mut number = 0;
        for (at, byte) in self.rest.iter().take(10).enumerate() {
            number |= u64::from(byte & 0x7F) << (7 * at);
            if *byte < 0x80 {
                self.rest = &self.rest[at + 1..];
                return Ok(number);
            }
        }

        damaged("unterminated varint")
    }

    #[inline]
    pub fn long(&mut self) -> Decode<i64> {
        self.varint().map(unzigzag)
    }

    pub fn end(&self) -> Decode<()> {
        if self.rest.is_empty() { Ok(()) } else { damaged("trailing bytes after the last field") }
    }
}

pub fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

pub fn write_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub fn write_long(number: i64, out: &mut Vec<u8>) {
    write_varint(((number << 1) ^ (number >> 63)) as u64, out);
}
