//! `MATCH_RECOGNIZE`: a sort, `LAG` for each `PREV`, a chain with all that depends on one row only, and the matcher.

mod deferred;
mod operands;
mod predicate;
mod ties;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::Expr;

use self::operands::Operands;
use self::ties::Ties;
use super::{Partitioned, input};
use crate::bind::pattern::navigation::{parts, replace};
use crate::bind::pattern::{PatternMatch, index_in};
use crate::error::{Code, Result};
use crate::expr::column_at;
use crate::functions::builtin;
use crate::normalize::clauses::pattern::{Navigation, Shape, invalid};
use crate::operators::over::{Frame, FrameUnits, OverCall, OverFunction, OverPlan};
use crate::operators::pattern::{Pattern, PatternPlan, Skip};
use crate::operators::rank::Clock;
use crate::parse::interval;
use crate::stream::builder::{Builder, with_types};
use crate::stream::emission::Emission;
use crate::stream::expiry::{self, Kept};
use crate::stream::op::StreamOp;
use crate::stream::plan::{NodeInfo, Retention};
use crate::stream::properties::{ChangeKind, Stream, TimeRole};
use crate::tree::Walk;

pub(crate) fn plan(builder: &mut Builder<'_>, node: &PatternMatch, emission: &Emission) -> Result<Stream> {
    note_differences_from_flink(builder, &node.shape);

    // A pattern needs final rows, whatever the statement emits.
    let (stream, wants_late) = input(builder, &node.input, &Emission { wants_late: emission.wants_late, ..Emission::default() })?;
    let (stream, ties) = Ties::choose(builder, node, stream)?;
    let mut rows = Partitioned { wants_late, ..Partitioned::new(builder, stream, &node.keys, &node.order, &[])? };
    let clock = Clock { emits_late: false, ..sort(builder, &mut rows, &node.shape, &ties)? };
    let mut exprs = [&node.conditions[..], &node.values].concat();
    add_previous_values(builder, &mut rows, &mut exprs)?;
    let (conditions, values) = exprs.split_at(node.conditions.len());

    let mut roles = vec![TimeRole::None; node.keys.len()];
    for value in values {
        let time = parts(value).filter(|(navigation, ..)| *navigation == Navigation::RowTime).map(|(_, time, _)| time);
        if time.is_some_and(|time| clock.is_processing || *time != node.order[0].expr) {
            let hint = "order by the watermark column, and give no other argument; with processing time, use MATCH_PROCTIME()";
            return Err(invalid("MATCH_ROWTIME needs the event time by which the rows are ordered", hint).at(builder.statement));
        }
        roles.push(if time.is_some() && rows.clock(clock.column).is_some() { TimeRole::Event } else { TimeRole::None });
    }

    let operands = Operands::new(builder, &mut rows, &node.shape, conditions, values)?;
    let Shape { pattern, skip, within_us, .. } = node.shape.clone();
    let emits_event_time = roles.contains(&TimeRole::Event);
    let Operands { variables, read: operands, measures, definitions } = operands;
    let plan =
        PatternPlan { by: rows.by.clone(), clock, pattern, variables, operands, measures, skip, within_us, emits_event_time };
    let output = plan.output_schema();
    let shown: Vec<String> = output.fields().iter().map(|field| field.name().clone()).collect();

    let info = describe(&node.shape, &rows).notes(&definitions).shown(&shown);
    let id = rows.node(builder, info, &output, Some(clock), StreamOp::MatchRecognize(plan));
    let schema = with_types(&node.schema, &output).map_err(|e| builder.refuse(&e))?;
    Ok(Stream { shown, ..Stream::behind(id, schema, roles, ChangeKind::Append, rows.stream.has_watermark) })
}

fn note_differences_from_flink(builder: &Builder<'_>, shape: &Shape) {
    let note = |what, hint| builder.notes.borrow_mut().push(builder.unsupported(Code::OtherInFlink, what, hint));
    if shape.has_default_skip {
        note(
            "without AFTER MATCH, matches do not overlap; in Flink they do",
            "write AFTER MATCH SKIP PAST LAST ROW, or SKIP TO NEXT ROW for Flink's result",
        );
    }

    if can_give_rows_back(&shape.pattern, false) {
        note(
            "a greedy quantifier gives rows back if the rest of the pattern needs them; in Flink it keeps them, and misses that match",
            "this matters only if a row can also fit the next variable. For Flink's result, exclude such rows in that variable's condition",
        );
    }
}

/// Whether a greedy quantifier has a choice, and something after it. `is_followed` says that of `pattern` as a whole.
fn can_give_rows_back(pattern: &Pattern, is_followed: bool) -> bool {
    match pattern {
        Pattern::Variable(_) => false,
        Pattern::Sequence(parts) => {
            parts.iter().enumerate().any(|(at, part)| can_give_rows_back(part, is_followed || at + 1 < parts.len()))
        }
        Pattern::Alternatives(parts) => parts.iter().any(|part| can_give_rows_back(part, is_followed)),
        Pattern::Repeat { body, min, max, is_greedy } => {
            is_followed && *is_greedy && *max != Some(*min) || can_give_rows_back(body, is_followed || *max != Some(1))
        }
    }
}

