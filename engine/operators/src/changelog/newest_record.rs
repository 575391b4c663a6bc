//! What [`UpsertOrder`](super::UpsertOrder) stores about a key.
//!
//! ```text
//! stamp (28 bytes) [position in the log (16)] [hash of the row (4) its transaction (4) [mark of a displaced row (4)]…] flags (1)
//! ```

use std::cmp::Ordering;

use tiderace_base::record_stamp::{LogPosition, RecordStamp, RowImage};

use super::{Displacement, is_committed_by};

/// How many displaced rows a key remembers. A deferred constraint gives a key two rows, and a repeat of its changes a few more.
const DISPLACED_MAX: usize = 4;

const DELETED: u8 = 1;
const INHERITS_VALUES: u8 = 2;
const IS_TRACED: u8 = 4;
const DISPLACED_UNKNOWN: u8 = 8;
/// Two bits of the flags have the [`PreviousRow`].
const PREVIOUS_ROW_SHIFT: u8 = 4;
const HAS_POSITION: u8 = 64;

/// One row of a record.
#[derive(Clone, Copy)]
pub(super) struct Upsert {
    pub stamp: RecordStamp,
    pub image: Option<RowImage>,
    pub is_delete: bool,
    /// It is an update that leaves out unchanged values.
    pub omits_values: bool,
}

impl Upsert {
    /// Whether it is a new row that doesn't stand for the delete of the key's previous one.
    pub(super) fn adds_row(&self) -> bool {
        !self.is_delete && self.image.is_some_and(|image| !image.overwrites)
    }

    pub(super) fn hash(&self) -> Option<u32> {
        self.image.map(|image| image.hash)
    }

    fn transaction(&self) -> u32 {
        self.image.map_or(0, |image| image.transaction)
    }

    /// A row of a snapshot has the position at which the snapshot began.
    fn position(&self) -> Option<LogPosition> {
        self.image.filter(|image| !image.overwrites)?.position
    }
}

/// The newest record of a key that has passed.
#[derive(Clone, Copy)]
pub(super) struct NewestRecord {
    pub stamp: RecordStamp,
    pub is_deleted: bool,
    /// The key's row has values that its partition's records left out as unchanged.
    pub inherits_values: bool,
    /// Each of the key's deletes had the whole row of an insert, and no row was overwritten.
    pub is_traced: bool,
    /// Of the row's image.
    pub hash: Option<u32>,
    /// Of the row's image too.
    transaction: u32,
    /// Of the last change that wasn't taken for a repeat.
    position: Option<LogPosition>,
    previous: PreviousRow,
    /// The rows that another one has replaced before their delete, the latest first. 0 stands for none.
    displaced: [u32; DISPLACED_MAX],
    /// One of them has no hash, as an earlier release has read it.
    displaced_unknown: bool,
}

/// The row that the key's row has displaced. A deferred constraint has one of the two deleted within the transaction of the later.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PreviousRow {
    None,
    /// Only their transactions tell an equal row from a repeated change.
    Equal,
    EqualAndDeleted,
    /// It is the latest of the displaced rows, and `UpsertNormalize` keeps its values.
    Kept,
}

impl PreviousRow {
    const ALL: [Self; 4] = [Self::None, Self::Equal, Self::EqualAndDeleted, Self::Kept];
}

/// A row's delete comes from the partition of its insert. A delete with only its key may look like a row of another one.
/// The mark of a mark is the hash again.
fn mark(hash: u32, stamp: &RecordStamp) -> u32 {
    (hash ^ stamp.partition as u32).max(1)
}

