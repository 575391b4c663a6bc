//! The rows that one partition of a changelog has given a key, and what it has done in this epoch, for [`LastChanges`](super::LastChanges).

use tiderace_base::record_stamp::{RecordStamp, RowImage};

use super::{DELETE_BY_KEY, is_committed_by};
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

    /// An equal row that comes later in the log is a second one, under a deferred constraint.
    fn repeats(&self, earlier: &Self) -> bool {
        let transactions_since = self.image.transaction.wrapping_sub(earlier.image.transaction).cast_signed();
        let is_later = match (self.image.position, earlier.image.position) {
            // A row of a snapshot has the position and the time of the snapshot.
            _ if earlier.image.overwrites => transactions_since != 0,
            (Some(_), Some(_)) => self.is_after(earlier),
            _ => transactions_since > 0,
        };
        self.is_same(earlier) && !is_later
    }

    fn is_after(&self, earlier: &Self) -> bool {
        let (Some(own), Some(other)) = (self.image.position, earlier.image.position) else { return false };
        (own.committed_ms, own.lsn) > (other.committed_ms, other.lsn)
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
    /// If the table has rows that the copy doesn't know: the commit time of the last one that it has forgotten.
    pub forgotten_ms: Option<i64>,
    /// Whether the deleted row has only NULLs and zeros beside its key, as if the database had sent nothing else.
    pub is_blank: &'a dyn Fn() -> bool,
}

impl Evidence<'_> {
    /// Whether `deleted` means `inserted` although their images differ, as after the table has gained a column.
    fn suggests(&self, deleted: &Row<'_>, inserted: &Row<'_>) -> bool {
        if !deleted.may_share_transaction(inserted) {
            return true;
        }
        let is_displaced = self.is_deferred && deleted.image.position.is_some();
        !is_displaced && (deleted.values == inserted.values || (self.is_blank)())
    }
}

/// What a delete proves about its table.
#[derive(Default)]
pub(super) struct Proof {
    /// A row was deleted after another one had been inserted with its key.
    pub had_two_rows: bool,
    /// The later of two rows was deleted. An ordinary key looks like that too, after a `TRUNCATE` that the producer has skipped.
    pub kept_earlier_row: bool,
    pub had_unknown_row: bool,
}

#[derive(Default)]
pub(super) struct KeyChanges<'a> {
    /// The number of the key's latest change among those of the operator.
    pub number: i64,
    /// That change, and whether it was a delete.
    last: RowImage,
    is_last_delete: bool,
    /// The rows that are inserted and not deleted, the latest last.
    current: [Row<'a>; CURRENT_MAX],
    current_count: usize,
    /// How many of them are from earlier epochs.
    earlier_count: usize,
    /// The copy knows a change before the one that it is applying. It isn't stored.
    is_known: bool,
    /// The key has no row from before the changes that the copy knows.
    is_complete: bool,

    /// The hash of the value of this epoch's first record.
    first_record: u32,
    has_several_records: bool,
    /// The first deleted row that this epoch has not inserted, or else the last one that the sink may have.
    deleted: Option<Row<'a>>,
    is_deleted_row_older: bool,
    /// The key has no row, unless it is deferred.
    pub is_doubtful: bool,
}

impl<'a> KeyChanges<'a> {
    /// What stays for later epochs.
    pub(super) fn settled(&self) -> Self {
        let Self { number, last, is_last_delete, current, current_count, is_complete, .. } = *self;
        let earlier_count = current_count;
        Self { number, last, is_last_delete, current, current_count, earlier_count, is_complete, ..Self::default() }
    }

    pub(super) fn begin_epoch(&mut self, stamp: &RecordStamp) {
        self.first_record = stamp.value_hash;
    }

    /// Whether a later epoch may need the key's rows. A doubtful key would only push out keys whose rows are known.
    pub(super) fn is_worth_keeping(&self) -> bool {
        self.last.is_deferrable && !self.is_doubtful
    }

    pub(super) fn has_row(&self) -> bool {
        self.current_count > 0
    }

    /// When the key's last change was committed; 0 if the record doesn't say.
    pub(super) fn committed_ms(&self) -> i64 {
        self.last.position.map_or(0, |position| position.committed_ms)
    }

    fn current(&self) -> &[Row<'a>] {
        &self.current[..self.current_count]
    }

