//! The collected rows of a bare query.

use arrow::compute::{SortColumn, SortOptions, concat_batches, lexsort_to_indices, take_record_batch};
use arrow::datatypes::SchemaRef;
use datafusion::logical_expr::LogicalPlan;
use tiderace_base::batch::DeltaBatch;

use crate::connect::memory::MemoryOutput;
use crate::error::{Code, Diagnostic, Result};
use crate::expr::plain_column;
use crate::expr::plans::{follow, peel};
use crate::stream::properties::ChangeKind;
use crate::time::Zone;

/// Where the rows of a bare query are collected.
#[derive(Clone, Debug)]
pub struct QueryResult {
    /// Its columns.
    pub schema: SchemaRef,
    /// The emitted changes.
    pub output: MemoryOutput,
    /// The key, when changes are upserts (EMIT ON UPDATE, EMIT EVERY).
    pub upsert_key: Option<Vec<usize>>,
    /// The session's zone, in which instants are shown.
    pub zone: Zone,
    pub(crate) order: Option<ResultOrder>,
}

impl QueryResult {
    /// The final rows with their multiplicity.
    pub fn rows(&self) -> Result<DeltaBatch> {
        match &self.upsert_key {
            Some(key) => self.output.latest(key).map(DeltaBatch::append),
            None => self.output.net(),
        }
    }
}

/// How a bare query's final rows are put in the requested order.
#[derive(Clone, Debug)]
pub(crate) enum ResultOrder {
    AsEmitted,
    /// For a Top-N: the leading sort keys that are in the select list.
    By(Vec<(usize, SortOptions)>),
}

impl ResultOrder {
    pub(crate) fn of(plan: &LogicalPlan, kind: ChangeKind) -> Option<Self> {
        let (above, top) = peel(plan, false);
        let (below, top) = if let LogicalPlan::Limit(limit) = top { peel(&limit.input, false) } else { (Vec::new(), top) };
        let LogicalPlan::Sort(sort) = top else { return None };
        if kind == ChangeKind::Append {
            return Some(Self::AsEmitted);
        }

        let steps = [below, above].concat();
        let keys = sort.expr.iter().map_while(|by| {
            let at = sort.input.schema().maybe_index_of_column(plain_column(&by.expr)?)?;
            Some((*follow(at, &steps).0.first()?, SortOptions { descending: !by.asc, nulls_first: by.nulls_first }))
        });
        Some(keys.collect::<Vec<_>>()).filter(|keys| !keys.is_empty()).map(Self::By)
    }
}

impl QueryResult {
    /// The final rows in the order of the query's `ORDER BY`. `None` without one, and for a Top-N that doesn't select its first key.
    pub fn ordered_rows(&self) -> Result<Option<DeltaBatch>> {
        let internal = |error: arrow::error::ArrowError| Diagnostic::new(Code::Internal, error.to_string());
        match &self.order {
            None => Ok(None),
            Some(ResultOrder::AsEmitted) => {
                let parts = self.output.changes();
                let schema = parts.first().map_or(&self.schema, |part| part.changes.rows.schema_ref());
                let rows = concat_batches(schema, parts.iter().map(|part| &part.changes.rows)).map_err(internal)?;
                Ok(Some(DeltaBatch::append(rows)))
            }
            Some(ResultOrder::By(keys)) => {
                let net = self.rows()?;
                let keys =
                    keys.iter().map(|(at, options)| SortColumn { values: net.rows.column(*at).clone(), options: Some(*options) });
                let order = lexsort_to_indices(&keys.collect::<Vec<_>>(), None).map_err(internal)?;
                Ok(Some(DeltaBatch::new(
                    take_record_batch(&net.rows, &order).map_err(internal)?,
                    net.weights.take(order.values()),
                )))
            }
        }
    }
}
