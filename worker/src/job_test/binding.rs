//! A case bound to the names and types of its job: the timeline that the job reads, and the rows that its sinks must get.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use arrow::array::Array;
use arrow::datatypes::{Field, Schema, SchemaRef};
use tiderace_engine::batch::DeltaBatch;
use tiderace_engine::catalog::ColumnSource;
use tiderace_engine::connect::RowKind;
use tiderace_engine::connect::memory::{GivenRows, Timeline};
use tiderace_engine::error::{Diagnostic, Diagnostics, Result};
use tiderace_engine::plan::JobTable;
use tiderace_engine::sql::closest_name;

use super::cells::{Columns, texts};
use super::changes::Present;
use super::decimals;
use super::job::{Input, TableRows, TestedJob, given_columns};
use super::sink_rows::{SinkColumns, SinkRow};
use super::test_file::{Case, CaseStep, Named, Row, Rows, Wanted, invalid};
use crate::output::console::Console;

/// The limit on a case's input rows, and on its expected rows per sink.
pub(super) const ROWS_MAX: usize = 100_000;

/// A case resolved against its job.
pub(super) struct Bound {
    pub timeline: Timeline,
    /// For lookup joins, which see all rows of a table from the start.
    pub tables: TableRows,
    /// In the order of [`Case::wanted`].
    pub wanted: Vec<BoundWanted>,
}

/// The expected output of a sink.
pub(super) struct BoundWanted {
    /// The sink's name in the job.
    pub sink: String,
    /// The columns that are compared.
    pub columns: SinkColumns,
    pub rows: Vec<SinkRow>,
}

/// The index of `name` in `names`: an exact match, or else an unambiguous case-insensitive one.
fn find<'n>(name: &str, names: impl Iterator<Item = &'n str> + Clone) -> Option<usize> {
    let mut near = names.clone().enumerate().filter(|(_, other)| other.eq_ignore_ascii_case(name)).map(|(at, _)| at);
    names.clone().position(|other| other == name).or_else(|| near.next().filter(|_| near.next().is_none()))
}

fn unknown<'n>(what: &str, named: &Named, names: impl Iterator<Item = &'n str> + Clone) -> Diagnostic {
    let error = invalid(format!("{what} `{}`", named.name), &named.span);
    match closest_name(&named.name, names.clone()) {
        Some(near) => error.hint(format!("did you mean `{near}`?")),
        None if names.clone().next().is_none() => error.hint("the job has none"),
        None => error.hint(format!("expected one of: {}", names.collect::<Vec<_>>().join(", "))),
    }
}

impl Bound {
    /// Resolves all names in the case; file paths are relative to `folder`.
    pub fn new(case: &Case, job: &TestedJob, folder: &Path, console: &Console) -> Result<Self, Diagnostics> {
        let mut problems = Vec::new();
        let (timeline, tables) = timeline(case, job, folder, console, &mut problems);
        let outputs = job.outputs();

        let mut wanted: Vec<BoundWanted> = Vec::new();
        for one in &case.wanted {
            match BoundWanted::new(one, &outputs, job, folder, console) {
                Ok(one) => wanted.push(one),
                Err(found) => problems.extend(found),
            }
        }

        if problems.is_empty() { Ok(Self { timeline, tables, wanted }) } else { Err(Diagnostics(problems)) }
    }
}

/// A table that a case gives rows to.
struct Source<'j> {
    table: &'j JobTable,
    is_append_only: bool,
    is_lookup: bool,
    /// The declared columns, and a nullable copy: a deletion specifies only the key.
    declared: SchemaRef,
    schema: SchemaRef,
    computed: Vec<String>,
    key: Vec<usize>,
    present: Present,
}

fn nullable(schema: &SchemaRef) -> SchemaRef {
    Arc::new(Schema::new(schema.fields().iter().map(|field| Field::clone(field).with_nullable(true)).collect::<Vec<_>>()))
}

