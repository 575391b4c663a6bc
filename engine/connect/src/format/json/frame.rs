//! Finds the records of JSON files. Most have one on each line, and [`LineFramer`] splits those. If the start of a file shows an
//! array, multi-line objects or several objects per line, this module splits by brackets instead. At most one record is buffered.

use crate::error::{Code, Result};
use crate::format::columns::Flaw;
use crate::format::filter::RowFilter;
use crate::format::lines::{LineDecoder, LineFramer};
use crate::format::{Decoded, Decoder};

/// How much of a file is inspected before it is assumed to be JSON lines.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Deeper than any record may be nested.
const OPEN_MAX: usize = 1024;

/// The layout of a file's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// Not detected yet.
    Unknown,
    /// One per line.
    Lines,
    /// Delimited by brackets.
    Values,
}

/// The decoder of `json`, and of the formats whose records are JSON objects, too.
pub struct JsonDecoder<D> {
    records: LineFramer<D>,
    form: Form,
    /// The start of a file whose form is unknown.
    head: Vec<u8>,
    cutter: Cutter,
}

impl<D: LineDecoder> JsonDecoder<D> {
    /// For records of at most `record_bytes_max` bytes.
    pub fn new(lines: D, record_bytes_max: usize) -> Self {
        Self {
            records: LineFramer::new(lines, record_bytes_max),
            form: Form::Unknown,
            head: Vec::new(),
            cutter: Cutter { record_bytes_max, ..Cutter::default() },
        }
    }

    fn take(&mut self, block: &[u8]) {
        match self.form {
            Form::Lines => self.records.push(block),
            Form::Values => self.cutter.cut(block, &mut self.records),
            Form::Unknown => {}
        }
    }
}

impl<D: LineDecoder> Decoder for JsonDecoder<D> {
    fn begin(&mut self, origin: &str) {
        self.form = Form::Unknown;
        self.head.clear();
        self.cutter.begin();
        self.records.begin(origin);
    }

    fn set_filter(&mut self, filter: &RowFilter) {
        self.records.set_filter(filter);
    }

    fn push(&mut self, block: &[u8]) {
        if self.form != Form::Unknown {
            return self.take(block);
        }

        self.head.extend_from_slice(block);
        self.form = form_of(&self.head);
        if D::HAS_KEYS && self.form == Form::Values && has_keys(&self.head) {
            self.form = Form::Lines;
        }

        if self.form == Form::Unknown && self.head.len() > HEAD_BYTES_MAX {
            self.form = Form::Lines;
        }

        if self.form != Form::Unknown {
            let head = std::mem::take(&mut self.head);
            self.take(&head);
        }
    }

    fn end(&mut self) {
        let head = std::mem::take(&mut self.head);
        if self.form == Form::Unknown {
            self.form = Form::Lines;
        }

        self.take(&head);
        if self.form == Form::Values {
            self.cutter.end(&mut self.records);
        }
        self.records.end();
    }

    fn break_off(&mut self, code: Code, message: String) {
        let head = std::mem::take(&mut self.head);
        if self.form == Form::Unknown {
            self.form = Form::Lines;
        }
        self.take(&head);

        match self.form {
            Form::Values => {
                self.records.end();
                let line = if self.cutter.open.is_empty() { self.cutter.line } else { self.cutter.record_line };
                self.records.refuse(line, Flaw { code, message }, &self.cutter.carry);
                self.cutter.begin();
            }
            _ => self.records.break_off(code, message),
        }
    }

    fn rows(&self) -> usize {
        self.records.rows()
    }

    fn rejections(&self) -> usize {
        self.records.rejections()
    }

    fn finish(&mut self) -> Result<Decoded> {
        self.records.finish()
    }
}

/// Whether the first line has two objects with a tab between them: Kafka's key and value.
fn has_keys(head: &[u8]) -> bool {
    let line = &head[..memchr::memchr(b'\n', head).unwrap_or(head.len())];
    line.starts_with(b"{") && memchr::memmem::find(line, b"}\t{").is_some()
}

