//! Plans lookup joins and broadcast joins. Their table is planned like any source, then taken out of the graph and given to the operator.

use std::time::Duration;

use datafusion::logical_expr::{Expr, lit};

use super::sides::{Sides, behind, key_position, origin, output, position};
use crate::bind::join_marker::invalid;
use crate::bind::table::in_table;
use crate::compile::compile;
use crate::connect::lookup::{Caching, LookupOptions, LookupRef};
use crate::connect::{Options, SourceRef, table_options};
use crate::error::{Code, Result};
use crate::operators::RowPolicy;
use crate::operators::chain::FusedChain;
use crate::operators::lookup::{Access, Deferral, LookupPlan, Retractions, TableRows, WholeTable};
use crate::operators::time_join::JoinInput;
use crate::optimize::time_join::{Kind, TimeJoin};
use crate::runtime::graph::Route;
use crate::stream::builder::Builder;
use crate::stream::op::LookupOp;
use crate::stream::op::StreamOp;
use crate::stream::phrase::{self, reworded};
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::plan::StateBound;
use crate::stream::properties::{ChangeKind, Stream};

/// A database that can't be queried by the join's key is copied. Without reloads, the copy would stay stale.
const DEFAULT_RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// Plans `join` if its right side is a table that can be queried or read in full. Nodes from `nodes_before` on were created for
/// that side.
pub(crate) fn plan(builder: &mut Builder<'_>, join: &TimeJoin, sides: &Sides, nodes_before: usize) -> Result<Option<Stream>> {
    let with_flags = with_flags_as_keys(builder, join, sides);
    let sides = with_flags.as_ref().unwrap_or(sides);
    let (stream, keys) = sides.with_keys(builder, 1)?;
    let node = &builder.plan[stream.node];
    let table_op = Box::new(node.op.clone());
    let (Some(spec), None) = (node.op.source(), &stream.window) else { return Ok(None) };

    let name = node.name.clone();
    let is_broadcast = join.kind == Kind::Broadcast;
    let (asked, columns) = asked_keys(join, sides, &spec.source);
    let capabilities = spec.source.capabilities();
    let lookups = capabilities.lookups.filter(|_| !columns.is_empty() && !is_broadcast);
    let by_key = lookups.map_or(Ok(None), |source| source.lookup(&columns))?;
    if by_key.as_ref().is_some_and(|table| table.needs_whole_key()) && asked.len() < sides.keys.len() {
        let what = format!("this join converts or repeats a column of `{name}`, so its request would lack a value");
        let hint = "compare each column once, as it is; cast the other side to the column's type";
        return Err(builder.unsupported(Code::InvalidTimeJoin, &what, hint));
    }

    // A source that follows checkpoints belongs to a run, and can't be opened separately.
    let can_be_held = capabilities.is_bounded && capabilities.is_append_only && capabilities.checkpoint_listener.is_none();
    if by_key.is_none() && !can_be_held {
        if columns.is_empty() && single_column_lookups(&spec.source).any(|table| table.needs_whole_key()) {
            let what = format!("this join has no key for its requests to `{name}`");
            let hint = "compare a whole column of that table with `=`; declare a ROW's field as a column of its own";
            return Err(builder.unsupported(Code::InvalidTimeJoin, &what, hint));
        }
        return Ok(None);
    }

    let (mut options, policy) = read_options(builder, &name, is_broadcast, by_key.is_some())?;
    if by_key.is_none() && !is_broadcast && is_uncached_database(builder, &name, &spec.source) {
        options.cache = Caching::Full(Some(DEFAULT_RELOAD_INTERVAL));
    }

    let right = table_rows(builder, sides, &name, &stream, spec.chain, keys)?;
    let retracts = sides.streams[0].kind != ChangeKind::Append;
    if right.chains.iter().any(FusedChain::uses_time) || (retracts && Expr::is_volatile(&join.condition)) {
        let what = format!("the rows of `{name}` that this join reads depend on the current time or a random value");
        return Err(builder.unsupported(Code::NonDeterministic, &what, "compute that on the other side of the join"));
    }

    if stream.node.0 as usize >= nodes_before {
        builder.remove_last_source();
    }

    let (left, mut edge) = sides.place(builder, 0, None)?;
    let size = Retention::fixed(format!("at most {}, not checkpointed", phrase::size(options.bytes_max)))
        .formerly(format!("at most {} bytes, in no checkpoint", options.bytes_max));
    let operator = if is_broadcast { StreamOp::BroadcastJoin } else { StreamOp::LookupJoin };
    let info = sides.info(join.join_type()).changes(sides.streams[0].kind);

    let (access, mut info) = match (by_key, options.cache) {
        (Some(table), Caching::None | Caching::Partial(_)) => {
            let found =
                JoinInput { schema: spec.source.planned().schema(), width: 0, keys: columns, nulls_match: false, time: None };
            let names: Vec<&str> = found.keys.iter().map(|at| found.schema.field(*at).name().as_str()).collect();
            let names = names.join(", ");
            let info = info.detail(reworded(format!("looks up {name} by {names}"), format!("asks {name} by {names}")));
            options.bytes_max /= builder.cores;

            let access = Access::ByKey { table, found, asked: asked.iter().map(|key| left.keys[*key]).collect() };
            if matches!(options.cache, Caching::None) {
                (access, info)
            } else {
                (access, info.state(reworded("cached lookup results", "recent answers"), size))
            }
        }
        _ if can_be_held => {
            let mut info = info
                .detail(reworded(format!("loads all of {name}"), format!("reads {name} whole")))
                .state("one copy of the table for all cores", size);
            if let Caching::Full(Some(interval)) = options.cache {
                info = info.detail(format!("reloads it every {interval:?}"));
            }
            (Access::Whole(WholeTable::new(spec.source, is_broadcast)), info)
        }
        _ => return Err(invalid(format!("cannot load all rows of `{name}`"), "set 'lookup.cache' = 'PARTIAL'")),
    };

    let schema = output(builder, &sides.planned(builder, join)?, [&left, &right.input], join.join_type())?;
    let condition = sides.condition(builder, [&left, &right.input])?;
    let retractions = if retracts && !is_broadcast {
        info = with_pinned_matches(info, &left)?;
        Retractions::Pinned(sides.repeated_columns(), builder.consistency)
    } else {
        if left.keys.is_empty() || !join.hint.as_ref().is_some_and(|hint| hint.shuffles) {
            edge.route = Route::Local;
        }
        if retracts { Retractions::SameTable } else { Retractions::None }
    };

    let deferral = join.hint.as_ref().and_then(|hint| hint.deferral);
    if let Some(deferral) = deferral {
        info = checked_deferral(builder, info, deferral, retracts)?;
    }

    let node = builder.plan.next_id();
    let output = schema.inner().clone();
    let plan = LookupPlan { left, retractions, right, access, options, policy, condition, is_outer: join.is_outer, output };

    builder.add(
        operator(LookupOp { plan, deferral, table: table_op }),
        vec![edge],
        schema.inner().clone(),
        info.notes(&sides.streams[1].notes),
    );

    // Rows of two tables meet here, so the left one's `on_error` no longer applies.
    builder.policy_tables.remove(&node);
    builder.plan[node].policy = builder.policy;

    let joined = behind(builder, node, schema, sides.streams[0].roles.clone(), sides.shown(join.join_type()));
    sides.without_identity(builder, join, joined).map(Some)
}

