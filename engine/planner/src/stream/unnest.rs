//! Plans `UNNEST`.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;

use super::builder::{Builder, with_types};
use super::emission::Emission;
use super::properties::{Stream, TimeRole};
use crate::error::Result;
use crate::runtime::graph::Route;
use crate::stream::op::StreamOp;
use crate::stream::op::UnnestOp;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;

impl Builder<'_> {
    pub(crate) fn unnest(&mut self, unnest: &datafusion::logical_expr::Unnest) -> Result<Stream> {
        let input = self.build(&unnest.input, &Emission::default())?;
        let placed = self.materialize(input)?;
        let arrow: SchemaRef = Arc::new(placed.base.as_arrow().clone());
        let lists: Vec<(usize, usize)> = unnest.list_type_columns.iter().map(|(column, list)| (*column, list.depth)).collect();
        let structs = unnest.struct_type_columns.clone();
        let options = unnest.options.clone();
        let names: Vec<String> = unnest.schema.fields().iter().map(|f| f.name().clone()).collect();
        let op = UnnestOp { input: arrow, lists, structs, options, names };
        let output = op.operator().map_err(|e| e.at(self.statement))?.schema().clone();
        let kind = placed.kind;

        let is_spread = |at: usize| {
            unnest.list_type_columns.iter().any(|(column, _)| *column == at) || unnest.struct_type_columns.contains(&at)
        };
        let spread = (0..placed.shown.len()).filter(|at| is_spread(*at)).map(|at| placed.shown[at].as_str()).collect::<Vec<_>>();
        let shown: Vec<String> = unnest
            .dependency_indices
            .iter()
            .map(|at| if is_spread(*at) { format!("UNNEST({})", placed.shown[*at]) } else { placed.shown[*at].clone() })
            .collect();
        let info = NodeInfo::default().changes(kind).shown(&shown).detail(format!("UNNEST({})", spread.join(", ")));
        let edge = Edge { from: placed.node, port: placed.port, route: Route::Local };
        let node = self.add(StreamOp::Unnest(op), vec![edge], output.clone(), info);
        let base = with_types(&unnest.schema, &output).map_err(|e| self.refuse(&e))?;
        let roles =
            unnest.dependency_indices.iter().map(|at| if is_spread(*at) { TimeRole::None } else { placed.roles[*at] }).collect();
        Ok(Stream { shown, ..Stream::behind(node, base, roles, kind, placed.has_watermark) })
    }
}
