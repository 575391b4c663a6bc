//! The events of the log, as far as a capture needs them.

use std::io::Read;

use tiderace_base::error::{Code, Diagnostic};
use uuid::Uuid;

use crate::client::{Attempt, Connection, Cursor, Fault, PACKET_BYTES_MAX, Server};
use crate::gtid::{Gtid, GtidSet, ServerUuid};
use crate::options::Settings;

const HEADER_BYTES: usize = 19;
const CHECKSUM_BYTES: usize = 4;
const LOGICAL_CLOCK_BYTES: usize = 17;
/// In the event of a tagged GTID. The second is left out if it equals the first.
const IMMEDIATE_TIME_FIELD: u64 = 6;
const ORIGINAL_TIME_FIELD: u64 = 7;
const ROTATE: u8 = 4;
const FORMAT_DESCRIPTION: u8 = 15;
const DUMP_COMMAND: u8 = 0x1E;
const BY_GTIDS: u16 = 4;
/// `STRICT_TRANS_TABLES` and `STRICT_ALL_TABLES`.
const STRICT_MODES: u64 = 3 << 21;

/// The number of a file and an offset in it. It has a meaning only on one server.
pub type LogPosition = (u64, u64);

fn file_number(name: &str) -> Option<u64> {
    name.rsplit_once('.')?.1.parse().ok()
}

/// Fails if the log omits the database of one of `tables`.
pub fn end_of_log<'a>(connection: &mut Connection, tables: impl Iterator<Item = &'a Settings>) -> Attempt<LogPosition> {
    let [file, offset, only, ignored] = match connection.row("SHOW BINARY LOG STATUS") {
        // Its name before MySQL 8.2.
        Err(Fault::Refused(_)) => connection.row("SHOW MASTER STATUS"),
        row => row,
    }?;

    for Settings { database, server, .. } in tables {
        let has = |list: &str| list.split(',').any(|name| name.eq_ignore_ascii_case(database));
        if if only.is_empty() { has(&ignored) } else { !has(&only) } {
            let error = Diagnostic::new(Code::CaptureNotSetUp, format!("{server} doesn't log the database '{database}'"));
            return Err(error.hint("change the server's binlog-do-db or binlog-ignore-db").into());
        }
    }

    file_number(&file).zip(offset.parse().ok()).ok_or(Fault::Malformed("position of the log"))
}

/// Asks for all transactions but `gtids`.
pub fn request(connection: &mut Connection, server: &Server, own_id: Option<u32>, gtids: &GtidSet) -> Attempt<()> {
    // With a UUID of its own, no connection ends another that has the same id.
    let uuid = Uuid::new_v4();
    let period = server.heartbeat.as_nanos();
    connection.execute(&format!(
        "SET @master_binlog_checksum = 'NONE', @master_heartbeat_period = {period}, @slave_uuid = '{uuid}', \
         @source_binlog_checksum = 'NONE', @source_heartbeat_period = {period}, @replica_uuid = '{uuid}'"
    ))?;

    let id = own_id.unwrap_or(uuid.as_fields().0 | 1 << 31);
    let gtids = gtids.encode();
    let flags = BY_GTIDS.to_le_bytes();
    let no_file = [0; 4];
    let start = 4_u64.to_le_bytes();
    let length = (gtids.len() as u32).to_le_bytes();
    connection.command(DUMP_COMMAND, &[&flags[..], &id.to_le_bytes(), &no_file, &start, &length, &gtids].concat())
}

