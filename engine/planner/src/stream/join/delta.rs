//! The nodes of a delta join: indexes, which the joins of a job share, and a path of lookups for each input.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;

use arrow::datatypes::{FieldRef, Schema, SchemaRef};
use datafusion::common::{Column, DFSchema};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, ExprSchemable, Join};
use tiderace_base::key::KeyCodec;

use super::order::Paths;
use super::order::paths::{DeltaRegion, IndexedRows, InputColumn, Lookup, Path};
use crate::compile;
use crate::error::{Diagnostic, Result};
use crate::ids::NodeId;
use crate::normalize::unique_names;
use crate::operators::PORT_MAIN;
use crate::operators::chain::{FusedChain, Step};
use crate::operators::join::{IndexLayout, IndexLookupPlan, IndexRole, JoinColumn};
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::builder::{Builder, with_types};
use crate::stream::emission::Emission;
use crate::stream::op::{DeltaJoinOp, StreamOp};
use crate::stream::plan::{Edge, NodeInfo, Retention};
use crate::stream::properties::{ChangeKind, Stream, TimeRole};
use crate::stream::sql_text::{Names, spell};

/// The delta joins of a job.
#[derive(Default)]
pub(crate) struct DeltaJoins {
    /// Each region with the reason for its strategy, by its last join.
    pub chosen: HashMap<Join, (Rc<DeltaRegion>, String)>,
    built: HashSet<Join>,
    indexed: HashMap<IndexedRows, Indexed>,
}

impl DeltaJoins {
    /// The paths of the region that ends in `last`, if it was planned as a delta join.
    pub(crate) fn paths(&self, last: &Join) -> Option<Paths> {
        self.chosen.get(last).filter(|_| self.built.contains(last)).map(|(region, _)| region.orders())
    }
}

/// An input with its indexes.
#[derive(Clone)]
struct Indexed {
    /// The output of its first index. Within an epoch, the inputs of all joins change in the order of these nodes.
    changes: Stream,
    first: IndexLayout,
    by_key: BTreeMap<Vec<usize>, IndexLayout>,
}

/// Plans the region that ends in `join`, if it is a delta join.
pub(crate) fn plan(builder: &mut Builder<'_>, join: &Join, emission: &Emission) -> Result<Option<Stream>> {
    let Some((region, reason)) = builder.delta_joins.chosen.get(join).cloned() else { return Ok(None) };
    // Only pairwise joins carry the columns by which such a reader tells rows apart.
    if builder.identities.reader_ttl_us.is_some() {
        return Ok(None);
    }

    super::check_emission(builder, None, emission)?;
    let streams: Result<Vec<Stream>> = region.inputs.iter().map(|it| builder.build(&it.plan, &Emission::default())).collect();
    let streams = streams?;

    // Inputs that only grow are given a time to live sooner or later. Only pairwise joins keep their state through that edit.
    let only_grow = streams.iter().all(|stream| stream.kind == ChangeKind::Append);
    if only_grow && !region.is_required && builder.uses(PlanRule::ProvenJoins) {
        return Ok(None);
    }

    builder.delta_joins.built.insert(join.clone());
    let result: Option<Vec<InputColumn>> = join.schema.columns().iter().map(|column| region.column(column)).collect();
    let result = result.ok_or_else(|| Diagnostic::internal("a column of a join is in none of its inputs"))?;
    let inputs = index_inputs(builder, &region, &streams)?;
    let kind = inputs.iter().fold(ChangeKind::Append, |kind, input| kind.and(input.changes.kind));
    let planner = JoinPlanner { region: &region, inputs, result };
    let node = planner.add_nodes(builder, kind, &reason)?;

    let base = with_types(&join.schema, &builder.plan[node].schema).map_err(|e| builder.refuse(&e))?;
    let shown = builder.plan[node].text.shown.clone();
    let has_watermark = planner.inputs.iter().all(|it| it.changes.has_watermark);
    let behind = Stream::behind(node, base, vec![TimeRole::None; shown.len()], kind, has_watermark);

    let mut stream = Stream { shown, unique_keys: planner.unique_keys(), ..behind };
    if kind == ChangeKind::Retract && builder.joins.nets_changes {
        stream.node = super::net_changes(builder, &stream);
    }

    Ok(Some(stream))
}