fn timeline(
    case: &Case,
    job: &TestedJob,
    folder: &Path,
    console: &Console,
    problems: &mut Vec<Diagnostic>,
) -> (Timeline, TableRows) {
    let mut timeline = Timeline::new(case.start_us);
    let mut tables = TableRows::new();
    let mut sources: Vec<Source<'_>> = job.inputs().map(Source::new).collect();
    let names: Vec<String> = sources.iter().map(|source| source.table.name.clone()).collect();

    let mut rows = 0;
    for step in &case.given {
        match step {
            CaseStep::MoveTo(us, span) if *us < timeline.now_us() => {
                problems.push(invalid("the clock cannot move backwards", span));
            }
            CaseStep::MoveTo(us, _) => timeline.move_to(*us),
            CaseStep::Advance(time) => {
                timeline.move_to(timeline.now_us().saturating_add(i64::try_from(time.as_micros()).unwrap_or(i64::MAX)));
            }
            CaseStep::Rows(named, given) => {
                let Some(at) = find(&named.name, names.iter().map(String::as_str)) else {
                    problems.push(unknown("the job does not read a table", named, names.iter().map(String::as_str)));
                    continue;
                };

                if sources[at].is_lookup && tables.contains_key(&names[at]) {
                    let error = invalid(format!("the lookup table `{}` cannot change during a case", names[at]), &named.span);
                    problems.push(error.hint("give all of its rows in one step"));
                    continue;
                }

                match sources[at].steps(given, job, folder, console, ROWS_MAX.saturating_sub(rows)) {
                    Ok(steps) => {
                        rows += steps.iter().map(|step| step.rows.num_rows()).sum::<usize>();
                        tables.entry(names[at].clone()).or_default().extend(steps.iter().cloned());
                        if !sources[at].is_lookup {
                            for step in steps {
                                timeline.give(&names[at], step);
                            }
                        }
                    }
                    Err(found) => problems.extend(found),
                }

                if rows > ROWS_MAX {
                    problems.push(invalid(format!("a case is limited to {ROWS_MAX} input rows"), &named.span));
                    break;
                }
            }
        }
    }

    if case.is_open {
        timeline.stay_open();
    }

    (timeline, tables)
}

impl<'j> Source<'j> {
    fn new(Input { table, is_append_only, is_lookup }: Input<'j>) -> Self {
        let (declared, computed) = given_columns(table);
        let names = table.primary_key.iter().map(|column| table.schema.field(*column).name());
        let key = names.filter_map(|name| declared.fields().iter().position(|field| field.name() == name)).collect();

        Self {
            table,
            is_append_only,
            is_lookup,
            schema: nullable(&declared),
            declared,
            computed,
            key,
            present: Present::default(),
        }
    }

    /// Converts `rows` to steps, epoch by epoch.
    fn steps(
        &mut self,
        rows: &Rows,
        job: &TestedJob,
        folder: &Path,
        console: &Console,
        rows_max: usize,
    ) -> Result<Vec<GivenRows>, Vec<Diagnostic>> {
        let name = &self.table.name;
        let inline = match rows {
            Rows::Inline(inline) => inline,
            Rows::File(file) => {
                let read = file.read(folder, console, name, &self.physical(), rows_max).map_err(|problem| vec![problem])?;
                let mut steps: Vec<_> = read.steps().map(|rows| GivenRows { rows, rejected: Vec::new() }).collect();
                if self.is_append_only && steps.iter().any(|step| has_deletion(&step.rows)) {
                    return Err(vec![self.append_only_error(&file.span)]);
                }

                if !read.rejected.is_empty() {
                    // Bad records go before all rows: if the job skips them, their position is unobservable.
                    let none = DeltaBatch::append(arrow::array::RecordBatch::new_empty(self.schema.clone()));
                    steps.insert(0, GivenRows { rows: none, rejected: read.rejected });
                }
                return Ok(steps);
            }
        };

        let columns = Columns { of: name, schema: self.schema.clone(), computed: &self.computed, zone: job.plan.settings.zone };
        let read = columns.read(&inline.rows)?;
        let mut steps = Vec::with_capacity(inline.rows.len());
        let mut problems = Vec::new();
        for (at, row) in inline.rows.iter().enumerate() {
            let one = read.slice(at, 1);
            let is_added = !matches!(row.kind, Some(RowKind::UpdateBefore | RowKind::Delete));
            if self.is_append_only && row.kind.is_some_and(|kind| kind != RowKind::Insert) {
                problems.push(self.append_only_error(&row.span));
                continue;
            }

            if is_added {
                let missing = self
                    .declared
                    .fields()
                    .iter()
                    .zip(one.columns())
                    .find(|(field, column)| !field.is_nullable() && column.is_null(0));

                if let Some((field, _)) = missing {
                    problems.push(invalid(
                        format!("`{name}`.`{}` is NOT NULL, but the row has no value for it", field.name()),
                        &row.span,
                    ));
                    continue;
                }
            }

            if self.is_append_only {
                steps.push(GivenRows { rows: DeltaBatch::append(one), rejected: Vec::new() });
                continue;
            }

            match self.present.take(&one, row, &self.key, at + 1 == inline.rows.len()) {
                Ok(rows) => steps.extend(rows.map(|rows| GivenRows { rows, rejected: Vec::new() })),
                Err(problem) => problems.push(problem),
            }
        }

        if problems.is_empty() { Ok(steps) } else { Err(problems) }
    }

