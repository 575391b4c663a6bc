//! The rows that `inspect state` shows for one operator: those of the wanted key, up to a limit.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, StringArray, UInt32Array};
use arrow::compute::{SortColumn, cast, concat_batches, lexsort_to_indices, take_record_batch};
use arrow::datatypes::{Field, Schema};
use serde_json::{Value, json};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::format::cells::row_json;
use tiderace_engine::functions::with_interval_texts;
use tiderace_engine::runtime::graph::Graph;
use tiderace_engine::time::Zone;

use crate::output::progress::{counted, grouped};
use crate::output::result_table::{formatters, to_local_time};
use crate::output::text_table::TextTable;

/// The names that EXPLAIN gives to the columns of a node, by the names that the planner has generated.
type Names = HashMap<String, String>;

/// One kind of an operator's rows, such as the left side of a join.
struct RowKind {
    name: String,
    /// The rows that are shown. There is at least one batch.
    batches: Vec<RecordBatch>,
    shown: usize,
    /// All rows of the key.
    found: u64,
}

pub(super) struct StoredRows {
    /// Those of the operator's output, then those of each input.
    names: Vec<Names>,
    /// The wanted values of the first columns.
    key: Vec<String>,
    /// For each part.
    rows_max: usize,
    zone: Zone,
    parts: Vec<RowKind>,
}

impl StoredRows {
    /// For `node` of a job's graph. `explained` is the job's plan as JSON.
    pub fn new(graph: &Graph, explained: &Value, node: usize, key: Vec<String>, rows_max: usize, zone: Zone) -> Self {
        let names = |node: usize| -> Names {
            let fields = graph.nodes[node].schema.fields().iter().enumerate().filter(|(_, field)| field.name().starts_with("__"));
            let shown = |at: usize| explained["nodes"][node]["columns"][at]["name"].as_str();
            fields.filter_map(|(at, field)| Some((field.name().clone(), shown(at)?.to_owned()))).collect()
        };
        let inputs = graph.nodes[node].inputs.iter().map(|input| input.from.0 as usize);
        Self { names: [node].into_iter().chain(inputs).map(names).collect(), key, rows_max, zone, parts: Vec::new() }
    }

    pub fn add(&mut self, name: &str, batch: &RecordBatch) -> Result<()> {
        let batch = to_local_time(batch, self.zone)?;
        let mut rows = self.matching(&batch)?;
        let is_same = |part: &RowKind| part.name == name && part.batches[0].schema() == batch.schema();
        let at = self.parts.iter().position(is_same).unwrap_or_else(|| {
            self.parts.push(RowKind {
                name: name.to_owned(),
                batches: vec![RecordBatch::new_empty(batch.schema())],
                shown: 0,
                found: 0,
            });
            self.parts.len() - 1
        });

        let part = &mut self.parts[at];
        part.found += rows.len() as u64;
        rows.truncate(self.rows_max - part.shown);

        if !rows.is_empty() {
            part.shown += rows.len();
            part.batches.push(take_record_batch(&batch, &UInt32Array::from(rows)).map_err(Diagnostic::internal)?);
        }

        Ok(())
    }

    /// The rows whose first columns have the values of the key.
    fn matching(&self, batch: &RecordBatch) -> Result<Vec<u32>> {
        if self.key.len() > batch.num_columns() {
            let message = format!(
                "--key is given {} times, but the rows have {}",
                self.key.len(),
                counted(batch.num_columns() as u64, "column")
            );
            return Err(Diagnostic::new(Code::InvalidConfig, message).hint("give --key once for each of the first columns"));
        }

        let mut rows: Vec<u32> = (0..batch.num_rows() as u32).collect();
        let mut text = String::new();
        for ((value, column), formatter) in self.key.iter().zip(batch.columns()).zip(formatters(batch)?) {
            let wanted = as_shown(value, column)?;
            rows.retain(|row| {
                text.clear();
                formatter.value(*row as usize).write(&mut text).is_ok() && text == wanted
            });
        }

        Ok(rows)
    }