/// Adds the indexes that the job doesn't have yet.
fn index_inputs(builder: &mut Builder<'_>, region: &DeltaRegion, streams: &[Stream]) -> Result<Vec<Indexed>> {
    for path in &region.paths {
        let input = &region.inputs[path.start];
        let mut keys = Vec::from_iter(region.indexes().into_iter().filter(|(of, _)| *of == path.start).map(|(_, key)| key));
        // The first lookup then needs no exchange.
        keys.sort_by_key(|key| !key.iter().eq(path.lookups[0].values.iter().map(|(_, column)| column)));

        let mut indexed = match builder.delta_joins.indexed.remove(&input.rows) {
            Some(indexed) => indexed,
            None => {
                let rows = builder.columns(streams[path.start].clone(), input.columns.clone(), &column_names(&input.columns))?;
                let first = add_index(builder, &rows, keys[0], IndexRole::Leading);
                let by_key = [(first.key.clone(), first.clone())].into();
                Indexed { changes: Stream { node: first.node, port: PORT_MAIN, ..rows }, first, by_key }
            }
        };
        for key in keys {
            indexed.by_key.entry(key.to_vec()).or_insert_with(|| add_index(builder, &indexed.changes, key, IndexRole::Secondary));
        }
        builder.delta_joins.indexed.insert(input.rows.clone(), indexed);
    }

    Ok(region.inputs.iter().map(|input| builder.delta_joins.indexed[&input.rows].clone()).collect())
}

fn column_names(columns: &[Expr]) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for column in columns {
        let name = if let Expr::Column(column) = column { column.name.as_str() } else { "__key" };
        let is_taken = |name: &str| names.iter().any(|other| other == name);
        names.push(if is_taken(name) { unique_names::numbered(name, is_taken) } else { name.to_owned() });
    }
    names
}

fn add_index(builder: &mut Builder<'_>, rows: &Stream, key: &[usize], role: IndexRole) -> IndexLayout {
    let schema = rows.base.inner().clone();
    let layout = IndexLayout::new(builder.plan.next_id(), schema.clone(), key.to_vec(), rows.kind == ChangeKind::Append);
    let info = NodeInfo::default()
        .changes(rows.kind)
        .shown(&rows.shown)
        .keys(key.iter().map(|at| rows.shown[*at].clone()).collect())
        .state(format!("rows ({})", rows.shown.join(", ")), Retention::keys("a row is kept until its input deletes it".into()));

    let op = StreamOp::Index { layout: layout.clone(), role, consistency: builder.consistency };
    builder.add(op, vec![Edge { from: rows.node, port: rows.port, route: Route::Hash(key.to_vec()) }], schema, info);
    layout
}

struct JoinPlanner<'r> {
    region: &'r DeltaRegion,
    inputs: Vec<Indexed>,
    result: Vec<InputColumn>,
}

