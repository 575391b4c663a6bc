//! Plans `UNNEST`.

use std::sync::Arc;

use arrow::datatypes::{Schema, SchemaRef};

use super::builder::{Builder, with_types};
use super::emission::Emission;
use super::properties::{Stream, TimeRole};
use super::{rank, row_identity};
use crate::error::Result;
use crate::expr::{column_at, columns};
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::op::StreamOp;
use crate::stream::op::UnnestOp;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;

impl Builder<'_> {
    pub(crate) fn unnest(&mut self, unnest: &datafusion::logical_expr::Unnest) -> Result<Stream> {
        let input = self.build(&unnest.input, &Emission::default())?;
        let is_spread = |at: usize| {
            unnest.list_type_columns.iter().any(|(column, _)| *column == at) || unnest.struct_type_columns.contains(&at)
        };
        let width = input.roles.len();
        let (input, identity) = self.with_identity_beside(input, is_spread)?;
        let placed = self.materialize(input)?;

        // For each column of the output, the one of the input that it comes from.
        let origins: Vec<usize> = unnest.dependency_indices.iter().copied().chain(width..placed.roles.len()).collect();
        let arrow: SchemaRef = Arc::new(placed.base.as_arrow().clone());
        let lists: Vec<(usize, usize)> = unnest.list_type_columns.iter().map(|(column, list)| (*column, list.depth)).collect();
        let structs = unnest.struct_type_columns.clone();
        let options = unnest.options.clone();

        let names: Vec<String> =
            unnest.schema.fields().iter().chain(&arrow.fields()[width..]).map(|f| f.name().clone()).collect();
        let op = UnnestOp { input: arrow, lists, structs, options, names };
        let output = op.operator().map_err(|e| e.at(self.statement))?.schema().clone();
        let kind = placed.kind;

        let spread = (0..placed.shown.len()).filter(|at| is_spread(*at)).map(|at| placed.shown[at].as_str()).collect::<Vec<_>>();
        let shown: Vec<String> = origins
            .iter()
            .map(|at| if is_spread(*at) { format!("UNNEST({})", placed.shown[*at]) } else { placed.shown[*at].clone() })
            .collect();
        let info = NodeInfo::default().changes(kind).shown(&shown).detail(format!("UNNEST({})", spread.join(", ")));
        let edge = Edge { from: placed.node, port: placed.port, route: Route::Local };
        let node = self.add(StreamOp::Unnest(op), vec![edge], output.clone(), info);
        let base = with_types(&rank::widened(self, &unnest.schema, &output)?, &output).map_err(|e| self.refuse(&e))?;
        let roles = origins.iter().map(|at| if is_spread(*at) { TimeRole::None } else { placed.roles[*at] }).collect();
        let stream = Stream { shown, ..Stream::behind(node, base, roles, kind, placed.has_watermark) };

        // The elements of one row come and go together, so they needn't be told apart.
        let in_output = |column: usize| origins.iter().position(|at| *at == column);
        row_identity::note(self, &stream, identity.and_then(|columns| columns.into_iter().map(in_output).collect()));
        row_identity::hide(self, stream, &unnest.schema)
    }

    /// Like [`row_identity::pass`], with a copy of each identifying column that is unnested.
    fn with_identity_beside(&self, input: Stream, is_spread: impl Fn(usize) -> bool) -> Result<(Stream, Option<Vec<usize>>)> {
        let (input, mut identity) = row_identity::pass(self, input)?;
        let mut exprs = columns(&input.schema);
        let mut fields = input.schema.fields().to_vec();
        for at in identity.iter_mut().flatten().filter(|at| is_spread(**at)) {
            exprs.push(column_at(&input.schema, *at));
            fields.push(fields[*at].clone());
            *at = exprs.len() - 1;
        }

        if exprs.len() == input.roles.len() {
            return Ok((input, identity));
        }
        if !self.uses(PlanRule::ExpiringRowIdentity) {
            return Ok((input, None));
        }

        let schema = rank::widened(self, &input.schema, &Schema::new(fields))?;
        Ok((input.project(&exprs, &schema).map_err(|e| self.refuse(&e))?, identity))
    }
}
