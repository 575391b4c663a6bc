//! `--update`: writes the actual rows into a test file and preserves the rest of its text.

use std::ops::Range;

use super::cells::{for_yaml, key_for_yaml};
use super::comparison::{Comparison, Difference};
use super::difference_table::prefix;
use super::sink_rows::{SinkColumns, SinkRow};
use super::test_file::InlineRows;

/// A replacement of a range of text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Edit {
    pub span: Range<usize>,
    pub text: String,
}

/// Applies the edits, whose ranges must not overlap.
pub(super) fn apply(text: &str, mut edits: Vec<Edit>) -> String {
    edits.sort_by_key(|edit| (edit.span.start, edit.span.end));
    let mut out = String::with_capacity(text.len());
    let mut at = 0;
    for edit in edits {
        out.push_str(&text[at..edit.span.start.max(at)]);
        out.push_str(&edit.text);
        at = edit.span.end.max(at);
    }

    out + &text[at..]
}

/// Formats a row for a test file.
pub(super) fn row_text(columns: &[String], row: &SinkRow) -> String {
    let cells: Vec<_> =
        columns.iter().zip(&row.cells).map(|(column, cell)| format!("{}: {}", key_for_yaml(column), for_yaml(cell))).collect();
    format!("{}{{{}}}", prefix(row.kind), cells.join(", "))
}

/// The edits that replace the expected rows with the actual ones.
pub(super) fn edits(
    text: &str,
    list: &InlineRows,
    columns: &SinkColumns,
    came: &[SinkRow],
    comparison: &Comparison,
) -> Vec<Edit> {
    let row = |at: usize| row_text(&columns.names, &came[at]);
    let marker = list.rows.first().and_then(|first| marker(text, first.span.start));
    let Some(marker) = marker.filter(|_| !list.is_flow && !comparison.is_out_of_order) else {
        return vec![whole(text, list, came.iter().map(|row| row_text(&columns.names, row)).collect())];
    };

    let kept = list.rows.len() - comparison.differences.iter().filter(|one| matches!(one, Difference::Missing(_))).count();
    if kept == 0 {
        return vec![whole(text, list, (0..came.len()).map(row).collect())];
    }

    let mut edits = Vec::new();
    let mut added = String::new();
    for difference in &comparison.differences {
        match *difference {
            Difference::Changed(at, other) => edits.push(Edit { span: list.rows[at].span.clone(), text: row(other) }),
            Difference::Missing(at) => {
                let span = &list.rows[at].span;
                edits.push(Edit { span: line_start(text, span.start)..line_end(text, span.end), text: String::new() });
            }
            Difference::Extra(other) => added += &format!("{marker}- {}\n", row(other)),
        }
    }

    if !added.is_empty() {
        // Append after the last row, even if that row is removed.
        let end = line_end(text, list.span.end);
        if !text[..end].ends_with('\n') {
            added = format!("\n{}", added.trim_end());
        }
        edits.push(Edit { span: end..end, text: added });
    }

    edits
}

/// Rewrites the whole list.
fn whole(text: &str, list: &InlineRows, rows: Vec<String>) -> Edit {
    let mut span = list.span.clone();
    let is_nothing = span.is_empty();
    if is_nothing {
        // For a key without a value, the span may start at the colon.
        let is_colon = text[span.start..].starts_with(':');
        let colon = if is_colon { Some(span.start) } else { text[..span.start].rfind(':') };
        let colon = colon.map_or(span.start, |colon| colon + 1);
        span = colon..colon;
    }

    let blank = if is_nothing { " " } else { "" };
    if rows.is_empty() || list.is_in_flow {
        return Edit { span, text: format!("{blank}[{}]", rows.join(", ")) };
    }

    let line = &text[line_start(text, span.start)..span.start];
    if !list.is_flow {
        // It begins at its first `-`.
        return Edit { span, text: format!("- {}", rows.join(&format!("\n{line}- "))) };
    }

    // List items are indented deeper than their key, which may itself follow the `-` of an outer list.
    let depth = line.chars().take_while(|c| *c == ' ' || *c == '-').count() + 2;
    let lines: String = rows.iter().map(|row| format!("\n{}- {row}", " ".repeat(depth))).collect();

    // Also remove the whitespace before the brackets.
    let start = span.start - (text[..span.start].len() - text[..span.start].trim_end_matches(' ').len());
    Edit { span: start..span.end, text: lines }
}

