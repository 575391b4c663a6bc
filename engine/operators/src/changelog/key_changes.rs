//! What one partition of a changelog has done to a key in an epoch, for [`LastChanges`](super::LastChanges).

use tiderace_base::record_stamp::{LogPosition, RecordStamp, RowImage};

use super::DELETE_BY_KEY;
use crate::error::{Diagnostic, Result};

/// How many rows a key has at most. A deferred constraint gives it two, and a repeat of its changes a few more.
const CURRENT_MAX: usize = 4;

/// Records without a position in the log may be of one transaction if their timestamps are this close.
const TRANSACTION_MS_MAX: u64 = 60_000;

/// An inserted or deleted row.
#[derive(Clone, Copy, Default)]
pub(super) struct Row<'a> {
    pub image: RowImage,
    /// The timestamp of its record.
    pub time_ms: i64,
    /// The sink's columns.
    pub values: &'a [u8],
}

impl<'a> Row<'a> {
    fn is_same(&self, other: &Self) -> bool {
        self.image.hash == other.image.hash && self.values == other.values
    }

    /// An equal row of a later transaction is a second one, under a deferred constraint.
    fn repeats(&self, earlier: &Self) -> bool {
        self.is_same(earlier) && self.image.transaction.wrapping_sub(earlier.image.transaction).cast_signed() <= 0
    }

    /// Whether the log proves that the change `self` comes after `earlier` in one transaction.
    fn follows(&self, earlier: &Self) -> bool {
        let (Some(position), Some(before)) = (self.image.position, earlier.image.position) else { return false };
        self.may_share_transaction(earlier) && !earlier.image.overwrites && before.lsn < position.lsn
    }

    fn may_share_transaction(&self, other: &Self) -> bool {
        let is_close = match (self.image.position, other.image.position) {
            (Some(own), Some(other)) => own.committed_ms == other.committed_ms,
            _ => self.time_ms.abs_diff(other.time_ms) <= TRANSACTION_MS_MAX,
        };
        is_close && self.image.transaction == other.image.transaction
    }

    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.image.encode());
        bytes.extend(self.time_ms.to_le_bytes());
        bytes.extend((self.values.len() as u32).to_le_bytes());
        bytes.extend(self.values);
    }

    fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let image = RowImage::decode(bytes.split_off(..RowImage::BYTES)?)?;
        let time_ms = i64::from_le_bytes(take_array(bytes)?);
        let length = u32::from_le_bytes(take_array(bytes)?);
        Some(Self { image, time_ms, values: bytes.split_off(..length as usize)? })
    }
}

fn take_array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

/// What decides which row a delete means.
pub(super) struct Evidence<'a> {
    /// The records have proven that a key of this table can have two rows.
    pub is_deferred: bool,
    /// Whether the deleted row has only NULLs and zeros beside its key, as if the database had sent nothing else.
    pub is_blank: &'a dyn Fn() -> bool,
}

impl Evidence<'_> {
    /// Whether `deleted` means `inserted` although their images differ, as after the table has gained a column.
    fn suggests(&self, deleted: &Row<'_>, inserted: &Row<'_>, has_same_values: bool) -> bool {
        let is_displaced = self.is_deferred && deleted.image.position.is_some() && deleted.may_share_transaction(inserted);
        !is_displaced && (has_same_values || (self.is_blank)())
    }
}

/// A row that an earlier epoch has given to the sink. A hash stands for its values.
#[derive(Clone, Copy)]
pub(super) struct WrittenRow {
    image: RowImage,
    time_ms: i64,
    values_hash: u32,
}

impl WrittenRow {
    fn of(row: &Row<'_>) -> Self {
        Self { image: row.image, time_ms: row.time_ms, values_hash: RowImage::of(row.values).hash }
    }

    pub(super) fn position(&self) -> Option<LogPosition> {
        self.image.position
    }

    fn without_values(&self) -> Row<'static> {
        Row { image: self.image, time_ms: self.time_ms, values: &[] }
    }

    /// Whether `row`, which is deleted, is this one.
    fn is(&self, row: &Row<'_>, evidence: &Evidence<'_>) -> bool {
        let has_same_values = self.values_hash == Self::of(row).values_hash;
        self.image.hash == row.image.hash || evidence.suggests(row, &self.without_values(), has_same_values)
    }

    /// Whether its transaction had ended before `row` was changed.
    fn is_committed_before(&self, row: &Row<'_>) -> bool {
        let order = |position: LogPosition| (position.committed_ms, position.lsn);
        let (Some(own), Some(later)) = (self.image.position, row.image.position) else { return false };
        self.image.transaction != row.image.transaction && order(own) < order(later)
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.image.encode());
        bytes.extend(self.time_ms.to_le_bytes());
        bytes.extend(self.values_hash.to_le_bytes());
    }

    pub(super) fn take(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            image: RowImage::decode(bytes.split_off(..RowImage::BYTES)?)?,
            time_ms: i64::from_le_bytes(take_array(bytes)?),
            values_hash: u32::from_le_bytes(take_array(bytes)?),
        })
    }
}

#[derive(Default)]
pub(super) struct KeyChanges<'a> {
    /// The number of the key's latest change among those of the operator.
    pub number: i64,
    /// The hash of the first record's value.
    first_record: u32,
    has_several_records: bool,
    /// The sink had a row of an unfinished transaction when the epoch began.
    was_written: bool,
    /// That row, until it is deleted or its transaction ends.
    written: Option<WrittenRow>,
    /// The first deleted row that this epoch has not inserted, or else the last one that the sink may have.
    deleted: Option<Row<'a>>,
    is_deleted_row_older: bool,
    /// The rows that are inserted and not deleted, the latest last.
    current: [Row<'a>; CURRENT_MAX],
    current_count: usize,
}