/// Brings each partition's rows into their order, and returns the clock of `WITHIN`.
fn sort(builder: &mut Builder<'_>, rows: &mut Partitioned, shape: &Shape, ties: &Ties) -> Result<Clock> {
    if let Some(clock) = rows.time_order() {
        let ties = ties.for_time_sort(rows);
        rows.sort_by_time_and(builder, clock, ties)?;
        return Ok(clock);
    }

    let is_append_only = rows.stream.kind == ChangeKind::Append;
    let first = rows.by.order.first().filter(|(_, options)| !options.descending).map(|(column, _)| *column);
    if is_append_only && first.is_some_and(|column| rows.stream.roles[column] == TimeRole::Processing) {
        let clock = add_processing_time(builder, rows)?;
        rows.by.order[0].0 = clock.column;
        if !rows.is_by_arrival() {
            rows.sort_by_time(builder, clock)?;
        }
        return Ok(clock);
    }

    let time = first.filter(|column| matches!(rows.by.input.field(*column).data_type(), DataType::Timestamp(..)));
    let (what, hint) = match rows.is_bounded(builder) {
        false if !is_append_only => (
            "MATCH_RECOGNIZE cannot read rows that are updated or deleted",
            "match the events before they are aggregated or outer-joined, or aggregate them by window",
        ),
        false => (
            "ORDER BY of MATCH_RECOGNIZE must begin with event time or processing time, ascending",
            "order by the watermark column, or by a PROCTIME() column",
        ),
        true if time.is_none() && shape.within_us.is_some() => {
            ("WITHIN needs rows that are ordered by time", "begin ORDER BY with a TIMESTAMP column, ascending")
        }
        true => {
            ties.extend_order(builder, rows)?;
            rows.sort_in_the_end(builder)?;
            return match time {
                Some(column) => Ok(Clock { column, delay_us: 1, is_processing: false, emits_late: false }),
                None => add_processing_time(builder, rows),
            };
        }
    };

    Err(invalid(what, hint).at(builder.statement))
}

/// A row's own `PROCTIME()` is older if an earlier operator has held it.
fn add_processing_time(builder: &mut Builder<'_>, rows: &mut Partitioned) -> Result<Clock> {
    let now = builtin("proctime").map_err(|e| builder.refuse(&e))?.call(Vec::new());
    Ok(Clock { column: add_columns(builder, rows, &[now])?[0], delay_us: 1, is_processing: true, emits_late: false })
}

/// Returns the column of each expression.
fn add_columns(builder: &mut Builder<'_>, rows: &mut Partitioned, exprs: &[Expr]) -> Result<Vec<usize>> {
    let Partitioned { stream, by, more, .. } = Partitioned::new(builder, rows.stream.clone(), &[], &[], exprs)?;
    rows.stream = stream;
    rows.by.input = by.input;
    Ok(more)
}

/// Turns each `PREV` into a column, as it doesn't depend on the match.
fn add_previous_values(builder: &mut Builder<'_>, rows: &mut Partitioned, exprs: &mut [Expr]) -> Result<()> {
    let mut found = Vec::new();
    for expr in &*exprs {
        let _always_walks = expr.apply(|part| {
            if let Some((Navigation::Previous, ..)) = parts(part) {
                index_in(&mut found, part);
            }
            Ok(TreeNodeRecursion::Continue)
        });
    }

    if found.is_empty() {
        return Ok(());
    }

    let (values, offsets): (Vec<Expr>, Vec<u64>) =
        found.iter().filter_map(parts).map(|(_, value, [offset, _])| (value.clone(), offset)).unzip();
    let mut calls = Vec::new();
    let mut shown = Vec::new();
    for (column, offset) in add_columns(builder, rows, &values)?.into_iter().zip(offsets) {
        let name = format!("PREV({}, {offset})", rows.stream.shown[column]);
        let at = Some(-i128::from(offset));
        let kind = rows.by.input.field(column).data_type().clone();
        calls.push(OverCall {
            function: OverFunction::Value { column, nth: Some(0), default: None },
            frame: Frame { units: FrameUnits::Rows, start: at, end: at },
            output: Arc::new(Field::new(&name, kind, true)),
        });
        shown.push(name);
    }

    let plan = OverPlan { by: rows.by.clone(), calls };
    let width = rows.by.input.fields().len();
    let info = NodeInfo::default().notes(&shown).shown(&shown).state("the rows that PREV reads", rows.bound("the last rows"));
    rows.stream = rows.extend(builder, info, &plan.output_schema(), None, StreamOp::RunningOver { plan, clock: None })?;
    rows.is_routed = true;
    expiry::apply(builder, &rows.by.keys, Kept::Fixed)?;

    let column = |part: &Expr| Some(column_at(&rows.stream.schema, width + found.iter().position(|known| known == part)?));
    for expr in exprs {
        *expr = replace(expr, &mut |part| Ok(column(part))).map_err(|e| builder.refuse(&e))?;
    }

    Ok(())
}

fn describe(shape: &Shape, rows: &Partitioned) -> NodeInfo {
    let skip = match shape.skip {
        Skip::PastLastRow => "PAST LAST ROW".to_owned(),
        Skip::ToNextRow => "TO NEXT ROW".to_owned(),
        Skip::ToFirst(variable) => format!("TO FIRST {}", shape.variables[variable]),
        Skip::ToLast(variable) => format!("TO LAST {}", shape.variables[variable]),
    };

    let bound = match shape.within_us {
        Some(us) => Retention::watermark(format!("a partial match ends {} after its first row", interval::literal(0, 0, us))),
        None => Retention::keys(format!("every row since the oldest partial match{}; WITHIN would end them", rows.for_each())),
    };
    let info = NodeInfo::default().detail(format!("PATTERN ({})", shape.text)).detail(format!("AFTER MATCH SKIP {skip}"));
    info.state("partial matches and their rows", bound)
}
