//! Unquoted names match without regard to case where that is unambiguous; the spelling of the definition wins.
//!
//! DataFusion compares names exactly. So we collect the spellings of all names that a query can refer to. A name that has only one
//! gets it. For a name with several, the planner [chooses](crate::bind::choice) the one in scope. Quoted names are never changed.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::ControlFlow;

use arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::common::{DataFusionError, SchemaError};
use sqlparser::ast::{
    AccessExpr, BinaryOperator, Distinct, Expr, FunctionArg, FunctionArgExpr, Ident, OrderBy, OrderByKind, Query, Select,
    SelectItem, SetExpr, TableAlias, TableFactor, Visit, VisitMut, Visitor, VisitorMut,
};

use crate::bind::choice::Choice;
use crate::diagnostics::{external, schema};
use crate::error::Diagnostic;
use crate::normalize::clauses::group_window::plain_call;
use crate::parse::window::{self, WINDOW_COLUMNS};
use crate::parse::{names, tokens, walk};
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;

/// The maximum number of spellings that are tried for one qualified name.
const SPELLINGS_MAX: usize = 256;
/// The planner fails on an unknown name with more parts than this, instead of leaving it unresolved.
const UNRESOLVED_PARTS_MAX: usize = 4;
/// Names that the planner gives to columns and fields.
const GENERATED: [&str; 6] = ["key", "value", "ordinality", "unnest", "start", "end"];
/// The same, followed by a number: the columns of VALUES, and the fields of `ROW(…)`.
const NUMBERED: [&str; 2] = ["column", "c"];

/// Resolves the letter case of the names in a query over the tables that `schema_of` knows.
pub(crate) fn resolve(query: &mut Query, schema_of: &dyn Fn(&str) -> Option<SchemaRef>, rules: &LogicalRules) {
    respell(query, Definitions { schema_of, tables: HashSet::new(), spellings: Spellings::default() }, rules);
}

/// The same for an expression over `columns`.
pub(crate) fn resolve_expr(expr: &mut Expr, columns: &Schema) {
    let mut spellings = Spellings::default();
    spellings.add_columns(columns);
    respell(expr, Definitions { schema_of: &|_| None, tables: HashSet::new(), spellings }, &LogicalRules::default());
}

fn respell(node: &mut (impl Visit + VisitMut), mut definitions: Definitions<'_>, rules: &LogicalRules) {
    for name in GENERATED.iter().chain(&WINDOW_COLUMNS) {
        definitions.spellings.add(name);
    }
    let _: ControlFlow<()> = walk::tree(node, &mut definitions);
    let _: ControlFlow<()> =
        walk::tree_mut(node, &mut Respeller { spellings: &definitions.spellings, rules, in_window: Vec::new() });
}

/// The spellings of names, by their lower case. Too many do no harm.
#[derive(Default)]
struct Spellings(HashMap<String, BTreeSet<String>>);

impl Spellings {
    fn add(&mut self, name: &str) {
        self.0.entry(name.to_lowercase()).or_default().insert(name.to_owned());
    }

    fn add_words(&mut self, sql: &impl ToString) {
        for word in sql.to_string().split(|ch: char| !ch.is_alphanumeric() && ch != '_') {
            self.add(word);
        }
    }

    fn add_alias(&mut self, alias: &TableAlias) {
        self.add(&alias.name.value);
        for column in &alias.columns {
            self.add(&column.name.value);
        }
    }

    fn add_columns(&mut self, columns: &Schema) {
        let mut fields: Vec<_> = columns.fields().iter().collect();
        while let Some(field) = fields.pop() {
            self.add(field.name());
            match field.data_type() {
                DataType::Struct(inner) => fields.extend(inner.iter()),
                DataType::List(inner) | DataType::LargeList(inner) | DataType::Map(inner, _) => fields.push(inner),
                _ => {}
            }
        }
    }

