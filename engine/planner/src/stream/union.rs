//! Plans `UNION ALL`.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::{DFSchemaRef, ScalarValue};
use datafusion::logical_expr::lit;

use super::builder::{Builder, with_types};
use super::properties::{ChangeKind, Stream, TimeRole};
use super::{rank, row_identity};
use crate::compile::{self};
use crate::error::Result;
use crate::expr::column_at;
use crate::operators::PORT_MAIN;
use crate::operators::chain::{FusedChain, Step};
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::op::StreamOp;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;

impl Builder<'_> {
    /// A union that the query wrote. For a reader with a time to live, a row is told from others by the number of its branch, and by
    /// what tells it apart there.
    pub(crate) fn union_all(&mut self, inputs: Vec<Stream>, schema: &DFSchemaRef) -> Result<Stream> {
        let passed = inputs.iter().map(|input| row_identity::pass(self, input.clone())).collect::<Result<Vec<_>>>()?;
        let are_known = passed.iter().all(|(input, identity)| input.kind == ChangeKind::Append || identity.is_some());
        if !are_known || passed.iter().all(|(_, identity)| identity.is_none()) || !self.uses(PlanRule::ExpiringRowIdentity) {
            return self.union(inputs, schema);
        }

        // Branches share the further columns that have the same type.
        let width = schema.fields().len();
        let mut further = Vec::<(DataType, String)>::new();
        let mut identity = BTreeSet::new();
        let mut sources = vec![HashMap::new(); passed.len()];
        for ((input, columns), sources) in passed.iter().zip(&mut sources) {
            for at in columns.iter().flatten().copied() {
                if at < width {
                    identity.insert(at);
                    continue;
                }
                let kind = input.schema.field(at).data_type();
                let free = (0..further.len()).find(|slot| further[*slot].0 == *kind && !sources.contains_key(slot));
                sources.insert(free.unwrap_or(further.len()), at);
                further.extend(free.is_none().then(|| (kind.clone(), input.shown[at].clone())));
            }
        }

        let names: Vec<String> = (0..width + 1 + further.len()).map(|at| format!("__union{at}")).collect();
        let mut branches = Vec::new();
        for (number, ((input, _), sources)) in (0_i32..).zip(passed.into_iter().zip(sources)) {
            let mut exprs: Vec<_> = (0..width).map(|at| column_at(&input.schema, at)).chain([lit(number)]).collect();
            for (slot, (kind, _)) in further.iter().enumerate() {
                exprs.push(match sources.get(&slot) {
                    Some(at) => column_at(&input.schema, *at),
                    None => lit(ScalarValue::try_from(kind).map_err(|e| self.refuse(&e))?),
                });
            }
            branches.push(self.columns(input, exprs, &names)?);
        }

        let wide = rank::widened(self, schema, branches[0].base.as_arrow())?;
        let mut united = self.union(branches, &wide)?;
        united.shown.truncate(width);
        united.shown.extend(["branch".to_owned()].into_iter().chain(further.into_iter().map(|(_, name)| name)));
        self.plan[united.node].text.shown.clone_from(&united.shown);
        row_identity::note(self, &united, Some(identity.into_iter().chain(width..names.len()).collect()));
        row_identity::hide(self, united, schema)
    }

    pub(crate) fn union(&mut self, inputs: Vec<Stream>, schema: &DFSchemaRef) -> Result<Stream> {
        let mut kind = ChangeKind::Append;
        let mut has_watermark = true;
        let mut roles: Option<Vec<TimeRole>> = None;
        let mut nullable = vec![false; schema.fields().len()];
        let mut branches = Vec::new();
        let mut shown: Option<Vec<String>> = None;

        for input in inputs {
            let placed = self.materialize(input)?;
            shown.get_or_insert_with(|| placed.shown.clone());
            kind = kind.and(placed.kind);
            has_watermark &= placed.has_watermark;
            for (at, field) in placed.base.fields().iter().enumerate() {
                nullable[at] |= field.is_nullable();
            }

            roles = Some(match roles {
                None => placed.roles.clone(),
                Some(all) => all.iter().zip(&placed.roles).map(|(a, b)| if a == b { *a } else { TimeRole::None }).collect(),
            });
            branches.push(placed);
        }

        let fields: Vec<Field> =
            schema.fields().iter().zip(nullable).map(|(f, n)| f.as_ref().clone().with_nullable(n || f.is_nullable())).collect();
        let arrow: SchemaRef = Arc::new(Schema::new(fields));

        let mut edges = Vec::new();
        for branch in branches {
            let from = self.relabelled(branch, &arrow)?;
            edges.push(Edge { from: from.node, port: from.port, route: Route::Local });
        }

        let shown = shown.unwrap_or_default();
        let info = NodeInfo::default().changes(kind).detail(format!("{} inputs", edges.len())).shown(&shown);
        let node = self.add(StreamOp::Union, edges, arrow.clone(), info);
        let base = with_types(schema, &arrow).map_err(|e| self.refuse(&e))?;
        Ok(Stream { shown, ..Stream::behind(node, base, roles.unwrap_or_default(), kind, has_watermark) })
    }

    /// Gives a branch exactly this schema: it must not be NOT NULL where another branch is nullable.
    pub(crate) fn relabelled(&mut self, branch: Stream, schema: &SchemaRef) -> Result<Stream> {
        self.relabelled_as(branch, schema, "the columns of the union")
    }

    /// Like `relabelled`; `detail` is for EXPLAIN.
    pub(crate) fn relabelled_as(&mut self, branch: Stream, schema: &SchemaRef, detail: &str) -> Result<Stream> {
        if self.plan[branch.node].schema == *schema {
            return Ok(branch);
        }
        let exprs = (0..schema.fields().len())
            .map(|at| compile::physical(&column_at(&branch.base, at), &branch.base))
            .collect::<Result<Vec<_>, _>>()
            .map_err(|e| self.refuse(&e))?;
        let input: SchemaRef = Arc::new(branch.base.as_arrow().clone());
        let chain = FusedChain::new(&input, vec![Step::Project { exprs, schema: schema.clone() }], false);

        let edge = Edge { from: branch.node, port: branch.port, route: Route::Local };
        let info = NodeInfo::default().changes(branch.kind).detail(detail).shown(&branch.shown);
        let node = self.add(StreamOp::Chain { chain, is_behind_join: false }, vec![edge], schema.clone(), info);
        Ok(Stream { node, port: PORT_MAIN, ..branch })
    }
}
