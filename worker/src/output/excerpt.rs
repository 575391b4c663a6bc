//! The part of a source text that an error quotes. Its size is bounded, however long the lines or the span.

use std::ops::Range;

use miette::{MietteError, MietteSpanContents, SourceCode, SourceSpan, SpanContents};

use super::layout::is_control;

/// Longer lines are truncated.
const LINE_CHARS_MAX: usize = 240;
/// How much of a long line is kept before the error.
const LEADING_CHARS: usize = 60;
/// The most lines of a span that are quoted.
const SPAN_LINES_MAX: usize = 40;

/// The lines of a span, with one line before and after it.
#[derive(Debug)]
pub(super) struct Excerpt {
    name: String,
    text: String,
    /// The span within `text`.
    pub span: Range<usize>,
    /// The index of the first line, and the span's column, in the whole source.
    first_line: usize,
    column: usize,
}

impl Excerpt {
    /// `span` must lie on character boundaries of `source`.
    pub fn new(name: &str, source: &str, span: Range<usize>) -> Self {
        let line_start = |offset: usize| source[..offset].rfind('\n').map_or(0, |at| at + 1);
        let own_start = line_start(span.start);
        let mut offset = own_start.checked_sub(1).map_or(0, line_start);
        let first_line = source[..offset].matches('\n').count();
        let column = source[own_start..span.start].chars().count();

        let mut text = String::new();
        let mut start = 0;
        let mut end = 0;
        for line in source[offset..].split_inclusive('\n').take(SPAN_LINES_MAX) {
            let content = line.strip_suffix('\n').unwrap_or(line);
            let is_long = content.chars().nth(LINE_CHARS_MAX).is_some();
            let skipped = if is_long && offset == own_start { column.saturating_sub(LEADING_CHARS) } else { 0 };
            if skipped > 0 {
                text.push('…');
            }

            let mut chars = content.char_indices().skip(skipped);
            let kept: Vec<_> = chars.by_ref().take(LINE_CHARS_MAX).collect();
            let line_break = (content.len() < line.len()).then_some((content.len(), '\n'));
            let ellipsis = chars.next().map(|(at, _)| (at, '…'));
            for (at, c) in kept.into_iter().chain(ellipsis).chain(line_break) {
                text.push(if is_control(c) && !matches!(c, '\n' | '\r' | '\t') { '\u{fffd}' } else { c });
                start = if offset + at < span.start { text.len() } else { start };
                end = if offset + at < span.end { text.len() } else { end };
            }

            if offset > span.end {
                break;
            }

            offset += line.len();
        }

        Self { name: name.to_owned(), text, span: start..end, first_line, column }
    }
}

impl SourceCode for Excerpt {
    fn read_span<'a>(
        &'a self,
        span: &SourceSpan,
        lines_before: usize,
        lines_after: usize,
    ) -> Result<Box<dyn SpanContents<'a> + 'a>, MietteError> {
        let found = self.text.read_span(span, lines_before, lines_after)?;
        // The position in the report's header is read without context.
        let column = if lines_before == 0 { self.column } else { found.column() };
        let name = self.name.clone();
        let line = self.first_line + found.line();
        Ok(Box::new(MietteSpanContents::new_named(name, found.data(), *found.span(), line, column, found.line_count())))
    }
}