/// Reads all transactions but `gtids`, up to the log's present end or until `each` has a result. The connection is then spent.
pub fn scan<T>(
    mut connection: Connection,
    server: &Server,
    gtids: &GtidSet,
    mut each: impl FnMut(Event<'_>) -> Option<T>,
) -> Attempt<Option<T>> {
    let end = end_of_log(&mut connection, std::iter::empty())?;
    request(&mut connection, server, None, gtids)?;

    let mut events = Events::default();
    while events.position < end {
        let packet = connection.next_row()?.ok_or_else(|| Fault::Unavailable("it has stopped sending its log".to_owned()))?;
        if let Some(result) = each(events.parse(packet)?) {
            return Ok(Some(result));
        }
    }
    Ok(None)
}

pub enum Event<'a> {
    /// A transaction begins. The time of its first commit, in microseconds, is the same on all replicas; 0 if it is unknown.
    Gtid(Gtid, u64),
    Query {
        database: &'a [u8],
        sql: &'a [u8],
        is_strict: bool,
    },
    /// The id that the following rows give a table, and its [`TableMap`](super::TableMap).
    TableMap(u64, &'a [u8]),
    Rows(RowsEvent<'a>),
    Commit,
    /// An XA transaction is prepared, and commits later.
    Prepare,
    /// The events of a transaction, for [`unpack`].
    Compressed(&'a [u8]),
    /// The server could not log a change.
    Incident,
    Other,
}

pub struct RowsEvent<'a> {
    pub table_id: u64,
    pub time_us: i64,
    /// The weights of the rows, which repeat: an update has an old and a new one.
    pub weights: &'static [i64],
    /// Whether each row has all columns, and whole values.
    pub is_full: bool,
    pub rows: Cursor<'a>,
}

/// What must be known of earlier events.
#[derive(Default)]
pub struct Events {
    has_checksums: bool,
    /// The end of the last event.
    pub position: LogPosition,
}

impl Events {
    pub fn parse<'a>(&mut self, packet: Cursor<'a>) -> Attempt<Event<'a>> {
        let mut event = packet.0.get(1..).filter(|event| event.len() >= HEADER_BYTES).ok_or(Fault::Malformed("event"))?;
        let kind = event[4];
        if kind == FORMAT_DESCRIPTION {
            self.has_checksums = event[event.len() - CHECKSUM_BYTES - 1] == 1;
        } else if self.has_checksums {
            let checked = event.split_last_chunk().filter(|(event, sum)| crc32fast::hash(event) == u32::from_le_bytes(**sum));
            event = checked.ok_or(Fault::Malformed("checksum of an event"))?.0;
        }

        let position = match kind {
            ROTATE => event.get(HEADER_BYTES + 8..).and_then(|name| file_number(&String::from_utf8_lossy(name))).zip(Some(0)),
            _ => Some(self.position.0).zip(event.get(13..).and_then(|end| Cursor(end).little(4))),
        };
        self.position = position.ok_or(Fault::Malformed("event"))?;
        parse(event).ok_or(Fault::Malformed("event"))
    }
}

fn parse(event: &[u8]) -> Option<Event<'_>> {
    let mut body = Cursor(event);
    let seconds = body.little(4)?;
    let kind = body.byte()?;
    body.take(HEADER_BYTES - 5)?;

    Some(match kind {
        // A statement, or one that loads a file.
        2 | 18 => {
            let _thread_and_duration = body.take(8)?;
            let database_bytes = body.byte()?;
            let _error_code = body.take(2)?;
            let status_bytes = body.little(2)?;
            body.take(if kind == 2 { 0 } else { 13 })?;

            let mode = match body.take(status_bytes as usize)? {
                [0, _, _, _, _, 1, mode @ ..] | [1, mode @ ..] => Cursor(mode).little(8)?,
                _ => 0,
            };
            let database = body.take(database_bytes.into())?;
            let _terminator = body.byte()?;
            Event::Query { database, sql: body.0, is_strict: mode & STRICT_MODES != 0 }
        }
        16 => Event::Commit,
        19 => Event::TableMap(body.little(6)?, body.0.get(2..)?),
        // Inserts, updates and deletes in their first and second versions, and partial updates.
        23..=25 | 30..=32 | 39 => {
            let table_id = body.little(6)?;
            let _flags = body.take(2)?;
            if kind >= 30 {
                let extra_bytes = body.little(2)?.checked_sub(2)?;
                body.take(extra_bytes as usize)?;
            }

            let weights: &[i64] = match kind {
                23 | 30 => &[1],
                25 | 32 => &[-1],
                _ => &[-1, 1],
            };

            let columns = body.packed()?;
            let mut is_full = kind != 39;
            for _ in weights {
                let present = body.take(columns.div_ceil(8))?;
                is_full &= (0..columns).all(|at| present[at / 8] >> (at % 8) & 1 == 1);
            }

            Event::Rows(RowsEvent { table_id, time_us: seconds as i64 * 1_000_000, weights, is_full, rows: body })
        }
        26 => Event::Incident,
        33 => {
            let _flags = body.byte()?;
            let uuid = ServerUuid(u128::from_be_bytes(body.take(16)?.try_into().ok()?));
            let gtid = Gtid { origin: (uuid, String::new()), number: body.little(8)? };
            Event::Gtid(gtid, parse_commit_time(body).unwrap_or(0))
        }
        38 if body.byte()? == 1 => Event::Commit,
        38 => Event::Prepare,
        40 => Event::Compressed(body.0),
        42 => parse_tagged(body)?,
        _ => Event::Other,
    })
}