    /// What `name` may stand for. If that includes its own spelling, that comes first.
    fn of(&self, name: &Ident) -> Vec<String> {
        let lower = name.value.to_lowercase();
        let mut all = self.0.get(&lower).cloned().unwrap_or_default();
        if NUMBERED.iter().any(|start| lower.strip_prefix(start).is_some_and(|number| number.parse::<usize>().is_ok())) {
            all.insert(lower);
        }

        if name.quote_style.is_some() || all.is_empty() {
            return vec![name.value.clone()];
        }

        all.take(&name.value).into_iter().chain(all).collect()
    }

    /// Gives a name its only spelling, or replaces it with a choice. Spellings in `except` are not offered as alternatives.
    fn resolve(&self, expr: &mut Expr, choice: Choice, except: &HashSet<String>) {
        let parts = match expr {
            Expr::Identifier(name) => std::slice::from_mut(name),
            Expr::CompoundIdentifier(parts) => parts.as_mut_slice(),
            _ => return,
        };

        let mut each: Vec<Vec<String>> = parts.iter().map(|part| self.of(part)).collect();
        if parts.len() > UNRESOLVED_PARTS_MAX {
            for spellings in &mut each[..2] {
                spellings.truncate(1);
            }
        }

        if each.iter().all(|spellings| spellings.len() == 1) {
            for (part, spelling) in parts.iter_mut().zip(each.into_iter().flatten()) {
                part.value = spelling;
            }
            return;
        }

        let mut all: Vec<Vec<&String>> = vec![Vec::new()];
        for spellings in &each {
            let longer = all.iter().flat_map(|start| spellings.iter().map(move |next| [start.as_slice(), &[next]].concat()));
            all = longer.take(SPELLINGS_MAX).collect();
        }

        let written: Vec<&String> = parts.iter().map(|part| &part.value).collect();
        // In quotes, a name is never resolved again.
        let exact = |spelling: &Vec<&String>| {
            let quoted = parts.iter().zip(spelling).map(|(part, name)| Ident::with_quote_and_span('`', part.span, name.as_str()));
            match <[Ident; 1]>::try_from(quoted.collect::<Vec<_>>()) {
                Ok([name]) => Expr::Identifier(name),
                Err(path) => Expr::CompoundIdentifier(path),
            }
        };

        let others: Vec<Expr> = all.iter().filter(|other| **other != written && !except.contains(other[0])).map(exact).collect();
        if !others.is_empty() {
            *expr = choice.between(exact(&written), &others);
        }
    }
}

/// Collects the names that a query defines or reads from its tables.
struct Definitions<'s> {
    schema_of: &'s dyn Fn(&str) -> Option<SchemaRef>,
    tables: HashSet<String>,
    spellings: Spellings,
}

impl Visitor for Definitions<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<()> {
        for cte in query.with.iter().flat_map(|with| &with.cte_tables) {
            self.spellings.add_alias(&cte.alias);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<()> {
        for alias in aliases(select) {
            self.spellings.add(alias);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), .. }
        | TableFactor::TableFunction { alias: Some(alias), .. }
        | TableFactor::Function { alias: Some(alias), .. }
        | TableFactor::UNNEST { alias: Some(alias), .. }
        | TableFactor::NestedJoin { alias: Some(alias), .. } = factor
        {
            self.spellings.add_alias(alias);
        }

        let call = window::as_window_call(factor).and_then(Result::ok);
        if let TableFactor::Table { name, .. } = call.as_ref().map_or(factor, |call| &call.input) {
            for part in name.0.iter().filter_map(|part| part.as_ident()) {
                self.spellings.add(&part.value);
            }
            let table = names::last(name);
            if self.tables.insert(table.clone())
                && let Some(columns) = (self.schema_of)(&table)
            {
                self.spellings.add_columns(&columns);
            }
        }

        ControlFlow::Continue(())
    }

    /// Finds the fields of ROWs, and the parameters of lambdas.
    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        match expr {
            Expr::Cast { data_type, .. } => self.spellings.add_words(data_type),
            Expr::Lambda(lambda) => self.spellings.add_words(&lambda.params),
            Expr::Named { name, .. } => self.spellings.add(&name.value),
            Expr::Dictionary(fields) => {
                for field in fields {
                    self.spellings.add(&field.key.value);
                }
            }
            _ => {
                let call = plain_call(expr).filter(|(name, _)| name.value.eq_ignore_ascii_case("named_struct"));
                for name in call.iter().flat_map(|(_, args)| args.iter().step_by(2)) {
                    self.spellings.add_words(name);
                }
            }
        }