impl NewestRecord {
    /// The state after `new` has passed.
    pub(super) fn after(last: Option<&Self>, new: &Upsert) -> Self {
        let inherits_values = last.is_none_or(|last| last.inherits_values || last.stamp.partition != new.stamp.partition);
        let mut next = Self {
            stamp: new.stamp,
            is_deleted: new.is_delete,
            inherits_values: !new.is_delete && new.omits_values && inherits_values,
            is_traced: last.is_none() && !new.is_delete && new.image.is_some(),
            hash: new.hash(),
            transaction: new.transaction(),
            position: new.position(),
            previous: PreviousRow::None,
            displaced: [0; DISPLACED_MAX],
            displaced_unknown: false,
        };
        let Some(last) = last.filter(|last| new.adds_row() || last.is_deleted_by(new)) else { return next };

        next.is_traced = last.is_traced;
        next.displaced = last.displaced;

        if new.adds_row() && !last.is_deleted {
            next.displaced_unknown = last.displaced_unknown || last.hash.is_none();
            if let Some(hash) = last.hash.filter(|hash| Some(*hash) != next.hash) {
                next.displace(mark(hash, &last.stamp));
            }
            next.previous = last.as_previous_of(new);
        }

        if let Some(hash) = next.hash {
            next.forget(mark(hash, &new.stamp));
        }

        next
    }

    /// What the key's row becomes when `new` is inserted over it. An insert of an earlier transaction is a repeat.
    fn as_previous_of(&self, new: &Upsert) -> PreviousRow {
        if self.transaction == 0 || new.transaction() == 0 || self.stamp.partition != new.stamp.partition {
            return PreviousRow::None;
        }

        let order = new.transaction().wrapping_sub(self.transaction).cast_signed().cmp(&0);
        let had_equal = matches!(self.previous, PreviousRow::Equal | PreviousRow::EqualAndDeleted);
        match order {
            Ordering::Less => PreviousRow::None,
            _ if self.hash != new.hash() => PreviousRow::Kept,
            Ordering::Equal if !had_equal => PreviousRow::None,
            Ordering::Equal | Ordering::Greater => PreviousRow::Equal,
        }
    }

    /// Whether `new` is the delete of the key's current row, with all its values.
    pub(super) fn is_deleted_by(&self, new: &Upsert) -> bool {
        new.is_delete && !self.is_deleted && self.hash.is_some() && self.hash == new.hash()
    }

    fn is_deleted_within_transaction(&self, new: &Upsert) -> bool {
        self.is_deleted_by(new) && self.transaction == new.transaction()
    }

    /// Whether the previous row must be kept, as it may return.
    pub(super) fn keeps_previous(&self) -> bool {
        self.previous == PreviousRow::Kept
    }

    /// Whether `new` has certainly been read before.
    pub(super) fn is_repeated(&self, new: &Upsert) -> bool {
        let is_displacement =
            self.keeps_previous() && new.adds_row() && self.hash == new.hash() && self.transaction == new.transaction();
        is_displacement || self.is_past(new)
    }

    /// The log alone doesn't prove that: a restored server reuses its positions, and under a deferred constraint the transaction
    /// that changes a key first may commit last.
    fn is_past(&self, new: &Upsert) -> bool {
        let (Some(last), Some(position)) = (self.position, new.position()) else { return false };
        if self.stamp.partition != new.stamp.partition {
            return false;
        }

        let is_earlier = is_committed_by(position, last, self.transaction == new.transaction());
        let is_absorbed_delete = position == last && new.is_delete && self.previous == PreviousRow::EqualAndDeleted;
        is_earlier && (position.lsn < last.lsn || is_absorbed_delete)
    }

    /// Notes that `new` is read, whether or not it will pass.
    pub(super) fn advance(&mut self, new: &Upsert) {
        if self.stamp.partition == new.stamp.partition {
            self.position = new.position();
        }
    }

