//! The rows of one side of an interval join, by key and time bucket.
//!
//! A bucket is as long as the interval, so a row's partners are in at most two, which are found by hash and a batch at a time.
//! ```text
//! record   key ‖ bucket (8) ‖ chunk (4)  ─▶  newest time (8) ‖ chunks before it (4) ‖ rows
//! row      time (8) ‖ length (varint) ‖ columns
//! ```
//! Chunk 0 takes new rows; when it is full it gets the next number. Its newest time covers the chunks before it, so chunks expire
//! in order, and a search goes backwards until it meets one that is too old or gone.

mod migration;

use std::ops::RangeInclusive;

use tiderace_storage::{KeyBatch, RecordRef, Shard, TableId};

use super::input::{Arrival, damaged};
use crate::error::Result;
use crate::key::{KeyGroups, Keys};
use crate::state::{Rows, hash_of_part, push_varint, take_varint};
use crate::{OpCx, SLICE_BYTES, SLICE_ROWS};

/// A chunk takes no further row beyond this size: it is copied for each batch that adds to it.
const CHUNK_BYTES: usize = 768;
/// Chunks that a sweep reads before it removes the expired ones, which are then still in the cache.
const SWEPT_CHUNKS: usize = 512;
const HEADER_BYTES: usize = 12;
const NUMBER_BYTES: usize = 4;

/// The stored rows of one side, in time buckets.
pub(super) struct Buckets {
    table: TableId,
    length_us: i64,
    /// Bounds on the newest times of all chunks.
    oldest_us: i64,
    newest_us: i64,
    /// The number of chunks that survived the last sweep, and their newest time.
    survivors: usize,
    survivors_until_us: i64,
    /// The cursor of the sweep in progress.
    cursor: Option<u64>,
    found: Vec<Option<RecordRef>>,
    groups: KeyGroups,
}

/// Buckets that the rows of a batch touch.
#[derive(Default)]
pub(super) struct Visits {
    /// Chunk 0 of each.
    records: Keys,
    /// The batch row of each visit.
    rows: Vec<u32>,
    /// Where a search resumes: the bucket, and the chunk in it.
    next: usize,
    chunk: u32,
}

impl Visits {
    pub(super) fn are_done(&self) -> bool {
        self.next == self.rows.len()
    }

    #[inline]
    fn add(&mut self, keys: &Keys, row: usize, bucket: i64) {
        self.records.bytes.extend_from_slice(keys.key(row));
        self.records.bytes.extend_from_slice(&bucket.to_be_bytes());
        self.records.push(&[0; NUMBER_BYTES], hash_of_part(keys.hashes[row], bucket as u64));
        self.rows.push(row as u32);
    }

    fn remaining(&self) -> KeyBatch<'_> {
        let Keys { bytes, offsets, hashes } = &self.records;
        KeyBatch { bytes, offsets: &offsets[self.next..], hashes: &hashes[self.next..] }
    }
}

/// Identifies a stored row among those of its key.
#[derive(Clone, Copy)]
pub(super) struct RowId {
    pub time_us: i64,
    /// Its chunk and its offset there.
    pub location: u64,
}

/// Stored rows that a search found.
#[derive(Default)]
pub(super) struct Partners<'s> {
    /// The row of the batch that found each.
    pub of: Vec<u32>,
    pub ids: Vec<RowId>,
    pub rows: Vec<&'s [u8]>,
}

#[derive(Clone, Copy)]
struct Header {
    newest_us: i64,
    before: u32,
}

impl Header {
    fn of(chunk: &[u8]) -> Result<Self> {
        let (newest, rest) = chunk.split_first_chunk().ok_or_else(damaged)?;
        Ok(Self { newest_us: i64::from_le_bytes(*newest), before: u32::from_le_bytes(*rest.first_chunk().ok_or_else(damaged)?) })
    }

    fn write(self, chunk: &mut [u8]) {
        chunk[..8].copy_from_slice(&self.newest_us.to_le_bytes());
        chunk[8..HEADER_BYTES].copy_from_slice(&self.before.to_le_bytes());
    }

    fn location(self, offset: usize) -> u64 {
        (u64::from(self.before) << 32) | offset as u64
    }
}