        ControlFlow::Continue(())
    }
}

fn aliases(select: &Select) -> impl Iterator<Item = &String> {
    select.projection.iter().filter_map(|item| match item {
        SelectItem::ExprWithAlias { alias, .. } => Some(&alias.value),
        _ => None,
    })
}

struct Respeller<'s> {
    spellings: &'s Spellings,
    rules: &'s LogicalRules,
    /// For each enclosing query and relation, whether it is a window function, whose arguments are not expressions.
    in_window: Vec<bool>,
}

impl Respeller<'_> {
    /// In `SUM(X) AS X` over a column `x`, the alias hides that column no more than `sum(x) AS x` does.
    fn resolve_shadowed(&self, select: &mut Select, order: Option<&mut OrderBy>) {
        let aliases: HashSet<String> = aliases(select).cloned().collect();
        let mut shadowed = HashSet::new();
        let mut note = |expr: &mut Expr| {
            if let Expr::Identifier(name) = expr
                && aliases.contains(&name.value)
                && self.spellings.of(name).len() > 1
            {
                shadowed.insert(name.value.clone());
            }
            ControlFlow::<()>::Continue(())
        };

        let _ = walk::outer_expressions_mut(&mut select.projection, &mut note);
        let _ = walk::outer_expressions_mut(&mut select.selection, &mut note);
        if shadowed.is_empty() {
            return;
        }

        let is_shadowed = |expr: &Expr| matches!(expr, Expr::Identifier(name) if shadowed.contains(&name.value));
        let as_input = |expr: &mut Expr| {
            if is_shadowed(expr) {
                self.spellings.resolve(expr, Choice::InputSpelling, &aliases);
            }
            ControlFlow::<()>::Continue(())
        };

        let _ = walk::outer_expressions_mut(&mut select.group_by, as_input);
        let _ = walk::outer_expressions_mut(&mut select.having, as_input);
        let _ = walk::outer_expressions_mut(&mut select.qualify, as_input);
        let mut keys: Vec<&mut Expr> = Vec::new();
        if let Some(OrderBy { kind: OrderByKind::Expressions(order), .. }) = order {
            keys.extend(order.iter_mut().map(|key| &mut key.expr));
        }

        if let Some(Distinct::On(on)) = &mut select.distinct {
            keys.extend(on);
        }

        for key in keys.into_iter().filter(|key| !(is_shadowed(key) && self.rules.uses(PlanRule::OrderByAlias))) {
            let _ = walk::outer_expressions_mut(key, as_input);
        }
    }
}

impl VisitorMut for Respeller<'_> {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        self.in_window.push(false);
        if let (SetExpr::Select(select), Some(order)) = (query.body.as_mut(), &mut query.order_by) {
            self.resolve_shadowed(select, Some(order));
        }
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _query: &mut Query) -> ControlFlow<()> {
        self.in_window.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        // `pre_visit_query` has done the ORDER BY, if there is one.
        self.resolve_shadowed(select, None);
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        let args = window::arguments_mut(factor);
        self.in_window.push(args.is_some());

        for arg in args.into_iter().flatten() {
            if let FunctionArg::Named { name, arg: FunctionArgExpr::Expr(keys), .. } = arg
                && name.value.eq_ignore_ascii_case("PARTITION_KEYS")
            {
                walk::expressions_mut(keys, |key| {
                    self.spellings.resolve(key, Choice::Spelling, &HashSet::new());
                    ControlFlow::<()>::Continue(())
                })?;
            }
        }

        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, _factor: &mut TableFactor) -> ControlFlow<()> {
        self.in_window.pop();
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        match expr {
            _ if self.in_window.last() == Some(&true) => {}
            // The planner takes a tuple only if it begins with a name or a literal.
            Expr::Tuple(values) if matches!(values.first(), Some(Expr::BinaryOp { op: BinaryOperator::Custom(_), .. })) => {
                *expr = Expr::Struct { values: std::mem::take(values), fields: Vec::new() };
            }
            _ => self.spellings.resolve(expr, Choice::Spelling, &HashSet::new()),
        }

        ControlFlow::Continue(())
    }
}

