//! The four codecs of record batches.

use std::io::Read;

use super::BYTES_MAX;
use super::batch::Unreadable;

/// Java's Snappy streams begin with this, and two version numbers.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_BYTES: usize = 16;

/// Keeps what is costly to set up for each batch.
#[derive(Default)]
pub struct Decompressor {
    zstd: Option<zstd::zstd_safe::DCtx<'static>>,
}

impl Decompressor {
    /// Replaces the contents of `out`.
    pub fn decompress(&mut self, codec: i16, input: &[u8], out: &mut Vec<u8>) -> Result<(), Unreadable> {
        out.clear();
        match codec {
            1 => read_all(flate2::bufread::MultiGzDecoder::new(input), out),
            2 if input.starts_with(XERIAL_MAGIC) => xerial(input, out),
            2 => snappy(input, out),
            3 => read_all(lz4_flex::frame::FrameDecoder::new(input), out),
            4 => {
                let context = self.zstd.get_or_insert_with(Default::default);
                read_all(zstd::stream::read::Decoder::with_context(input, context), out).inspect_err(|_| self.zstd = None)
            }
            _ => Err(Unreadable::Unsupported(format!("a record batch has the unknown codec {codec}"))),
        }
    }
}

fn too_large() -> Unreadable {
    Unreadable::Unsupported(format!("a record batch decompresses to more than {BYTES_MAX} bytes"))
}

fn read_all(decoder: impl Read, out: &mut Vec<u8>) -> Result<(), Unreadable> {
    let length = decoder.take(BYTES_MAX as u64 + 1).read_to_end(out).map_err(|_| Unreadable::Compression)?;
    if length > BYTES_MAX { Err(too_large()) } else { Ok(()) }
}

fn snappy(block: &[u8], out: &mut Vec<u8>) -> Result<(), Unreadable> {
    let start = out.len();
    let length = snap::raw::decompress_len(block).map_err(|_| Unreadable::Compression)?;
    if start + length > BYTES_MAX {
        return Err(too_large());
    }
    out.resize(start + length, 0);
    snap::raw::Decoder::new().decompress(block, &mut out[start..]).map(drop).map_err(|_| Unreadable::Compression)
}

fn xerial(mut blocks: &[u8], out: &mut Vec<u8>) -> Result<(), Unreadable> {
    while !blocks.is_empty() {
        // Streams may be concatenated. No block is so long that its length could look like the magic.
        if blocks.starts_with(XERIAL_MAGIC) {
            blocks = blocks.get(XERIAL_HEADER_BYTES..).ok_or(Unreadable::Compression)?;
            continue;
        }
        let length = crate::frame::take_array(&mut blocks).map(u32::from_be_bytes);
        snappy(length.and_then(|length| blocks.split_off(..length as usize)).ok_or(Unreadable::Compression)?, out)?;
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concatenated_xerial_streams_are_read_as_one() {
        let stream = |text: &str| {
            let block = snap::raw::Encoder::new().compress_vec(text.as_bytes()).expect("it is short");
            [XERIAL_MAGIC, &[0, 0, 0, 1, 0, 0, 0, 1], &(block.len() as u32).to_be_bytes(), &block].concat()
        };
        let input = [stream("one, "), stream("two")].concat();
        let mut out = Vec::new();
        assert!(Decompressor::default().decompress(2, &input, &mut out).is_ok());
        assert_eq!(out, b"one, two");

        let cut_header = &input[..stream("one, ").len() + XERIAL_HEADER_BYTES - 1];
        assert!(matches!(Decompressor::default().decompress(2, cut_header, &mut out), Err(Unreadable::Compression)));
    }
}
