//! Consecutive records in one buffer, which a decoder reads in place for as long as it can.

use std::ops::Range;

/// Where the unread records are.
pub enum Framing<'a> {
    /// Whole lines, from this index to the end of the input.
    Lines(usize),
    Spans(&'a [Range<usize>]),
}

pub struct Run<'a> {
    pub input: &'a [u8],
    pub framing: Framing<'a>,
    pub record_bytes_max: usize,
    /// The number of the next record.
    pub line: u64,
    /// Of each row.
    pub weights: &'a mut Vec<i64>,
    pub lines: &'a mut Vec<i64>,
}

impl Run<'_> {
    /// Where the next record begins.
    #[inline(always)]
    pub fn start(&self) -> Option<usize> {
        match self.framing {
            Framing::Lines(start) => Some(start),
            Framing::Spans(spans) => Some(spans.first()?.start),
        }
    }

    /// Whether there is a next record, with so many bytes of input after it.
    pub fn is_followed_by(&self, bytes: usize) -> bool {
        let end = match self.framing {
            Framing::Lines(start) => memchr::memchr(b'\n', &self.input[start..]).map(|length| start + length),
            Framing::Spans(spans) => spans.first().map(|span| span.end),
        };
        end.is_some_and(|end| end + bytes <= self.input.len())
    }

    /// Counts the next record's rows and moves past it, if it ends at `end` and isn't too long. No line end may precede `end`.
    #[inline(always)]
    pub fn take(&mut self, end: usize, has_old_row: bool, has_new_row: bool) -> bool {
        match &mut self.framing {
            Framing::Lines(start) if end - *start <= self.record_bytes_max => match self.input[end..] {
                [b'\n', ..] => *start = end + 1,
                [b'\r', b'\n', ..] => *start = end + 2,
                _ => return false,
            },
            Framing::Spans(spans) if spans[0].end == end && end - spans[0].start <= self.record_bytes_max => *spans = &spans[1..],
            _ => return false,
        }

        for (has_row, weight) in [(has_old_row, -1), (has_new_row, 1)] {
            if has_row {
                self.weights.push(weight);
                self.lines.push(self.line as i64);
            }
        }

        self.line += 1;
        true
    }
}
