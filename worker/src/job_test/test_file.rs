//! The syntax of a test file: cases with input and expected rows. [`super::binding`] resolves its names against the job.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use tiderace_crds::yaml::{Entry, Node, Value};
use tiderace_engine::connect::{RowKind, parse_duration};
use tiderace_engine::error::{Code, Diagnostic, Diagnostics, Span};

use super::fields::Fields;

/// A test file.
#[derive(Debug)]
pub(super) struct TestFile {
    /// The job that it names, if it does.
    pub job: Option<String>,
    /// Values of `${name}` in the job's SQL.
    pub variables: BTreeMap<String, String>,
    pub cases: Vec<Case>,
}

/// One case.
#[derive(Debug)]
pub(super) struct Case {
    pub name: String,
    pub span: Range<usize>,
    /// The initial time of the case's clock, in µs since 1970.
    pub start_us: i64,
    pub given: Vec<CaseStep>,
    pub wanted: Vec<Wanted>,
    pub late: Option<Count>,
    pub rejected: Option<Count>,
    /// The code of the error that ends the job.
    pub fails: Option<Code>,
    /// The input doesn't end, so that windows stay open.
    pub is_open: bool,
}

/// A row count and its source span.
#[derive(Clone, Debug)]
pub(super) struct Count {
    pub rows: u64,
    pub span: Range<usize>,
}

/// A name and its source span.
#[derive(Clone, Debug)]
pub(super) struct Named {
    pub name: String,
    pub span: Range<usize>,
}

/// One step of a case.
#[derive(Debug)]
pub(super) enum CaseStep {
    MoveTo(i64, Range<usize>),
    Advance(Duration),
    Rows(Named, Rows),
}

/// Rows, inline or in a file.
#[derive(Debug)]
pub(super) enum Rows {
    Inline(InlineRows),
    File(FileRows),
}

#[derive(Debug)]
pub(super) struct InlineRows {
    pub rows: Vec<Row>,
    /// The span of the list.
    pub span: Range<usize>,
    /// Whether the list is in flow style (or omitted), and whether it is nested in a flow collection.
    pub is_flow: bool,
    pub is_in_flow: bool,
}

/// A row as it is written.
#[derive(Clone, Debug)]
pub(super) struct Row {
    /// The change kind, if specified.
    pub kind: Option<RowKind>,
    pub columns: Vec<Entry>,
    pub span: Range<usize>,
}

/// A file of rows.
#[derive(Debug)]
pub(super) struct FileRows {
    pub path: String,
    pub span: Range<usize>,
    /// Inferred from the file name if not specified.
    pub format: Option<String>,
    /// Options of the format or of the connector `filesystem`, with their spans.
    pub options: Vec<(String, String, Range<usize>)>,
}

/// The expected output of a sink.
#[derive(Debug)]
pub(super) struct Wanted {
    pub sink: Named,
    pub rows: Rows,
    /// Whether order matters, for rows emitted at different moments.
    pub is_ordered: bool,
    /// Whether to compare every change instead of the final rows.
    pub is_changes: bool,
    /// The only columns that are compared.
    pub columns: Option<Vec<Named>>,
    /// By how much floats may differ.
    pub tolerance: f64,
}

/// The change kinds that a test file can name.
const KINDS: [RowKind; 4] = [RowKind::Insert, RowKind::UpdateBefore, RowKind::UpdateAfter, RowKind::Delete];

/// An error at a location in the test file.
pub(super) fn invalid(message: impl Into<String>, span: &Range<usize>) -> Diagnostic {
    Diagnostic::new(Code::InvalidTest, message).at(Span { start: span.start, end: span.end })
}

impl TestFile {
    /// Parses a test file, reporting all errors at once.
    pub fn parse(text: &str) -> Result<Self, Diagnostics> {
        let root = Node::parse(text).map_err(|error| invalid(error.message, &error.span))?;
        let mut problems = Vec::new();
        let mut fields = Fields::of(&root, "a test file")?;
        let job = fields.parsed("job", "the path of a job", &mut problems, |text| Some(text.to_owned()));
        let variables = fields.get("variables").map(|node| variables(node, &mut problems)).unwrap_or_default();
        let listed = fields.get("cases");
        fields.finish(&mut problems);

        let mut cases: Vec<Case> = Vec::new();
        match listed.and_then(Node::items) {
            Some(items) if !items.is_empty() => {
                for item in items {
                    match Case::read(item, &mut problems) {
                        Ok(case) if cases.iter().any(|other| other.name == case.name) => {
                            problems.push(invalid(format!("duplicate case name '{}'", case.name), &case.span));
                        }
                        Ok(case) => cases.push(case),
                        Err(problem) => problems.push(problem),
                    }
                }
            }
            _ => {
                let span = listed.map_or(0..0, |node| node.span.clone());
                problems.push(invalid("the file has no cases", &span).hint(
                    "write\ncases:\n  - name: what is tested\n    given: {SOURCE: [{COLUMN: VALUE}]}\n    expect: {SINK: [{COLUMN: VALUE}]}",
                ));
            }
        }

        if problems.is_empty() { Ok(Self { job, variables, cases }) } else { Err(Diagnostics(problems)) }
    }
}

