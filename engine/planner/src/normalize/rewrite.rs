//! Normalizes a statement's syntax tree right after parsing, so that the planner sees one form of each construct: `INTERVAL`
//! literals become strings with units; old group windows become window table functions; functions that are only another spelling
//! of an expression become that expression.

use std::ops::ControlFlow;

use sqlparser::ast::{Expr, Query, Select, SetExpr, SetOperator, TableFactor, Visit, VisitMut, VisitorMut};

use super::clauses::{
    distinct_on, fetch, group_window, grouping, named_window, order_position, pattern, time_join, unnest, values,
};
use super::functions::{function_forms, json};
use super::{
    any_pattern, array_query, balance, cast_names, hints, join_order, numbers, row_values, standard_forms, state_ttl,
    unique_names, unsupported,
};
use crate::error::Diagnostic;
use crate::parse::ast::{ColumnKind, Statement, StatementKind};
use crate::parse::{interval, walk};

/// Rewrites every query and expression of `statement`. Returns all errors found; the statement is usable only if there are none.
pub(crate) fn statement(statement: &mut Statement, is_batch: bool) -> Vec<Diagnostic> {
    let mut errors = Vec::new();
    match &mut statement.kind {
        StatementKind::CreateTable(table) | StatementKind::CreateTableLike(table, _) => {
            for column in &mut table.columns {
                if let ColumnKind::Computed(expr) = &mut column.kind {
                    node(expr, is_batch, &mut errors);
                }
            }
            if let Some(watermark) = &mut table.watermark {
                node(&mut watermark.expr, is_batch, &mut errors);
            }
        }
        StatementKind::CreateSink(sink) => node(&mut sink.query.query, is_batch, &mut errors),
        StatementKind::DefineFunction(function) => {
            if let Some(body) = &mut function.body {
                node(&mut body.value, is_batch, &mut errors);
            }
        }
        StatementKind::CreateView(view) | StatementKind::CreateTableAs(view) => {
            node(&mut view.query.query, is_batch, &mut errors)
        }
        StatementKind::Insert(insert) => node(&mut insert.query.query, is_batch, &mut errors),
        StatementKind::StatementSet(inserts) => {
            for insert in inserts {
                node(&mut insert.query.query, is_batch, &mut errors);
            }
        }
        StatementKind::Query(one) => node(&mut one.query, is_batch, &mut errors),
        StatementKind::Explain(explain) => errors.extend(self::statement(&mut explain.statement, is_batch)),
        StatementKind::CreateFunction(_)
        | StatementKind::Set(_)
        | StatementKind::Reset(_)
        | StatementKind::Drop(_)
        | StatementKind::Show(_)
        | StatementKind::ShowUserFunctions
        | StatementKind::CreateIndex(_)
        | StatementKind::Catalog(_)
        | StatementKind::Describe(_) => {}
    }

    // Some nodes of the tree have no span.
    errors.into_iter().map(|error| if error.span.is_some() { error } else { error.at(statement.span) }).collect()
}

pub(crate) fn node(node: &mut (impl Visit + VisitMut), is_batch: bool, errors: &mut Vec<Diagnostic>) {
    let mut rewriter = Rewriter { is_batch, errors };
    let flow = walk::tree_mut(node, &mut rewriter);
    debug_assert!(flow.is_continue(), "the rewriter never stops early");
    errors.extend(super::size::check(node).err());
}

fn minus_as_except(mut body: &mut SetExpr) {
    while let SetExpr::SetOperation { op, left, right, .. } = body {
        if *op == SetOperator::Minus {
            *op = SetOperator::Except;
        }
        minus_as_except(right);
        body = left.as_mut();
    }
}

struct Rewriter<'e> {
    is_batch: bool,
    errors: &'e mut Vec<Diagnostic>,
}

impl VisitorMut for Rewriter<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        balance::branches(query);
        minus_as_except(&mut query.body);
        self.errors.extend(time_join::rewrite(query).err());
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        balance::expression(expr);
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        row_values::rewrite_conditions(select);
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        unnest::without_lateral(factor);
        if let TableFactor::MatchRecognize { table, .. } = factor {
            unsupported::relation(table, self.errors);
        }
        self.errors.extend(pattern::rewrite(factor, self.is_batch).err());
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        standard_forms::rewrite_select(select);
        self.errors.extend(named_window::rewrite(select).err());
        self.errors.extend(distinct_on::rewrite(select).err());
        self.errors.extend(grouping::check_size(select).err());
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        hints::check(query, self.errors);
        unsupported::check(query, self.is_batch, self.errors);
        self.errors.extend(state_ttl::rewrite(query).err());
        self.errors.extend(join_order::rewrite(query).err());
        self.errors.extend(named_window::rewrite_order(query).err());
        unique_names::make(query);
        unnest::rewrite(query);
        distinct_on::match_order(query);
        self.errors.extend(fetch::rewrite(query).err());
        grouping::rewrite(query);

        if let Err(error) = group_window::rewrite(query) {
            self.errors.push(error);
        }

        cast_names::rewrite(query);
        if !self.is_batch {
            order_position::rewrite(query);
        }
        values::unify_precisions(&mut query.body);
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        unsupported::check_expr(expr, self.errors);
        self.errors.extend(any_pattern::rewrite(expr).err());
        self.errors.extend(row_values::rewrite(expr).err());
        self.errors.extend(array_query::rewrite(expr).err());
        self.errors.extend(standard_forms::rewrite(expr).err());
        self.errors.extend(json::rewrite(expr).err());

        if let Some(literal) = interval::of_cast(expr) {
            *expr = Expr::Interval(literal);
        }

        if let Expr::Interval(literal) = expr {
            if let Err(error) = interval::normalize(literal) {
                self.errors.push(error);
            }
        } else if let Err(error) = function_forms::rewrite(expr).and_then(|()| numbers::rewrite(expr)) {
            self.errors.push(error);
        }

        ControlFlow::Continue(())
    }
}
