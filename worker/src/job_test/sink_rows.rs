//! The output of a sink, as comparable strings.

use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap};

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};
use tiderace_engine::connect::memory::MemoryOutput;
use tiderace_engine::connect::{ChangelogMode, RowKind};
use tiderace_engine::error::{Code, Diagnostic, Result};

use super::cells::texts;

/// The columns of rows that are compared.
#[derive(Clone, Debug)]
pub(super) struct SinkColumns {
    pub names: Vec<String>,
    /// Which columns are, or contain, floats.
    pub floats: Vec<bool>,
    pub numeric: Vec<bool>,
    /// Their indexes among all columns of the sink.
    places: Vec<usize>,
}

/// A row, or a change of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SinkRow {
    /// The change kind; `None` for a final row.
    pub kind: Option<RowKind>,
    /// Each value as JSON.
    pub cells: Vec<String>,
    /// When the row was emitted. Rows of the same moment have no order.
    pub moment: u64,
}

impl SinkColumns {
    /// The columns of `schema`, which are at the indexes `places` in the sink.
    pub fn new(schema: &SchemaRef, places: Vec<usize>) -> Self {
        let fields = schema.fields();
        Self {
            names: fields.iter().map(|field| field.name().clone()).collect(),
            floats: fields.iter().map(|field| has_floats(field.data_type())).collect(),
            numeric: fields.iter().map(|field| field.data_type().is_numeric()).collect(),
            places,
        }
    }

    /// Projects full rows onto these columns.
    pub fn of(&self, rows: Vec<SinkRow>) -> Vec<SinkRow> {
        let cut = |row: SinkRow| SinkRow { cells: self.places.iter().map(|at| row.cells[*at].clone()).collect(), ..row };
        rows.into_iter().map(cut).collect()
    }
}

fn has_floats(kind: &DataType) -> bool {
    match kind {
        DataType::Float16 | DataType::Float32 | DataType::Float64 => true,
        DataType::List(inner) | DataType::LargeList(inner) | DataType::Map(inner, _) => has_floats(inner.data_type()),
        DataType::Struct(fields) => fields.iter().any(|field| has_floats(field.data_type())),
        _ => false,
    }
}

/// What a statement of the job writes to a sink.
pub(super) struct Written {
    pub output: MemoryOutput,
    pub mode: ChangelogMode,
    /// The key of an upsert.
    pub key: Vec<usize>,
}

impl Written {
    /// Each change, in the order of moments.
    pub fn changes(&self) -> Result<Vec<SinkRow>> {
        let mut rows = Vec::new();
        for part in self.output.changes() {
            let cells = texts(&part.changes.rows)?.into_iter().enumerate();
            let kind = |row: usize| part.changes.kinds.as_ref().map_or(RowKind::Insert, |kinds| kinds[row]);
            rows.extend(cells.map(|(row, cells)| SinkRow { kind: Some(kind(row)), cells, moment: part.epoch.0 }));
        }
        Ok(rows)
    }

    /// The final rows.
    pub fn last(&self) -> Result<Vec<SinkRow>> {
        let changes = self.changes()?;
        if self.mode == ChangelogMode::Upsert {
            let mut rows = HashMap::new();
            for row in changes {
                let key: Vec<String> = self.key.iter().map(|at| row.cells[*at].clone()).collect();
                match row.kind {
                    Some(RowKind::UpdateBefore | RowKind::Delete) => drop(rows.remove(&key)),
                    _ => drop(rows.insert(key, SinkRow { kind: None, ..row })),
                }
            }
            return Ok(rows.into_values().collect());
        }

        // In an epoch one core may retract a row before another inserts it: only the sum counts.
        let mut rows: BTreeMap<Vec<String>, (i64, u64)> = BTreeMap::new();
        for row in changes {
            let (count, moment) = rows.entry(row.cells).or_default();
            match row.kind {
                Some(RowKind::UpdateBefore | RowKind::Delete) => *count -= 1,
                _ => {
                    *count += 1;
                    *moment = row.moment;
                }
            }
        }

        let mut last = Vec::new();
        for (cells, (count, moment)) in rows {
            let count = usize::try_from(count)
                .map_err(|_| Diagnostic::new(Code::NegativeWeight, "the job retracts a row that was never inserted"))?;
            last.extend(std::iter::repeat_n(SinkRow { kind: None, cells, moment }, count));
        }

        Ok(last)
    }
}

/// The rows of a materialized view.
pub(super) fn of_view(batches: &[RecordBatch]) -> Result<Vec<SinkRow>> {
    let mut rows = Vec::new();
    for batch in batches {
        rows.extend(texts(batch)?.into_iter().map(|cells| SinkRow { kind: None, cells, moment: 0 }));
    }
    Ok(rows)
}

/// Sorts by moment, then by values, for a deterministic order.
pub(super) fn sort(rows: &mut [SinkRow]) {
    rows.sort_by(|a, b| {
        // Old images sort before new ones.
        let is_new = |row: &SinkRow| !matches!(row.kind, Some(RowKind::UpdateBefore | RowKind::Delete));
        let cells = || a.cells.iter().zip(&b.cells).map(|(a, b)| in_order(a, b)).find(|order| order.is_ne());
        a.moment.cmp(&b.moment).then_with(|| is_new(a).cmp(&is_new(b))).then_with(|| cells().unwrap_or(Ordering::Equal))
    });
}

fn in_order(a: &str, b: &str) -> Ordering {
    match (a.parse::<f64>(), b.parse::<f64>()) {
        (Ok(x), Ok(y)) => x.total_cmp(&y).then_with(|| a.cmp(b)),
        _ => a.cmp(b),
    }
}
