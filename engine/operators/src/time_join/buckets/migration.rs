//! Reads and rewrites all rows of one side of an interval join, outside a running job.

use tiderace_storage::Shard;

use super::{Buckets, HEADER_BYTES, Header, NUMBER_BYTES, RowId};
use crate::error::Result;
use crate::state::scan::{Records, make_room_if_full, scan_point};
use crate::state::{Rows, push_varint, take_varint};
use crate::time_join::damaged;

/// A row in a slice of records.
struct StoredRow<'r> {
    record: usize,
    id: RowId,
    bytes: &'r [u8],
}

fn rows_of(records: &Records) -> Result<Vec<StoredRow<'_>>> {
    let mut rows = Vec::new();
    for (record, chunk) in records.values.iter().enumerate() {
        let header = Header::of(chunk)?;
        let mut rest = &chunk[HEADER_BYTES.min(chunk.len())..];
        while let Some((time, mut bytes)) = rest.split_first_chunk() {
            let id = RowId { time_us: i64::from_le_bytes(*time), location: header.location(chunk.len() - rest.len()) };
            let length = take_varint(&mut bytes).ok_or_else(damaged)?;
            (bytes, rest) = bytes.split_at_checked(length as usize).ok_or_else(damaged)?;
            rows.push(StoredRow { record, id, bytes });
        }
    }

    Ok(rows)
}

/// A row that was rewritten.
pub(in crate::time_join) struct Moved<'r> {
    /// The join's key.
    pub key: &'r [u8],
    pub from: RowId,
    pub to: RowId,
    pub row: &'r [u8],
}

impl Buckets {
    /// Calls `visit` with all rows, including those that have expired since the last sweep.
    pub(in crate::time_join) fn scan(&self, shard: &mut Shard, mut visit: impl FnMut(Vec<&[u8]>) -> Result<()>) -> Result<()> {
        scan_point(shard, self.table, |_, records| visit(rows_of(records)?.iter().map(|row| row.bytes).collect()))
    }

    /// Stores the rows of `old`, each in the chunk that it was in. `rewrite` encodes rows anew, and may say which of them stay.
    /// `moved` gets both shards and each row that stays.
    pub(in crate::time_join) fn take_over(
        &self,
        old: &Self,
        from: &mut Shard,
        to: &mut Shard,
        mut rewrite: impl FnMut(Vec<&[u8]>, &mut Rows) -> Result<Option<Vec<bool>>>,
        mut moved: impl FnMut(&mut Shard, &mut Shard, Moved<'_>),
    ) -> Result<()> {
        let mut rows = Rows::default();
        let mut chunk = Vec::new();

        scan_point(from, old.table, |from, records| {
            let stored = rows_of(records)?;
            let stays = rewrite(stored.iter().map(|row| row.bytes).collect(), &mut rows)?;

            let mut staying =
                stored.iter().enumerate().filter(|(at, _)| stays.as_ref().is_none_or(|stays| stays[*at])).peekable();
            for (record, (hash, name, old_chunk)) in records.iter().enumerate() {
                let header = Header::of(old_chunk)?;
                let key = &name[..name.len().checked_sub(size_of::<i64>() + NUMBER_BYTES).ok_or_else(damaged)?];

                // A chunk that loses all its rows is still needed to find those before it.
                chunk.clear();
                chunk.extend_from_slice(&old_chunk[..HEADER_BYTES]);

                while let Some((at, stored)) = staying.next_if(|(_, stored)| stored.record == record) {
                    let row = rows.row(at);
                    let id = RowId { location: header.location(chunk.len()), ..stored.id };
                    chunk.extend_from_slice(&id.time_us.to_le_bytes());
                    push_varint(&mut chunk, row.len() as u64);
                    chunk.extend_from_slice(row);
                    moved(from, to, Moved { key, from: stored.id, to: id, row });
                }

                to.point(self.table, 0).put(hash, name, &chunk);
                make_room_if_full(from)?;
                make_room_if_full(to)?;
            }

            Ok(())
        })
    }
}
