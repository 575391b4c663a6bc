//! Where and when the record of an upsert was written. It orders the records of a key that are in several partitions.

/// The key of a hidden metadata column with each row's [`RecordStamp`], as `BinaryView`.
pub const RECORD_STAMP: &str = "tiderace.record_stamp";

/// Describes one record. `_s` means seconds since 1970 on the workers' clocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordStamp {
    /// Identifies its partition among those of the table.
    pub partition: u64,
    /// Its own timestamp.
    pub time_ms: i64,
    /// A hash of its value.
    pub value_hash: u32,
    /// When it was read.
    pub read_s: u32,
    /// By the end of its epoch, the job has read all records that were written before this time.
    pub complete_s: u32,
}

impl RecordStamp {
    /// The length of an encoded stamp.
    pub const BYTES: usize = 28;

    /// Its form in a column and in checkpoints.
    #[must_use]
    #[inline]
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.partition.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.time_ms.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.value_hash.to_le_bytes());
        bytes[20..24].copy_from_slice(&self.read_s.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.complete_s.to_le_bytes());
        bytes
    }

    /// Reads the stamp at the start of `bytes`; `None` if they are too few.
    #[must_use]
    #[inline]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; Self::BYTES] = bytes.first_chunk()?;
        Some(Self {
            partition: u64::from_le_bytes(*bytes.first_chunk()?),
            time_ms: i64::from_le_bytes(*bytes[8..].first_chunk()?),
            value_hash: u32::from_le_bytes(*bytes[16..].first_chunk()?),
            read_s: u32::from_le_bytes(*bytes[20..].first_chunk()?),
            complete_s: u32::from_le_bytes(*bytes[24..].first_chunk()?),
        })
    }
}

/// Tells the rows of one key apart by all their fields, also those that the job doesn't read. In a column of stamps, it follows the
/// stamp of each row whose format has whole rows.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowImage {
    /// The same for a new row and for the old row of its next change.
    pub hash: u32,
    /// The number of the change's transaction, which wraps around; 0 if the record has none.
    pub transaction: u32,
    /// `None` if the record has none.
    pub position: Option<LogPosition>,
    /// No delete will come for the key's previous row, as with a snapshot, or an update without its old row.
    pub overwrites: bool,
    /// The record's database may let a key have two rows within a transaction.
    pub is_deferrable: bool,
}

impl RowImage {
    const OVERWRITES: u8 = 1;
    const IS_DEFERRABLE: u8 = 2;

    /// The length of an encoded image.
    pub const BYTES: usize = 9 + LogPosition::BYTES;

    /// The image of a row as its record has it.
    #[must_use]
    pub fn of(row: &[u8]) -> Self {
        Self { hash: twox_hash::XxHash3_64::oneshot(row) as u32, ..Self::default() }
    }

    /// The image with the fields `txId`, `lsn` and `ts_ms` of Debezium's `source`.
    #[must_use]
    pub fn with_source(self, [transaction, lsn, committed_ms]: [Option<i64>; 3]) -> Self {
        let position = lsn.zip(committed_ms).map(|(lsn, committed_ms)| LogPosition { lsn, committed_ms });
        // The databases whose records have a time but no `txId`, such as MySQL, check a key after each row.
        let is_deferrable = transaction.is_some() || committed_ms.is_none();
        Self { transaction: transaction.unwrap_or(0) as u32, position, is_deferrable, ..self }
    }

    /// Its form in a column.
    #[must_use]
    pub fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..4].copy_from_slice(&self.hash.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.transaction.to_le_bytes());
        bytes[8] = u8::from(self.overwrites) * Self::OVERWRITES + u8::from(self.is_deferrable) * Self::IS_DEFERRABLE;
        if let Some(position) = self.position {
            bytes[9..].copy_from_slice(&position.encode());
        }
        bytes
    }

    /// Reads the image after the stamp at the start of `bytes`.
    #[must_use]
    pub fn after_stamp(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes.get(RecordStamp::BYTES..)?)
    }

    /// Reads the image at the start of `bytes`.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; Self::BYTES] = bytes.first_chunk()?;
        Some(Self {
            hash: u32::from_le_bytes(*bytes.first_chunk()?),
            transaction: u32::from_le_bytes(*bytes[4..].first_chunk()?),
            overwrites: bytes[8] & Self::OVERWRITES != 0,
            is_deferrable: bytes[8] & Self::IS_DEFERRABLE != 0,
            position: LogPosition::decode(&bytes[9..]),
        })
    }
}

/// Where a change is in PostgreSQL's log.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// It is never 0.
    pub lsn: i64,
    /// When its transaction was committed.
    pub committed_ms: i64,
}

impl LogPosition {
    /// The length of an encoded position.
    pub const BYTES: usize = 16;

    /// Its form in a column and in checkpoints.
    #[must_use]
    pub fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.lsn.to_le_bytes());
        bytes[8..].copy_from_slice(&self.committed_ms.to_le_bytes());
        bytes
    }

    /// Reads the position at the start of `bytes`. Zeros stand for none.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let lsn = i64::from_le_bytes(*bytes.first_chunk()?);
        let committed_ms = i64::from_le_bytes(*bytes[8..].first_chunk()?);
        (lsn != 0).then_some(Self { lsn, committed_ms })
    }
}
