//! Plans `GROUP BY`: chooses the operator and collects its calls.

pub(crate) mod empty_totals;
pub(crate) mod group;
pub(crate) mod grouping_sets;
mod known_values;
pub(crate) mod missing_groups;
pub(crate) mod row_order;
pub(crate) mod session;
mod statistics;
pub(crate) mod window;

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::DFSchemaRef;
use datafusion::logical_expr::expr::{AggregateFunction as AggregateExpr, AggregateFunctionParams};
use datafusion::logical_expr::{Aggregate, Expr, SortExpr};

use self::statistics::{StatisticCall, is_rounded};
use super::builder::Builder;
use super::emission::{Emission, EmissionMode};
use super::io::readers::has_total;
use super::properties::{ChangeKind, Stream, TimeRole};
use super::sql_text::spell;
use super::{expiry, implied_bounds};
use crate::error::{Code, Diagnostic, Result};
use crate::expr::{clock, literal, plain_column};
use crate::operators::aggregate::statistic::is_aggregate;
use crate::operators::aggregate::{AggregateCall, AggregateFunction};
use crate::settings::version::PlanRule;
use crate::stream::plan::Retention;

/// Calls of aggregate functions, with the columns that they need besides the keys.
pub(crate) struct Calls {
    /// Arguments, filters and order columns. They follow the keys in the aggregation's input.
    pub exprs: Vec<Expr>,
    /// The calls; columns are indexes into `exprs`.
    pub calls: Vec<AggregateCall>,
    /// The calls as the user writes them.
    pub shown: Vec<String>,
    /// Empty grouping sets, which have a row even without input. The last key is the grouping set's id.
    pub totals: Vec<u64>,
}

impl Calls {
    pub(crate) fn collect(builder: &Builder<'_>, input: &Stream, aggregates: &[Expr]) -> Result<Self> {
        let mut exprs: Vec<Expr> = Vec::new();
        let mut calls = Vec::new();
        for aggregate in aggregates {
            let plain = aggregate.clone().unalias_nested().data;
            let Expr::AggregateFunction(written @ AggregateExpr { func, params }) = &plain else {
                return Err(Diagnostic::new(Code::Internal, format!("{plain} is not an aggregate call")));
            };

            let AggregateFunctionParams { args, distinct, filter, order_by, null_treatment } = params;
            let statistic = StatisticCall::of(written, &input.schema).map_err(|e| e.at(builder.statement))?;
            let (function, args, order_by) = match (&statistic, AggregateFunction::from_name(func.name())) {
                (Some(statistic), _) => (AggregateFunction::ArrayAgg, &statistic.columns, &[][..]),
                (None, Some(function)) => (function, args, &order_by[..]),
                (None, None) => {
                    let form = if is_aggregate(func.name()) { " with these arguments" } else { "" };
                    return Err(builder.unsupported(
                        Code::UnknownFunction,
                        &format!("aggregate function `{}` is not supported in jobs{form}", func.name()),
                        "`tiderace functions` lists the aggregate functions and their arguments",
                    ));
                }
            };

            let mut column = |expr: &Expr| {
                exprs.iter().position(|e| e == expr).unwrap_or_else(|| {
                    exprs.push(expr.clone());
                    exprs.len() - 1
                })
            };

            let mut constants = Vec::new();
            let mut columns = Vec::new();
            for (at, arg) in args.iter().enumerate() {
                match (function, literal(arg)) {
                    // count(*) is count(1): a constant that is not NULL counts rows.
                    (AggregateFunction::Count, Some(value)) if !value.is_null() && !distinct => {}
                    (AggregateFunction::StringAgg, Some(value)) if at == 1 => constants.push(value.clone()),
                    (AggregateFunction::StringAgg, None) if at == 1 => {
                        return Err(builder.unsupported(
                            Code::InvalidArgument,
                            "the separator of string_agg must be a constant",
                            "use a string literal, such as ', '",
                        ));
                    }
                    _ => columns.push(column(arg)),
                }
            }

            let filter = filter.as_ref().map(|f| column(f));
            // All rows of a tick have the same processing time.
            let is_by_clock =
                |last: &&SortExpr| !distinct && is_clock(input, &last.expr) && builder.uses(PlanRule::ValuesByEventTime);
            let arrival =
                order_by.last().filter(is_by_clock).map(|last| row_order::by_arrival(None).map(|by| last.with_expr(by)));
            let arrival = arrival.transpose().map_err(|e| builder.refuse(&e))?;
            let order_by = order_by
                .iter()
                .chain(&arrival)
                .map(|s| (column(&s.expr), arrow::compute::SortOptions { descending: !s.asc, nulls_first: s.nulls_first }))
                .collect();
            let ignore_nulls = matches!(null_treatment, Some(datafusion::logical_expr::expr::NullTreatment::IgnoreNulls));

            // The output's type is determined when the input's columns are known. The name is only used in messages.
            let output = Arc::new(Field::new(spell(aggregate, input.names()), DataType::Null, true));
            let call =
                AggregateCall { function, args: columns, filter, distinct: *distinct, order_by, ignore_nulls, constants, output };
            calls.push(match statistic {
                Some(statistic) => statistic.complete(call),
                None => call,
            });
        }

        let shown = aggregates.iter().map(|aggregate| spell(aggregate, input.names())).collect();
        Ok(Self { exprs, calls, shown, totals: Vec::new() })
    }

