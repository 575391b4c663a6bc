//! The frames between workers. Numbers are little-endian.
//!
//! ```text
//! header   kind u8 · flags u8 · from core u16 · to core u16 · 0 u16 · edge u32 · count u32 · value u64 · 0 u64
//! rows     header (value: the charge; flag: the last column has weights) · an Arrow IPC stream of one packed batch
//! mark     header (value: the epoch) · time i64 · watermark i64            for all cores of the receiver
//! credit   header (value: bytes taken from the lane so far)
//! gossip   header (value: the clock of work; flag: fan-out) · count watermarks i64
//! source   header (value: the index of the source) · a message of its connector
//! goodbye  header
//!
//! served views  header · their names, as a JSON array; below, the edge is an index into it
//! view rows     like rows, with the epoch in the header's last field
//! view mark     header (value: the epoch; flag: it is the last) · checkpoint u64
//! view credit   header (value: bytes taken since the last credit)
//! cancel view   header
//! ```
//! Only workers of one build talk to each other, so the layout has no version.

use arrow::buffer::Buffer;
use arrow::error::ArrowError;

use crate::batch::DeltaBatch;
use crate::exchange::inbox::LaneMark;
use crate::exchange::ipc;
use crate::feed::{FeedMark, Payload};
use crate::ids::Epoch;
use crate::operators::{EpochMark, Watermark};

const HEADER_BYTES: usize = 32;

const ROWS: u8 = 1;
const MARK: u8 = 2;
const CREDIT: u8 = 3;
const GOSSIP: u8 = 4;
const GOODBYE: u8 = 5;
const SOURCE: u8 = 6;
const SERVED_VIEWS: u8 = 7;
const VIEW_ROWS: u8 = 8;
const VIEW_MARK: u8 = 9;
const VIEW_CREDIT: u8 = 10;
const CANCEL_VIEW: u8 = 11;

/// An edge between two cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lane {
    pub edge: usize,
    pub from: usize,
    pub to: usize,
}

/// What a worker reports periodically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Gossip {
    /// One of its nodes has a very high fan-out.
    pub multiplies: bool,
    /// The furthest clock of work that it knows of.
    pub work_ns: u64,
    /// Its lowest watermark in each alignment group.
    pub watermarks: Vec<i64>,
}

/// A frame whose header was read.
#[derive(Debug)]
pub(super) enum Message {
    Rows(Lane, EncodedRows),
    Mark(Lane, LaneMark),
    Credit(Lane, u64),
    Gossip(Gossip),
    /// For the source with this index, from the same source on the sending worker.
    Source(usize, Vec<u8>),
    /// The run is over, so the end of the link is no failure.
    Goodbye,
    Feed(FeedMessage),
}

/// A frame about served views.
#[derive(Debug)]
pub(crate) enum FeedMessage {
    Views(Vec<String>),
    Sent(Lane, Payload),
    /// A core, and bytes.
    Credit(usize, usize),
    Cancel(usize),
}

/// Rows that their core has yet to decode.
#[derive(Debug)]
pub(crate) struct EncodedRows {
    /// What the sender has charged to the lane.
    pub charge: usize,
    has_weights: bool,
    frame: Vec<u8>,
}

fn header(kind: u8, flags: u8, lane: Lane, count: usize, value: u64, capacity: usize) -> Vec<u8> {
    let mut frame = Vec::with_capacity(HEADER_BYTES + capacity);
    frame.extend([kind, flags]);
    frame.extend([lane.from as u16, lane.to as u16, 0].iter().flat_map(|number| number.to_le_bytes()));
    frame.extend([lane.edge as u32, count as u32].iter().flat_map(|number| number.to_le_bytes()));
    frame.extend([value, 0].iter().flat_map(|number| number.to_le_bytes()));
    frame
}

pub(super) fn rows(lane: Lane, batch: &DeltaBatch, charge: usize) -> Result<Vec<u8>, ArrowError> {
    ipc::encode(batch, header(ROWS, u8::from(ipc::has_weights(batch)), lane, 0, charge as u64, 0))
}

pub(super) fn mark(lane: Lane, LaneMark { mark, idle }: LaneMark) -> Vec<u8> {
    let mut frame = header(MARK, u8::from(mark.last) | u8::from(idle) << 1, lane, 2, mark.epoch.0, 16);
    frame.extend([mark.time_us, mark.watermark.0].iter().flat_map(|number| number.to_le_bytes()));
    frame
}

pub(super) fn credit(lane: Lane, taken_bytes: u64) -> Vec<u8> {
    header(CREDIT, 0, lane, 0, taken_bytes, 0)
}

pub(super) fn gossip(Gossip { multiplies, work_ns, watermarks }: &Gossip) -> Vec<u8> {
    let mut frame = header(GOSSIP, u8::from(*multiplies), Lane::default(), watermarks.len(), *work_ns, 8 * watermarks.len());
    frame.extend(watermarks.iter().flat_map(|us| us.to_le_bytes()));
    frame
}

pub(super) fn source(index: usize, message: &[u8]) -> Vec<u8> {
    let mut frame = header(SOURCE, 0, Lane::default(), 0, index as u64, message.len());
    frame.extend(message);
    frame
}

