//! A table with many rows per key.
//!
//! The rows of a key are stored in numbered chunks, each a point record in the key's vnode. The table's owner keeps a [`Head`]
//! for each key. Adding, finding or removing a row touches at most three chunks, however many rows its key has.
//!
//! ```text
//! record   key ‖ chunk number (u32 LE)  →  entry*
//! entry    varint(length × 2 + has weight) ‖ [varint weight] ‖ row ‖ [expiry, i64 LE] ‖ [matches, i64 LE]
//! ```

use tiderace_storage::{PointTable, Shard, TableId};

use super::{Tables, hash_of_part, push_varint, take_small_varint, take_varint};
use crate::key::{self, Keys};

/// The version of heads, records and entries.
pub const LAYOUT_VERSION: u16 = 1;
/// An appended chunk ends with the row that takes it beyond this size.
const CHUNK_BYTES: usize = 2048;
/// A last chunk below this size is rewritten with the next rows; a larger one is worth its record's header.
const REWRITTEN_BYTES: usize = 384;
/// A key gains a bucket above this many rows per bucket.
const BUCKET_ROWS_MAX: u64 = 8;
/// A key loses a bucket below this many rows per bucket.
const BUCKET_ROWS_MIN: u64 = 2;

/// Which chunk a row is stored in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// The last chunk. For rows that are never looked up.
    Appended = 0,
    /// The bucket of its own hash, by linear hashing (Litwin, VLDB 1980). Equal rows are one entry.
    Hashed = 1,
    /// No chunk: the rows have no columns, and the head holds their count.
    Counted = 2,
}

/// What a table stores for each row, and where.
#[derive(Clone, Copy, Debug)]
pub struct RowLayout {
    /// Which chunk a row is stored in.
    pub placement: Placement,
    /// Whether [`Counts::matches`] is kept.
    pub counts_matches: bool,
    /// Whether [`Counts::expiry_us`] is kept.
    pub expires: bool,
}

/// A key's metadata, available without reading a chunk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// The sum of its rows' weights.
    pub weight: i64,
    /// How many chunks it has. An empty bucket has no record.
    pub chunks: u32,
    /// Appended: bytes of the last chunk. Hashed: entries of all chunks.
    pub(crate) fill: u32,
}

impl Head {
    /// Its stored size. All zeros means no rows.
    pub const BYTES: usize = 16;

    /// Reads from the first [`Self::BYTES`] bytes.
    #[must_use]
    #[inline]
    pub fn read(bytes: &[u8]) -> Self {
        let all = bytes.first_chunk().map_or(0, |bytes| u128::from_le_bytes(*bytes));
        Self { weight: all as i64, chunks: (all >> 64) as u32, fill: (all >> 96) as u32 }
    }

    /// Writes to the first [`Self::BYTES`] bytes.
    #[inline]
    pub fn write(self, bytes: &mut [u8]) {
        let all = u128::from(self.weight as u64) | (u128::from(self.chunks) << 64) | (u128::from(self.fill) << 96);
        bytes[..Self::BYTES].copy_from_slice(&all.to_le_bytes());
    }
}

/// The counters stored with a row; those that the layout doesn't keep read as 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// The row's multiplicity. Never negative.
    pub weight: i64,
    /// How many rows of a join's other side it matches.
    pub matches: i64,
    /// When it expires.
    pub expiry_us: i64,
}

/// A row in a chunk.
#[derive(Clone, Copy, Debug)]
pub struct StoredRow<'c> {
    /// The row.
    pub bytes: &'c [u8],
    /// Its counters.
    pub counts: Counts,
    /// Where its entry ends in the chunk.
    pub end: usize,
}

/// A key with its hash.
#[derive(Clone, Copy, Debug)]
pub struct Key<'k> {
    /// The canonical bytes.
    pub bytes: &'k [u8],
    /// The hash that rows are routed by.
    pub hash: u64,
}

