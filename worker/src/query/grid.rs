//! Renders a result as an aligned table that fits the terminal, streaming it as rows arrive.

use std::fmt::Write as _;
use std::time::Instant;

use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::functions::with_interval_texts;
use tiderace_engine::plan::batch::Answer;
use tiderace_engine::time::Zone;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::cli::args::RowsShown;
use crate::output::progress::grouped;
use crate::output::result_table::to_local_time;
use crate::output::text_table::shown;

/// Column widths come from this many leading rows; wider cells in later rows shift the rest of their line.
const ALIGNED_ROWS: usize = 10_000;
/// The default row limit on a terminal.
const TERMINAL_ROWS: usize = 100;
/// The maximum cell width on a terminal, and the minimum to which text is narrowed to fit more columns.
const CELL_WIDTH_MAX: usize = 60;
const CELL_WIDTH_MIN: usize = 12;
/// How many characters of a cell are considered on a terminal.
const CELL_CHARS_MAX: usize = 200;

/// The size limits of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Screen {
    /// The terminal's width; `None` means unlimited.
    pub width: Option<usize>,
    /// The terminal's height, if longer tables go through a pager, which shows them at any width.
    pub height: Option<usize>,
    /// The row limit.
    pub rows: Option<usize>,
}

impl Screen {
    /// For stdout.
    pub fn of(is_terminal: bool, rows: RowsShown) -> Self {
        let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok().filter(|size| size.ws_col > 0);
        let width = is_terminal.then(|| size.map_or(100, |size| usize::from(size.ws_col)));
        let rows = match rows {
            RowsShown::Auto => is_terminal.then_some(TERMINAL_ROWS),
            RowsShown::All => None,
            RowsShown::First(rows) => Some(rows),
        };
        Self { width, height: None, rows }
    }

    /// For the shell.
    pub fn of_shell() -> Self {
        let size = rustix::termios::tcgetwinsize(std::io::stdout()).ok().filter(|size| size.ws_col > 0 && size.ws_row > 0);
        let (width, height) = size.map_or((100, 40), |size| (usize::from(size.ws_col), usize::from(size.ws_row)));
        Self { width: Some(width), height: Some(height), rows: None }
    }
}

/// A table that is being written.
pub struct Grid {
    screen: Screen,
    zone: Zone,
    names: Vec<String>,
    /// Columns whose cells are never cut: half a number is another number.
    are_whole: Vec<bool>,
    are_numbers: Vec<bool>,
    waiting: Vec<Vec<String>>,
    /// The columns that are shown, with their widths; `None` before the first line.
    layout: Option<Layout>,
    rows: usize,
    started: Option<Instant>,
}

struct Layout {
    columns: Vec<(usize, usize)>,
    /// How many shown columns precede the omitted ones.
    gap: Option<usize>,
}

