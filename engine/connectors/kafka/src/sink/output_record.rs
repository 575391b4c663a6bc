//! A record on its way to the broker, and its bytes in the outbox: layout, slot, time, key, value, headers.

use crate::error::{Code, Diagnostic, Result};
use crate::frame;

const LAYOUT: u8 = 1;

#[derive(Clone, Copy)]
pub struct OutputRecord<'a> {
    /// The partition, modulo the partition count; `None`: partition by key.
    pub slot: Option<i32>,
    pub time_ms: Option<i64>,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    /// For [`frame::headers`].
    pub headers: &'a [u8],
}

impl<'a> OutputRecord<'a> {
    pub fn write(&self, out: &mut Vec<u8>) {
        out.clear();
        out.push(LAYOUT);
        out.extend_from_slice(&self.slot.unwrap_or(-1).to_le_bytes());
        out.extend_from_slice(&self.time_ms.unwrap_or(-1).to_le_bytes());
        frame::push(out, self.key);
        frame::push(out, self.value);
        out.extend_from_slice(self.headers);
    }

    pub fn read(bytes: &'a [u8]) -> Result<Self> {
        Self::parse(bytes)
            .ok_or_else(|| Diagnostic::new(Code::CheckpointMismatch, "the outbox has a format that this version cannot read"))
    }

    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let mut rest = bytes.strip_prefix(&[LAYOUT])?;
        Some(Self {
            slot: Some(i32::from_le_bytes(frame::take_array(&mut rest)?)).filter(|slot| *slot >= 0),
            time_ms: Some(i64::from_le_bytes(frame::take_array(&mut rest)?)).filter(|time| *time >= 0),
            key: frame::take(&mut rest)?,
            value: frame::take(&mut rest)?,
            headers: rest,
        })
    }
}