/// Detects the layout from the start of a file.
fn form_of(head: &[u8]) -> Form {
    let next = |from: usize| head[from..].iter().copied().find(|byte| !byte.is_ascii_whitespace());
    let Some(start) = head.iter().position(|byte| !byte.is_ascii_whitespace()) else { return Form::Unknown };

    match (head[start], next(start + 1)) {
        (b'[', Some(b'{' | b'[' | b']')) => return Form::Values,
        (b'[', None) => return Form::Unknown,
        (b'{', _) => {}
        _ => return Form::Lines,
    }

    let mut depth = 0usize;
    let mut last = 0;
    let mut at = start;
    while let Some(&byte) = head.get(at) {
        at += 1;
        match byte {
            b'"' => match end_of_text(&head[at..]) {
                Some((end, b'"')) => at += end + 1,
                // A record can't continue after a line that ends inside a string.
                Some(_) => return Form::Lines,
                None => return Form::Unknown,
            },
            b'{' | b'[' => depth += 1,
            b'}' | b']' if depth > 1 => depth -= 1,
            b'}' | b']' => {
                let rest = &head[at..];
                let rest = &rest[..memchr::memchr(b'\n', rest).unwrap_or(rest.len())];
                let mut behind = rest.iter().filter(|byte| !byte.is_ascii_whitespace());
                return match (behind.next(), behind.next()) {
                    (Some(b'{'), _) | (Some(b','), Some(b'{')) => Form::Values,
                    (None, _) | (Some(b','), None) if rest.len() == head.len() - at => Form::Unknown,
                    _ => Form::Lines,
                };
            }
            b'\n' => {
                return match (last, next(at)) {
                    (_, None) => Form::Unknown,
                    (b'{' | b',', Some(b'"' | b'}')) | (b'[', _) => Form::Values,
                    // A truncated line, followed by the next record.
                    (b'{' | b',', _) | (_, Some(b'{')) => Form::Lines,
                    (b':', _) | (_, Some(b',' | b'}' | b']' | b':')) => Form::Values,
                    _ => Form::Lines,
                };
            }
            _ => {}
        }

        if !byte.is_ascii_whitespace() {
            last = byte;
        }
    }

    Form::Unknown
}

/// The end of a string and its terminator: a quote or a line end.
fn end_of_text(text: &[u8]) -> Option<(usize, u8)> {
    let mut at = 0;
    loop {
        at += memchr::memchr3(b'"', b'\\', b'\n', text.get(at..)?)?;
        match text[at] {
            b'\\' => at += 2,
            end => return Some((at, end)),
        }
    }
}

/// Splits an array, or concatenated values, into records.
#[derive(Default)]
struct Cutter {
    record_bytes_max: usize,
    /// The line that is being read, from 1, and the one in which the record began.
    line: u64,
    record_line: u64,
    /// Whether the array around the records is open.
    is_in_array: bool,
    /// The brackets that are open in the record; a value without brackets has `v`.
    open: Vec<u8>,
    is_in_text: bool,
    is_escaped: bool,
    /// The record's last non-whitespace byte outside strings.
    last: u8,
    /// The part of the record from earlier blocks; at most one byte more than allowed.
    carry: Vec<u8>,
}

impl Cutter {
    fn begin(&mut self) {
        *self =
            Self { record_bytes_max: self.record_bytes_max, line: 1, carry: std::mem::take(&mut self.carry), ..Self::default() };
        self.carry.clear();
    }

    fn cut<D: LineDecoder>(&mut self, block: &[u8], records: &mut LineFramer<D>) {
        // Where the record's text begins in this block.
        let mut start = 0;
        let mut at = 0;
        while let Some(&byte) = block.get(at) {
            if self.is_in_text {
                at = self.pass_text(block, at);
                continue;
            }

            let is_outside = self.open.is_empty();
            match byte {
                b'\n' => self.line += 1,
                b' ' | b'\t' | b'\r' => {}
                b',' if is_outside => {}
                b'[' if is_outside && !self.is_in_array => self.is_in_array = true,
                b']' if is_outside && self.is_in_array => self.is_in_array = false,
                _ if is_outside => {
                    start = at;
                    self.record_line = self.line;
                    self.open.push(if matches!(byte, b'{' | b'[') { byte } else { b'v' });
                    self.is_in_text = byte == b'"';
                }
                b'"' => self.is_in_text = true,
                // The previous record wasn't closed, or the nesting is too deep.
                b'{' | b'[' if (self.open.last() == Some(&b'{') && self.last != b':') || self.open.len() > OPEN_MAX => {
                    self.emit(&block[start..at], records);
                    continue;
                }
                b'{' | b'[' => self.open.push(byte),
                b'}' | b']' => {
                    let bracket = if byte == b'}' { b'{' } else { b'[' };
                    match self.open.iter().rposition(|open| *open == bracket) {
                        // Also closes any unclosed inner brackets.
                        Some(0) => {
                            self.emit(&block[start..=at], records);
                            at += 1;
                            continue;
                        }
                        Some(inner) => self.open.truncate(inner),
                        // Closes the array around the record.
                        None => {
                            self.emit(&block[start..at], records);
                            continue;
                        }
                    }
                }
                _ => {}
            }

            if !byte.is_ascii_whitespace() {
                self.last = byte;
            }
            at += 1;

            // A value without brackets ends at whitespace or a comma.
            if self.open.first() == Some(&b'v') && !self.is_in_text && (byte == b',' || byte.is_ascii_whitespace()) {
                self.emit(&block[start..at - 1], records);
            }
        }

        if !self.open.is_empty() {
            self.keep(&block[start..]);
        }
    }

