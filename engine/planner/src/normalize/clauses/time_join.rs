//! Marks temporal, lookup and broadcast joins, as the parser marks ASOF joins (`parse::time_join`).

use sqlparser::ast::{
    BinaryOperator, Expr, Join, JoinConstraint, JoinOperator, Query, Select, SetExpr, Spanned, TableFactor, TableVersion,
    TableWithJoins, Value,
};

use super::group_window::call;
use crate::error::{Code, Diagnostic, Result};
use crate::parse::lookup_hint::LookupHint;
use crate::parse::names;
use crate::parse::time_join::MARKER;
use crate::parse::tokens::{span_of, span_of_node};

/// Replaces `temporal`, and is followed by the text of a LOOKUP hint.
pub(crate) const LOOKUP: &str = "lookup ";
pub(crate) const MISPLACED_VERSION: &str =
    "only FOR SYSTEM_TIME AS OF is supported as a table version, and only on the right side of a JOIN";
pub(crate) const TEMPORAL_FORM: &str = "write FROM a JOIN b FOR SYSTEM_TIME AS OF a.ts ON a.k = b.k";
/// Marks the temporal joins and broadcast joins of `query`, not those of its subqueries, and removes their clauses and hints.
pub(crate) fn rewrite(query: &mut Query) -> Result<()> {
    body(&mut query.body)
}

fn body(set: &mut SetExpr) -> Result<()> {
    match set {
        SetExpr::Select(select) => {
            lookups(select).and_then(|()| select.from.iter_mut().try_for_each(temporal)).and_then(|()| broadcast(select))
        }
        SetExpr::SetOperation { left, right, .. } => body(left).and_then(|()| body(right)),
        _ => Ok(()),
    }
}

fn temporal(from: &mut TableWithJoins) -> Result<()> {
    for relation in from.joins.iter_mut().map(|join| &mut join.relation).chain([&mut from.relation]) {
        if let TableFactor::NestedJoin { table_with_joins: inner, .. } = relation {
            if matches!(inner.relation, TableFactor::Table { version: Some(_), .. }) {
                return Err(misplaced_version().at(span_of_node(&inner.relation)));
            }
            temporal(inner)?;
        }
    }

    for join in &mut from.joins {
        let TableFactor::Table { version, .. } = &mut join.relation else { continue };
        match version.take() {
            Some(TableVersion::ForSystemTimeAsOf(time)) => mark(join, "temporal", Some(time))?,
            Some(_) => return Err(misplaced_version().at(span_of_node(&join.relation))),
            None => {}
        }
    }

    Ok(())
}

fn misplaced_version() -> Diagnostic {
    Diagnostic::new(Code::Unsupported, MISPLACED_VERSION).hint(TEMPORAL_FORM)
}

/// Removes the hints called `name`, and returns the text between the parentheses of each.
fn take_hints(select: &mut Select, name: &str) -> Vec<String> {
    let mut found = Vec::new();
    for hint in &mut select.optimizer_hints {
        let mut others = String::new();
        for one in hint.text.split_inclusive(')') {
            match one.strip_suffix(')').and_then(|one| one.split_once('(')) {
                Some((word, text)) if word.replace(',', "").trim().eq_ignore_ascii_case(name) => found.push(text.to_owned()),
                _ => others.push_str(one),
            }
        }
        hint.text = others;
    }

    found
}

fn is_called(relation: &TableFactor, name: &str) -> bool {
    let (own, alias) = match relation {
        TableFactor::Table { name, alias, .. } => (Some(names::last(name)), alias),
        TableFactor::Derived { alias, .. } => (None, alias),
        _ => return false,
    };
    own.iter().chain(alias.iter().map(|alias| &alias.name.value)).any(|known| known.eq_ignore_ascii_case(name))
}

fn lookups(select: &mut Select) -> Result<()> {
    for text in take_hints(select, "LOOKUP") {
        let table = LookupHint::parse(&text).map_err(|error| error.at(span_of_node(select)))?.table;
        let mut is_found = false;
        for join in select.from.iter_mut().flat_map(|from| &mut from.joins).filter(|join| is_called(&join.relation, &table)) {
            if let TableFactor::Table { version, .. } = &mut join.relation
                && let Some(TableVersion::ForSystemTimeAsOf(time)) = version.clone()
            {
                *version = None;
                is_found = true;
                mark(join, &format!("{LOOKUP}{text}"), Some(time))?;
            }
        }

        if !is_found {
            return Err(Diagnostic::new(
                Code::UnknownHint,
                format!("the LOOKUP hint names `{table}`, which is not a lookup table in this query"),
            )
            .at(span_of_node(select))
            .hint("write one hint for each table in JOIN … FOR SYSTEM_TIME AS OF PROCTIME()"));
        }
    }

    Ok(())
}

fn broadcast(select: &mut Select) -> Result<()> {
    for name in take_hints(select, "BROADCAST").iter().flat_map(|tables| tables.split(',')) {
        let name = name.trim().trim_matches(['`', '"', '\'']);
        let is_it = |relation: &TableFactor| is_called(relation, name);
        let found = select.from.iter_mut().find_map(|from| match is_it(&from.relation) {
            true => from.joins.first_mut().zip(Some("broadcast left")),
            false => from.joins.iter_mut().find(|join| is_it(&join.relation)).zip(Some("broadcast")),
        });
        let Some((join, kind)) = found else {
            return Err(Diagnostic::new(
                Code::UnknownHint,
                format!("the BROADCAST hint names `{name}`, which is not a side of a JOIN in this query"),
            )
            .at(span_of_node(select))
            .hint("write SELECT /*+ BROADCAST(b) */ … FROM a JOIN b ON …"));
        };

        mark(join, kind, None)?;
    }

    Ok(())
}

fn mark(join: &mut Join, kind: &str, time: Option<Expr>) -> Result<()> {
    use JoinOperator as J;

    let span = join.relation.span();
    let kind = Expr::Value(Value::SingleQuotedString(kind.to_owned()).with_span(span));
    let marker = call(MARKER, span, [kind].into_iter().chain(time).collect());
    let constraint = match &mut join.join_operator {
        J::CrossJoin(JoinConstraint::None) => {
            join.join_operator = J::Join(JoinConstraint::On(marker));
            return Ok(());
        }
        J::Join(on) | J::Inner(on) | J::Left(on) | J::LeftOuter(on) | J::Right(on) | J::RightOuter(on) => Some(on),
        _ => None,
    };

    let Some(JoinConstraint::On(condition)) = constraint else {
        return Err(Diagnostic::new(
            Code::InvalidTimeJoin,
            "FOR SYSTEM_TIME AS OF and BROADCAST are not supported for this kind of join",
        )
        .at(span_of(span))
        .hint("write JOIN … ON … or LEFT JOIN … ON …"));
    };

    let right = Box::new(Expr::Nested(Box::new(condition.clone())));
    *condition = Expr::BinaryOp { left: Box::new(marker), op: BinaryOperator::And, right };
    Ok(())
}
