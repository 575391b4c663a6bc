//! The result of `EXPLAIN`: a line for each node of the optimized plan.

use std::fmt::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use arrow::array::{RecordBatch, StringViewArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_planner::plan::served::describe_node;

use super::path::Path;
use super::table::ViewTable;

const LINE_CHARS_MAX: usize = 200;

pub(super) static SCHEMA: LazyLock<SchemaRef> =
    LazyLock::new(|| Arc::new(Schema::new(vec![Field::new("QUERY PLAN", DataType::Utf8View, true)])));

/// The kind of an `EXPLAIN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Explain {
    /// Only plans the query.
    Plan,
    /// Runs it too, and counts the rows that it reads.
    Analyze,
}

#[derive(Default)]
pub(super) struct Explanation {
    /// The line of a view's scan has the rows that it has read.
    lines: Vec<(String, Option<Arc<AtomicUsize>>)>,
    /// The planner's names of tables, such as `orders#1`.
    tables: Vec<String>,
}

impl Explanation {
    pub fn add(&mut self, node: &LogicalPlan, depth: usize) -> datafusion::common::Result<()> {
        let (text, rows_read) = match node {
            LogicalPlan::SubqueryAlias(alias) => return self.add(&alias.input, depth),
            LogicalPlan::TableScan(scan) => {
                self.tables.push(scan.table_name.to_string());
                match ViewTable::of(scan).and_then(|table| table.planned) {
                    Some(planned) => (describe_scan(&lock(&planned.path)), Some(planned.rows_read.clone())),
                    None => (format!("Scan: {}", scan.table_name), None),
                }
            }
            _ => (describe_node(node), None),
        };

        let cut = if text.chars().count() > LINE_CHARS_MAX { "…" } else { "" };
        self.lines.push((format!("{}{text:.LINE_CHARS_MAX$}{cut}", "  ".repeat(depth)), rows_read));
        node.apply_subqueries(|subquery| self.add(subquery, depth + 1).map(|()| TreeNodeRecursion::Continue))?;
        node.inputs().into_iter().try_for_each(|input| self.add(input, depth + 1))
    }

    /// `run` has the rows and the time of the query, if it was run.
    pub fn finish(mut self, run: Option<(usize, Duration)>) -> Result<RecordBatch> {
        // `t#1` is a part of `t#10`.
        self.tables.sort_by_key(|table| std::cmp::Reverse(table.len()));
        let lines = self.lines.into_iter().map(|(line, rows_read)| {
            let plain =
                |line: String, table: &String| line.replace(table, table.rsplit_once('#').map_or(table, |(name, _)| name));
            let line = self.tables.iter().fold(line, plain);
            rows_read
                .filter(|_| run.is_some())
                .iter()
                .fold(line, |line, rows| format!("{line} (read={})", rows.load(Ordering::Relaxed)))
        });

        let total = run.map(|(rows, time)| format!("Result: rows={rows}, time={:.3} ms", time.as_secs_f64() * 1e3));
        let lines = StringViewArray::from_iter_values(lines.chain(total));
        RecordBatch::try_new(SCHEMA.clone(), vec![Arc::new(lines)]).map_err(Diagnostic::internal)
    }
}

fn describe_scan(path: &Path) -> String {
    let info = &path.store.infos[path.view];
    let used = &path.columns()[..path.access.used_columns()];
    let direction = if path.is_backward { " Backward" } else { "" };

    // Several indexes can share an order.
    let indexes = info.indexes.iter().filter(|(_, columns)| path.order > 0 && path.columns().starts_with(columns));
    let mut text = match indexes.max_by_key(|(_, columns)| columns.len()) {
        Some((index, _)) => format!("Index Scan{direction}: {} using {index}", info.name),
        None if used.is_empty() && path.wanted_rows.is_none() => format!("Full Scan: {}", info.name),
        None => format!("Key Scan{direction}: {}", info.name),
    };

    if !used.is_empty() {
        let names = Vec::from_iter(used.iter().map(|column| info.schema.field(*column).name().as_str())).join(", ");
        let _infallible = write!(text, " by ({names}){}", if path.is_joined { " from a join" } else { "" });
    }

    format!("{text} (rows={})", path.rows())
}