/// The time on this server follows the logical clock. Its highest bit says that the original time follows, as it differs.
fn parse_commit_time(mut body: Cursor<'_>) -> Option<u64> {
    body.take(LOGICAL_CLOCK_BYTES)?;
    let immediate = body.little(7)?;
    if immediate >> 55 == 0 { Some(immediate) } else { body.little(7) }
}

/// Each field follows its number. A number has as many further bytes as its first has trailing ones.
fn parse_tagged(mut body: Cursor<'_>) -> Option<Event<'static>> {
    let number = |body: &mut Cursor<'_>| match body.0.first()?.trailing_ones() as usize {
        8 => body.byte().and_then(|_| body.little(8)),
        more => Some(body.little(more + 1)? >> (more + 1)),
    };
    // The version, the size, the last required field; the flags; the number of the UUID's field.
    for _ in 0..6 {
        number(&mut body)?;
    }
    let uuid = (0..16).try_fold(0, |uuid: u128, _| Some(uuid << 8 | u128::from(number(&mut body)?)))?;
    let _field = number(&mut body)?;
    let signed = number(&mut body)?;
    let _field = number(&mut body)?;
    let tag_bytes = number(&mut body)?;
    let tag = String::from_utf8(body.take(tag_bytes as usize)?.to_vec()).ok()?;

    let mut committed_us = 0;
    while let Some(field @ ..=ORIGINAL_TIME_FIELD) = number(&mut body) {
        let value = number(&mut body)?;
        if field >= IMMEDIATE_TIME_FIELD {
            committed_us = value;
        }
    }
    Some(Event::Gtid(Gtid { origin: (ServerUuid(uuid), tag), number: signed >> 1 }, committed_us))
}

/// Calls `each` with the events of a compressed transaction, one at a time.
pub fn unpack(payload: &[u8], each: &mut dyn FnMut(Event<'_>) -> Attempt<()>) -> Attempt<()> {
    let malformed = || Fault::Malformed("compressed transaction");
    let mut payload = Cursor(payload);
    while payload.packed().ok_or_else(malformed)? != 0 {
        payload.counted().ok_or_else(malformed)?;
    }

    let mut plain = zstd::Decoder::with_buffer(payload.0).map_err(|_| malformed())?;
    let mut event = Vec::new();
    loop {
        event.clear();
        if plain.by_ref().take(HEADER_BYTES as u64).read_to_end(&mut event).map_err(|_| malformed())? == 0 {
            return Ok(());
        }
        let length = event.get(9..).and_then(|length| Cursor(length).little(4)).map(|length| length as usize);
        event.resize(length.filter(|length| (HEADER_BYTES..=PACKET_BYTES_MAX).contains(length)).ok_or_else(malformed)?, 0);
        plain.read_exact(&mut event[HEADER_BYTES..]).map_err(|_| malformed())?;
        each(parse(&event).filter(|event| !matches!(event, Event::Compressed(_))).ok_or_else(malformed)?)?;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;
    use crate::binlog::{Layout, TableMap, json};
    use crate::rows::Row;

    #[test]
    fn no_input_makes_a_parser_panic() {
        let mut seed = 1_u64;
        let mut next = move || {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) as u8
        };
        let charsets = HashMap::from([(8, "latin1".to_owned())]);

        let mut rows = 0;
        for _ in 0..50_000 {
            let length = next() % 64;
            let mut bytes = Vec::from_iter((0..length).map(|_| [next(), next() % 16, 0, 0xFF][usize::from(next() % 4)]));
            json::write(&bytes, &mut Vec::new());

            let kind = [next() % 20, 242 + next() % 14][usize::from(next() % 2)];
            let meta = [next(), next() % 8, 247, 254];
            let meta = [meta[usize::from(next() % 4)], meta[usize::from(next() % 2)]];
            let map = [1, b'd', 0, 1, b't', 0, 1, kind, 2, meta[0], meta[1], 1, 1, 1, 0, 2, 1, 8, 4, 2, 1, b'c'];
            if let Ok(layout) = Layout::new(&TableMap::parse(&map).expect("a whole map"), &["c"], &[].into(), &charsets) {
                rows += usize::from(layout.read(&mut Cursor(&bytes), &mut Row::default()).is_some());
            }

            TableMap::parse(&bytes).map(|map| Layout::new(&map, &[], &[].into(), &charsets));
            bytes.splice(..0, [0, 0, 0, 0, next() % 44].into_iter().chain([0; HEADER_BYTES - 5]));
            if let Some(Event::Compressed(payload)) = parse(&bytes) {
                drop(unpack(payload, &mut |_| Ok(())));
            }
        }

        assert!(rows > 5000, "only {rows} rows were read");
    }
}