impl<'k> Key<'k> {
    /// Key `at` of a batch.
    #[must_use]
    #[inline]
    pub fn of(keys: &'k Keys, at: usize) -> Self {
        Self { bytes: keys.key(at), hash: keys.hashes[at] }
    }
}

impl RowLayout {
    /// The rows of a chunk.
    #[inline]
    pub fn rows(self, chunk: &[u8]) -> impl Iterator<Item = StoredRow<'_>> {
        Entries { layout: self, length: chunk.len(), rest: chunk }
    }

    /// Changes the match count of the entry that ends at `end`.
    pub fn set_matches(self, chunk: &mut [u8], end: usize, matches: i64) {
        debug_assert!(self.counts_matches);
        chunk[end - 8..end].copy_from_slice(&matches.to_le_bytes());
    }

    /// An upper bound on the entries visited by a scan of a key's rows.
    #[must_use]
    pub fn entries(self, head: Head) -> u64 {
        match self.placement {
            Placement::Appended => head.weight as u64,
            Placement::Hashed => head.fill.into(),
            Placement::Counted => 0,
        }
    }

    /// The counters of a row among `entries`; zeros if absent.
    #[inline]
    pub(crate) fn find(self, entries: &[u8], row: &[u8]) -> Counts {
        self.rows(entries).find(|stored| is_same_row(stored.bytes, row)).map(|stored| stored.counts).unwrap_or_default()
    }

    /// Sets the counters of a row among hashed `entries`; the weight 0 removes it.
    #[inline]
    pub(crate) fn set(self, entries: &mut Vec<u8>, head: &mut Head, row: &[u8], counts: Counts) {
        let mut entry = 0..0;
        let found = self.rows(entries).find_map(|stored| {
            entry = entry.end..stored.end;
            is_same_row(stored.bytes, row).then_some(stored.counts.weight)
        });
        if let Some(weight) = found {
            entries.drain(entry);
            head.weight -= weight;
            head.fill -= 1;
        }

        if counts.weight > 0 {
            self.push(entries, row, counts);
            head.weight += counts.weight;
            head.fill += 1;
        }
    }

    #[inline(always)]
    pub(crate) fn push(self, chunk: &mut Vec<u8>, row: &[u8], counts: Counts) {
        push_varint(chunk, ((row.len() as u64) << 1) | u64::from(counts.weight != 1));
        if counts.weight != 1 {
            push_varint(chunk, counts.weight as u64);
        }

        chunk.extend_from_slice(row);
        if self.expires {
            chunk.extend_from_slice(&counts.expiry_us.to_le_bytes());
        }

        if self.counts_matches {
            chunk.extend_from_slice(&counts.matches.to_le_bytes());
        }
    }
}

struct Entries<'c> {
    layout: RowLayout,
    length: usize,
    rest: &'c [u8],
}

impl<'c> Iterator for Entries<'c> {
    type Item = StoredRow<'c>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        let rest = &mut self.rest;
        let first = take_small_varint(rest)?;
        let weight = if first & 1 == 1 { take_varint(rest)? as i64 } else { 1 };
        let bytes = rest.split_off(..(first >> 1) as usize)?;
        let expiry_us = if self.layout.expires { take_number(rest)? } else { 0 };
        let matches = if self.layout.counts_matches { take_number(rest)? } else { 0 };
        Some(StoredRow { bytes, counts: Counts { weight, matches, expiry_us }, end: self.length - rest.len() })
    }
}

/// Most rows differ in their first bytes. Testing them saves a call.
#[inline(always)]
pub(crate) fn is_same_row(a: &[u8], b: &[u8]) -> bool {
    a.first_chunk::<2>() == b.first_chunk::<2>() && a == b
}

fn take_number(rest: &mut &[u8]) -> Option<i64> {
    Some(i64::from_le_bytes(rest.split_off(..8)?.try_into().ok()?))
}

