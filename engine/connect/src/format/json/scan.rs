//! Reads JSON text from left to right, straight into values: no tape, no tree.
//!
//! The whole record is checked against RFC 8259, including unused parts: strings (escapes, surrogates, control characters),
//! numbers, nesting up to [`DEPTH_MAX`].

use super::specials::{self, Specials};
use crate::error::Code;
use crate::format::columns::{Decode, flaw};
use crate::format::marks::{Marker, Marks};

/// The deepest nesting of arrays and objects.
pub const DEPTH_MAX: usize = 127;

/// A position in the text of one record.
pub struct Scanner<'a> {
    text: &'a str,
    bytes: &'a [u8],
    marks: Marks<'a>,
    at: usize,
}

/// How many digits eight bytes begin with, and their value. Takes no branch, as the lengths of numbers are hard to predict.
#[inline(always)]
pub(super) fn leading_digits(word: u64) -> (usize, u64) {
    let word = word ^ 0x3030_3030_3030_3030;
    // A carry only reaches bytes after the first that is no digit.
    let others = (word.wrapping_add(0x7676_7676_7676_7676) | word) & 0x8080_8080_8080_8080;
    let count = others.trailing_zeros() / 8;
    let digits = word.checked_shl(64 - 8 * count).unwrap_or(0);
    let pairs = (digits.wrapping_mul(10 << 8 | 1) >> 8) & 0x00ff_00ff_00ff_00ff;
    let fours = (pairs.wrapping_mul(100 << 16 | 1) >> 16) & 0x0000_ffff_0000_ffff;
    (count as usize, fours.wrapping_mul(10_000 << 32 | 1) >> 32)
}

/// What a backslash and this byte stand for, if they are a whole escape sequence. A table takes no branch.
#[inline(always)]
pub(super) fn unescaped(byte: u8) -> Option<u8> {
    const TABLE: [u8; 256] = {
        let escaped = b"\"\\/bfnrt";
        let plain = b"\"\\/\x08\x0c\n\r\t";
        let mut table = [0; 256];
        let mut at = 0;
        while at < escaped.len() {
            table[escaped[at] as usize] = plain[at];
            at += 1;
        }
        table
    };

    let plain = TABLE[usize::from(byte)];
    (plain != 0).then_some(plain)
}

/// Refuses an array or object that opens at this depth, if that is too deep.
#[inline]
pub(super) fn check_depth(depth: usize) -> Decode<()> {
    if depth >= DEPTH_MAX {
        return flaw(Code::BadRecord, format!("arrays and objects are nested more than {DEPTH_MAX} levels deep"));
    }
    Ok(())
}

impl<'a> Scanner<'a> {
    /// At the start of `text`.
    #[inline]
    pub fn new(text: &'a str) -> Self {
        Self { text, bytes: text.as_bytes(), marks: Marks::default(), at: 0 }
    }

    /// Like `new`, and faster if all of `text` will be read.
    #[inline(always)]
    pub(super) fn marked(text: &'a str, marker: &'a mut Marker) -> Self {
        Self { marks: marker.mark(text.as_bytes(), Specials), ..Self::new(text) }
    }

    /// How many bytes were read.
    pub fn place(&self) -> usize {
        self.at
    }

    /// The text, its marks, and the [`Self::place`].
    #[inline(always)]
    pub(super) fn parts(&self) -> (&'a str, Marks<'a>, usize) {
        (self.text, self.marks, self.at)
    }

    /// Goes to another [`Self::place`].
    pub(super) fn move_to(&mut self, place: usize) {
        self.at = place;
    }