impl Grid {
    /// For the columns of `answer`.
    pub fn new(answer: &Answer, screen: Screen, started: Option<Instant>) -> Self {
        let fields = answer.schema().fields();
        let is_text = |kind: &DataType| {
            matches!(kind, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
                || kind.is_nested()
                || matches!(kind, DataType::Binary | DataType::BinaryView | DataType::LargeBinary)
        };
        Self {
            screen,
            zone: answer.zone(),
            names: fields.iter().map(|field| shown(field.name(), CELL_CHARS_MAX)).collect(),
            are_whole: fields.iter().map(|field| !is_text(field.data_type())).collect(),
            are_numbers: fields.iter().map(|field| field.data_type().is_numeric()).collect(),
            waiting: Vec::new(),
            layout: None,
            rows: 0,
            started,
        }
    }

    /// Whether no more rows are wanted.
    pub fn is_full(&self) -> bool {
        // One row beyond the limit shows that the result is truncated.
        self.screen.rows.is_some_and(|rows| self.rows > rows)
    }

    /// Adds rows and returns the lines that can be written now.
    pub fn add(&mut self, batch: &RecordBatch) -> Result<Option<String>> {
        let internal = |error: String| Diagnostic::new(Code::Internal, format!("a value can't be shown: {error}"));
        let failed = |error: arrow::error::ArrowError| internal(error.to_string());
        let rows = with_interval_texts(&to_local_time(batch, self.zone)?).map_err(|error| internal(error.to_string()))?;
        let options = FormatOptions::new()
            .with_null("NULL")
            .with_display_error(true)
            .with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.f"))
            .with_timestamp_tz_format(Some("%Y-%m-%d %H:%M:%S%.f%:z"));
        let formatters = rows.columns().iter().map(|column| ArrayFormatter::try_new(column, &options));
        let formatters = formatters.collect::<std::result::Result<Vec<_>, _>>().map_err(failed)?;
        let most = if self.screen.width.is_some() { CELL_CHARS_MAX } else { usize::MAX };
        for row in 0..rows.num_rows() {
            if self.is_full() {
                break;
            }
            self.rows += 1;
            if self.screen.rows.is_none_or(|rows| self.rows <= rows) {
                self.waiting.push(formatters.iter().map(|formatter| shown(&formatter.value(row).to_string(), most)).collect());
            }
        }
        let is_due = self.layout.is_some() || self.waiting.len() >= ALIGNED_ROWS;
        Ok(is_due.then(|| self.lines()))
    }

    /// Returns the remaining lines and the row count.
    pub fn finish(mut self) -> String {
        let mut out = self.lines();
        let columns = self.layout.as_ref().map_or(0, |layout| layout.columns.len());
        let limit = self.screen.rows.filter(|rows| self.rows > *rows);
        let mut count = match limit {
            Some(rows) => format!("the first {} rows; more with --rows all, or -o FILE", grouped(rows as u64)),
            None if self.rows == 1 => "1 row".to_owned(),
            None => format!("{} rows", grouped(self.rows as u64)),
        };
        if columns < self.names.len() {
            let _infallible =
                write!(count, "; {columns} of {} columns: select others by name, or use --format json", self.names.len());
        }
        if let Some(started) = self.started {
            let _infallible = write!(count, "; {:.2} s", started.elapsed().as_secs_f64());
        }
        let _infallible = writeln!(out, "({count})\n");
        out
    }

    fn lines(&mut self) -> String {
        let mut out = String::new();
        if self.layout.is_none() {
            let layout = self.lay_out();
            self.line(&layout, &self.names, &mut out);
            let mut rule: Vec<String> = layout.columns.iter().map(|(_, width)| "-".repeat(width + 2)).collect();
            if let Some(gap) = layout.gap {
                rule.insert(gap, "---".to_owned());
            }
            let _infallible = writeln!(out, "{}", rule.join("+"));
            self.layout = Some(layout);
        }
        if let Some(layout) = &self.layout {
            self.waiting.iter().for_each(|cells| self.line(layout, cells, &mut out));
        }
        self.waiting.clear();
        out
    }

    fn line(&self, layout: &Layout, cells: &[String], out: &mut String) {
        let begin = out.len();
        for (place, (column, width)) in layout.columns.iter().enumerate() {
            out.push_str(if place == 0 { " " } else { " | " });
            if layout.gap == Some(place) {
                out.push_str("… | ");
            }
            let cell = cut(&cells[*column], if self.screen.width.is_some() { *width } else { usize::MAX });
            let blanks = width.saturating_sub(cell.width());
            if self.are_numbers[*column] {
                out.extend(std::iter::repeat_n(' ', blanks));
                out.push_str(&cell);
            } else {
                out.push_str(&cell);
                out.extend(std::iter::repeat_n(' ', blanks));
            }
        }
        out.truncate(begin + out[begin..].trim_end().len());
        out.push('\n');
    }

    /// Chooses the columns that fit, and their widths.
    fn lay_out(&self) -> Layout {
        let width = |column: usize| {
            let cells = self.waiting.iter().map(|cells| cells[column].width());
            cells.chain([self.names[column].width()]).max().unwrap_or(0)
        };
        let natural: Vec<usize> = (0..self.names.len()).map(width).collect();
        let all = |widths: &[usize]| widths.iter().enumerate().map(|(column, width)| (column, *width)).collect();
        // Allow for the header, the rule, the count and the line after it.
        let is_paged = self.screen.height.is_some_and(|height| self.waiting.len() + 4 >= height);
        let Some(screen) = self.screen.width.filter(|_| !is_paged) else { return Layout { columns: all(&natural), gap: None } };
        let narrowed = |most: usize| -> Vec<usize> {
            let cut = |(column, width): (usize, &usize)| if self.are_whole[column] { *width } else { (*width).min(most) };
            natural.iter().enumerate().map(cut).collect()
        };
        let taken = |widths: &[usize]| widths.iter().map(|width| width + 3).sum::<usize>();
        for most in (CELL_WIDTH_MIN..=CELL_WIDTH_MAX).rev() {
            let widths = narrowed(most);
            if taken(&widths) <= screen + 1 {
                return Layout { columns: all(&widths), gap: None };
            }
        }
        // Take columns alternately from the start and the end.
        let widths = narrowed(CELL_WIDTH_MIN.max(20));
        let (mut first, mut last, mut used) = (0, widths.len(), 4);
        while first < last {
            let next = if first <= widths.len() - last { first } else { last - 1 };
            used += widths[next] + 3;
            if used > screen + 1 && first > 0 {
                break;
            }
            if next == first { first += 1 } else { last -= 1 }
        }
        let columns = (0..first).chain(last..widths.len()).map(|column| (column, widths[column].min(screen))).collect();
        Layout { columns, gap: Some(first).filter(|_| last < widths.len()) }
    }
}

/// Truncates `text` to at most `width` terminal columns.
fn cut(text: &str, width: usize) -> String {
    if text.len() <= width || text.width() <= width {
        return text.to_owned();
    }
    let (mut out, mut used) = (String::new(), 0);
    for c in text.chars() {
        used += c.width().unwrap_or(0);
        if used >= width {
            break;
        }
        out.push(c);
    }
    out.push('…');
    out
}