/// The bucket of a row's hash, out of `count`.
fn bucket_of(row_hash: u64, count: u32) -> u32 {
    let round = u64::from(count).next_power_of_two();
    let bucket = row_hash & (round - 1);
    (if bucket < u64::from(count) { bucket } else { bucket - round / 2 }) as u32
}

/// The bucket that `bucket`, which is above 0, was split from.
fn parent_of(bucket: u32) -> u32 {
    bucket - (1 << bucket.ilog2())
}

/// Stores many rows per key. Its methods take the point table that [`open`](Self::open) returns, so that a batch looks it up
/// once.
#[derive(Debug)]
pub struct RowTable {
    id: TableId,
    layout: RowLayout,
    name: Vec<u8>,
    chunk: Vec<u8>,
    spare: Vec<u8>,
}

impl RowTable {
    /// Declares the table. A checkpoint that was written with another `layout` is refused.
    pub fn new(tables: &mut Tables, role: &str, layout: RowLayout) -> Self {
        let form = ((layout.placement as u16) << 2) | (u16::from(layout.counts_matches) << 1) | u16::from(layout.expires);
        let id = tables.point(role, LAYOUT_VERSION * 100 + form, 0);
        Self { id, layout, name: Vec::new(), chunk: Vec::new(), spare: Vec::new() }
    }

    /// The point table's ID; its width is 0.
    #[must_use]
    pub fn id(&self) -> TableId {
        self.id
    }

    /// The layout of its rows.
    #[must_use]
    pub fn layout(&self) -> RowLayout {
        self.layout
    }