    /// The columns stored in a file, which excludes metadata.
    fn physical(&self) -> SchemaRef {
        let is_metadata = |name: &str| {
            let source = self.table.schema.index_of(name).ok().and_then(|at| self.table.sources.get(at));
            matches!(source, Some(ColumnSource::Metadata { .. }))
        };
        let fields = self.declared.fields().iter().filter(|field| !is_metadata(field.name()));
        Arc::new(Schema::new(fields.cloned().collect::<Vec<_>>()))
    }

    fn append_only_error(&self, span: &std::ops::Range<usize>) -> Diagnostic {
        invalid(format!("`{}` is append-only, so its rows cannot be updated or deleted", self.table.name), span)
            .hint("updates and deletes need a format such as debezium-json or changelog-json")
    }
}

fn has_deletion(rows: &DeltaBatch) -> bool {
    (0..rows.num_rows()).any(|row| rows.weights.get(row) < 0)
}

impl BoundWanted {
    fn new(
        wanted: &Wanted,
        outputs: &BTreeMap<String, SchemaRef>,
        job: &TestedJob,
        folder: &Path,
        console: &Console,
    ) -> Result<Self, Vec<Diagnostic>> {
        let names = outputs.keys().map(String::as_str);
        let Some((sink, all)) = find(&wanted.sink.name, names.clone()).and_then(|at| outputs.iter().nth(at)) else {
            return Err(vec![unknown("the job has no sink or materialized view", &wanted.sink, names)]);
        };

        let whole = Columns { of: sink, schema: all.clone(), computed: &[], zone: job.plan.settings.zone };
        let mut indexes: Vec<usize> = Vec::new();
        let mut problems = Vec::new();
        for named in wanted.columns.iter().flatten() {
            match whole.find(&named.name) {
                Some(at) => indexes.push(at),
                None => problems.push(whole.unknown(&named.name, &named.span)),
            }
        }

        if !problems.is_empty() {
            return Err(problems);
        }

        if indexes.is_empty() {
            indexes = (0..all.fields().len()).collect();
        }

        let schema = Arc::new(all.project(&indexes).map_err(|error| vec![invalid(error.to_string(), &wanted.sink.span)])?);
        let read = |schema: &SchemaRef| {
            let rows = match &wanted.rows {
                Rows::Inline(inline) if inline.rows.len() > ROWS_MAX => {
                    let message = format!("a sink is limited to {ROWS_MAX} expected rows, found {}", inline.rows.len());
                    return Err(vec![invalid(message, &wanted.sink.span)]);
                }
                Rows::Inline(inline) => {
                    let columns = Columns { schema: schema.clone(), ..whole };
                    let texts = texts(&columns.read(&inline.rows)?).map_err(|problem| vec![problem])?;
                    let rows = texts.into_iter().zip(&inline.rows);
                    rows.map(|(cells, row)| Ok(SinkRow { kind: kind_of(row, wanted)?, cells, moment: 0 }))
                        .collect::<Result<Vec<_>>>()
                }
                Rows::File(file) => {
                    let read = file.read(folder, console, sink, schema, ROWS_MAX).and_then(|read| read.inserted(file));
                    let kind = wanted.is_changes.then_some(RowKind::Insert);
                    read.and_then(|batches| {
                        let mut rows = Vec::new();
                        for batch in batches {
                            rows.extend(texts(&batch)?.into_iter().map(|cells| SinkRow { kind, cells, moment: 0 }));
                        }
                        Ok(rows)
                    })
                }
            };
            rows.map_err(|problem| vec![problem])
        };

        let mut rows = read(&schema)?;
        // Typed formats may refuse to read a decimal as a string.
        if let Some(Ok(written)) = decimals::as_strings(&schema).map(|strings| read(&strings)) {
            decimals::restore(&mut rows, &written, &schema);
        }

        Ok(Self { sink: sink.clone(), columns: SinkColumns::new(&schema, indexes), rows })
    }
}

fn kind_of(row: &Row, wanted: &Wanted) -> Result<Option<RowKind>> {
    match row.kind {
        Some(kind) if !wanted.is_changes => {
            Err(invalid(format!("`{}` marks a change, but this list is compared with the final rows", kind.short()), &row.span)
                .hint("add `changes: true` next to `rows:` to compare each change"))
        }
        kind => Ok(wanted.is_changes.then(|| kind.unwrap_or(RowKind::Insert))),
    }
}
