//! Renders a result as an aligned table that fits the terminal, streaming it as rows arrive.

use std::fmt::Write as _;
use std::time::Instant;

use arrow::array::RecordBatch;
use arrow::datatypes::DataType;
use tiderace_engine::error::{Diagnostic, Result};
use tiderace_engine::functions::with_interval_texts;
use tiderace_engine::plan::batch::Answer;
use tiderace_engine::time::Zone;

use crate::args::RowsShown;
use crate::output::layout::Layout;
use crate::output::progress::{counted, grouped};
use crate::output::result_table::{formatters, to_local_time};
use crate::output::text_table::shown;

/// Column widths come from this many leading rows; wider cells in later rows shift the rest of their line.
const ALIGNED_ROWS: usize = 10_000;
/// The default row limit on a terminal.
const TERMINAL_ROWS: usize = 100;
/// A result of at most this many rows is shown in two parts rather than without some columns.
const TWO_PARTS_ROWS_MAX: usize = 40;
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
    /// Only text is ever truncated: half a number is another number.
    are_texts: Vec<bool>,
    are_numbers: Vec<bool>,
    waiting: Vec<Vec<String>>,
    /// The columns that are shown, with their widths; `None` before the first line.
    layout: Option<Layout>,
    rows: usize,
    started: Option<Instant>,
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
            are_texts: fields.iter().map(|field| is_text(field.data_type())).collect(),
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
        let rows = with_interval_texts(&to_local_time(batch, self.zone)?).map_err(Diagnostic::internal)?;
        let formatters = formatters(&rows)?;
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
        let (mut out, columns) = match self.in_two_parts() {
            Some(out) => (out, self.names.len()),
            None => (self.lines(), self.layout.as_ref().map_or(0, Layout::shown_columns)),
        };
        let limit = self.screen.rows.filter(|rows| self.rows > *rows);
        let mut count = match limit {
            Some(rows) => format!("first {} rows; use --rows all or -o FILE for more", grouped(rows as u64)),
            None => counted(self.rows as u64, "row"),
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

    /// A short result that is too wide for the screen, as two tables.
    fn in_two_parts(&self) -> Option<String> {
        let is_short = self.layout.is_none() && self.waiting.len() <= TWO_PARTS_ROWS_MAX;
        let width = self.screen.width.filter(|_| is_short && self.lay_out().shown_columns() < self.names.len())?;
        let parts = Layout::new(&self.names, &self.waiting, &self.are_numbers).in_two(width, &self.are_texts)?;
        let table =
            |part: Layout| self.waiting.iter().fold(part.ruled_header(&self.names), |text, row| text + &part.ruled_line(row));
        Some(parts.map(table).join("\n"))
    }

    fn lines(&mut self) -> String {
        let (layout, mut out) = match self.layout.take() {
            Some(layout) => (layout, String::new()),
            None => {
                let layout = self.lay_out();
                let header = layout.ruled_header(&self.names);
                (layout, header)
            }
        };
        out.extend(self.waiting.drain(..).map(|cells| layout.ruled_line(&cells)));
        self.layout = Some(layout);
        out
    }

    fn lay_out(&self) -> Layout {
        let layout = Layout::new(&self.names, &self.waiting, &self.are_numbers);
        // Allow for the header, the rule, the count and the line after it.
        let is_paged = self.screen.height.is_some_and(|height| self.waiting.len() + 4 >= height);
        match self.screen.width {
            Some(width) if !is_paged => layout.fit(width, &self.are_texts),
            _ => layout,
        }
    }
}
