//! Plans `UNNEST`.

use std::sync::Arc;

use arrow::datatypes::SchemaRef;

use super::builder::{Builder, with_types};
use super::emission::Emission;
use super::properties::{Stream, TimeRole};
use crate::error::Result;
use crate::explain::NodeInfo;
use crate::operators::Operator;
use crate::operators::unnest::Unnest;
use crate::runtime::graph::{Input, OperatorFactory, Route};

impl Builder<'_> {
    pub(crate) fn unnest(&mut self, unnest: &datafusion::logical_expr::Unnest) -> Result<Stream> {
        let input = self.build(&unnest.input, &Emission::default())?;
        let placed = self.materialize(input)?;
        let arrow: SchemaRef = Arc::new(placed.base.as_arrow().clone());
        let lists: Vec<(usize, usize)> = unnest.list_type_columns.iter().map(|(column, list)| (*column, list.depth)).collect();
        let structs = unnest.struct_type_columns.clone();
        let options = unnest.options.clone();
        let names: Vec<String> = unnest.schema.fields().iter().map(|f| f.name().clone()).collect();
        let make = move || Unnest::new(&arrow, &lists, &structs, &options, &names);
        let output = make().map_err(|e| e.at(self.statement))?.schema().clone();
        let kind = placed.kind;
        let factory: OperatorFactory = Arc::new(move |_| Ok(Box::new(make()?) as Box<dyn Operator>));
        let is_spread = |at: usize| {
            unnest.list_type_columns.iter().any(|(column, _)| *column == at) || unnest.struct_type_columns.contains(&at)
        };
        let spread = (0..placed.shown.len()).filter(|at| is_spread(*at)).map(|at| placed.shown[at].as_str()).collect::<Vec<_>>();
        let shown: Vec<String> = unnest
            .dependency_indices
            .iter()
            .map(|at| if is_spread(*at) { format!("UNNEST({})", placed.shown[*at]) } else { placed.shown[*at].clone() })
            .collect();
        let info = NodeInfo::new("Unnest").kind(kind).shown(&shown).detail(format!("UNNEST({})", spread.join(", ")));
        let edge = Input { from: placed.node, port: placed.port, route: Route::Local };
        let node = self.operator("Unnest", factory, vec![edge], output.clone(), info);
        let base = with_types(&unnest.schema, &output).map_err(|e| self.refuse(&e))?;
        let roles =
            unnest.dependency_indices.iter().map(|at| if is_spread(*at) { TimeRole::None } else { placed.roles[*at] }).collect();
        Ok(Stream { shown, ..Stream::behind(node, base, roles, kind, placed.has_watermark) })
    }
}