    /// The offset after the string that is open at `at`, or the end of the block.
    fn pass_text(&mut self, block: &[u8], at: usize) -> usize {
        if std::mem::take(&mut self.is_escaped) && block[at] != b'\n' {
            return at + 1;
        }
        let Some(end) = memchr::memchr3(b'"', b'\\', b'\n', &block[at..]).map(|end| at + end) else { return block.len() };

        match block[end] {
            b'\\' => self.is_escaped = true,
            // A string ends with its line at the latest, so that a missing quote costs one record.
            b'\n' => {
                self.is_in_text = false;
                return end;
            }
            _ => {
                self.is_in_text = false;
                self.last = b'"';
            }
        }

        end + 1
    }

    fn keep(&mut self, text: &[u8]) {
        let room = (self.record_bytes_max + 1).saturating_sub(self.carry.len());
        self.carry.extend_from_slice(&text[..text.len().min(room)]);
    }

    /// The record ends with `text`.
    fn emit<D: LineDecoder>(&mut self, text: &[u8], records: &mut LineFramer<D>) {
        self.open.clear();
        if self.carry.is_empty() {
            return records.record(self.record_line, text);
        }

        self.keep(text);
        if self.carry.len() > self.record_bytes_max {
            let message = format!("the record is longer than {} bytes ('max-record-size')", self.record_bytes_max);
            records.refuse(self.record_line, Flaw { code: Code::RecordTooLong, message }, &self.carry);
        } else {
            records.record(self.record_line, &self.carry);
        }

        self.carry.clear();
    }