/// The indentation before the `-` of the item at `start`; `None` if anything else precedes it.
fn marker(text: &str, start: usize) -> Option<&str> {
    let line = &text[line_start(text, start)..start];
    let blank = line.trim_end_matches(' ').strip_suffix('-')?;
    blank.chars().all(|c| c == ' ').then_some(blank)
}

fn line_start(text: &str, at: usize) -> usize {
    text[..at].rfind('\n').map_or(0, |line| line + 1)
}

/// The offset just past the end of the line.
fn line_end(text: &str, at: usize) -> usize {
    text[at..].find('\n').map_or(text.len(), |line| at + line + 1)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::datatypes::{DataType, Field, Schema};

    use super::super::comparison::Rule;
    use super::super::test_file::{Rows, TestFile};
    use super::*;

    /// Updates `text` with the actual rows of the sink `s`, each given as `k v`.
    fn updated(text: &str, came: &[&str], is_ordered: bool) -> String {
        let file = TestFile::parse(text).unwrap();
        let Rows::Inline(list) = &file.cases[0].wanted[0].rows else { panic!("{file:?}") };
        let wanted = list.rows.iter().map(|row| row.columns.iter().map(|entry| entry.value.text().unwrap().to_owned()).collect());
        let wanted: Vec<_> = wanted.map(|cells| SinkRow { kind: None, cells, moment: 0 }).collect();

        let row = |(at, text): (usize, &&str)| SinkRow {
            kind: None,
            cells: text.split(' ').map(str::to_owned).collect(),
            moment: at as u64,
        };

        let came: Vec<_> = came.iter().enumerate().map(row).collect();
        let fields = vec![Field::new("k", DataType::Int64, true), Field::new("v", DataType::Int64, true)];
        let columns = SinkColumns::new(&Arc::new(Schema::new(fields)), vec![0, 1]);
        let comparison = Comparison::new(&wanted, &came, &Rule { columns: &columns, tolerance: 0.0, is_ordered });
        let edited = apply(text, edits(text, list, &columns, &came, &comparison));
        TestFile::parse(&edited).unwrap_or_else(|e| panic!("{e}\n{edited}"));
        edited
    }

    #[test]
    fn only_rows_that_differ_are_touched() {
        let text = "\
# Why
cases:
  - name: a   # here
    expect:
      s:
        # the first
        - {k: 1, v: 10}   # stays
        - {k: 2, v: 20}   # changes
        - k: 3
          v: 30
        - {k: 4,   v: 40}
    late: 0  # last
";

        let wanted = "\
# Why
cases:
  - name: a   # here
    expect:
      s:
        # the first
        - {k: 1, v: 10}   # stays
        - {k: 2, v: 21}   # changes
        - {k: 4,   v: 40}
        - {k: 7, v: 70}
    late: 0  # last
";
        assert_eq!(updated(text, &["4 40", "1 10", "7 70", "2 21"], false), wanted);
    }

    #[test]
    fn a_list_in_any_form_is_filled_and_emptied() {
        let head = "cases:\n  - name: a\n    expect:";
        let rows = "\n        - {k: 1, v: 2}\n        - {k: 3, v: 4}\n";
        assert_eq!(updated(&format!("{head}\n      s: []\n"), &["1 2", "3 4"], false), format!("{head}\n      s:{rows}"));
        assert_eq!(
            updated(&format!("{head}\n      s:\n    late: 0\n"), &["1 2", "3 4"], false),
            format!("{head}\n      s:{rows}    late: 0\n")
        );
        assert_eq!(updated(&format!("{head} {{s: []}}\n"), &["1 2"], false), format!("{head} {{s: [{{k: 1, v: 2}}]}}\n"));
        assert_eq!(updated(&format!("{head}\n      s:{rows}"), &[], false), format!("{head}\n      s:\n        []\n"));

        let turned = "\n        - {k: 3, v: 4}\n        - {k: 1, v: 2}\n";
        assert_eq!(
            updated(&format!("{head}\n      s: {{ordered: true, rows: []}}\n"), &["1 2"], true).matches("k: 1").count(),
            1
        );

        let nested = |rows: &str| format!("{head}\n      s:\n       rows:{rows}       ordered: true\n");
        assert_eq!(updated(&nested(rows), &["3 4", "1 2"], true), nested(turned));

        // No line break after the last row.
        assert_eq!(
            updated(&format!("{head}\n      s:\n        - {{k: 1, v: 2}}"), &["1 2", "3 4"], false),
            format!("{head}\n      s:{}", rows.trim_end())
        );
    }
}
