//! The records of a view's log, and of the stream to a reader: `length: u32 | CRC-32C: u32 | view: u32 | block or JSON`.

use std::io::{self, Read};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::block::Block;

const BYTES_MAX: u32 = 1 << 30;
/// In place of the view's number.
const NOTE: u32 = u32::MAX;

pub(crate) enum Frame<T> {
    Rows(usize, Block),
    /// Says what the rows before it are.
    Note(T),
}

pub(crate) fn rows(view: usize, block: &Block) -> Vec<u8> {
    encode(view as u32, block.bytes())
}

pub(crate) fn note(note: &impl Serialize) -> Vec<u8> {
    encode(NOTE, &serde_json::to_vec(note).expect("notes are plain data"))
}

fn encode(view: u32, body: &[u8]) -> Vec<u8> {
    [[body.len() as u32, crc32c::crc32c_append(view, body), view].map(u32::to_le_bytes).as_flattened(), body].concat()
}

pub(crate) fn read<T: DeserializeOwned>(input: &mut dyn Read) -> io::Result<Frame<T>> {
    let mut header = [[0; 4]; 3];
    let mut body = Vec::new();
    input.read_exact(header.as_flattened_mut())?;

    let [length, checksum, view] = header.map(u32::from_le_bytes);
    let damaged = || io::Error::other("a frame is damaged");
    if length > BYTES_MAX {
        return Err(damaged());
    }

    input.take(length.into()).read_to_end(&mut body)?;
    match view {
        _ if body.len() < length as usize => Err(io::ErrorKind::UnexpectedEof.into()),
        _ if crc32c::crc32c_append(view, &body) != checksum => Err(damaged()),
        NOTE => Ok(Frame::Note(serde_json::from_slice(&body)?)),
        _ => Ok(Frame::Rows(view as usize, Block::parse(body.into()).ok_or_else(damaged)?)),
    }
}