impl JoinPlanner<'_> {
    /// Adds the paths, and the node in which they meet.
    fn add_nodes(&self, builder: &mut Builder<'_>, kind: ChangeKind, reason: &str) -> Result<NodeId> {
        let region = self.region;
        let schema = self.schema(&self.result);
        let mut paths = Vec::from_iter(&region.paths);
        paths.sort_by_key(|path| self.inputs[path.start].first.node);

        for later in &paths[1..] {
            if let StreamOp::Index { role, .. } = &mut builder.plan[self.inputs[later.start].first.node].op {
                *role = IndexRole::Deferring;
            }
        }

        // A row and its retraction may take different paths, and must meet on one core.
        let hashed = Vec::from_iter((0..self.result.len()).filter(|at| KeyCodec::new(&schema, &[*at]).is_ok()));
        let route = match kind {
            ChangeKind::Append => Route::Local,
            ChangeKind::Retract if hashed.is_empty() => Route::Single,
            ChangeKind::Retract => Route::Hash(hashed),
        };

        let first_lookup = builder.plan.next_id();
        let mut lookups = Vec::new();
        let mut edges = Vec::new();
        for path in &paths {
            let (from, plans) = self.add_path(builder, path)?;
            edges.push(Edge { from, port: PORT_MAIN, route: route.clone() });
            lookups.push(plans);
        }

        // Only marks come this way. Without a reader, a secondary index would count as an output of the job.
        let secondary = region.indexes().into_iter().filter(|(input, key)| self.inputs[*input].first.key != *key);
        edges.extend(secondary.map(|(input, key)| Edge {
            from: self.inputs[input].by_key[key].node,
            port: PORT_MAIN,
            route: Route::Local,
        }));

        let conditions = Vec::from_iter(region.conditions.iter().map(|(condition, _)| condition.clone()));
        let compared = Vec::from_iter(BTreeSet::from_iter(conditions.iter().flat_map(|condition| region.read_by(condition))));
        let (filter, text) = self.filter(&conditions, &[], &compared, 0).map_err(|e| builder.refuse(&e))?.unzip();
        let equalities = Vec::from_iter(region.classes.iter().map(|class| self.qualified(class).join(" = ")));
        let shown = Vec::from_iter(self.result.iter().map(|(input, at)| self.inputs[*input].changes.shown[*at].clone()));
        let mut info = NodeInfo::default().changes(kind).shown(&shown).detail(format!("inner, on {}", equalities.join(" AND ")));
        info.text.details.extend(text.map(|text| format!("rows match if {text}").into()));
        info.text.reasons.push(format!("delta join without intermediate rows, {reason}"));

        for path in &paths {
            let others = Vec::from_iter(path.lookups.iter().map(|lookup| region.inputs[lookup.input].name.as_str()));
            info.text.reasons.push(format!(
                "join order for changes of {}: {}",
                region.inputs[path.start].name,
                others.join(", ")
            ));
        }

        let op = DeltaJoinOp {
            inputs: self.inputs.iter().map(|input| input.first.node).collect(),
            equal: region.classes.clone(),
            condition: filter.map(|filter| (compared, filter)),
            columns: self.result.clone(),
            start: self.inputs[paths[0].start].first.clone(),
            path: lookups.swap_remove(0),
            first_lookup,
        };
        Ok(builder.add(StreamOp::DeltaJoin(op), edges, schema, info))
    }

    /// Returns its last node, and the plan of each.
    fn add_path(&self, builder: &mut Builder<'_>, path: &Path) -> Result<(NodeId, Vec<IndexLookupPlan>)> {
        let start = &self.inputs[path.start];
        let mut columns = Vec::from_iter((0..start.first.schema.fields().len()).map(|at| (path.start, at)));
        let mut routed_by = Vec::from_iter(start.first.key.iter().map(|at| (path.start, *at)));
        let mut node = start.first.node;
        let mut plans = Vec::new();

        for (step, lookup) in path.lookups.iter().enumerate() {
            let other = &self.inputs[lookup.input];
            let later = &path.lookups[step + 1..];
            let mut pairs = self.result.clone();
            add_new(&mut pairs, later.iter().flat_map(|later| self.tested(later).chain(later.values.iter().copied())));
            pairs.retain(|(input, _)| later.iter().all(|later| later.input != *input));
            let kept = pairs.clone();
            add_new(&mut pairs, self.tested(lookup));

            let index = other.by_key[&lookup.key].clone();
            let place = |column: &InputColumn| columns.iter().position(|own| own == column);
            let key = Vec::from_iter(lookup.values.iter().filter_map(place));
            let sources =
                pairs.iter().map(|it| place(it).map_or_else(|| index.column(it.1), |at| JoinColumn::Value(0, at))).collect();
            let route = if routed_by == lookup.values { Route::Local } else { Route::Hash(key.clone()) };
            let mut plan = IndexLookupPlan::new(self.schema(&columns), key, index, sources, self.schema(&pairs));

            let filter = self.filter(&lookup.conditions, &lookup.equalities, &pairs, kept.len());
            let (filter, text) = filter.map_err(|e| builder.refuse(&e))?.unzip();
            plan.filter = filter;
            plan.sees_epoch = other.first.node < start.first.node;

            let name = &self.region.inputs[lookup.input].name;
            let values = self.qualified(&lookup.values).join(", ");
            let what = format!("finds {name} by {values} in {}", builder.plan[plan.index.node].name);
            let mut info = NodeInfo::default().changes(start.changes.kind).shown(&self.qualified(&kept)).detail(what);
            info.text.details.extend(text.map(|text| format!("pairs match if {text}").into()));

            let edge = Edge { from: node, port: PORT_MAIN, route };
            node = builder.add(StreamOp::IndexLookup(plan.clone()), vec![edge], self.schema(&kept), info);
            plans.push(plan);
            columns = kept;
            routed_by = lookup.values.clone();
        }

        Ok((node, plans))
    }

    /// The columns that a lookup's filter reads.
    fn tested(&self, lookup: &Lookup) -> impl Iterator<Item = InputColumn> {
        lookup.conditions.iter().flat_map(|it| self.region.read_by(it)).chain(lookup.equalities.iter().flatten().copied())
    }

    /// A filter over `columns` that passes on the first `kept` of them, and its text.
    fn filter(
        &self,
        conditions: &[Expr],
        equalities: &[[InputColumn; 2]],
        columns: &[InputColumn],
        kept: usize,
    ) -> datafusion::common::Result<Option<(FusedChain, String)>> {
        let name = |(input, at): InputColumn| match &self.region.inputs[input].columns[at] {
            Expr::Column(column) => column.clone(),
            _ => Column::new_unqualified(format!("__key{input}_{at}")),
        };
        let field = |column: &InputColumn| {
            let Column { relation, name, .. } = name(*column);
            (relation, Arc::new(self.field(*column).as_ref().clone().with_name(name)))
        };
        let schema = DFSchema::new_with_metadata(columns.iter().map(field).collect(), HashMap::new())?;

        let mut all = conditions.to_vec();
        for [a, b] in equalities {
            // Equal keys may have different string layouts.
            all.push(Expr::Column(name(*a)).eq(Expr::Column(name(*b)).cast_to(self.field(*a).data_type(), &schema)?));
        }

        let Some(condition) = conjunction(all) else { return Ok(None) };
        let predicate = compile::physical(&condition.clone().unalias_nested().data, &schema)?;
        let step = Step::Filter { predicate, keep: (0..kept).collect(), schema: self.schema(&columns[..kept]) };
        let text = spell(&condition, Names { schema: &schema, shown: &self.qualified(columns) });
        Ok(Some((FusedChain::new(&self.schema(columns), vec![step], false), text)))
    }

    fn field(&self, (input, at): InputColumn) -> &FieldRef {
        &self.inputs[input].first.schema.fields()[at]
    }

    fn schema(&self, columns: &[InputColumn]) -> SchemaRef {
        Arc::new(Schema::new(Vec::from_iter(columns.iter().map(|column| self.field(*column).clone()))))
    }

    /// For EXPLAIN: the columns with their tables' names.
    fn qualified(&self, columns: &[InputColumn]) -> Vec<String> {
        let name =
            |&(input, at): &InputColumn| match (&self.region.inputs[input].columns[at], &self.inputs[input].changes.shown[at]) {
                (Expr::Column(Column { relation: Some(table), name, .. }), shown)
                    if name == shown && !table.table().starts_with("__") =>
                {
                    format!("{}.{shown}", table.table())
                }
                (_, shown) => shown.clone(),
            };
        columns.iter().map(name).collect()
    }

    /// The unique keys of the result: those of some inputs together, from which unique keys lead to all others.
    fn unique_keys(&self) -> Vec<Vec<usize>> {
        let inputs = 0..self.inputs.len();
        let keys_of = |input: usize| self.inputs[input].changes.unique_keys.iter();
        let follows = |input: usize, known: &[usize]| {
            let classes = || self.region.classes.iter().filter(|class| class.iter().any(|(of, _)| known.contains(of)));
            keys_of(input).any(|key| key.iter().all(|at| classes().any(|class| class.contains(&(input, *at)))))
        };

        let own_key = |input: usize| -> Option<Vec<usize>> {
            keys_of(input).find_map(|key| key.iter().map(|at| self.result.iter().position(|it| *it == (input, *at))).collect())
        };
        let from = |start: usize| {
            let mut known = vec![start];
            let mut key = own_key(start)?;
            while known.len() < inputs.len() {
                let open = || inputs.clone().filter(|input| !known.contains(input));
                let implied = open().find(|input| follows(*input, &known)).map(|input| (input, Vec::new()));
                let (next, columns) = implied.or_else(|| open().find_map(|input| Some((input, own_key(input)?))))?;
                known.push(next);
                key.extend(columns);
            }

            key.sort_unstable();
            Some(key)
        };

        let mut keys = Vec::from_iter(BTreeSet::from_iter(inputs.clone().filter_map(from)));
        keys.sort_by_key(Vec::len);
        keys
    }
}

fn add_new(columns: &mut Vec<InputColumn>, more: impl Iterator<Item = InputColumn>) {
    for column in more {
        if !columns.contains(&column) {
            columns.push(column);
        }
    }
}
