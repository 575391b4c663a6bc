//! Recovery of a log after a crash.

use super::format::{HEADER_BYTES, HEADER_COPY_AT, HeaderError, RECORD_HEADER_BYTES, SegmentHeader, length_at, record_at};
use super::{LogError, Lsn, SegmentKind};
use crate::device::{Device, DeviceError, DeviceOp, Done, FileName};
use crate::directory_kind::foreign_file;

/// Longest segment file that is read.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// A record that recovery hands out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry<'a> {
    pub(crate) payload: &'a [u8],
    pub(crate) is_control: bool,
    /// The position after the record.
    pub(crate) end: Lsn,
}

/// A segment and the position after its last whole group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecoveredSegment {
    pub(crate) header: SegmentHeader,
    pub(crate) end: u64,
}

/// The segments of a log, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recovered {
    pub(crate) segments: Vec<RecoveredSegment>,
}

/// All segment files by base: base, name, length. A directory of another kind is an error.
pub(crate) fn list(device: &mut (impl Device + ?Sized), kind: SegmentKind) -> Result<Vec<(u64, FileName, u64)>, LogError> {
    let Done::Files(files) = device.execute(DeviceOp::List)? else { return Ok(Vec::new()) };
    if let Some((file, holds)) = foreign_file(&files, Some(kind.directory_kind())) {
        return Err(LogError::Foreign { file, holds });
    }
    Ok(named(files, kind))
}

/// Those of these files that are segments.
pub(crate) fn named(files: Vec<(FileName, u64)>, kind: SegmentKind) -> Vec<(u64, FileName, u64)> {
    let mut names: Vec<_> = files.into_iter().filter_map(|(name, len)| kind.base(&name).map(|base| (base, name, len))).collect();
    names.sort();
    names
}

pub(crate) fn read(
    device: &mut (impl Device + ?Sized),
    file: &FileName,
    offset: u64,
    len: usize,
) -> Result<Vec<u8>, DeviceError> {
    match device.execute(DeviceOp::Read { file: file.clone(), offset, len })? {
        Done::Data(bytes) => Ok(bytes),
        other => Err(DeviceError::Io { what: format!("read {file}"), message: format!("unexpected device response {other:?}") }),
    }
}

/// Reads all segments, replays their records, and cuts off a torn end. After an error the replayed records must be dropped.
pub(crate) fn recover(
    device: &mut (impl Device + ?Sized),
    kind: SegmentKind,
    replay: &mut dyn FnMut(Lsn, Entry<'_>),
) -> Result<Recovered, LogError> {
    let names = list(device, kind)?;
    let mut segments: Vec<RecoveredSegment> = Vec::new();
    for (i, (base, file, len)) in names.iter().enumerate() {
        let is_last = i + 1 == names.len();
        let damaged = |offset: u64, because: &str| LogError::Damaged { file: file.clone(), offset, because: because.to_owned() };
        if *len > SEGMENT_BYTES_MAX {
            return Err(damaged(0, "the file exceeds the maximum segment size"));
        }

        let bytes = read(device, file, 0, *len as usize)?;
        let header = match SegmentHeader::decode(&bytes, kind) {
            Ok(header) if header.base == *base => header,
            Ok(_) => return Err(damaged(32, "the start position in the header does not match the file name")),
            Err(e @ HeaderError::Unsupported { .. }) => {
                return Err(LogError::Unsupported { file: file.clone(), because: e.to_string() });
            }
            // The header is durable before the first record is written, and before older segments are removed.
            Err(_) if is_last && is_unfinished(&bytes) && (*base == 0 || !segments.is_empty()) => {
                device.execute(DeviceOp::Remove { file: file.clone() })?;
                device.execute(DeviceOp::SyncDir)?;
                break;
            }
            Err(because) => return Err(damaged(0, &because.to_string())),
        };

        if let Some(before) = segments.last()
            && before.end != header.base
        {
            let because =
                format!("a segment is missing: the previous one ends at {}, and this one begins at {}", before.end, header.base);
            return Err(damaged(0, &because));
        }

        if let Some(because) = truncation_damage(&bytes, &header) {
            return Err(damaged(bytes.len() as u64, &because));
        }

        let walk = walk(&bytes, &header, HEADER_BYTES, replay);
        if let Some(valid) = walk.evidence {
            return Err(damaged(
                walk.broken_at as u64,
                &format!("invalid record, followed by valid records of a later write at offset {valid}"),
            ));
        }

        // The last segment may have a torn end, and so may this one if the next was never finished, as nothing was written to it then.
        if let Some((next, _, _)) = names.get(i + 1)
            && *next != walk.end
        {
            let because = format!("the records end {} B before the next segment begins", next.wrapping_sub(walk.end));
            return Err(damaged(walk.broken_at as u64, &because));
        }

        zero_torn_write(device, file, &bytes, walk.kept)?;
        segments.push(RecoveredSegment { header, end: walk.end });
    }

    Ok(Recovered { segments })
}

/// Whether the creation of a segment was interrupted: the header is the first thing written, and it is missing.
pub(crate) fn is_unfinished(bytes: &[u8]) -> bool {
    // The header fits into one sector, and so does its copy: each is either complete or all zeros.
    let zero = |range: std::ops::Range<usize>| bytes.iter().take(range.end).skip(range.start).all(|b| *b == 0);
    zero(0..HEADER_COPY_AT) && zero(HEADER_BYTES..bytes.len().max(HEADER_BYTES))
}

/// Reports a file that is shorter than its header declares. That is damage, as the length was durable before the header.
pub(crate) fn truncation_damage(bytes: &[u8], header: &SegmentHeader) -> Option<String> {
    let missing = header.file_bytes.saturating_sub(bytes.len() as u64);
    (missing > 0).then(|| format!("the last {missing} B are missing; the file was created with {} B", header.file_bytes))
}

/// The result of walking over a segment's records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Walk {
    /// Offset after the last record of the last whole group.
    pub(crate) kept: usize,
    /// The corresponding log position; beyond the file if the last record is a filler.
    pub(crate) end: u64,
    /// The first offset without a valid record.
    pub(crate) broken_at: usize,
    /// Offset of a valid record after `broken_at` that belongs to a later write.
    pub(crate) evidence: Option<usize>,
}