    /// Applies `new` if it is the delete of one of two rows that are both stored.
    pub(super) fn resolve(&mut self, new: &Upsert) -> Option<Displacement> {
        if !self.keeps_previous() || !new.is_delete || new.stamp.partition != self.stamp.partition {
            return None;
        }

        let previous = self.displaced[0];
        let outcome = if self.is_deleted_within_transaction(new) {
            // The two change places, as this delete may be repeated.
            self.displaced[0] = mark(new.hash()?, &new.stamp);
            self.hash = Some(mark(previous, &self.stamp));
            Displacement::IsUndone
        } else if mark(new.hash()?, &new.stamp) == previous {
            Displacement::Ends
        } else {
            return None;
        };

        self.previous = PreviousRow::None;
        Some(outcome)
    }

    /// Whether `new` is the delete of a displaced row, which must leave the current one. That row stays known, as its delete may
    /// be repeated.
    pub(super) fn absorbs(&mut self, new: &Upsert) -> bool {
        if self.previous == PreviousRow::Equal && self.is_deleted_within_transaction(new) {
            self.previous = PreviousRow::EqualAndDeleted;
            return true;
        }

        let Some(hash) = new.hash().filter(|_| new.is_delete && !self.is_deleted_by(new)) else { return false };
        let mark = mark(hash, &new.stamp);
        if !self.displaced.contains(&mark) && std::mem::take(&mut self.displaced_unknown) {
            self.displace(mark);
        }
        self.displaced.contains(&mark)
    }

    /// Notes that `new` is outdated, so that its delete will be too.
    pub(super) fn skip(&mut self, new: &Upsert) {
        if let Some(hash) = new.hash().filter(|_| new.adds_row() && self.hash.is_some()) {
            self.displace(mark(hash, &new.stamp));
        }
    }

    fn displace(&mut self, mark: u32) {
        if self.keeps_previous() {
            self.previous = PreviousRow::None;
        }
        self.forget(mark);
        self.displaced.rotate_right(1);
        self.displaced[0] = mark;
    }

    fn forget(&mut self, mark: u32) {
        if let Some(at) = self.displaced.iter().position(|known| *known == mark) {
            self.displaced[at] = 0;
            self.displaced[at..].rotate_left(1);
        }
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.clear();
        bytes.extend(self.stamp.encode());
        if let Some(position) = self.position {
            bytes.extend(position.encode());
        }

        if let Some(hash) = self.hash {
            bytes.extend(hash.to_le_bytes());
            bytes.extend(self.transaction.to_le_bytes());
            bytes.extend(self.displaced.iter().filter(|mark| **mark != 0).flat_map(|mark| mark.to_le_bytes()));
        }

        let flags = [
            (self.is_deleted, DELETED),
            (self.inherits_values, INHERITS_VALUES),
            (self.is_traced, IS_TRACED),
            (self.displaced_unknown, DISPLACED_UNKNOWN),
            (self.position.is_some(), HAS_POSITION),
            (true, (self.previous as u8) << PREVIOUS_ROW_SHIFT),
        ];
        bytes.push(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum());
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (flags, rest) = bytes.split_last()?;
        let position_bytes = if flags & HAS_POSITION == 0 { 0 } else { LogPosition::BYTES };
        let (position, hashes) = rest.get(RecordStamp::BYTES..)?.split_at_checked(position_bytes)?;
        let (hashes, _) = hashes.as_chunks();
        let mut hashes = hashes.iter().copied().map(u32::from_le_bytes);

        Some(Self {
            stamp: RecordStamp::decode(rest)?,
            is_deleted: flags & DELETED != 0,
            inherits_values: flags & INHERITS_VALUES != 0,
            is_traced: flags & IS_TRACED != 0,
            hash: hashes.next(),
            transaction: hashes.next().unwrap_or(0),
            position: LogPosition::decode(position),
            previous: PreviousRow::ALL[usize::from(flags >> PREVIOUS_ROW_SHIFT) % PreviousRow::ALL.len()],
            displaced: std::array::from_fn(|_| hashes.next().unwrap_or(0)),
            displaced_unknown: flags & DISPLACED_UNKNOWN != 0,
        })
    }
}
