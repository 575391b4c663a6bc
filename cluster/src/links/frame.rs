//! Frames on a link: a length (4 bytes, little endian), and the payload. They have no checksum, as TLS authenticates each byte.

use std::io;
use std::time::Duration;

use tiderace_protocol::{FRAME_BYTES_MAX, LinkError};
use tokio::io::{AsyncRead, AsyncReadExt};

pub(crate) const HEADER_BYTES: usize = 4;
/// The length that marks a ping, which has no payload.
const PING: u32 = u32::MAX;

pub(crate) fn header(payload: &[u8]) -> Result<[u8; HEADER_BYTES], LinkError> {
    check_length(payload.len())?;
    Ok((payload.len() as u32).to_le_bytes())
}

pub(crate) fn ping() -> [u8; HEADER_BYTES] {
    PING.to_le_bytes()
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
        let mut header = [0; HEADER_BYTES];
        let mut filled = 0;
        while filled < HEADER_BYTES {
            filled += some_bytes(stream.read(&mut header[filled..]), silence).await?;
        }

        let length = u32::from_le_bytes(header);
        if length == PING {
            continue;
        }

        check_length(length as usize)?;
        let mut payload = Vec::with_capacity(length as usize);
        let mut rest = (&mut *stream).take(length.into());
        while rest.limit() > 0 {
            some_bytes(rest.read_buf(&mut payload), silence).await?;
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
