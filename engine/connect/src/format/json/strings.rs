//! Checks and copies JSON strings a piece at a time, with few branches on their length or their escapes.

use std::ops::Range;

use super::scan::Scanner;
use super::specials;
use crate::format::builders::PIECE_BYTES;
use crate::format::marks::Marks;
use crate::format::vector::{LANES, Vector, chunk};

/// How many bytes must follow a position, because they are read whatever they are.
pub const WINDOW_BYTES: usize = 2 * PIECE_BYTES;

/// The escape sequences of a string.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Escapes {
    None,
    /// Only `\\` and `\"`, which lose their first byte.
    Simple,
    Any,
}

/// A bit for each byte of a piece that doesn't begin within an escape sequence.
struct Piece {
    quotes: u128,
    backslashes: u128,
    unusual: u128,
    /// The backslashes that begin an escape sequence.
    escapes: u128,
}

impl Piece {
    const ALL: u128 = (1 << PIECE_BYTES) - 1;

    #[inline(always)]
    fn of(vector: Vector, bytes: &[u8; PIECE_BYTES]) -> Self {
        const ODD: u128 = u128::MAX / 3 * 2;

        let a = vector.classes(chunk(bytes, 0));
        let b = vector.classes(chunk(bytes, LANES));
        let c = vector.classes(chunk(bytes, 2 * LANES));
        let join = |a: u32, b: u32, c: u32| u128::from(a) | u128::from(b) << LANES | u128::from(c) << (2 * LANES);
        let backslashes = join(a.backslashes, b.backslashes, c.backslashes);

        // Every other one of each run, as in simdjson: the borrow flips the runs that begin at an even index.
        let escapes = ((backslashes << 1 | ODD).wrapping_sub(backslashes) ^ ODD) & backslashes;
        Self { quotes: join(a.quotes, b.quotes, c.quotes), backslashes, unusual: join(a.unusual, b.unusual, c.unusual), escapes }
    }

    /// Its length without an escape sequence that its end cuts.
    #[inline(always)]
    fn whole_bytes(&self) -> usize {
        PIECE_BYTES - (self.escapes >> (PIECE_BYTES - 1)) as usize
    }
}

/// The length of the string after a quote, up to its closing one. `None` if it is invalid, or too near the end of `rest`.
#[inline(always)]
pub fn measure(vector: Vector, rest: &[u8]) -> Option<(usize, Escapes)> {
    let first = vector.classes(rest.first_chunk()?);
    if first.quotes.trailing_zeros() < (first.backslashes | first.unusual).trailing_zeros() {
        return Some((first.quotes.trailing_zeros() as usize, Escapes::None));
    }

    let mut at = 0;
    let mut has_escapes = false;
    loop {
        let piece = Piece::of(vector, rest.get(at..)?.first_chunk()?);
        let escaped = piece.escapes << 1;
        let ends = piece.quotes & !escaped;
        let inside = ends.wrapping_sub(1) & !ends & Piece::ALL;
        if (piece.unusual | escaped & !(piece.backslashes | piece.quotes)) & inside != 0 {
            return measure_unusual(rest);
        }

        has_escapes |= piece.escapes & inside != 0;
        if ends != 0 {
            return Some((at + inside.count_ones() as usize, if has_escapes { Escapes::Simple } else { Escapes::None }));
        }

        at += piece.whole_bytes();
    }
}

#[inline(never)]
fn measure_unusual(rest: &[u8]) -> Option<(usize, Escapes)> {
    let mut end = specials::find(Marks::default(), rest, 0);
    let mut escapes = Escapes::None;
    while *rest.get(end)? == b'\\' {
        end = specials::find(Marks::default(), rest, end + 2);
        escapes = Escapes::Any;
    }

    let text = std::str::from_utf8(&rest[..=end]).ok()?;
    (rest[end] == b'"' && (escapes == Escapes::None || Scanner::new(text).skip_rest_of_string().is_ok()))
        .then_some((end, escapes))
}

/// Appends a string with [`Escapes::Simple`], which a window follows.
#[inline(always)]
pub fn unescape_simple(vector: Vector, input: &[u8], mut text: Range<usize>, out: &mut Vec<u8>) {
    while text.start < text.end {
        let window = chunk::<WINDOW_BYTES>(input, text.start);
        let piece = Piece::of(vector, chunk(window, 0));
        let length = piece.whole_bytes().min(text.end - text.start);
        let mut escapes = piece.escapes & !(u128::MAX << length);
        let mut start = out.len();
        out.extend_from_slice(&window[..PIECE_BYTES]);

        while escapes != 0 {
            let at = (escapes.wrapping_sub(1) & !escapes).count_ones() as usize;
            out.truncate(start.wrapping_add(at));
            out.extend_from_slice(chunk::<PIECE_BYTES>(window, at + 1));
            escapes &= escapes - 1;
            start = start.wrapping_sub(1);
        }

        out.truncate(start.wrapping_add(length));
        text.start += length;
    }
}

/// Appends any string that was measured.
#[inline(never)]
pub fn unescape(input: &[u8], text: Range<usize>, scratch: &mut String, out: &mut Vec<u8>) {
    let quoted = std::str::from_utf8(&input[text.start - 1..=text.end]).expect("`measure` has checked it");
    out.extend_from_slice(Scanner::new(quoted).string(scratch).expect("`measure` has checked it").as_bytes());
}
