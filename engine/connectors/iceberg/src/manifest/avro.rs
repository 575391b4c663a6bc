//! Avro's binary encoding, and the header of its container files.

use std::collections::BTreeMap;

const MAGIC: &[u8] = b"Obj\x01";
pub(super) const SCHEMA: &str = "avro.schema";

pub(super) type Header = BTreeMap<String, Vec<u8>>;

#[derive(Default)]
pub(super) struct Encoder(pub Vec<u8>);

impl Encoder {
    /// Starts a file. The sync marker comes next.
    pub fn with_header(header: &Header) -> Self {
        let mut out = Self(MAGIC.into());
        out.array(header.iter(), |out, (key, value)| {
            out.bytes(key);
            out.bytes(value);
        });
        out
    }

    pub fn long(&mut self, value: impl Into<i64>) {
        let value = value.into();
        let mut rest = (value << 1 ^ value >> 63) as u64;
        while rest >= 0x80 {
            self.0.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.0.push(rest as u8);
    }

    pub fn bytes(&mut self, value: impl AsRef<[u8]>) {
        self.long(value.as_ref().len() as i64);
        self.0.extend(value.as_ref());
    }

    /// A union of null and a type.
    pub fn optional<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.long(value.is_some());
        if let Some(value) = value {
            write(self, value);
        }
    }

    pub fn array<T>(&mut self, items: impl ExactSizeIterator<Item = T>, write: impl Fn(&mut Self, T)) {
        if items.len() > 0 {
            self.long(items.len() as i64);
        }
        for item in items {
            write(self, item);
        }
        self.long(0);
    }
}

/// The header, and the rest of the file from its sync marker on.
pub(super) fn split_header(file: &[u8]) -> Option<(Header, &[u8])> {
    let mut header = Header::new();
    let mut rest = file.strip_prefix(MAGIC)?;
    loop {
        let count = take_long(&mut rest)?;
        if count == 0 {
            return Some((header, rest));
        }

        // A negative count is followed by the block's size.
        if count < 0 {
            take_long(&mut rest)?;
        }

        for _ in 0..count.unsigned_abs() {
            header.insert(String::from_utf8(take_bytes(&mut rest)?).ok()?, take_bytes(&mut rest)?);
        }
    }
}

fn take_long(input: &mut &[u8]) -> Option<i64> {
    let last = input.iter().take(10).position(|byte| *byte < 0x80)?;
    let zigzag = input.split_off(..=last)?.iter().rfold(0, |value, byte| value << 7 | u64::from(byte & 0x7f));
    Some((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64))
}

fn take_bytes(input: &mut &[u8]) -> Option<Vec<u8>> {
    let length = usize::try_from(take_long(input)?).ok()?;
    input.split_off(..length).map(Vec::from)
}
