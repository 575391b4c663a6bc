//! The fields of a server's message, read in place.

use tiderace_connect::format::scalar::as_text;

use crate::fault::{Fault, PgResult};

/// The unread part of a message.
#[derive(Clone, Copy, Debug)]
pub struct Body<'a>(pub &'a [u8]);

/// A value as the server prints it; `None`: NULL.
pub type Cell<'a> = Option<&'a str>;

/// Stands for a value that is not UTF-8, as a `SQL_ASCII` database may have. No text of the server has this character.
pub const INVALID_TEXT: &str = "\0";

impl<'a> Body<'a> {
    pub fn array<const N: usize>(&mut self) -> PgResult<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk().ok_or_else(Fault::protocol)?;
        self.0 = rest;
        Ok(*first)
    }

    pub fn u8(&mut self) -> PgResult<u8> {
        self.array().map(u8::from_be_bytes)
    }

    pub fn u16(&mut self) -> PgResult<u16> {
        self.array().map(u16::from_be_bytes)
    }

    pub fn u32(&mut self) -> PgResult<u32> {
        self.array().map(u32::from_be_bytes)
    }

    pub fn u64(&mut self) -> PgResult<u64> {
        self.array().map(u64::from_be_bytes)
    }

    #[inline(always)]
    fn text(&mut self, length: usize) -> PgResult<Option<&'a str>> {
        let (first, rest) = self.0.split_at_checked(length).ok_or_else(Fault::protocol)?;
        self.0 = rest;
        Ok(as_text(first))
    }

    /// A NUL-terminated string.
    pub fn name(&mut self) -> PgResult<&'a str> {
        let name = self.text(self.0.iter().position(|byte| *byte == 0).ok_or_else(Fault::protocol)?)?;
        self.u8()?;
        name.ok_or_else(Fault::protocol)
    }

    /// A length-prefixed string.
    #[inline(always)]
    pub fn cell(&mut self) -> PgResult<Cell<'a>> {
        match self.u32()? {
            u32::MAX => Ok(None),
            length => self.text(length as usize).map(|text| text.or(Some(INVALID_TEXT))),
        }
    }
}