impl<'a> KeyChanges<'a> {
    /// Before the epoch's first change, which is that of `row`.
    pub(super) fn new(stamp: &RecordStamp, row: &Row<'_>, written: Option<WrittenRow>) -> Self {
        let written = written.filter(|written| !written.is_committed_before(row));
        Self { first_record: stamp.value_hash, was_written: written.is_some(), written, ..Self::default() }
    }

    fn current(&self) -> &[Row<'a>] {
        &self.current[..self.current_count]
    }

    fn remove(&mut self, at: usize) -> Row<'a> {
        let row = self.current[at];
        self.current[at..].rotate_left(1);
        self.current_count -= 1;
        row
    }

    /// Call it before each insert or delete.
    pub(super) fn begin_change(&mut self, stamp: &RecordStamp, row: &Row<'_>, number: i64) {
        self.number = number;
        self.has_several_records |= self.first_record != stamp.value_hash;
        self.written.take_if(|written| !row.may_share_transaction(&written.without_values()));
    }

    pub(super) fn insert(&mut self, row: Row<'a>) {
        self.written.take_if(|written| row.image.overwrites || written.image.hash == row.image.hash);
        if row.image.overwrites {
            self.current_count = 0;
        }
        if let Some(at) = self.current().iter().rposition(|earlier| row.repeats(earlier)) {
            self.remove(at);
        }
        if self.current_count == CURRENT_MAX {
            self.remove(0);
        }

        self.current[self.current_count] = row;
        self.current_count += 1;
    }

    /// Returns whether the log proves that the key has had two rows.
    pub(super) fn delete(&mut self, row: Row<'a>, evidence: &Evidence<'_>) -> bool {
        let same = self.current().iter().rposition(|current| current.is_same(&row));
        let is_suggested = |current: &Row<'_>| evidence.suggests(&row, current, current.values == row.values);
        if let Some(at) = same.or_else(|| self.current().iter().rposition(is_suggested)) {
            // The sink may have the row that this one displaced. With an ordinary key it may only have this one, from an earlier run.
            let inserted = self.remove(at);
            let spares_sink = evidence.is_deferred && row.follows(&inserted) && !self.was_written;
            if !spares_sink && !self.is_deleted_row_older {
                self.deleted = Some(row);
            }
            return false;
        }

        self.written.take_if(|written| written.is(&row, evidence));
        if let Some(written) = self.written {
            return row.follows(&written.without_values());
        }

        if !self.is_deleted_row_older {
            self.deleted = Some(row);
            self.is_deleted_row_older = true;
        }
        self.current().last().is_some_and(|latest| row.follows(latest))
    }

    /// The changes for the sink, with their weights.
    pub(super) fn result(&self) -> [Option<(Row<'a>, i64)>; 2] {
        let old = self.deleted.filter(|_| self.is_deleted_row_older);
        match (old, self.current().last().copied()) {
            (Some(old), Some(new)) if old.values == new.values => [None, (!self.is_one_update()).then_some((new, 1))],
            (None, None) => [self.deleted.filter(|_| self.written.is_none()).map(|row| (row, DELETE_BY_KEY)), None],
            (old, new) => [old.map(|row| (row, -1)), new.map(|row| (row, 1))],
        }
    }

    /// Only that shows which row the sink had.
    fn is_one_update(&self) -> bool {
        self.is_deleted_row_older && !self.has_several_records && !self.was_written
    }

    /// The row that the sink has after this epoch, if it may have displaced one whose delete is still to come.
    pub(super) fn displacing_row(&self) -> Option<WrittenRow> {
        let Some(latest) = self.current().last() else { return self.written };
        let may_displace = latest.image.is_deferrable && !latest.image.overwrites && !self.is_one_update();
        may_displace.then(|| WrittenRow::of(latest))
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.clear();
        bytes.extend(self.number.to_le_bytes());
        bytes.extend(self.first_record.to_le_bytes());
        let flags = [
            self.has_several_records,
            self.was_written,
            self.written.is_some(),
            self.deleted.is_some(),
            self.is_deleted_row_older,
        ];
        bytes.extend(flags.map(u8::from));

        if let Some(written) = self.written {
            written.encode(bytes);
        }
        for row in self.deleted.iter().chain(self.current()) {
            row.encode(bytes);
        }
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Result<Self> {
        Self::try_decode(bytes).ok_or_else(|| Diagnostic::internal("the changes of a key are damaged"))
    }

    fn try_decode(mut bytes: &'a [u8]) -> Option<Self> {
        let number = i64::from_le_bytes(take_array(&mut bytes)?);
        let first_record = u32::from_le_bytes(take_array(&mut bytes)?);
        let [has_several_records, was_written, has_written, has_deleted, is_deleted_row_older] =
            take_array(&mut bytes)?.map(|flag| flag != 0);

        let mut changes =
            Self { number, first_record, has_several_records, was_written, is_deleted_row_older, ..Self::default() };
        if has_written {
            changes.written = Some(WrittenRow::take(&mut bytes)?);
        }
        if has_deleted {
            changes.deleted = Some(Row::take(&mut bytes)?);
        }
        while !bytes.is_empty() {
            *changes.current.get_mut(changes.current_count)? = Row::take(&mut bytes)?;
            changes.current_count += 1;
        }

        Some(changes)
    }
}