fn variables(node: &Node, problems: &mut Vec<Diagnostic>) -> BTreeMap<String, String> {
    let Some(entries) = node.entries() else {
        problems.push(invalid(format!("`variables` must be a map, not {}", node.kind()), &node.span));
        return BTreeMap::new();
    };

    let mut values = BTreeMap::new();
    for entry in entries {
        match &entry.value.value {
            Value::Scalar { text, .. } => drop(values.insert(entry.key.clone(), text.clone())),
            _ => problems.push(invalid(format!("the variable `{}` must be a string", entry.key), &entry.value.span)),
        }
    }

    values
}

impl Case {
    fn read(node: &Node, problems: &mut Vec<Diagnostic>) -> Result<Self, Diagnostic> {
        let mut fields = Fields::of(node, "a case")?;
        let name = fields.parsed("name", "a string", problems, |text| Some(text.to_owned()));
        let start_us = fields.parsed("at", TIME, problems, time_us).unwrap_or(0);

        let mut given = Vec::new();
        match fields.get("given") {
            Some(node) if node.items().is_some() => {
                for step in node.items().into_iter().flatten() {
                    steps(step, true, &mut given, problems);
                }
            }
            Some(node) => steps(node, false, &mut given, problems),
            None => {}
        }

        let mut wanted = Vec::new();
        if let Some(node) = fields.get("expect") {
            match node.entries() {
                Some(entries) => {
                    wanted.extend(
                        entries.iter().filter_map(|entry| Wanted::read(entry, problems).map_err(|e| problems.push(e)).ok()),
                    );
                }
                None => problems.push(invalid(format!("`expect` must be a map of sinks, not {}", node.kind()), &node.span)),
            }
        }

        let mut count = |key| {
            let span = fields.get(key)?.span.clone();
            let rows = fields.parsed(key, "a number of rows", problems, |text| text.parse().ok())?;
            Some(Count { rows, span })
        };

        let late = count("late");
        let rejected = count("rejected");
        let fails = fields.parsed("fails", "the code of an error, such as TR-2002", problems, |text| {
            Code::ALL.iter().copied().find(|code| code.to_string().eq_ignore_ascii_case(text))
        });

        let is_open = fields.parsed("end", "open or bounded", problems, |text| match text {
            "open" => Some(true),
            "bounded" => Some(false),
            _ => None,
        });

        fields.finish(problems);
        let Some(name) = name else { return Err(invalid("the case has no `name`", &node.span)) };

        if wanted.is_empty() && late.is_none() && rejected.is_none() && fails.is_none() && problems.is_empty() {
            return Err(invalid(format!("the case '{name}' expects nothing"), &node.span)
                .hint("add `expect:` with a sink and its rows, or `[]` for no rows"));
        }

        if fails.is_some() && (!wanted.is_empty() || late.is_some() || rejected.is_some()) {
            return Err(invalid(format!("the case '{name}' expects both a failure and rows"), &node.span)
                .hint("`fails` cannot be combined with `expect`, `late` or `rejected`"));
        }

        let is_open = is_open.unwrap_or(false);
        Ok(Self { name, span: node.span.clone(), start_us, given, wanted, late, rejected, fails, is_open })
    }
}

const TIME: &str = "a time such as 2026-01-01 12:00:00, in UTC unless it has an offset";

/// µs since 1970.
fn time_us(text: &str) -> Option<i64> {
    let instant = match text.parse::<jiff::Timestamp>() {
        Ok(instant) => instant,
        Err(_) => text.parse::<DateTime>().ok()?.to_zoned(TimeZone::UTC).ok()?.timestamp(),
    };
    Some(instant.as_microsecond())
}