    /// Whether each call keeps a fixed number of values of a group, not each distinct value.
    pub(crate) fn are_of_fixed_size(&self, append_only: bool) -> bool {
        use AggregateFunction as F;

        self.calls.iter().all(|call| match call.function {
            F::ArrayAgg => {
                call.statistic().is_some_and(|it| !it.keeps_values() && !call.distinct || is_rounded(&self.exprs[call.args[0]]))
            }
            F::StringAgg => false,
            F::Min | F::Max | F::FirstValue | F::LastValue | F::ArgMin | F::ArgMax => append_only,
            _ => !call.distinct,
        })
    }

    /// The calls over an input whose columns `offset..` are `exprs`, with their result types.
    pub(crate) fn over(self, input: &SchemaRef, offset: usize) -> Result<Vec<AggregateCall>> {
        self.calls
            .into_iter()
            .map(|mut call| {
                for at in &mut call.args {
                    *at += offset;
                }
                call.filter = call.filter.map(|f| f + offset);
                for (at, _) in &mut call.order_by {
                    *at += offset;
                }

                let types: Vec<DataType> = call.args.iter().map(|at| input.field(*at).data_type().clone()).collect();
                let kind = call.return_type(&types)?;
                call.output = Arc::new(Field::new(call.output.name(), kind, call.function != AggregateFunction::Count));
                Ok(call)
            })
            .collect()
    }
}

/// Whether `expr` is the processing time of an append-only stream.
fn is_clock(input: &Stream, expr: &Expr) -> bool {
    let role = plain_column(expr).and_then(|column| input.schema.maybe_index_of_column(column)).map(|at| input.roles[at]);
    input.kind == ChangeKind::Append && (role == Some(TimeRole::Processing) || clock::is_proctime(expr))
}

/// Renames the leading columns to `names`, for messages about a group.
pub(crate) fn with_names(columns: &Schema, names: &[String]) -> SchemaRef {
    let fields = columns.fields().iter().enumerate().map(|(at, field)| match names.get(at) {
        Some(name) => Arc::new(field.as_ref().clone().with_name(name)),
        None => field.clone(),
    });
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// Describes when an aggregation frees its state.
pub(crate) fn keys_bound(names: &[String], is_of_fixed_size: bool) -> Retention {
    match (names, is_of_fixed_size) {
        ([], true) => Retention::fixed("one row".into()),
        ([], false) => {
            Retention::keys("every distinct value of its arguments".into()).formerly("every different value of its arguments")
        }
        (_, true) => Retention::keys(format!("one entry for each ({})", names.join(", "))),
        (_, false) => Retention::keys(format!("every distinct value for each ({})", names.join(", ")))
            .formerly(format!("every different value for each ({})", names.join(", "))),
    }
}

impl Builder<'_> {
    pub(crate) fn aggregate(&mut self, aggregate: &Aggregate, emission: &Emission) -> Result<Stream> {
        // Later readers tell the groups apart by their keys.
        self.identities.reader_ttl_us = expiry::ttl_us_of_reader(self, &aggregate.input).filter(|_| !has_total(aggregate));
        let input = session::aggregate_input(self, aggregate, emission)?;
        self.ttl_hints.select(&aggregate.input);
        if let [Expr::GroupingSet(sets)] = aggregate.group_expr.as_slice() {
            return self.grouping_sets(aggregate, sets, input, emission);
        }

        let keys = aggregate.group_expr.clone();
        if let Some(end) = implied_bounds::DerivedEnd::of_keys(self, &input, &keys, true) {
            return end.aggregate(self, input, aggregate, emission);
        }

        self.aggregate_over(input, &keys, &aggregate.aggr_expr, &aggregate.schema, emission, &[])
    }

    pub(crate) fn aggregate_over(
        &mut self,
        input: Stream,
        keys: &[Expr],
        aggregates: &[Expr],
        schema: &DFSchemaRef,
        emission: &Emission,
        totals: &[u64],
    ) -> Result<Stream> {
        self.check_deterministic(&input, keys.iter().chain(aggregates))?;
        let calls = Calls { totals: totals.to_vec(), ..Calls::collect(self, &input, aggregates)? };
        let window = window::group_window(self, &input, keys)?;
        let early = Emission { mode: EmissionMode::Changes, ..emission.clone() };
        let emission = if self.fires_early && window.is_some() { &early } else { emission };
        match window {
            Some(window) if window.id.session.is_some() => {
                session::aggregate(self, input, keys, &window, calls, schema, emission)
            }
            Some(window) => window::aggregate(self, input, keys, &window, calls, schema, emission),
            None => group::aggregate(self, input, keys, calls, schema, emission),
        }
    }
}