pub(super) fn goodbye() -> Vec<u8> {
    header(GOODBYE, 0, Lane::default(), 0, 0, 0)
}

pub(crate) fn served_views<'a>(names: impl Iterator<Item = &'a str>) -> Vec<u8> {
    let mut frame = header(SERVED_VIEWS, 0, Lane::default(), 0, 0, 0);
    frame.extend(serde_json::Value::from_iter(names).to_string().bytes());
    frame
}

pub(super) fn view_rows(lane: Lane, epoch: Epoch, batch: &DeltaBatch, charge: usize) -> Result<Vec<u8>, ArrowError> {
    let mut frame = header(VIEW_ROWS, u8::from(ipc::has_weights(batch)), lane, 0, charge as u64, 0);
    frame[HEADER_BYTES - 8..].copy_from_slice(&epoch.0.to_le_bytes());
    ipc::encode(batch, frame)
}

pub(crate) fn view_mark(lane: Lane, mark: FeedMark) -> Vec<u8> {
    let mut frame = header(VIEW_MARK, u8::from(mark.is_last), lane, 1, mark.epoch.0, 8);
    frame.extend(mark.checkpoint.to_le_bytes());
    frame
}

pub(crate) fn view_credit(core: usize, bytes: usize) -> Vec<u8> {
    header(VIEW_CREDIT, 0, Lane { from: core, ..Lane::default() }, 0, bytes as u64, 0)
}

pub(crate) fn cancel_view(view: usize) -> Vec<u8> {
    header(CANCEL_VIEW, 0, Lane { edge: view, ..Lane::default() }, 0, 0, 0)
}

fn numbers(bytes: &[u8]) -> impl Iterator<Item = i64> {
    bytes.as_chunks().0.iter().map(|bytes| i64::from_le_bytes(*bytes))
}

/// Reads a frame, but for the body of rows.
pub(super) fn parse(frame: Vec<u8>) -> Result<Message, String> {
    let Some((head, body)) = frame.split_first_chunk::<HEADER_BYTES>() else {
        return Err(format!("a frame of {} bytes is shorter than its header", frame.len()));
    };

    let field = |at: usize, bytes: usize| head[at..at + bytes].iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    let lane = Lane { from: field(2, 2) as usize, to: field(4, 2) as usize, edge: field(8, 4) as usize };
    let kind = head[0];
    let flags = head[1];
    let count = field(12, 4) as usize;

    let value = field(16, 8);
    match (kind, count) {
        // Far above any real batch, and low enough for sums of charges not to overflow.
        (ROWS, 0) if value >> 40 == 0 => {
            Ok(Message::Rows(lane, EncodedRows { charge: value as usize, has_weights: flags != 0, frame }))
        }
        (SOURCE, 0) => Ok(Message::Source(value as usize, body.to_vec())),
        (SERVED_VIEWS, 0) => Ok(Message::Feed(FeedMessage::Views(serde_json::from_slice(body).map_err(|e| e.to_string())?))),
        (VIEW_ROWS, 0) => {
            let epoch = Epoch(field(HEADER_BYTES - 8, 8));
            let rows = EncodedRows { charge: value as usize, has_weights: flags != 0, frame };
            Ok(Message::Feed(FeedMessage::Sent(lane, Payload::Encoded(epoch, rows))))
        }
        _ if 8 * count != body.len() => Err(format!("a frame with a body of {} bytes claims {count} numbers", body.len())),
        (MARK, 2) => {
            let mut numbers = numbers(body);
            let time_us = numbers.next().unwrap_or(0);
            let watermark = Watermark(numbers.next().unwrap_or(0));
            let mark = EpochMark { epoch: Epoch(value), time_us, watermark, last: flags & 1 != 0 };
            Ok(Message::Mark(lane, LaneMark { mark, idle: flags & 2 != 0 }))
        }
        (CREDIT, 0) => Ok(Message::Credit(lane, value)),
        (GOSSIP, _) => {
            Ok(Message::Gossip(Gossip { multiplies: flags != 0, work_ns: value, watermarks: numbers(body).collect() }))
        }
        (VIEW_MARK, 1) => {
            let mark =
                FeedMark { epoch: Epoch(value), checkpoint: numbers(body).next().unwrap_or(0) as u64, is_last: flags != 0 };
            Ok(Message::Feed(FeedMessage::Sent(lane, Payload::Mark(mark))))
        }
        (VIEW_CREDIT, 0) => Ok(Message::Feed(FeedMessage::Credit(lane.from, value as usize))),
        (CANCEL_VIEW, 0) => Ok(Message::Feed(FeedMessage::Cancel(lane.edge))),
        (GOODBYE, 0) => Ok(Message::Goodbye),
        _ => Err(format!("invalid frame of kind {kind}")),
    }
}