/// The steps from the rows of table `name` to the join's right side.
fn table_rows(
    builder: &Builder<'_>,
    sides: &Sides,
    name: &str,
    stream: &Stream,
    first: Option<FusedChain>,
    keys: Vec<usize>,
) -> Result<TableRows> {
    let chain = compile(&stream.base, &stream.steps).map_err(|e| builder.refuse(&e))?;
    let input = JoinInput { schema: chain.output().clone(), width: sides.width(1), keys, nulls_match: false, time: None };
    Ok(TableRows { name: name.to_owned(), chains: first.into_iter().chain([chain]).collect(), input })
}

/// Describes the state of a join that keeps what each left row has matched, in order to retract it.
fn with_pinned_matches(mut info: NodeInfo, left: &JoinInput) -> Result<NodeInfo> {
    if left.keys.is_empty() {
        return Err(invalid(
            "a lookup join on changing input requires an equality in ON",
            "use a regular JOIN with the BROADCAST hint",
        ));
    }

    let cache = info.text.state.take().map(|cache| cache.then(", and ")).unwrap_or_default();
    Ok(info.state(
        cache.then(reworded("the matches of each left row", "what each left row got")),
        Retention::keys("until that row is retracted".into()),
    ))
}

fn checked_deferral(builder: &Builder<'_>, info: NodeInfo, deferral: Deferral, retracts: bool) -> Result<NodeInfo> {
    if retracts {
        let what = "this LOOKUP hint delays rows, which requires an append-only left side";
        return Err(builder.unsupported(
            Code::Unsupported,
            what,
            "look up before the step that retracts rows, or remove the hint to look up keys in ordered batches",
        ));
    }

    Ok(deferred(info, deferral))
}