    /// The text from `from` to here.
    pub fn since(&self, from: usize) -> &'a str {
        &self.text[from..self.at]
    }

    /// A syntax error at the current position.
    #[cold]
    pub fn bad<T>(&self, what: &str) -> Decode<T> {
        flaw(Code::BadRecord, format!("not JSON: {what} at byte {}", self.at + 1))
    }

    /// The next non-whitespace byte, without consuming it.
    #[inline]
    pub fn peek(&mut self) -> Option<u8> {
        while let Some(&byte) = self.bytes.get(self.at) {
            if byte > b' ' || !matches!(byte, b' ' | b'\t' | b'\r' | b'\n') {
                return Some(byte);
            }
            self.at += 1;
        }
        None
    }

    /// Consumes `byte` if it is next.
    #[inline]
    pub fn take(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    /// Like `take`, but skips no white space.
    #[inline]
    pub(super) fn take_directly(&mut self, byte: u8) -> bool {
        let is_next = self.bytes.get(self.at) == Some(&byte);
        self.at += usize::from(is_next);
        is_next
    }

    /// Nothing but white space may follow.
    #[inline]
    pub fn end(&mut self) -> Decode<()> {
        match self.peek() {
            None => Ok(()),
            Some(_) => self.bad("trailing characters after the value"),
        }
    }

    /// `:` between name and value.
    #[inline]
    pub fn colon(&mut self) -> Decode<()> {
        if self.take(b':') { Ok(()) } else { self.bad("':' expected") }
    }

    /// Consumes the expected `true`, `false` or `null`.
    pub fn word(&mut self, word: &'static str) -> Decode<()> {
        if self.bytes[self.at..].starts_with(word.as_bytes()) {
            self.at += word.len();
            Ok(())
        } else {
            self.bad("expected a value")
        }
    }

    /// The string whose opening quote is next; from the text itself, or from `scratch` when it has escapes.
    #[inline(always)]
    pub fn string<'s>(&mut self, scratch: &'s mut String) -> Decode<&'s str>
    where
        'a: 's,
    {
        let start = self.at + 1;
        let end = specials::find(self.marks, self.bytes, start);
        if self.bytes.get(end) == Some(&b'"') {
            self.at = end + 1;
            return Ok(&self.text[start..end]);
        }
        self.escaped_string(start, end, scratch)?;
        Ok(scratch)
    }

    fn escaped_string(&mut self, mut start: usize, mut end: usize, scratch: &mut String) -> Decode<()> {
        scratch.clear();
        loop {
            scratch.push_str(&self.text[start..end]);
            self.at = end;

            match self.bytes.get(end) {
                Some(b'"') => {
                    self.at = end + 1;
                    return Ok(());
                }
                Some(b'\\') => {
                    self.at = end + 1;
                    scratch.push(self.escape()?);
                    start = self.at;
                    end = specials::find(self.marks, self.bytes, start);
                }
                Some(_) => return self.bad("control character in a string"),
                None => return self.bad("unterminated string"),
            }
        }
    }

    /// Checks the string whose opening quote was read, without building it.
    #[inline(always)]
    pub(super) fn skip_rest_of_string(&mut self) -> Decode<()> {
        loop {
            self.at = specials::find(self.marks, self.bytes, self.at);
            match self.bytes.get(self.at) {
                Some(b'"') => {
                    self.at += 1;
                    return Ok(());
                }
                Some(b'\\') => {
                    self.at += 1;
                    self.escape()?;
                }
                Some(_) => return self.bad("control character in a string"),
                None => return self.bad("unterminated string"),
            }
        }
    }

    #[inline(always)]
    fn escape(&mut self) -> Decode<char> {
        let Some(byte) = self.bytes.get(self.at) else { return self.bad("unterminated string") };
        self.at += 1;
        match unescaped(*byte) {
            Some(byte) => Ok(byte.into()),
            None if *byte == b'u' => self.unicode_escape(),
            None => self.bad("invalid escape sequence"),
        }
    }

    fn unicode_escape(&mut self) -> Decode<char> {
        let mut code = self.hex4()?;
        if (0xD800..0xDC00).contains(&code) {
            if !self.bytes[self.at..].starts_with(b"\\u") {
                return self.bad("unpaired surrogate");
            }
            self.at += 2;
            let low = self.hex4()?;
            if !(0xDC00..0xE000).contains(&low) {
                return self.bad("unpaired surrogate");
            }
            code = 0x1_0000 + ((code - 0xD800) << 10) + (low - 0xDC00);
        }

        char::from_u32(code).map_or_else(|| self.bad("unpaired surrogate"), Ok)
    }

    fn hex4(&mut self) -> Decode<u32> {
        let Some(digits) = self.bytes.get(self.at..self.at + 4) else { return self.bad("expected four hex digits") };
        let mut code = 0;
        for digit in digits {
            let Some(value) = char::from(*digit).to_digit(16) else { return self.bad("expected four hex digits") };
            code = code << 4 | value;
        }
        self.at += 4;
        Ok(code)
    }

    /// A whole number of at most 18 digits, the common case; `None`, and nothing consumed, when something else is next.
    #[inline(always)]
    pub fn short_integer(&mut self) -> Option<i64> {
        let negative = self.bytes.get(self.at) == Some(&b'-');
        let start = self.at + usize::from(negative);
        let mut at = start;
        let mut value = 0i64;
        if let Some(word) = self.bytes.get(start..).and_then(|rest| rest.first_chunk()) {
            let (count, digits) = leading_digits(u64::from_le_bytes(*word));
            at = start + count;
            value = digits as i64;
        }

        while let Some(digit @ b'0'..=b'9') = self.bytes.get(at) {
            if at - start == 18 {
                return None;
            }
            value = value * 10 + i64::from(digit - b'0');
            at += 1;
        }

        let leading_zero = at - start > 1 && self.bytes[start] == b'0';
        if at == start || leading_zero || matches!(self.bytes.get(at), Some(b'.' | b'e' | b'E')) {
            return None;
        }

        self.at = at;
        Some(if negative { -value } else { value })
    }

    /// The text of a number by JSON's grammar.
    pub fn number(&mut self) -> Decode<&'a str> {
        let start = self.at;
        self.at += usize::from(self.bytes.get(self.at) == Some(&b'-'));

        let whole = self.digits();
        if whole == 0 || (whole > 1 && self.bytes[self.at - whole] == b'0') {
            return self.bad("expected a value");
        }

        if self.bytes.get(self.at) == Some(&b'.') {
            self.at += 1;
            if self.digits() == 0 {
                return self.bad("expected a digit");
            }
        }

        if let Some(b'e' | b'E') = self.bytes.get(self.at) {
            self.at += 1;
            self.at += usize::from(matches!(self.bytes.get(self.at), Some(b'+' | b'-')));
            if self.digits() == 0 {
                return self.bad("expected a digit");
            }
        }

        Ok(self.since(start))
    }

    fn digits(&mut self) -> usize {
        let start = self.at;
        while let Some(b'0'..=b'9') = self.bytes.get(self.at) {
            self.at += 1;
        }
        self.at - start
    }

    /// Skips any value and returns its text. `depth`: its nesting depth.
    pub fn skip(&mut self, depth: usize, scratch: &mut String) -> Decode<&'a str> {
        let next = self.peek();
        let start = self.at;

        match next {
            Some(b'"') => {
                self.at += 1;
                self.skip_rest_of_string()?;
            }
            Some(b'-' | b'0'..=b'9') => {
                self.number()?;
            }
            Some(b'{') => {
                let mut members = self.open(b'{', depth)?;
                while self.next_item(b'}', &mut members)? {
                    self.name(scratch)?;
                    self.skip(depth + 1, scratch)?;
                }
            }
            Some(b'[') => {
                let mut items = self.open(b'[', depth)?;
                while self.next_item(b']', &mut items)? {
                    self.skip(depth + 1, scratch)?;
                }
            }
            Some(b't') => self.word("true")?,
            Some(b'f') => self.word("false")?,
            Some(b'n') => self.word("null")?,
            Some(_) => return self.bad("expected a value"),
            None => return self.bad("unexpected end of record"),
        }

        Ok(self.since(start))
    }

    /// Consumes the bracket that opens an array or object; pass the result to [`Self::next_item`].
    #[inline]
    pub fn open(&mut self, bracket: u8, depth: usize) -> Decode<bool> {
        check_depth(depth)?;
        debug_assert_eq!(self.bytes.get(self.at), Some(&bracket), "the caller looked");
        self.at += 1;
        Ok(true)
    }

    /// Goes to the next item of an array or object; false at its end. `is_first` is what [`Self::open`] returned.
    #[inline(always)]
    pub fn next_item(&mut self, close: u8, is_first: &mut bool) -> Decode<bool> {
        if std::mem::take(is_first) {
            return Ok(!self.take(close));
        }
        if self.take(b',') {
            return Ok(true);
        }
        if self.take(close) {
            return Ok(false);
        }

        match self.peek() {
            None => self.bad("unexpected end of record"),
            Some(_) => self.bad("',' expected"),
        }
    }

    /// The name of an object's member and the colon after it.
    pub fn name<'s>(&mut self, scratch: &'s mut String) -> Decode<&'s str>
    where
        'a: 's,
    {
        if self.peek() != Some(b'"') {
            return self.bad("expected a field name");
        }

        let start = self.at + 1;
        let end = specials::find(self.marks, self.bytes, start);
        if self.bytes.get(end) == Some(&b'"') {
            self.at = end + 1;
            self.colon()?;
            return Ok(&self.text[start..end]);
        }

        self.escaped_string(start, end, scratch)?;
        self.colon()?;
        Ok(scratch)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use proptest::prelude::*;

    use super::*;

    fn is_json(text: &str) -> bool {
        let mut marker = Marker::default();
        let scratch = &mut String::new();
        let mut plain = Scanner::new(text);
        let mut marked = Scanner::marked(text, &mut marker);
        let outcome = plain.skip(0, scratch).and_then(|_| plain.end());
        assert_eq!(marked.skip(0, scratch).and_then(|_| marked.end()), outcome);
        outcome.is_ok()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]
        #[test]
        fn json_is_what_serde_says_it_is(text in r#"[\[\]{}",:0-9eE.truefalsn\\ \t-]{0,16}"#) {
            prop_assert_eq!(is_json(&text), serde_json::from_str::<serde_json::Value>(&text).is_ok(), "{}", text);
        }

        #[test]
        fn strings_are_what_serde_says_they_are(inner in r#"[a-c"\\ubnD8dC0é\x00-\x20]{0,24}"#) {
            let text = format!("\"{inner}\"");
            let mut scratch = String::new();
            let mut scanner = Scanner::new(&text);
            let ours = scanner.string(&mut scratch).ok().map(str::to_owned).filter(|_| scanner.end().is_ok());
            prop_assert_eq!(ours, serde_json::from_str::<String>(&text).ok());
        }

        #[test]
        fn long_strings_are_what_serde_says_they_are(text in r#""([a-cé]{0,90}(\\["\\nu]|00e9|\x1f)?){0,4}"?"#) {
            let mut marker = Marker::default();
            let mut scratch = String::new();
            let ours = Scanner::marked(&text, &mut marker).string(&mut scratch).ok().map(str::to_owned);
            prop_assert_eq!(is_json(&text), ours.is_some());
            prop_assert_eq!(ours, serde_json::from_str::<String>(&text).ok());
        }

        #[test]
        fn short_integers_are_what_serde_says_they_are(number in "-?[0-9]{0,20}", rest in "([,}.e/:é][0-9 ]{0,20})?") {
            let is_short = number.trim_start_matches('-').len() <= 18 && !rest.starts_with(['.', 'e']);
            let expected = if number == "-0" { Some(0) } else { serde_json::from_str::<i64>(&number).ok() }.filter(|_| is_short);
            let text = format!("{number}{rest}");
            let mut scanner = Scanner::new(&text);
            prop_assert_eq!((scanner.short_integer(), scanner.place()), (expected, expected.map_or(0, |_| number.len())));
        }
    }

    #[test]
    fn deep_nesting_is_refused_before_the_stack_ends() {
        let deep = "[".repeat(1_000_000);
        assert!(!is_json(&deep));
        let fine = format!("{}{}", "[".repeat(DEPTH_MAX), "]".repeat(DEPTH_MAX));
        assert!(is_json(&fine));
        assert!(serde_json::from_str::<serde_json::Value>(&fine).is_ok());
    }
}