/// Respells the names in an error message as written in `text`. The planner reports them as defined, or in lower case.
pub(crate) fn as_written(error: Diagnostic, text: &str) -> Diagnostic {
    let Some(place) = error.span.and_then(|span| text.get(span.start..span.end)) else { return error };
    let words: HashSet<&str> = place.split(|ch: char| !ch.is_alphanumeric() && ch != '_').collect();
    let parts = error.message.split('`').enumerate().map(|(at, part)| {
        // Every second part is between quotes, and so is a name.
        let mut same = words.iter().filter(|word| at % 2 == 1 && word.eq_ignore_ascii_case(part));
        match (same.next(), same.next()) {
            (Some(word), None) => *word,
            _ => part,
        }
    });

    let message = parts.collect::<Vec<_>>().join("`");
    Diagnostic { message, ..error }
}

/// Adds a span to an error about an unresolved name.
pub(crate) fn located<A: Visit>(ast: &A, error: DataFusionError) -> DataFusionError {
    let Some(found @ SchemaError::FieldNotFound { field, .. }) = schema_error(&error) else { return error };
    let mut place = None;
    let mut may_be_string = false;
    let is_quoted =
        |expr: &Expr| matches!(expr, Expr::Identifier(name) if name.quote_style == Some('"') && name.value == field.name);

    let _: ControlFlow<()> = walk::expressions(ast, |expr: &Expr| {
        may_be_string |= match expr {
            Expr::BinaryOp { op: BinaryOperator::Eq | BinaryOperator::NotEq, right, .. } => is_quoted(right),
            Expr::Like { pattern, .. } | Expr::ILike { pattern, .. } => is_quoted(pattern),
            Expr::InList { list, .. } => list.iter().any(is_quoted),
            _ => false,
        };

        let ident = match expr {
            Expr::Identifier(ident) => Some(ident),
            Expr::CompoundIdentifier(idents) => idents.last(),
            Expr::CompoundFieldAccess { access_chain, .. } => {
                let last = access_chain.last().and_then(|access| match access {
                    AccessExpr::Dot(Expr::Value(name)) => Some(name),
                    _ => None,
                });
                if let Some(name) = last.filter(|name| name.value.clone().into_string().as_deref() == Some(&field.name)) {
                    place = tokens::span_of(name.span);
                    return ControlFlow::Break(());
                }
                None
            }
            _ => None,
        };

        match ident.filter(|ident| ident.value == field.name) {
            Some(ident) => {
                place = tokens::span_of(ident.span);
                ControlFlow::Break(())
            }
            None => ControlFlow::Continue(()),
        }
    });

    match place {
        Some(place) if may_be_string => {
            let error = schema(found).at(place);
            let hint = format!(
                "strings take single quotes: {}. If you meant a column: {}",
                crate::infer::literal(&field.name),
                error.hint.as_deref().unwrap_or_default()
            );
            external(error.hint(hint))
        }
        Some(place) => external(schema(found).at(place)),
        None => error,
    }
}

fn schema_error(error: &DataFusionError) -> Option<&SchemaError> {
    match error {
        DataFusionError::SchemaError(inner, _) => Some(inner),
        DataFusionError::Diagnostic(_, inner) | DataFusionError::Context(_, inner) => schema_error(inner),
        DataFusionError::Shared(inner) => schema_error(inner),
        DataFusionError::Collection(all) => all.first().and_then(schema_error),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::{Code, Span};

    #[test]
    fn errors_show_names_as_they_were_written() {
        let text = "SELECT FROB(Id) FROM t";
        let place = Span { start: 7, end: 15 };
        let told = |message: &str| as_written(Diagnostic::new(Code::UnknownFunction, message).at(place), text).message;
        assert_eq!(told("function `frob` does not exist"), "function `FROB` does not exist");
        assert_eq!(told("the id `id` of `t`"), "the id `Id` of `t`");
    }
}