impl EncodedRows {
    /// Decodes and validates the rows. Their text stays in the frame.
    pub(crate) fn decode(self) -> Result<DeltaBatch, String> {
        ipc::decode(Buffer::from_vec(self.frame).slice(HEADER_BYTES), self.has_weights)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::builder::{ListBuilder, StringViewBuilder};
    use arrow::array::{Array, ArrayRef, Decimal128Array, Int64Array, RecordBatch, RecordBatchOptions, StringViewArray};
    use arrow::datatypes::Schema;

    use super::*;
    use crate::batch::Weights;
    use crate::exchange::scatter::gather;

    const LANE: Lane = Lane { edge: 70_000, from: 255, to: 3 };

    fn batch(count: usize) -> DeltaBatch {
        let text = |row: usize| format!("{row:0200}");
        let mut lists = ListBuilder::new(StringViewBuilder::new());
        for row in 0..count {
            lists.append_value([Some(text(row)), None]);
        }

        let columns: [(&str, ArrayRef); 3] = [
            ("text", Arc::new(StringViewArray::from_iter_values((0..count).map(text)))),
            ("list", Arc::new(lists.finish())),
            ("amount", Arc::new(Decimal128Array::from_iter((0..count).map(|row| (row % 3 > 0).then_some(row as i128))))),
        ];

        let weights = Weights::from_vec((0..count).map(|row| if row % 2 == 0 { -2 } else { 1 }).collect());
        DeltaBatch::new(RecordBatch::try_from_iter(columns).unwrap(), weights)
    }

    fn received(frame: Vec<u8>) -> Result<DeltaBatch, String> {
        match parse(frame)? {
            Message::Rows(_, rows) => rows.decode(),
            other => Err(format!("{other:?}")),
        }
    }

    #[test]
    fn frames_round_trip() {
        let options = RecordBatchOptions::new().with_row_count(Some(5));
        let no_columns = RecordBatch::try_new_with_options(Arc::new(Schema::empty()), Vec::new(), &options).unwrap();
        let mut sliced = batch(9);
        drop(sliced.take_front(4));

        let only_weights = DeltaBatch::new(no_columns.clone(), batch(5).weights);
        for sent in [batch(7), batch(99), DeltaBatch::append(batch(2).rows), DeltaBatch::append(no_columns), only_weights, sliced]
        {
            let Message::Rows(LANE, encoded) = parse(rows(LANE, &sent, 1234).unwrap()).unwrap() else { panic!("expected rows") };
            assert_eq!(encoded.charge, 1234);
            let decoded = encoded.decode().unwrap();
            assert_eq!((decoded.rows, decoded.weights), (sent.rows, sent.weights));
        }

        for (last, idle) in [(true, false), (false, true)] {
            let sent = LaneMark { mark: EpochMark { epoch: Epoch(1 << 40), time_us: -5, watermark: Watermark::MIN, last }, idle };
            assert!(matches!(parse(mark(LANE, sent)), Ok(Message::Mark(LANE, got)) if got == sent));
        }
        assert!(matches!(parse(credit(LANE, u64::MAX)), Ok(Message::Credit(LANE, u64::MAX))));

        let sent = Gossip { multiplies: true, work_ns: 9, watermarks: vec![i64::MIN, 7] };
        assert!(matches!(parse(gossip(&sent)), Ok(Message::Gossip(got)) if got == sent));
        assert!(matches!(parse(goodbye()), Ok(Message::Goodbye)));
    }

    #[test]
    fn a_piece_carries_only_its_own_text() {
        let piece = gather(&batch(4000), &vec![1, 2000, 3999].into(), 0, 3).unwrap();
        let frame = rows(LANE, &piece, 0).unwrap();
        assert!(frame.len() < 3000, "{} bytes for 3 of 4000 rows", frame.len());
        assert_eq!(received(frame).unwrap().rows, piece.rows);
    }

    #[test]
    fn numbers_travel_packed() {
        let ids: ArrayRef = Arc::new(Int64Array::from_iter_values((0..4000).map(|row| (1 << 40) + row % 200)));
        let sent = DeltaBatch::append(RecordBatch::try_from_iter([("id", ids)]).unwrap());
        let frame = rows(LANE, &sent, 0).unwrap();
        assert!(frame.len() < 2 * 4000, "{} bytes for 4000 numbers", frame.len());
        assert_eq!(received(frame).unwrap().rows, sent.rows);
    }

    #[test]
    fn damaged_frames_are_errors_or_valid_rows() {
        let packed = DeltaBatch::new(batch(32).rows.project(&[2]).unwrap(), batch(32).weights);
        for rows in &[batch(3), packed] {
            damage(rows);
        }
    }

    fn damage(batch: &DeltaBatch) {
        let frame = rows(LANE, batch, 0).unwrap();
        // The last 8 bytes only end the stream.
        for length in 0..frame.len() - 8 {
            assert!(received(frame[..length].to_vec()).is_err(), "cut at {length}");
        }

        let mut refused = 0;
        for at in 0..frame.len() {
            let mut damaged = frame.clone();
            damaged[at] ^= 1 << (at % 8);
            match received(damaged) {
                Ok(batch) => {
                    for column in batch.rows.columns() {
                        column.to_data().validate_full().unwrap();
                    }
                }
                Err(_) => refused += 1,
            }
        }

        assert!(refused > 100, "{refused}");
    }
}