/// Parses rows by table and, within a list of steps (`has_clock`), clock advances.
fn steps(node: &Node, has_clock: bool, steps: &mut Vec<CaseStep>, problems: &mut Vec<Diagnostic>) {
    let Some(entries) = node.entries() else {
        let wanted = if has_clock { "a map of sources, `at` or `advance`" } else { "a map of sources, or a list of steps" };
        problems.push(invalid(format!("`given` must be {wanted}, not {}", node.kind()), &node.span));
        return;
    };

    for entry in entries {
        // A table may have any name; rows are never a single value.
        let text = entry.value.text().filter(|_| has_clock);
        let step = match (entry.key.as_str(), text) {
            ("at", Some(text)) => time_us(text)
                .map(|us| CaseStep::MoveTo(us, entry.value.span.clone()))
                .ok_or_else(|| invalid(format!("`at` must be {TIME}, not '{text}'"), &entry.value.span)),
            ("advance", Some(text)) => parse_duration(text)
                .map(CaseStep::Advance)
                .ok_or_else(|| invalid(format!("`advance` must be a duration such as 10 s, not '{text}'"), &entry.value.span)),
            ("at" | "advance", None) if entry.value.text().is_some() => {
                Err(invalid(format!("`{}` is a step, so `given` must be a list", entry.key), &entry.key_span)
                    .hint("write\ngiven:\n  - SOURCE: [{COLUMN: VALUE}]\n  - advance: 10 s\n  - SOURCE: [{COLUMN: VALUE}]"))
            }
            _ => Rows::read(&entry.value, problems).map(|rows| CaseStep::Rows(named(entry), rows)),
        };

        match step {
            Ok(step) => steps.push(step),
            Err(problem) => problems.push(problem),
        }
    }
}

fn named(entry: &Entry) -> Named {
    Named { name: entry.key.clone(), span: entry.key_span.clone() }
}

impl Rows {
    /// A list of rows, or a file.
    fn read(node: &Node, problems: &mut Vec<Diagnostic>) -> Result<Self, Diagnostic> {
        if node.items().is_some() {
            return InlineRows::read(node, problems).map(Self::Inline);
        }
        let mut fields = Fields::of(node, "a table's rows")?;
        let rows = Self::in_fields(&mut fields, node, problems);
        fields.finish(problems);
        rows
    }

    fn in_fields(fields: &mut Fields<'_>, node: &Node, problems: &mut Vec<Diagnostic>) -> Result<Self, Diagnostic> {
        let rows = fields.get("rows");
        let file = fields.get("file");
        let format = fields.parsed("format", "the name of a format", problems, |text| Some(text.to_owned()));
        let options = fields.get("options");
        match (rows, file) {
            (Some(rows), None) if format.is_none() && options.is_none() => InlineRows::read(rows, problems).map(Self::Inline),
            (None, Some(file)) => {
                let Some(path) = file.text() else { return Err(invalid("`file` must be a path", &file.span)) };
                let no_texts = |node: &Node| invalid("`options` must be a map of strings", &node.span);
                let mut texts = Vec::new();
                if let Some(options) = options {
                    for entry in options.entries().ok_or_else(|| no_texts(options))? {
                        let text = entry.value.text().ok_or_else(|| no_texts(&entry.value))?;
                        texts.push((entry.key.clone(), text.to_owned(), entry.key_span.clone()));
                    }
                }
                Ok(Self::File(FileRows { path: path.to_owned(), span: file.span.clone(), format, options: texts }))
            }
            (None, None) => Err(invalid("expected a list of rows, or `file:` with a path", &node.span)),
            _ => Err(invalid("`rows` cannot be combined with `file`, `format` or `options`", &node.span)),
        }
    }
}

impl InlineRows {
    fn read(node: &Node, problems: &mut Vec<Diagnostic>) -> Result<Self, Diagnostic> {
        let Some(items) = node.items() else {
            return Err(invalid(format!("rows must be a list of maps, not {}", node.kind()), &node.span));
        };
        let rows = items.iter().filter_map(|item| Row::read(item).map_err(|problem| problems.push(problem)).ok()).collect();
        let is_flow = !matches!(&node.value, Value::List { is_flow: false, .. });
        Ok(Self { rows, span: node.span.clone(), is_flow, is_in_flow: node.is_in_flow })
    }
}

impl Row {
    fn read(node: &Node) -> Result<Self, Diagnostic> {
        let Some(entries) = node.entries() else {
            return Err(invalid(format!("a row must be a map of columns, not {}", node.kind()), &node.span)
                .hint("write {COLUMN: VALUE, …}"));
        };

        if let [only] = entries
            && let Some(kind) = KINDS.into_iter().find(|kind| kind.short() == only.key)
        {
            let Some(columns) = only.value.entries() else {
                return Err(invalid(format!("`{}` must be followed by a map of columns", only.key), &only.value.span));
            };
            return Ok(Self { kind: Some(kind), columns: columns.to_vec(), span: node.span.clone() });
        }

        Ok(Self { kind: None, columns: entries.to_vec(), span: node.span.clone() })
    }
}

