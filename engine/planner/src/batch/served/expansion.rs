//! Refuses a query that would grow too large within a single step of planning, which cannot be interrupted.

use std::collections::HashSet;
use std::ops::ControlFlow;

use datafusion::execution::FunctionRegistry;
use sqlparser::ast::{Expr, FunctionArguments, Query, Select, SelectItem, TableFactor, Visitor};

use crate::error::{Code, Diagnostic, Result};
use crate::normalize::clauses::grouping::count_sets;
use crate::optimize::budget::metered::first_size_argument;
use crate::optimize::budget::plan_size::{TERM_BYTES, TERMS_MAX, too_large};
use crate::parse::expressions::literals;
use crate::parse::{names, walk};

/// As in PostgreSQL.
const GROUPING_SETS_MAX: usize = 4096;
/// How often `SELECT *, *` may repeat a column, over all levels.
const STAR_COPIES_MAX: usize = 64;

pub(super) fn check(query: &Query, functions: &dyn FunctionRegistry) -> Result<()> {
    let mut expansion =
        Expansion { functions, copies: Vec::new(), terms: 0, star_copies: 1, row_fields: Vec::new(), nested_fields: 1 };
    walk::tree(query, &mut expansion).break_value().map_or(Ok(()), Err)
}

struct Expansion<'a> {
    functions: &'a dyn FunctionRegistry,
    /// For each enclosing expression, how many copies of its operands the plan may have.
    copies: Vec<usize>,
    terms: usize,
    star_copies: usize,
    /// For each enclosing query, the fields of the ROWs that it builds.
    row_fields: Vec<usize>,
    /// The fields of a ROW if each query nests those of the one before.
    nested_fields: usize,
}

impl Visitor for Expansion<'_> {
    type Break = Diagnostic;

    fn pre_visit_query(&mut self, _: &Query) -> ControlFlow<Diagnostic> {
        self.row_fields.push(0);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &Query) -> ControlFlow<Diagnostic> {
        self.nested_fields *= self.row_fields.pop().unwrap_or(0).max(1);
        if self.nested_fields > TERMS_MAX { ControlFlow::Break(too_large()) } else { ControlFlow::Continue(()) }
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<Diagnostic> {
        if let Some(fields) = self.row_fields.last_mut() {
            *fields += row_fields(expr);
        }
        let copies = self.copies.last().copied().unwrap_or(1);
        self.terms += copies * (1 + literals::string(expr).map_or(0, |text| text.len() / TERM_BYTES));
        self.copies.push(copies * operand_copies(expr));
        if self.terms > TERMS_MAX { ControlFlow::Break(too_large()) } else { ControlFlow::Continue(()) }
    }

    fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<Diagnostic> {
        self.copies.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<Diagnostic> {
        if count_sets(&select.group_by) > GROUPING_SETS_MAX {
            return refuse(format!("GROUP BY has more than {GROUPING_SETS_MAX} grouping sets"), "list only those that you need");
        }
        self.star_copies *= star_copies(select);
        if self.star_copies > STAR_COPIES_MAX {
            return refuse(format!("`*` repeats columns more than {STAR_COPIES_MAX} times"), "list the columns");
        }
        ControlFlow::Continue(())
    }

    /// DataFusion computes the arguments of these table functions as it plans them, without our limits.
    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<Diagnostic> {
        let (TableFactor::Table { name, .. } | TableFactor::Function { name, .. }) = factor else {
            return ControlFlow::Continue(());
        };
        if first_size_argument(&names::last(name).to_lowercase()).is_none() {
            return ControlFlow::Continue(());
        }

        walk::expressions(factor, |expr| {
            if let Expr::Function(call) = expr
                && let Ok(function) = self.functions.udf(&names::last(&call.name).to_lowercase())
                && first_size_argument(function.name()).is_some()
            {
                return refuse(format!("an argument of {name} cannot call {}", call.name), "write its value as a constant");
            }
            ControlFlow::Continue(())
        })
    }
}

fn refuse(message: String, hint: &str) -> ControlFlow<Diagnostic> {
    ControlFlow::Break(Diagnostic::new(Code::ClientLimit, message).hint(hint))
}

/// How often planning may repeat an operand of `expr`.
fn operand_copies(expr: &Expr) -> usize {
    match expr {
        Expr::AnyOp { .. } | Expr::AllOp { .. } => 5,
        Expr::InList { list, .. } if matches!(list.len(), 2 | 3) => list.len(),
        Expr::Between { .. } => 2,
        Expr::Function(call) if ["coalesce", "nvl", "ifnull"].contains(&names::last(&call.name).to_lowercase().as_str()) => 2,
        _ => 1,
    }
}

fn row_fields(expr: &Expr) -> usize {
    match expr {
        Expr::Tuple(values) | Expr::Struct { values, .. } => values.len(),
        Expr::Dictionary(fields) => fields.len(),
        Expr::Function(call) => match (names::last(&call.name).to_lowercase().as_str(), &call.args) {
            ("row" | "struct" | "arrays_zip", FunctionArguments::List(list)) => list.args.len(),
            ("named_struct", FunctionArguments::List(list)) => list.args.len() / 2,
            _ => 0,
        },
        _ => 0,
    }
}

/// An upper bound on how often the stars of `select` repeat one column.
fn star_copies(select: &Select) -> usize {
    let mut tables = HashSet::new();
    let repeats = |item: &&SelectItem| match item {
        SelectItem::QualifiedWildcard(table, _) => !tables.insert(table.to_string().to_lowercase()) || tables.len() == 1,
        other => matches!(other, SelectItem::Wildcard(_)),
    };
    select.projection.iter().filter(repeats).count().max(1)
}
