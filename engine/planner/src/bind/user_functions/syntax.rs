//! Finds the calls of user functions in a query. One in FROM becomes `UNNEST` of the list of rows that it returns.

use std::ops::ControlFlow;
use std::sync::Arc;

use datafusion::logical_expr::ScalarUDF;
use sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, ObjectNamePart, Query, TableAlias,
    TableAliasColumnDef, TableFactor, TableFunctionArgs, VisitorMut,
};

use super::declared::{Declared, TABLE_PREFIX};
use crate::error::{Code, Diagnostic, Result};
use crate::normalize::clauses::group_window;
use crate::parse::tokens::span_of;
use crate::parse::walk;

/// Finds any scalar function by its name in lower case.
type Lookup<'l> = &'l dyn Fn(&str) -> Option<Arc<ScalarUDF>>;

pub(crate) fn resolve(query: &mut Query, lookup: Lookup<'_>) -> Result<()> {
    walk::tree_mut(query, &mut Calls(lookup)).break_value().map_or(Ok(()), Err)
}

struct Calls<'l>(Lookup<'l>);

impl Calls<'_> {
    fn find(&self, prefix: &str, name: &Ident) -> Option<Arc<ScalarUDF>> {
        (self.0)(&format!("{prefix}{}", name.value.to_ascii_lowercase()))
    }

    fn table_call(&self, factor: &mut TableFactor) -> Result<()> {
        let Some(call) = TableCall::of(factor) else { return Ok(()) };
        let found = self.find(TABLE_PREFIX, call.name).or_else(|| self.find("", call.name));
        if let Some(function) = found.as_deref().and_then(Declared::of) {
            *factor = call.as_unnest(function).map_err(|error| error.at(span_of(call.name.span)))?;
        }
        Ok(())
    }

    fn scalar_call(&self, name: &mut Ident) -> Result<()> {
        match self.find("", name) {
            // DataFusion would compare a quoted name exactly.
            Some(function) if Declared::of(&function).is_some() => name.value.make_ascii_lowercase(),
            None if self.find(TABLE_PREFIX, name).is_some() => {
                let error = Diagnostic::new(Code::InvalidArgument, format!("`{}` is a table function", name.value));
                return Err(error.at(span_of(name.span)).hint(format!("write FROM t, LATERAL TABLE({name}(…))")));
            }
            _ => {}
        }

        Ok(())
    }
}

impl VisitorMut for Calls<'_> {
    type Break = Diagnostic;

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Diagnostic> {
        self.table_call(factor).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Diagnostic> {
        if let Expr::Function(call) = expr
            && let [ObjectNamePart::Identifier(name)] = call.name.0.as_mut_slice()
        {
            return self.scalar_call(name).map_or_else(ControlFlow::Break, ControlFlow::Continue);
        }
        ControlFlow::Continue(())
    }
}

/// `[LATERAL] f(…)` or `[LATERAL] TABLE(f(…))`.
struct TableCall<'f> {
    name: &'f Ident,
    args: &'f [FunctionArg],
    alias: Option<&'f TableAlias>,
    /// Whether it has none of WITH ORDINALITY, DISTINCT, FILTER and the like.
    is_plain: bool,
}

impl<'f> TableCall<'f> {
    fn of(factor: &'f TableFactor) -> Option<Self> {
        match factor {
            TableFactor::TableFunction { expr: Expr::Function(call), alias } => Self::inside(call, alias.as_ref(), true),
            TableFactor::Table { name, alias, args: Some(TableFunctionArgs { args, .. }), with_ordinality, .. }
            | TableFactor::Function { name, alias, args, with_ordinality, .. } => {
                let [ObjectNamePart::Identifier(name)] = name.0.as_slice() else { return None };
                match args.as_slice() {
                    [FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Function(call)))]
                        if name.value.eq_ignore_ascii_case("table") =>
                    {
                        Self::inside(call, alias.as_ref(), !with_ordinality)
                    }
                    args => Some(Self { name, args, alias: alias.as_ref(), is_plain: !with_ordinality }),
                }
            }
            _ => None,
        }
    }

    fn inside(call: &'f Function, alias: Option<&'f TableAlias>, is_plain: bool) -> Option<Self> {
        let ([ObjectNamePart::Identifier(name)], FunctionArguments::List(list)) = (call.name.0.as_slice(), &call.args) else {
            return None;
        };
        let has_clause =
            call.over.is_some() || call.filter.is_some() || list.duplicate_treatment.is_some() || !list.clauses.is_empty();
        Some(Self { name, args: &list.args, alias, is_plain: is_plain && !has_clause })
    }

    fn as_unnest(&self, function: &Declared) -> Result<TableFactor> {
        let name = &function.header.name;
        let columns = &function.header.columns;
        if columns.is_empty() {
            let error = Diagnostic::new(Code::InvalidArgument, format!("`{name}` is not a table function"));
            return Err(error.hint("call it in the select list, or in UNNEST(…) if it returns an ARRAY"));
        }

        let value = |arg: &FunctionArg| {
            if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = arg { Some(expr.clone()) } else { None }
        };
        let args = self.args.iter().map(value).collect::<Option<Vec<_>>>().filter(|_| self.is_plain).ok_or_else(|| {
            Diagnostic::new(
                Code::Unsupported,
                format!("`{name}` takes no named arguments, and no clause such as WITH ORDINALITY"),
            )
            .hint("pass its arguments in their order; to number its rows, let it return the number")
        })?;

        let own = TableAlias { explicit: true, name: self.name.clone(), columns: Vec::new(), at: None };
        let mut alias = self.alias.cloned().unwrap_or(own);
        let Some(unnamed) = columns.get(alias.columns.len()..) else {
            let message = format!("the alias lists {} columns, but `{name}` returns {}", alias.columns.len(), columns.len());
            return Err(Diagnostic::new(Code::ColumnCount, message).hint("remove the extra names"));
        };

        alias.columns.extend(unnamed.iter().map(|column| TableAliasColumnDef::from_name(column.name())));
        let alias = Some(alias);
        let array_exprs = vec![group_window::call(&function.call_name, self.name.span, args)];
        Ok(TableFactor::UNNEST { alias, array_exprs, with_offset: false, with_offset_alias: None, with_ordinality: false })
    }
}
