//! Packets and queries.

use std::io::{BufReader, Read, Write};
use std::sync::Arc;

use openssl::ssl::HandshakeError;
use openssl::x509::X509VerifyResult;
use tiderace_base::error::{Code, Diagnostic};
use tiderace_connect::connection::{BatchingSocket, Monitor, Socket};

use super::{Attempt, CA, Cursor, Fault, Server, TLS_MODE, login};

/// Limits a row, and an event of the log.
pub const PACKET_BYTES_MAX: usize = 256 << 20;
/// A packet of this length is continued by the next.
const PART_BYTES: usize = 0xFF_FFFF;
const BUFFER_BYTES: usize = 256 << 10;
const QUERY: u8 = 3;

/// Values come as they are stored, whatever the server's defaults. A job that is slow doesn't lose its connection.
const SESSION: &str = "SET NAMES utf8mb4, time_zone = '+00:00', sql_mode = '', character_set_results = NULL, autocommit = 1, \
    transaction_isolation = 'REPEATABLE-READ', completion_type = 0, max_execution_time = 0, \
    sql_select_limit = 18446744073709551615, net_write_timeout = 3600, wait_timeout = 3600";

trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

pub struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    packet: Vec<u8>,
    sequence: u8,
}

impl Connection {
    pub fn open(server: &Server, monitor: &Arc<Monitor>) -> Attempt<Self> {
        let socket = Socket::open((&server.host, server.port), server.timeout, server.timeout + server.heartbeat, monitor)?;
        let mut connection = login::log_in(Self::over(Box::new(BatchingSocket::new(socket)), 0), server)?;
        connection.execute(SESSION).map(|()| connection)
    }

    fn over(stream: Box<dyn Stream>, sequence: u8) -> Self {
        Self { stream: BufReader::with_capacity(BUFFER_BYTES, stream), packet: Vec::new(), sequence }
    }

    pub(super) fn encrypted(self, server: &Server) -> Attempt<Self> {
        match server.tls_session()?.connect(self.stream.into_inner()) {
            Ok(stream) => Ok(Self::over(Box::new(stream), self.sequence)),
            Err(HandshakeError::SetupFailure(error)) => Err(Fault::Refused(error.to_string())),
            Err(HandshakeError::Failure(failed) | HandshakeError::WouldBlock(failed)) => {
                let verdict = failed.ssl().verify_result();
                if verdict == X509VerifyResult::OK || failed.ssl().verify_mode().is_empty() {
                    return Err(Fault::Unavailable(format!("the TLS handshake has failed: {}", failed.error())));
                }
                let error = Diagnostic::new(Code::DatabaseRefused, format!("MySQL's certificate is not trusted: {verdict}"));
                let hint = match server.has_url {
                    true => "name its CA in the URL's ssl-ca; if it lacks the host's name, add sslMode=VERIFY_CA".to_owned(),
                    false => format!("name its CA in '{CA}'; if it lacks the host's name, set '{TLS_MODE}' = 'verify_ca'"),
                };
                Err(error.hint(hint).into())
            }
        }
    }

    pub(super) fn send(&mut self, payload: &[u8]) -> Attempt<()> {
        for start in (0..=payload.len()).step_by(PART_BYTES) {
            let part = &payload[start..payload.len().min(start + PART_BYTES)];
            let header = (part.len() as u32 | u32::from(self.sequence) << 24).to_le_bytes();
            self.stream.get_mut().write_all(&[&header, part].concat())?;
            self.sequence = self.sequence.wrapping_add(1);
        }
        Ok(())
    }

    pub fn command(&mut self, command: u8, arguments: &[u8]) -> Attempt<()> {
        self.sequence = 0;
        self.send(&[&[command], arguments].concat())
    }

    /// The next packet, unless it is an error.
    pub fn receive(&mut self) -> Attempt<Cursor<'_>> {
        self.packet.clear();
        loop {
            let mut header = [0; 4];
            self.stream.read_exact(&mut header)?;
            let start = self.packet.len();
            let length = u32::from_le_bytes(header) as usize & PART_BYTES;
            if start + length > PACKET_BYTES_MAX {
                let message = format!("MySQL has sent a row or an event of more than {} MiB", PACKET_BYTES_MAX >> 20);
                return Err(Diagnostic::new(Code::RecordTooLong, message).into());
            }

            self.sequence = header[3].wrapping_add(1);
            self.packet.resize(start + length, 0);
            self.stream.read_exact(&mut self.packet[start..])?;

            match &self.packet[..] {
                _ if length == PART_BYTES => {}
                [0xFF, error @ ..] => return Err(Fault::of_server(Cursor(error))),
                _ => return Ok(Cursor(&self.packet)),
            }
        }
    }

    /// The next row of a query, or event of the log; `None` at their end.
    pub fn next_row(&mut self) -> Attempt<Option<Cursor<'_>>> {
        Ok(Some(self.receive()?).filter(|packet| packet.0.first() != Some(&0xFE) || packet.0.len() >= 9))
    }

    /// Whether more has arrived than was read.
    pub fn has_input(&self) -> bool {
        !self.stream.buffer().is_empty()
    }

    /// For a statement without rows.
    pub fn execute(&mut self, statement: &str) -> Attempt<()> {
        self.command(QUERY, statement.as_bytes())?;
        self.receive().map(drop)
    }

    /// All [rows](Self::next_row) must be read before the next statement.
    pub fn begin_query(&mut self, query: &str) -> Attempt<()> {
        self.execute(query)?;
        while self.next_row()?.is_some() {}
        Ok(())
    }

    /// The first columns of each row, as text; NULL is empty.
    pub fn rows<const N: usize>(&mut self, query: &str) -> Attempt<Vec<[String; N]>> {
        self.begin_query(query)?;
        let mut rows = Vec::new();
        while let Some(mut row) = self.next_row()? {
            rows.push([(); N].map(|()| String::from_utf8_lossy(row.cell().flatten().unwrap_or_default()).into_owned()));
        }
        Ok(rows)
    }

    pub fn row<const N: usize>(&mut self, query: &str) -> Attempt<[String; N]> {
        self.rows(query)?.pop().ok_or(Fault::Malformed("result"))
    }

    /// The length of the longest statement that the server accepts.
    pub fn statement_bytes_max(&mut self) -> Attempt<usize> {
        let [bytes] = self.row("SELECT @@max_allowed_packet - 2")?;
        bytes.parse().map_err(|_| Fault::Malformed("max_allowed_packet"))
    }
}

pub fn identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

pub fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', r"\\").replace('\'', "''"))
}