    /// The shown rows of a part, sorted, under the names of their columns.
    fn rows(&self, part: &RowKind) -> Result<RecordBatch> {
        let schema = part.batches[0].schema();
        let mut rows = concat_batches(&schema, &part.batches).map_err(Diagnostic::internal)?;
        let columns: Vec<SortColumn> =
            rows.columns().iter().map(|values| SortColumn { values: values.clone(), options: None }).collect();

        // Some types have no order.
        if let Ok(order) = lexsort_to_indices(&columns, None) {
            rows = take_record_batch(&rows, &order).map_err(Diagnostic::internal)?;
        }

        // Both inputs of a join have the same generated names.
        let first = if part.name.contains("right") { self.names.last() } else { None };
        let mut taken: Vec<String> = Vec::new();
        let mut field = |field: &Field| {
            let shown = first.into_iter().chain(&self.names).find_map(|names| names.get(field.name())).unwrap_or(field.name());
            let name = if taken.contains(shown) { format!("{shown}_{}", taken.len() + 1) } else { shown.clone() };
            taken.push(name.clone());
            field.clone().with_name(name)
        };

        let named = Schema::new(schema.fields().iter().map(|own| field(own)).collect::<Vec<_>>());
        let rows = RecordBatch::try_new(Arc::new(named), rows.columns().to_vec()).map_err(Diagnostic::internal)?;
        with_interval_texts(&rows).map_err(Diagnostic::internal)
    }

    pub fn text(&self, is_terminal: bool) -> Result<String> {
        let mut tables = Vec::new();
        for part in self.parts.iter().filter(|part| part.found > 0) {
            let rows = self.rows(part)?;
            let schema = rows.schema();
            let formatters = formatters(&rows)?;
            let numeric = (0..rows.num_columns()).filter(|at| schema.field(*at).data_type().is_numeric());
            let table = TextTable::new(schema.fields().iter().map(|field| field.name().as_str())).numeric(numeric);
            let mut table = if is_terminal { table.for_terminal() } else { table };
            for row in 0..rows.num_rows() {
                table.row(formatters.iter().map(|column| column.value(row).to_string()));
            }

            let count = match counted(part.found, "row") {
                all if part.found == part.shown as u64 => all,
                all => format!("{} of {all}; use --key or --rows for others", grouped(part.shown as u64)),
            };
            tables.push(format!("{}:\n{}({count})\n", part.name, table.with_rule()));
        }

        Ok(if tables.is_empty() { "(0 rows)\n".to_owned() } else { tables.join("\n") })
    }

    pub fn json(&self) -> Result<Value> {
        let describe = |part: &RowKind| {
            let rows = self.rows(part)?;
            let columns = || rows.schema_ref().fields().iter().map(AsRef::as_ref).zip(rows.columns());
            let objects = (0..rows.num_rows()).map(|row| serde_json::from_str(&row_json(columns(), row, usize::MAX)));
            let objects: Vec<Value> = objects.collect::<Result<_, _>>().map_err(Diagnostic::internal)?;
            Ok(json!({"name": part.name, "count": part.found, "rows": objects}))
        };
        self.parts.iter().filter(|part| part.found > 0).map(describe).collect()
    }
}

/// `value` as a table shows it in that column, so that `1.5` finds `1.50`.
fn as_shown(value: &str, column: &ArrayRef) -> Result<String> {
    let typed = cast(&StringArray::from(vec![value]), column.data_type()).ok().filter(|typed| typed.is_valid(0));
    let Some(typed) = typed else { return Ok(value.to_owned()) };
    let row = RecordBatch::try_from_iter([("key", typed)]).map_err(Diagnostic::internal)?;
    Ok(formatters(&row)?[0].value(0).to_string())
}