/// Sets `out` to the key of a full chunk of the bucket whose chunk 0 has `key` and `hash`; returns its hash.
fn numbered(out: &mut Vec<u8>, key: &[u8], hash: u64, number: u32) -> u64 {
    out.clear();
    out.extend_from_slice(&key[..key.len() - NUMBER_BYTES]);
    out.extend_from_slice(&number.to_be_bytes());
    hash_of_part(hash, number.into())
}

impl Buckets {
    /// The table may have been restored; the first sweep discovers its contents.
    pub(super) fn new(table: TableId, length_us: i64) -> Self {
        let oldest_us = i64::MIN;
        let newest_us = i64::MAX;
        Self {
            table,
            length_us,
            oldest_us,
            newest_us,
            survivors: 0,
            survivors_until_us: i64::MIN,
            cursor: None,
            found: Vec::new(),
            groups: KeyGroups::default(),
        }
    }

    /// The buckets that may hold partners of each row. `wanted` maps a row's time to its partners' time range.
    pub(super) fn to_search(&self, arrival: &Arrival, wanted: impl Fn(i64) -> RangeInclusive<i64>) -> Visits {
        let mut visits = Visits::default();
        for (row, time_us) in arrival.times.iter().enumerate() {
            let (from, to) = wanted(*time_us).into_inner();
            let to = to.min(self.newest_us);
            if from <= to {
                for bucket in from.div_euclid(self.length_us)..=to.div_euclid(self.length_us) {
                    visits.add(&arrival.keys, row, bucket);
                }
            }
        }

        visits
    }

    /// The buckets into which these rows go.
    pub(super) fn to_fill(&self, arrival: &Arrival, rows: impl Iterator<Item = usize>) -> Visits {
        let mut visits = Visits::default();
        visits.records.bytes.reserve(arrival.keys.bytes.len() + arrival.times.len() * (size_of::<i64>() + NUMBER_BYTES));
        for row in rows {
            visits.add(&arrival.keys, row, arrival.times[row].div_euclid(self.length_us));
        }
        visits
    }

    /// See [`OpCx::fetch`].
    pub(super) fn fetch(&self, visits: &Visits, cx: &mut OpCx<'_>) -> bool {
        visits.are_done() || cx.fetch(self.table, 0, &visits.remaining())
    }