    fn end<D: LineDecoder>(&mut self, records: &mut LineFramer<D>) {
        if !self.open.is_empty() {
            self.emit(&[], records);
        }
        if self.is_in_array {
            let message = "the file ends before its array is closed".to_owned();
            records.refuse(self.line, Flaw { code: Code::CorruptFile, message }, b"");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::AsArray;
    use arrow::datatypes::{DataType, Field, Int64Type, Schema};
    use proptest::prelude::*;

    use super::*;
    use crate::format::JsonOptions;
    use crate::format::json::JsonLines;

    /// The ids of the rows, their lines, and code and line of what was refused.
    type Read = (Vec<i64>, Vec<i64>, Vec<(Code, u64)>);

    fn read(input: &[u8], block_bytes: usize) -> Read {
        let fields = vec![Field::new("id", DataType::Int64, true), Field::new("t", DataType::Utf8View, true)];
        let schema = Arc::new(Schema::new(fields));
        let mut decoder = JsonDecoder::new(JsonLines::new(&schema, &schema, JsonOptions::default()).unwrap(), 200);
        decoder.begin("a.json");

        for block in input.chunks(block_bytes) {
            decoder.push(block);
        }
        decoder.end();

        let decoded = decoder.finish().unwrap();
        let ids = decoded.rows.column(0).as_primitive::<Int64Type>().values().to_vec();
        (ids, decoded.lines, decoded.rejected.iter().map(|bad| (bad.code, bad.position.unwrap())).collect())
    }

    #[test]
    fn an_object_around_rows_is_no_row() {
        let around = "{\n\"count\": 1,\n\"data\": [{\"id\": 1}]}\n";
        for block_bytes in [1, 7, 1000] {
            assert_eq!(read(around.as_bytes(), block_bytes), (vec![], vec![], vec![(Code::MissingField, 1)]));
            // When other records follow, it is just a record with missing fields.
            let more = read(b"{\"x\":{\"y\":1}}\n{\"id\":\"a\"}\n{\"id\":2}\n", block_bytes);
            assert_eq!(more, (vec![0, 2], vec![1, 3], vec![(Code::FieldType, 2)]));
        }
        assert_eq!(read(b"{\"x\":1}", 1000).0.len(), 1, "nothing in it can be rows");
    }

    #[test]
    fn records_are_found_however_the_file_is_laid_out() {
        for (input, lines) in [
            ("{\"id\":1}\n{\"id\":2}\n{\"id\":3}\n", [1, 2, 3]),
            ("[\n  {\"id\": 1},\n  {\"id\": 2},\n  {\"id\": 3}\n]\n", [2, 3, 4]),
            ("[{\"id\":1},{\"id\":2},{\"id\":3}]", [1, 1, 1]),
            ("\n [ {\"id\":1,\"x\":[{\"a\":\"]}\\\\\"}]}\n,{\"id\":2\n}, {\"id\":3},]", [2, 3, 4]),
            ("{\n  \"id\": 1,\n  \"x\": {\n    \"y\": []\n  }\n}\n{\n  \"id\": 2\n}\n{ \"id\": 3 }", [1, 7, 10]),
            ("{\"id\":1}{\"id\":2} {\"id\":3}", [1, 1, 1]),
            ("{\"id\":1},\n{\"id\":2},\n{\"id\":3},\n", [1, 2, 3]),
            ("[{\"id\":1},{\"id\":2}]\n[{\"id\":3}]\n", [1, 1, 2]),
            ("{\"id\":1}\n[{\"id\":2},{\"id\":3}]", [1, 2, 2]),
        ] {
            for block_bytes in [1, 3, 7, 1000] {
                assert_eq!(
                    read(input.as_bytes(), block_bytes),
                    (vec![1, 2, 3], lines.to_vec(), vec![]),
                    "{input} by {block_bytes}"
                );
            }
        }

        assert_eq!(read(b"[]", 1), (vec![], vec![], vec![]));
    }

    #[test]
    fn a_bad_element_costs_no_other() {
        let long = format!("{{\"id\":9,\"t\":\"{}\"}}", "x".repeat(300));
        for (bad, code) in [
            ("{\"id\":\"x\"}", Code::FieldType),
            ("5", Code::BadRecord),
            ("\"a,b]\"", Code::BadRecord),
            ("null", Code::BadRecord),
            ("{\"id\":9,\"t\":\"open}", Code::BadRecord),
            ("{\"id\":9,\"t\":[1,2}", Code::BadRecord),
            ("{\"id\":9,\"t\":{\"a\":1}", Code::BadRecord),
            (long.as_str(), Code::RecordTooLong),
        ] {
            let input = format!("[\n{{\"id\":1}},\n{bad},\n{{\"id\":2}}\n]");
            for block_bytes in [1, 5, 1000] {
                assert_eq!(read(input.as_bytes(), block_bytes), (vec![1, 2], vec![2, 4], vec![(code, 3)]), "{bad}");
            }
        }

        let (ids, _, refused) = read(b"[{\"id\":1},\n{\"id\":2}", 4);
        assert_eq!((ids, refused), (vec![1, 2], vec![(Code::CorruptFile, 2)]));
    }

    #[test]
    fn files_of_lines_stay_files_of_lines() {
        for first in ["{\"id\":1,\"t\":", "{\"id\":1,", "{\"id\":1,\"t\":\"open", "no JSON", "[INFO] started", "{\"id\":x}"] {
            let (ids, lines, refused) = read(format!("{first}\n{{\"id\":2}}\n{{\"id\":3}}\n").as_bytes(), 6);
            assert_eq!((ids, lines), (vec![2, 3], vec![2, 3]), "{first}");
            assert_eq!(refused, [(Code::BadRecord, 1)], "{first}");
        }
    }

    proptest! {
        #[test]
        fn arrays_in_any_layout_give_the_rows_of_their_lines(
            texts in prop::collection::vec("[\\PC\\n\"\\\\{}\\[\\],:]{0,12}", 1..20),
            is_pretty: bool,
            block_bytes in 1usize..300,
        ) {
            let records: Vec<_> = texts.iter().enumerate().map(|(i, t)| serde_json::json!({ "id": i, "t": t, "x": [{ "y": t }] })).collect();
            let all = serde_json::Value::from(records);
            let text = if is_pretty { serde_json::to_string_pretty(&all) } else { serde_json::to_string(&all) }.unwrap();
            let (ids, _, refused) = read(text.as_bytes(), block_bytes);
            prop_assert_eq!(ids, (0..texts.len() as i64).collect::<Vec<_>>());
            prop_assert_eq!(refused, vec![]);
        }

        #[test]
        fn no_bytes_panic(input in "[\\[\\]{}\",:\\\\\\n1a ]{0,60}", block_bytes in 1usize..20) {
            let whole = read(input.as_bytes(), 1000);
            prop_assert_eq!(read(input.as_bytes(), block_bytes), whole);
        }
    }
}
