//! `LATE DATA TO`: every step of a statement that drops late rows sends them to its sink.
//!
//! The EMIT clause reaches the last stateful step, whose path to the sink is planned with the statement. Paths for earlier steps
//! are appended at the end of the graph, so that all other nodes keep the indexes they have in checkpoints without these paths.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::builder::Builder;
use super::emission::Emission;
use super::io::sink::{self, Target};
use super::properties::{ChangeKind, Stream, TimeRole};
use crate::bind::time::TimeRules;
use crate::error::{Code, Diagnostic, Result, Span};
use crate::expr::{columns, unqualified};
use crate::ids::NodeId;
use crate::operators::PORT_LATE;
use crate::time::Zone;

/// The steps of a job whose late rows are wanted.
#[derive(Default)]
pub(crate) struct LateSteps {
    /// All subplans of the statements that have the clause. Another statement may be the first to plan one.
    parts: HashSet<LogicalPlan>,
    /// Whether the current subplan is out of the EMIT clause's reach.
    is_below: bool,
    /// The columns of each step's late rows.
    steps: BTreeMap<NodeId, SchemaRef>,
    /// The pairs of step and sink that are already connected.
    connected: HashSet<(NodeId, String)>,
    postponed: Vec<(NodeId, String, Span, Zone)>,
}

impl LateSteps {
    /// Registers `plan` as a statement with the clause.
    pub(crate) fn want(&mut self, plan: &LogicalPlan) {
        if self.parts.insert(plan.clone()) {
            for input in plan.inputs() {
                self.want(input);
            }
        }
    }

    /// `emission` as written in the statement, used to match equal subplans.
    pub(crate) fn written(&self, emission: &Emission) -> Emission {
        Emission { wants_late: emission.wants_late && !self.is_below, ..emission.clone() }
    }
}

/// Plans a node, with an output for late rows if any statement wants them.
pub(crate) fn build_node(builder: &mut Builder<'_>, plan: &LogicalPlan, emission: &Emission) -> Result<Stream> {
    if emission.wants_late || !builder.late.parts.contains(plan) {
        return builder.build_node(plan, emission);
    }

    let was_below = std::mem::replace(&mut builder.late.is_below, true);
    let before = builder.late_outputs.len();
    let stream = builder.build_node(plan, &Emission { wants_late: true, ..emission.clone() });
    builder.late.is_below = was_below;
    builder.late.steps.extend(builder.late_outputs.drain(before..));
    stream
}

/// The steps with late rows that lead to `last`. A stream has its own clause.
fn steps_before(builder: &Builder<'_>, last: NodeId) -> Vec<NodeId> {
    let mut open = vec![last];
    let mut seen = BTreeSet::new();
    while let Some(node) = open.pop() {
        if seen.insert(node) && builder.shared.values().all(|stream| stream.node != node) {
            open.extend(builder.plan[node].inputs.iter().map(|input| input.from));
        }
    }
    seen.into_iter().filter(|node| builder.late.steps.contains_key(node)).collect()
}

fn has_column(rows: &Schema, wanted: &Field) -> bool {
    let is_text = matches!(wanted.data_type(), DataType::Utf8View | DataType::Utf8);
    let fits = |have: &DataType| is_text || have == wanted.data_type() || sink::fits(have, wanted.data_type());
    rows.fields().iter().any(|field| field.name().eq_ignore_ascii_case(wanted.name()) && fits(field.data_type()))
}

/// Sends the late rows of the statement that ends in `last` to `target`.
pub(crate) fn plan(builder: &mut Builder<'_>, last: NodeId, target: &Target, span: Span) -> Result<()> {
    let own = std::mem::take(&mut builder.late_outputs);
    builder.late.steps.extend(own.iter().cloned());

    let steps = steps_before(builder, last);
    let Some(first) = own.first().map(|(node, _)| node).or(steps.first()) else {
        return Err(Diagnostic::new(Code::EmitNotPossible, "LATE DATA TO has no effect: this query has no late rows")
            .at(span)
            .hint(
                "only windows, time joins and sorts by event time have late rows; a stream needs the clause in its own query",
            ));
    };

    let can_fill = |field: &Field| steps.iter().any(|step| has_column(&builder.late.steps[step], field));
    if !target.schema.fields().iter().all(|field| can_fill(field)) {
        // Without padding this names the column and what is wrong with it.
        let rows = rows_of(builder, *first)?;
        return sink::side(builder, rows, target, span, CLAUSE);
    }

    for (node, _) in &own {
        builder.late.connected.insert((*node, target.name.clone()));
        connect(builder, *node, target, span)?;
    }

    for node in steps {
        let fits =
            target.schema.fields().iter().all(|field| field.is_nullable() || has_column(&builder.late.steps[&node], field));
        // A sink that only the last step can fill is reserved for that step.
        if (fits || own.is_empty()) && builder.late.connected.insert((node, target.name.clone())) {
            builder.late.postponed.push((node, target.name.clone(), span, builder.times.zone));
        }
    }

    Ok(())
}

/// Adds the late-row paths of the earlier steps, after all statements.
pub(crate) fn finish(builder: &mut Builder<'_>, sinks: &HashMap<String, Target>) -> Result<()> {
    for (node, sink, span, zone) in std::mem::take(&mut builder.late.postponed) {
        builder.statement = span;
        builder.times = TimeRules { zone };
        connect(builder, node, &sinks[&sink], span)?;
    }
    Ok(())
}

const CLAUSE: &str = "LATE DATA TO";

fn rows_of(builder: &Builder<'_>, node: NodeId) -> Result<Stream> {
    // After a join, two columns may share a name.
    let rows = &builder.late.steps[&node];
    let mut names = HashSet::new();
    let fields = rows.fields().iter().enumerate().map(|(at, field)| match names.insert(field.name()) {
        true => field.as_ref().clone(),
        false => field.as_ref().clone().with_name(format!("__twin{at}")),
    });
    let base = unqualified(&Schema::new(fields.collect::<Vec<_>>())).map_err(|e| builder.refuse(&e))?;
    let roles = vec![TimeRole::None; base.fields().len()];
    Ok(Stream { port: PORT_LATE, ..Stream::behind(node, base, roles, ChangeKind::Append, true) })
}

/// The sink's columns that only other steps have are NULL.
fn connect(builder: &mut Builder<'_>, node: NodeId, target: &Target, span: Span) -> Result<()> {
    let mut rows = rows_of(builder, node)?;
    let missing: Vec<_> =
        target.schema.fields().iter().filter(|field| field.is_nullable() && !has_column(rows.schema.as_arrow(), field)).collect();
    if !missing.is_empty() {
        let own = columns(&rows.schema).into_iter().zip(rows.schema.fields().iter().cloned());
        let (mut exprs, mut fields): (Vec<_>, Vec<_>) =
            own.filter(|(_, field)| missing.iter().all(|other| other.name() != field.name())).unzip();
        for field in missing {
            let null = ScalarValue::try_from(field.data_type()).map_err(|e| builder.refuse(&e))?;
            exprs.push(Expr::Literal(null, None).alias(field.name()));
            fields.push(field.clone());
        }
        rows =
            unqualified(&Schema::new(fields)).and_then(|schema| rows.project(&exprs, &schema)).map_err(|e| builder.refuse(&e))?;
    }

    let chain = builder.plan.next_id();
    sink::side(builder, rows, target, span, CLAUSE)?;
    builder.plan[chain].keeps_only_inserts = true;
    Ok(())
}
