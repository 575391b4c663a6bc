//! Records of one partition that wait to be decoded. They are copied out of the client, where one record would keep a whole fetch in memory.

use super::offset::Fingerprint;
use crate::ffi::Message;
use crate::frame;

/// The parts of a record to keep besides its key and value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wanted {
    pub leader_epoch: bool,
    pub headers: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Head {
    pub offset: i64,
    pub time_ms: i64,
    pub is_append_time: bool,
    pub leader_epoch: i32,
    /// The size of its key, value and headers.
    bytes: usize,
}

#[derive(Clone, Copy)]
pub struct Record<'a> {
    pub head: &'a Head,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    /// For [`frame::headers`].
    pub headers: &'a [u8],
}

#[derive(Default)]
pub struct Fetched {
    heads: Vec<Head>,
    bytes: Vec<u8>,
}

impl Fetched {
    pub fn push(&mut self, message: &Message<'_>, wanted: Wanted) {
        let start = self.bytes.len();
        frame::push(&mut self.bytes, message.key());
        frame::push(&mut self.bytes, message.value());
        if wanted.headers {
            message.headers(|name, value| {
                frame::push(&mut self.bytes, Some(name));
                frame::push(&mut self.bytes, value);
            });
        }
        let ((time_ms, is_append_time), leader_epoch) =
            (message.timestamp(), if wanted.leader_epoch { message.leader_epoch() } else { -1 });
        self.heads.push(Head {
            offset: message.offset(),
            time_ms,
            is_append_time,
            leader_epoch,
            bytes: self.bytes.len() - start,
        });
    }

    pub fn iter(&self) -> impl Iterator<Item = Record<'_>> {
        let mut rest = self.bytes.as_slice();
        self.heads.iter().map(move |head| {
            let mut own = rest.split_off(..head.bytes).unwrap_or_default();
            Record { head, key: frame::take(&mut own).flatten(), value: frame::take(&mut own).flatten(), headers: own }
        })
    }

    pub fn first_offset(&self) -> Option<i64> {
        self.heads.first().map(|head| head.offset)
    }

    pub fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes.len() + size_of_val(self.heads.as_slice())
    }

    /// Removes the first `count` records, and identifies the last of them.
    pub fn skip(&mut self, count: usize) -> Option<Fingerprint> {
        let last = self.heads[count.checked_sub(1)?];
        let bytes: usize = self.heads.drain(..count).map(|head| head.bytes).sum();
        let mut own = &self.bytes[bytes - last.bytes..bytes];
        let (_key, value) = (frame::take(&mut own), frame::take(&mut own).flatten());
        let fingerprint = Fingerprint::new(last.offset, last.time_ms, value);
        self.bytes.drain(..bytes);
        Some(fingerprint)
    }
}