impl Wanted {
    fn read(entry: &Entry, problems: &mut Vec<Diagnostic>) -> Result<Self, Diagnostic> {
        let sink = named(entry);
        let node = &entry.value;
        if node.items().is_some() {
            let rows = Rows::Inline(InlineRows::read(node, problems)?);
            return Ok(Self { sink, rows, is_ordered: false, is_changes: false, columns: None, tolerance: 0.0 });
        }

        let mut fields = Fields::of(node, "a sink's expected output")?;
        let rows = Rows::in_fields(&mut fields, node, problems);
        let is_ordered = fields.flag("ordered", problems);
        let is_changes = fields.flag("changes", problems);
        let tolerance = fields.parsed("tolerance", "a non-negative number", problems, |text| {
            text.parse().ok().filter(|tolerance: &f64| tolerance.is_finite() && *tolerance >= 0.0)
        });

        let columns = fields.get("columns").map(|node| {
            let names: Option<Vec<Named>> = node
                .items()
                .map(|items| items.iter().map(|item| Some(Named { name: item.text()?.to_owned(), span: item.span.clone() })))
                .and_then(Iterator::collect);
            names.filter(|names| !names.is_empty()).ok_or_else(|| invalid("`columns` must be a list of names", &node.span))
        });

        fields.finish(problems);
        Ok(Self { sink, rows: rows?, is_ordered, is_changes, columns: columns.transpose()?, tolerance: tolerance.unwrap_or(0.0) })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn problems(text: &str) -> Vec<(String, String)> {
        let told = |one: Diagnostic| {
            let span = one.span.unwrap();
            (one.message, text[span.start..span.end].to_owned())
        };
        TestFile::parse(text).unwrap_err().0.into_iter().map(told).collect()
    }

    #[test]
    fn steps_rows_and_times_are_read() {
        let text = "\
cases:
  - name: a
    at: 2026-01-01 12:00:00
    given:
      - orders: [{id: 1}, {+U: {id: 2}}]
      - advance: 10 s
      - at: 2026-01-01T12:01:00+01:00
      - at: [{id: 3}]
    expect: {totals: {rows: [], ordered: true, tolerance: 0.5}}
    end: open
    late: 1
";

        let file = TestFile::parse(text).unwrap();
        let case = &file.cases[0];
        assert_eq!((case.start_us, case.is_open, case.late.as_ref().unwrap().rows), (1_767_268_800_000_000, true, 1));

        let [CaseStep::Rows(orders, Rows::Inline(rows)), CaseStep::Advance(wait), CaseStep::MoveTo(us, _), CaseStep::Rows(at, _)] =
            &case.given[..]
        else {
            panic!("{:?}", case.given)
        };

        assert_eq!((orders.name.as_str(), at.name.as_str(), wait.as_secs()), ("orders", "at", 10));
        assert_eq!((rows.rows[0].kind, rows.rows[1].kind), (None, Some(RowKind::UpdateAfter)));
        assert_eq!(*us, case.start_us - 59 * 60 * 1_000_000);
        assert!(case.wanted[0].is_ordered && case.wanted[0].tolerance == 0.5);
    }

    #[test]
    fn nothing_is_accepted_and_ignored() {
        let found = problems("casez: []\ncases:\n  - nam: a\n    expect: {s: {rowz: []}}\n  - name: b\n    late: many\n");
        let told: Vec<_> = found.iter().map(|(message, span)| format!("{span}: {message}")).collect();
        for wanted in [
            "casez: unknown key `casez` in a test file",
            "nam: unknown key `nam` in a case",
            "rowz: unknown key `rowz` in a sink's expected output",
            "many: `late` must be a number of rows, not 'many'",
        ] {
            assert!(told.iter().any(|one| one == wanted), "{wanted}\n{told:#?}");
        }
    }

    #[test]
    fn a_case_that_expects_nothing_is_no_test() {
        assert!(problems("cases:\n  - name: a\n    given: {t: []}\n")[0].0.contains("expects nothing"));
        assert!(problems("cases: []\n")[0].0.contains("no cases"));
        assert!(problems("cases:\n  - name: a\n    given: {advance: 10 s}\n")[0].0.contains("is a step"));
    }
}