    /// The next slice of partners. `row_bytes`: the approximate extra output per partner.
    pub(super) fn search<'s>(
        &mut self,
        shard: &'s mut Shard,
        visits: &mut Visits,
        wanted: impl Fn(u32) -> RangeInclusive<i64>,
        row_bytes: usize,
    ) -> Result<Partners<'s>> {
        let table = &*shard.point(self.table, 0);
        self.found.clear();
        table.find(&visits.remaining(), &mut self.found);

        let first = visits.next;
        let mut partners = Partners::default();
        let mut key = Vec::new();
        let mut bytes = 0;
        while !visits.are_done() && partners.of.len() < SLICE_ROWS && bytes < SLICE_BYTES {
            let at = visits.next;
            let chunk = match std::mem::take(&mut visits.chunk) {
                0 => self.found[at - first].map(|record| table.value(record)),
                number => {
                    let hash = numbered(&mut key, visits.records.key(at), visits.records.hashes[at], number);
                    table.get(hash, &key)
                }
            };

            if let Some(chunk) = chunk {
                let header = Header::of(chunk)?;
                let times = wanted(visits.rows[at]);
                let mut rest = &chunk[HEADER_BYTES..];
                while let Some((time, mut row)) = rest.split_first_chunk() {
                    let id = RowId { time_us: i64::from_le_bytes(*time), location: header.location(chunk.len() - rest.len()) };
                    let length = take_varint(&mut row).ok_or_else(damaged)?;
                    (row, rest) = row.split_at_checked(length as usize).ok_or_else(damaged)?;
                    if times.contains(&id.time_us) {
                        partners.of.push(visits.rows[at]);
                        partners.ids.push(id);
                        partners.rows.push(row);
                        bytes += row_bytes;
                    }
                }

                bytes += chunk.len();
                if header.newest_us >= *times.start() {
                    visits.chunk = header.before;
                }
            }

            visits.next += usize::from(visits.chunk == 0);
        }

        Ok(partners)
    }

    /// Stores the rows of `visits`; returns each with its ID.
    pub(super) fn insert(
        &mut self,
        shard: &mut Shard,
        visits: &Visits,
        times: &[i64],
        rows: &Rows,
    ) -> Result<Vec<(usize, RowId)>> {
        let table = shard.point(self.table, 0);
        let records = &visits.records;

        // Group rows by bucket, so that a hot key's chunk is written once.
        let mut groups = std::mem::take(&mut self.groups);
        groups.find(&records.as_batch());
        groups.sort();

        let hashes: Vec<u64> = groups.firsts.iter().map(|first| records.hashes[*first as usize]).collect();
        let mut chunk = Vec::new();
        let mut full_key = Vec::new();
        let mut stored = Vec::with_capacity(visits.rows.len());
        for (group, first) in groups.firsts.iter().enumerate() {
            table.prefetch(&hashes[group..]);
            let key = records.key(*first as usize);
            let hash = hashes[group];
            let mut header = Header { newest_us: i64::MIN, before: 0 };
            chunk.clear();

            match table.get(hash, key) {
                Some(old) => {
                    header = Header::of(old)?;
                    chunk.extend_from_slice(old);
                }
                None => chunk.resize(HEADER_BYTES, 0),
            }

            for visit in groups.rows(group) {
                let row = visits.rows[*visit as usize] as usize;
                let time_us = times[row];
                let bytes = rows.row(row);
                if chunk.len() > HEADER_BYTES && chunk.len() + bytes.len() > CHUNK_BYTES {
                    header.write(&mut chunk);
                    header.before += 1;
                    let hash = numbered(&mut full_key, key, hash, header.before);
                    table.put(hash, &full_key, &chunk);
                    chunk.truncate(HEADER_BYTES);
                }

                stored.push((row, RowId { time_us, location: header.location(chunk.len()) }));
                chunk.extend_from_slice(&time_us.to_le_bytes());
                push_varint(&mut chunk, bytes.len() as u64);
                chunk.extend_from_slice(bytes);
                header.newest_us = header.newest_us.max(time_us);
                self.cover(time_us);
            }

            header.write(&mut chunk);
            table.put(hash, key, &chunk);
        }

        self.groups = groups;
        Ok(stored)
    }

    fn cover(&mut self, time_us: i64) {
        self.oldest_us = self.oldest_us.min(time_us);
        self.newest_us = self.newest_us.max(time_us);
    }

    /// One slice of removing the chunks that have no row after `through_us`. Returns whether there is more to do.
    ///
    /// A sweep reads all chunks, so it waits until they have grown by half or all survivors of the last sweep have expired. That
    /// is a constant cost for each chunk, and far less than a timer.
    pub(super) fn sweep(&mut self, shard: &mut Shard, through_us: i64, max: usize) -> Result<bool> {
        let table = shard.point(self.table, 0);
        if self.cursor.is_none() {
            let pays = 2 * table.len() >= 3 * self.survivors || self.survivors_until_us <= through_us;
            if through_us < self.oldest_us || !pays {
                return Ok(false);
            }
            if self.newest_us <= through_us && table.len() > max {
                table.clear();
            }
            self.oldest_us = i64::MAX;
            self.newest_us = i64::MIN;
        }

        let mut records = Vec::new();
        let mut expired = Keys::default();
        for _ in 0..max.div_ceil(SWEPT_CHUNKS) {
            self.cursor = table.scan(self.cursor.unwrap_or(0), max.min(SWEPT_CHUNKS), &mut records);
            expired.clear();
            for record in records.drain(..) {
                match Header::of(table.value(record))?.newest_us {
                    newest_us if newest_us <= through_us => expired.push(table.key(record), table.hash(record)),
                    newest_us => self.cover(newest_us),
                }
            }

            table.remove_all(&expired.as_batch());
            if self.cursor.is_none() {
                break;
            }
        }

        self.survivors = table.len();
        self.survivors_until_us = self.newest_us;
        Ok(self.cursor.is_some())
    }
}
