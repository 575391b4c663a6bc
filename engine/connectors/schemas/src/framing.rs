//! How a record names its schema: by an id in front of its bytes, or in a header.

use tiderace_base::error::Code;
use tiderace_connect::format::columns::{Decode, flaw};

use crate::registry::SchemaId;

/// The schema id in front of a record, and the bytes after it.
pub fn leading_id(record: &[u8]) -> Option<(SchemaId, &[u8])> {
    let (id, rest) = record.strip_prefix(&[0])?.split_first_chunk()?;
    Some((SchemaId::Number(u32::from_be_bytes(*id)), rest))
}

#[derive(Default)]
pub struct Framing {
    /// The current record's schema header; empty if it has none.
    header: Vec<u8>,
    joined: Vec<u8>,
}

impl Framing {
    pub fn set_header(&mut self, header: Option<&[u8]>) {
        header.unwrap_or_default().clone_into(&mut self.header);
    }

    /// The record's schema, and its bytes after the id.
    pub fn split<'a>(&'a mut self, record: &'a [u8]) -> Decode<(SchemaId, &'a [u8])> {
        let (id, indexes) = match (&self.header[..], record) {
            ([], _) => {
                let message = "the record has no schema id: it was not written by a schema registry serializer";
                return leading_id(record).map_or_else(|| flaw(Code::BadRecord, message), Ok);
            }
            ([0, a, b, c, d, rest @ ..], _) => (SchemaId::Number(u32::from_be_bytes([*a, *b, *c, *d])), rest),
            ([version, rest @ ..], _) => match rest.split_first_chunk().filter(|_| *version == 1) {
                Some((guid, rest)) => (SchemaId::Guid(*guid), rest),
                None => return flaw(Code::BadRecord, "the record's schema id header is malformed"),
            },
        };

        if indexes.is_empty() {
            return Ok((id, record));
        }

        // Protobuf's message indexes follow the id, wherever that is.
        indexes.clone_into(&mut self.joined);
        self.joined.extend_from_slice(record);
        Ok((id, &self.joined))
    }
}
