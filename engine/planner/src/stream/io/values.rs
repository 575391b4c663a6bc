//! Plans `VALUES`.

use std::sync::Arc;

use arrow::datatypes::{Schema, SchemaRef};
use datafusion::common::{DFSchema, DFSchemaRef, ScalarValue};
use datafusion::logical_expr::Expr;

use crate::compile::{self};
use crate::error::{Code, Diagnostic, Result};
use crate::expr;
use crate::stream::builder::Builder;
use crate::stream::op::StreamOp;
use crate::stream::plan::NodeInfo;
use crate::stream::properties::{ChangeKind, Stream, TimeRole};

impl Builder<'_> {
    pub(crate) fn values(&mut self, rows: &[&[Expr]], schema: &DFSchemaRef) -> Result<Stream> {
        let arrow: SchemaRef = Arc::new(schema.as_arrow().clone());
        let empty = DFSchema::empty();
        let one_row = arrow::array::RecordBatch::try_new_with_options(
            Arc::new(Schema::empty()),
            Vec::new(),
            &arrow::array::RecordBatchOptions::new().with_row_count(Some(1)),
        )
        .map_err(|e| Diagnostic::new(Code::Internal, e.to_string()))?;

        let mut columns: Vec<Vec<ScalarValue>> = vec![Vec::with_capacity(rows.len()); arrow.fields().len()];
        for row in rows {
            for (at, expr) in row.iter().enumerate() {
                let value = compile::physical(expr, &empty)
                    .and_then(|p| p.evaluate(&one_row)?.into_array(1))
                    .and_then(|array| ScalarValue::try_from_array(&array, 0))
                    .and_then(|value| value.cast_to(arrow.field(at).data_type()))
                    .map_err(|e| self.refuse(&e))?;
                columns[at].push(value);
            }
        }

        let arrays = columns
            .into_iter()
            .zip(arrow.fields())
            .map(|(values, field)| {
                if values.is_empty() {
                    Ok(arrow::array::new_empty_array(field.data_type()))
                } else {
                    ScalarValue::iter_to_array(values)
                }
            })
            .collect::<Result<Vec<_>, _>>()
            .map_err(|e| self.refuse(&e))?;

        let nullable: SchemaRef =
            Arc::new(Schema::new(arrow.fields().iter().map(|f| f.as_ref().clone().with_nullable(true)).collect::<Vec<_>>()));
        let batch = arrow::array::RecordBatch::try_new_with_options(
            nullable.clone(),
            arrays,
            &arrow::array::RecordBatchOptions::new().with_row_count(Some(rows.len())),
        )
        .map_err(|e| Diagnostic::new(Code::Internal, e.to_string()))?;

        let info = NodeInfo::default().detail(format!("{} rows", rows.len()));
        let node = self.add(StreamOp::Values(batch), Vec::new(), nullable.clone(), info);
        let base = expr::unqualified(&nullable).map_err(|e| self.refuse(&e))?;
        let roles = vec![TimeRole::None; base.fields().len()];
        Ok(Stream::behind(node, base, roles, ChangeKind::Append, false).rename(schema))
    }
}