/// Walks over the records from offset `from` on, where a group begins, and replays complete groups.
pub(crate) fn walk(bytes: &[u8], header: &SegmentHeader, from: usize, replay: &mut dyn FnMut(Lsn, Entry<'_>)) -> Walk {
    let position = |at: usize| header.base + (at - HEADER_BYTES) as u64;
    let mut at = from;
    let mut kept = from;
    let mut group: Vec<(usize, Entry<'_>)> = Vec::new();

    while let Some(record) = bytes.get(at..).and_then(|rest| record_at(rest, header.salt, position(at))) {
        // A group must begin with its first record; anything else is treated as the end.
        if record.is_first != group.is_empty() {
            break;
        }

        if record.is_filler {
            let end = position(at).saturating_add(record.bytes);
            match usize::try_from(record.bytes).ok().and_then(|n| at.checked_add(n)).filter(|next| *next < bytes.len()) {
                Some(next) => {
                    at = next;
                    kept = next;
                }
                // A filler that covers everything up to the beginning of another segment.
                None => return Walk { kept: at + RECORD_HEADER_BYTES, end, broken_at: at, evidence: None },
            }
            continue;
        }

        let next = at + record.bytes as usize;
        let entry = Entry { payload: record.payload, is_control: record.is_control, end: Lsn(position(next)) };
        group.push((at, entry));
        at = next;

        if record.is_last {
            for (at, entry) in group.drain(..) {
                replay(Lsn(position(at)), entry);
            }
            kept = at;
        }
    }

    Walk { kept, end: position(kept), broken_at: at, evidence: later_write(bytes, header, at) }
}

/// Offset of a valid record after `broken` whose write began after `broken`.
fn later_write(bytes: &[u8], header: &SegmentHeader, broken: usize) -> Option<usize> {
    let position = |at: usize| header.base + (at - HEADER_BYTES) as u64;
    next_valid(bytes, header, broken + 8, |record| record.batch_start > position(broken))
}

/// Offset of the first valid record at or after `from` that `accepts` accepts.
pub(super) fn next_valid(
    bytes: &[u8],
    header: &SegmentHeader,
    from: usize,
    accepts: impl Fn(&super::format::SegmentRecord<'_>) -> bool,
) -> Option<usize> {
    let position = |at: usize| header.base + (at - HEADER_BYTES) as u64;
    (from..bytes.len().max(from)).step_by(8).find(|at| {
        let rest = &bytes[*at..];
        // The checksum of the header keeps this linear for any bytes.
        length_at(rest, header.salt, position(*at)).is_some()
            && record_at(rest, header.salt, position(*at)).is_some_and(|record| accepts(&record))
    })
}

/// Overwrites a torn write with zeros, so that it can never be mistaken for records.
pub(super) fn zero_torn_write(
    device: &mut (impl Device + ?Sized),
    file: &FileName,
    bytes: &[u8],
    kept: usize,
) -> Result<(), DeviceError> {
    let rest = bytes.get(kept..).unwrap_or_default();
    if let Some(last) = rest.iter().rposition(|b| *b != 0) {
        device.execute(DeviceOp::WriteSync { file: file.clone(), offset: kept as u64, data: vec![0; last + 1] })?;
    }
    Ok(())
}
