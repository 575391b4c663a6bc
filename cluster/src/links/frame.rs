//! Frames on a link.
//!
//! ```text
//! length │ CRC-32C of the payload │ CRC-32C of these 8 bytes │ payload        (each number: 4 bytes, little endian)
//! ```
//! The header has a checksum of its own, so a damaged length causes neither an allocation nor a wait.

use std::io;
use std::time::Duration;

use tiderace_protocol::{FRAME_BYTES_MAX, LinkError};
use tokio::io::{AsyncRead, AsyncReadExt};

pub(crate) const HEADER_BYTES: usize = 12;
/// The length that marks a ping, which has no payload.
const PING: u32 = u32::MAX;

pub(crate) fn raw_header(length: u32, checksum: u32) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..4].copy_from_slice(&length.to_le_bytes());
    header[4..8].copy_from_slice(&checksum.to_le_bytes());
    let own = crc32c::crc32c(&header[..8]);
    header[8..].copy_from_slice(&own.to_le_bytes());
    header
}

pub(crate) fn header(payload: &[u8]) -> Result<[u8; HEADER_BYTES], LinkError> {
    check_length(payload.len())?;
    Ok(raw_header(payload.len() as u32, crc32c::crc32c(payload)))
}

pub(crate) fn ping() -> [u8; HEADER_BYTES] {
    raw_header(PING, 0)
}

fn check_length(bytes: usize) -> Result<(), LinkError> {
    if bytes > FRAME_BYTES_MAX {
        return Err(LinkError::BadFrame(format!("a frame has {bytes} bytes, the limit is {FRAME_BYTES_MAX}")));
    }
    Ok(())
}

/// Reads the next frame, skipping pings. `silence` limits the time without a byte, not the time for a frame.
pub(crate) async fn read(stream: &mut (impl AsyncRead + Unpin), silence: Duration) -> Result<Vec<u8>, LinkError> {
    loop {
        let (mut header, mut filled) = ([0; HEADER_BYTES], 0);
        while filled < HEADER_BYTES {
            filled += some_bytes(stream.read(&mut header[filled..]), silence).await?;
        }
        let number = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let (length, checksum) = (number(0), number(4));
        if header != raw_header(length, checksum) {
            return Err(LinkError::BadFrame("the header of a frame has a wrong checksum".to_owned()));
        }
        if length == PING {
            continue;
        }
        check_length(length as usize)?;
        let mut payload = Vec::with_capacity(length as usize);
        let mut rest = (&mut *stream).take(length.into());
        while rest.limit() > 0 {
            some_bytes(rest.read_buf(&mut payload), silence).await?;
        }
        if crc32c::crc32c(&payload) != checksum {
            return Err(LinkError::BadFrame(format!("a frame of {length} bytes has a wrong checksum")));
        }
        return Ok(payload);
    }
}

async fn some_bytes(read: impl Future<Output = io::Result<usize>>, silence: Duration) -> Result<usize, LinkError> {
    let reason = match tokio::time::timeout(silence, read).await {
        Ok(Ok(bytes)) if bytes > 0 => return Ok(bytes),
        Ok(Err(error)) if error.kind() != io::ErrorKind::UnexpectedEof => error.to_string(),
        Ok(_) => "the peer closed the connection".to_owned(),
        Err(_) => format!("the peer sent nothing for {silence:?}"),
    };
    Err(LinkError::Closed(reason))
}