    fn remove(&mut self, at: usize) -> Row<'a> {
        let row = self.current[at];
        self.current[at..].rotate_left(1);
        self.current_count -= 1;
        self.earlier_count -= usize::from(at < self.earlier_count);
        row
    }

    fn remove_first(&mut self, count: usize) {
        for _ in 0..count {
            self.remove(0);
        }
    }

    /// Call it before each insert or delete. Returns `false` for a change that has certainly been read before.
    pub(super) fn begin_change(&mut self, stamp: &RecordStamp, image: RowImage, is_delete: bool, number: i64) -> bool {
        self.is_known = self.number != 0;
        self.number = number;
        self.has_several_records |= self.first_record != stamp.value_hash;
        if self.is_past(&image, is_delete) {
            return false;
        }

        self.last = image;
        self.is_last_delete = is_delete;
        true
    }

    fn is_past(&self, image: &RowImage, is_delete: bool) -> bool {
        let (Some(last), Some(position)) = (self.last.position, image.position) else { return false };
        if self.last.overwrites || image.overwrites {
            return false;
        }

        let is_same_delete = position == last && is_delete && self.is_last_delete;
        is_committed_by(position, last, image.transaction == self.last.transaction) && (position.lsn < last.lsn || is_same_delete)
    }

    pub(super) fn insert(&mut self, row: Row<'a>) {
        self.is_doubtful = false;
        if row.image.overwrites {
            self.remove_first(self.current_count);
            self.is_complete = true;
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

    pub(super) fn delete(&mut self, row: Row<'a>, evidence: &Evidence<'_>) -> Proof {
        let same = self.current().iter().rposition(|current| current.is_same(&row));
        let latest = self.current_count.checked_sub(1);
        match same.or_else(|| latest.filter(|at| evidence.suggests(&row, &self.current[*at]))) {
            Some(at) => self.delete_known(at, row, evidence),
            None => self.delete_unknown(row, evidence),
        }
    }

    fn delete_known(&mut self, at: usize, row: Row<'a>, evidence: &Evidence<'_>) -> Proof {
        let is_older = at < self.earlier_count;
        let inserted = self.remove(at);

        // A deferred constraint holds at each commit, so the rows before this one are left only within its transaction.
        if !row.may_share_transaction(&inserted) {
            self.remove_first(at);
            self.is_complete = true;
        } else if row.image.transaction == 0 {
            self.remove_first(at.min(self.earlier_count));
        }

        if let Some(&left) = self.current().last() {
            self.note_deleted(row, is_older);
            let was_latest = at == self.current_count;
            return Proof {
                had_two_rows: !was_latest && left.is_after(&inserted) && row.follows(&left),
                kept_earlier_row: was_latest && inserted.is_after(&left) && row.follows(&inserted),
                had_unknown_row: false,
            };
        }

        // The sink may have a row that this one displaced. With an ordinary key it may only have this one, from an earlier run.
        let may_have_displaced = row.follows(&inserted) && !self.is_complete && evidence.forgotten_ms.is_some();
        let is_spared = may_have_displaced && evidence.is_deferred && !is_older;
        if !is_spared {
            self.note_deleted(row, is_older);
            self.is_doubtful = may_have_displaced;
        }
        Proof::default()
    }

    fn delete_unknown(&mut self, row: Row<'a>, evidence: &Evidence<'_>) -> Proof {
        let had_two_rows = self.current().last().is_some_and(|latest| row.follows(latest));
        let had_unknown_row = row.image.position.is_some() && (!self.is_known || had_two_rows && !self.is_complete);

        // The transaction is so large that the copy may have forgotten a row with which it has displaced this one.
        let committed_ms = row.image.position.map(|position| position.committed_ms);
        self.is_doubtful = had_unknown_row && self.current_count == 0 && committed_ms == evidence.forgotten_ms;

        self.is_complete = true;
        self.note_deleted(row, true);
        Proof { had_two_rows, had_unknown_row, kept_earlier_row: false }
    }

    fn note_deleted(&mut self, row: Row<'a>, is_older: bool) {
        if !self.is_deleted_row_older {
            self.deleted = Some(row);
            self.is_deleted_row_older = is_older;
        }
    }

    /// The changes for the sink, with their weights.
    pub(super) fn result(&self) -> [Option<(Row<'a>, i64)>; 2] {
        let old = self.deleted.filter(|_| self.is_deleted_row_older);
        match (old, self.current().last().copied()) {
            (Some(old), Some(new)) if old.values == new.values => [None, (!self.is_one_update()).then_some((new, 1))],
            (None, None) => [self.deleted.map(|row| (row, DELETE_BY_KEY)), None],
            (old, new) => [old.map(|row| (row, -1)), new.map(|row| (row, 1))],
        }
    }

    /// Only that shows which row the sink had.
    fn is_one_update(&self) -> bool {
        !self.has_several_records && !self.is_last_delete && self.current_count == 1
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.clear();
        bytes.extend(self.number.to_le_bytes());
        bytes.extend(self.last.encode());
        bytes.extend(self.first_record.to_le_bytes());
        bytes.push(self.earlier_count as u8);
        let flags = [
            self.is_last_delete,
            self.is_complete,
            self.has_several_records,
            self.deleted.is_some(),
            self.is_deleted_row_older,
            self.is_doubtful,
        ];
        bytes.extend(flags.map(u8::from));

        for row in self.deleted.iter().chain(self.current()) {
            row.encode(bytes);
        }
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Result<Self> {
        Self::try_decode(bytes).ok_or_else(|| Diagnostic::internal("the changes of a key are damaged"))
    }

    fn try_decode(mut bytes: &'a [u8]) -> Option<Self> {
        let number = i64::from_le_bytes(take_array(&mut bytes)?);
        let last = RowImage::decode(bytes.split_off(..RowImage::BYTES)?)?;
        let first_record = u32::from_le_bytes(take_array(&mut bytes)?);
        let [earlier_count] = take_array(&mut bytes)?.map(usize::from);
        let [is_last_delete, is_complete, has_several_records, has_deleted, is_deleted_row_older, is_doubtful] =
            take_array(&mut bytes)?.map(|flag| flag != 0);

        let mut changes = Self {
            number,
            last,
            is_last_delete,
            earlier_count,
            is_complete,
            first_record,
            has_several_records,
            is_deleted_row_older,
            is_doubtful,
            ..Self::default()
        };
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
