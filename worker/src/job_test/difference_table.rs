//! Differences between rows as a table that can be read without colours.

use tiderace_engine::connect::RowKind;

use super::cells::for_people;
use super::comparison::{Comparison, Difference};
use super::sink_rows::{SinkColumns, SinkRow};
use crate::output::progress::grouped;
use crate::output::text_table::TextTable;

/// The most rows that are shown; the rest is counted.
const SHOWN_MAX: usize = 50;

/// Expected rows, actual rows, and their differences.
pub(super) struct Differences<'d> {
    pub sink: &'d str,
    pub columns: &'d SinkColumns,
    pub wanted: &'d [SinkRow],
    pub came: &'d [SinkRow],
    pub comparison: &'d Comparison,
}

impl Differences<'_> {
    /// Renders a summary line and the table.
    pub fn render(&self, is_terminal: bool) -> String {
        if self.comparison.is_out_of_order {
            return format!(
                "{}: the rows match, but their order differs; actual order:\n{}",
                self.sink,
                self.in_actual_order(is_terminal)
            );
        }

        let differences = &self.comparison.differences;
        let count = |is: fn(&Difference) -> bool| differences.iter().filter(|one| is(one)).count();
        let missing = count(|d| matches!(d, Difference::Missing(_)));
        let extra = count(|d| matches!(d, Difference::Extra(_)));
        let changed = differences.len() - missing - extra;
        let told = [(missing, "missing"), (extra, "unexpected"), (changed, "changed (expected -> actual)")];
        let told: Vec<_> =
            told.iter().filter(|(n, _)| *n > 0).map(|(n, what)| format!("{} {what}", grouped(*n as u64))).collect();
        let equal = self.wanted.len() - missing - changed;

        let mut table = self.table("", is_terminal);
        for difference in differences.iter().take(SHOWN_MAX) {
            let (mark, kind, cells) = match *difference {
                Difference::Missing(at) => ("missing", self.wanted[at].kind, shown(&self.wanted[at].cells)),
                Difference::Extra(at) => ("unexpected", self.came[at].kind, shown(&self.came[at].cells)),
                Difference::Changed(at, other) => {
                    let both = self.wanted[at].cells.iter().zip(&self.came[other].cells);
                    let cell = |(wanted, came): (&String, &String)| match wanted == came {
                        true => for_people(wanted),
                        false => format!("{} -> {}", for_people(wanted), for_people(came)),
                    };
                    ("changed", self.wanted[at].kind, both.map(cell).collect())
                }
            };
            table.row([mark.to_owned()].into_iter().chain(kind.map(|kind| kind.short().to_owned())).chain(cells));
        }

        let more = differences.len().saturating_sub(SHOWN_MAX);
        let more = if more > 0 { format!("… and {} more\n", grouped(more as u64)) } else { String::new() };
        format!("{}: {}; {} matching\n{}{more}", self.sink, told.join(", "), grouped(equal as u64), table.with_rule())
    }

    fn in_actual_order(&self, is_terminal: bool) -> String {
        let mut table = self.table("step", is_terminal);
        let mut moment = 0;
        for together in self.came.chunk_by(|a, b| a.moment == b.moment) {
            moment += 1;
            for row in together.iter().take(SHOWN_MAX.saturating_sub(table.len())) {
                let kind = row.kind.map(|kind| kind.short().to_owned());
                table.row([moment.to_string()].into_iter().chain(kind).chain(shown(&row.cells)));
            }
        }

        table.with_rule()
    }

    fn table(&self, first: &str, is_terminal: bool) -> TextTable {
        let has_kind = self.wanted.iter().chain(self.came).any(|row| row.kind.is_some());
        let kind = has_kind.then_some("change");
        let headers = [first].into_iter().chain(kind).chain(self.columns.names.iter().map(String::as_str));
        let numeric =
            self.columns.numeric.iter().enumerate().filter(|(_, is)| **is).map(|(at, _)| at + 1 + usize::from(has_kind));
        let table = TextTable::new(headers).numeric(numeric);
        if is_terminal { table.for_terminal() } else { table }
    }
}

fn shown(cells: &[String]) -> Vec<String> {
    cells.iter().map(|cell| for_people(cell)).collect()
}

/// The prefix that marks a row's change kind in a test file.
pub(super) fn prefix(kind: Option<RowKind>) -> String {
    kind.map(|kind| format!("{}: ", kind.short())).unwrap_or_default()
}