/// The optimizer has turned `flag = TRUE` into `flag`. Undoes that for a table whose requests must have all compared columns.
fn with_flags_as_keys(builder: &Builder<'_>, join: &TimeJoin, sides: &Sides) -> Option<Sides> {
    let mut keyed = sides.clone();
    keyed.residual.retain(|part| {
        let (flag, value) = if let Expr::Not(flag) = part { (&**flag, false) } else { (part, true) };
        let is_column = position(flag, &sides.streams[1].schema).is_some();
        keyed.keys.extend(is_column.then(|| [lit(value), flag.clone()]));
        !is_column
    });

    let source = builder.plan[sides.streams[1].node].op.source().filter(|_| keyed.keys.len() > sides.keys.len())?.source;
    let (asked, columns) = asked_keys(join, &keyed, &source);
    let table = source.capabilities().lookups.filter(|_| asked.len() == keyed.keys.len())?.lookup(&columns).ok()??;
    table.needs_whole_key().then_some(keyed)
}

/// Whether the table can be queried by some key, and its options name no cache.
fn is_uncached_database(builder: &Builder<'_>, name: &str, source: &SourceRef) -> bool {
    let Some(table) = builder.tables.planned.get(name) else { return false };
    let names_cache = table.def.options.iter().any(|(key, _)| key == "lookup.cache" || key.starts_with("lookup.full-cache."));
    !names_cache && single_column_lookups(source).next().is_some()
}

/// A lookup table for each column by which `source` can be queried.
fn single_column_lookups(source: &SourceRef) -> impl Iterator<Item = LookupRef> {
    let lookups = source.capabilities().lookups;
    (0..source.planned().schema().fields().len()).filter_map(move |at| lookups?.lookup(&[at]).ok()?)
}

/// Describes the LOOKUP hint for EXPLAIN.
fn deferred(mut info: NodeInfo, deferral: Deferral) -> NodeInfo {
    if deferral.attempts_max > 1 {
        let attempts = deferral.attempts_max;
        let delay = deferral.delay;
        info = info.detail(reworded(
            format!("looks up a missing key up to {attempts} times, {delay:?} apart"),
            format!("asks {attempts} times for a key without rows, {delay:?} apart"),
        ));
    }

    let cache = info.text.state.take().map(|cache| cache.then(", and ")).unwrap_or_default();
    let size = if info.bound == StateBound::Fixed { info.text.retention.clone().then("; ") } else { "".into() };
    let bound = Retention::fixed(format!("{size}{} rows per core", deferral.rows_max)).formerly(format!(
        "{}{} rows a core",
        size.released(),
        deferral.rows_max
    ));

    let order = match deferral.is_ordered {
        true => "rows keep their order".into(),
        false => reworded("emits rows as their lookups complete", "rows come out as they are answered"),
    };
    info.detail(order).state(cache.then(reworded("rows with a pending lookup", "rows that wait for an answer")), bound)
}

/// The keys of the join that are columns of the source, and these columns.
fn asked_keys(join: &TimeJoin, sides: &Sides, source: &SourceRef) -> (Vec<usize>, Vec<usize>) {
    let schema = source.planned().schema();
    let column = |key: &Expr| schema.index_of(origin(&join.right, key_position(key, &sides.streams[1].schema)?)?.1).ok();
    let mut found: Vec<(usize, usize)> =
        sides.keys.iter().enumerate().filter_map(|(at, [_, key])| Some((at, column(key)?))).collect();
    found.sort_by_key(|(_, column)| *column);
    found.dedup_by_key(|(_, column)| *column);
    found.into_iter().unzip()
}

/// A table's `lookup.*` options, and its own `on_error`.
fn read_options(
    builder: &Builder<'_>,
    name: &str,
    is_broadcast: bool,
    is_asked: bool,
) -> Result<(LookupOptions, Option<RowPolicy>)> {
    let read = |options: &Options| match is_broadcast {
        true => LookupOptions::with_cache(options, Caching::Full(None)),
        false => LookupOptions::read(options, is_asked),
    };

    // VALUES has no options.
    let Some(table) = builder.tables.planned.get(name) else { return Ok((read(&Options::default())?, None)) };
    let options = &table.def.options;
    let policy = table.read_policy(builder.policy);
    let checked = read(options).and_then(|read| {
        if policy == Some(RowPolicy::DeadLetter) {
            let error = options.invalid(table_options::ON_ERROR, "must be fail or skip for a lookup table");
            return Err(error.hint("to keep its invalid rows, SET 'on_error' for the whole job"));
        }
        options.finish(&table_options::options_of(options)).map_err(|mut unread| unread.remove(0))?;
        Ok((read, policy))
    });
    checked.map_err(|error| in_table(error, name, table.def.span))
}