    /// The point table of the chunks.
    pub fn open<'s>(&self, shard: &'s mut Shard) -> &'s mut PointTable {
        shard.point(self.id, 0)
    }

    /// Adds the record key of a chunk to a batch.
    pub fn push_name(&mut self, key: Key<'_>, chunk: u32, names: &mut Keys) {
        let hash = self.name(key, chunk);
        names.push(&self.name, hash);
    }

    /// The chunk that is read when `row` is added or looked up.
    #[must_use]
    #[inline]
    pub fn chunk_for(&self, key: Key<'_>, head: Head, row: &[u8]) -> Option<u32> {
        let last = head.chunks.checked_sub(1)?;
        match self.layout.placement {
            // Each record repeats the key, so a long key gets long chunks.
            Placement::Appended => ((head.fill as usize) < REWRITTEN_BYTES + key.bytes.len()).then_some(last),
            Placement::Hashed => Some(bucket_of(key::hash(row), head.chunks)),
            Placement::Counted => None,
        }
    }

    /// The hash of the first record that [`append`](Self::append) writes.
    pub(crate) fn hash_of_tail(&self, key: Key<'_>, head: Head) -> u64 {
        hash_of_part(key.hash, self.chunk_for(key, head, &[]).unwrap_or(head.chunks).into())
    }

    /// Adds rows to a key of an appended table.
    pub fn append<'r>(
        &mut self,
        table: &mut PointTable,
        key: Key<'_>,
        head: &mut Head,
        rows: impl Iterator<Item = (&'r [u8], Counts)>,
    ) {
        debug_assert_eq!(self.layout.placement, Placement::Appended);
        self.chunk.clear();

        if let Some(last) = self.chunk_for(key, *head, &[]) {
            let tail = self.read(table, key, last);
            self.chunk.extend_from_slice(tail);
            head.chunks = last;
        }

        for (row, counts) in rows {
            if self.chunk.len() >= CHUNK_BYTES + key.bytes.len() {
                self.write(table, key, head.chunks);
                head.chunks += 1;
            }
            self.layout.push(&mut self.chunk, row, counts);
            head.weight += counts.weight;
        }

        head.fill = u32::try_from(self.chunk.len()).unwrap_or(u32::MAX);
        self.write(table, key, head.chunks);
        head.chunks += 1;
    }

    /// The counters of a row of a hashed or counted table; zeros if absent.
    pub fn get(&mut self, table: &PointTable, key: Key<'_>, head: Head, row: &[u8]) -> Counts {
        if self.layout.placement == Placement::Counted {
            return Counts { weight: head.weight, ..Counts::default() };
        }
        let bucket = self.bucket(table, key, head, key::hash(row));
        self.layout.find(bucket, row)
    }

    /// The chunk of a hashed table that holds rows with this hash.
    pub fn bucket<'t>(&mut self, table: &'t PointTable, key: Key<'_>, head: Head, row_hash: u64) -> &'t [u8] {
        if head.chunks == 0 { &[] } else { self.read(table, key, bucket_of(row_hash, head.chunks)) }
    }

    /// Sets the counters of a row of a hashed or counted table; the weight 0 removes it.
    pub fn set(&mut self, table: &mut PointTable, key: Key<'_>, head: &mut Head, row: &[u8], counts: Counts) {
        if self.layout.placement == Placement::Counted {
            head.weight = counts.weight;
            return;
        }

        let row_hash = key::hash(row);
        let bucket = self.bucket(table, key, *head, row_hash);
        self.chunk.clear();
        self.chunk.extend_from_slice(bucket);
        self.layout.set(&mut self.chunk, head, row, counts);
        head.chunks = head.chunks.max(1);
        self.write(table, key, bucket_of(row_hash, head.chunks));

        let entries = u64::from(head.fill);
        let buckets = u64::from(head.chunks);
        if entries == 0 {
            *head = Head::default();
        } else if entries > BUCKET_ROWS_MAX * buckets {
            self.split(table, key, head);
        } else if buckets > 1 && entries < BUCKET_ROWS_MIN * buckets {
            self.merge(table, key, head);
        }
    }

    /// A chunk; empty if it has no record.
    pub fn read<'t>(&mut self, table: &'t PointTable, key: Key<'_>, chunk: u32) -> &'t [u8] {
        let hash = self.name(key, chunk);
        table.get(hash, &self.name).unwrap_or_default()
    }

    /// Removes a chunk of a key that is being removed entirely.
    pub fn remove(&mut self, table: &mut PointTable, key: Key<'_>, chunk: u32) {
        let hash = self.name(key, chunk);
        table.remove(hash, &self.name);
    }

    fn split(&mut self, table: &mut PointTable, key: Key<'_>, head: &mut Head) {
        let parent = parent_of(head.chunks);
        let new = head.chunks;
        head.chunks += 1;

        let both = self.read(table, key, parent);
        for stored in self.layout.rows(both) {
            let moves = bucket_of(key::hash(stored.bytes), head.chunks) == new;
            self.layout.push(if moves { &mut self.spare } else { &mut self.chunk }, stored.bytes, stored.counts);
        }

        self.write(table, key, parent);
        std::mem::swap(&mut self.chunk, &mut self.spare);
        self.write(table, key, new);
    }

    fn merge(&mut self, table: &mut PointTable, key: Key<'_>, head: &mut Head) {
        head.chunks -= 1;
        let parent = parent_of(head.chunks);
        let last = head.chunks;
        for bucket in [parent, last] {
            let rows = self.read(table, key, bucket);
            self.chunk.extend_from_slice(rows);
        }
        self.write(table, key, parent);
        self.remove(table, key, last);
    }

    /// Stores `self.chunk`, and empties it.
    fn write(&mut self, table: &mut PointTable, key: Key<'_>, chunk: u32) {
        if self.chunk.is_empty() {
            return self.remove(table, key, chunk);
        }
        let hash = self.name(key, chunk);
        table.put(hash, &self.name, &self.chunk);
        self.chunk.clear();
    }

    /// Puts the record key of a chunk into `self.name`; returns its hash.
    fn name(&mut self, key: Key<'_>, chunk: u32) -> u64 {
        self.name.clear();
        self.name.extend_from_slice(key.bytes);
        self.name.extend_from_slice(&chunk.to_le_bytes());
        hash_of_part(key.hash, chunk.into())
    }
}
