//! The hint `STATE_TTL('table' = '1 d', …)`. It reaches the planner as a [`TableMark`] on each table.

use sqlparser::ast::{Ident, JoinOperator, ObjectName, Query, Select, SetExpr, TableAlias, TableFactor};
use sqlparser::tokenizer::{Token, Tokenizer};

use crate::connect::parse_duration;
use crate::error::{Code, Diagnostic, Result};
use crate::parse::dialect::TideraceDialect;
use crate::parse::names;
use crate::parse::statement::query;
use crate::parse::table_mark::TableMark;
use crate::parse::tokens::span_of_node;

pub(crate) const NAME: &str = "STATE_TTL";

/// A time to live in µs; 0 is for ever.
pub(crate) fn parse_us(text: &str) -> Option<i64> {
    if text.trim() == "0" { Some(0) } else { i64::try_from(parse_duration(text)?.as_micros()).ok() }
}

/// Applies the hints of each SELECT of `query`, not those of its subqueries.
pub(crate) fn rewrite(query: &mut Query) -> Result<()> {
    body(&mut query.body)
}

fn body(set: &mut SetExpr) -> Result<()> {
    match set {
        SetExpr::Select(select) if !select.optimizer_hints.is_empty() => {
            let span = span_of_node(select.as_ref());
            in_select(select, span.map_or(0, |span| span.start)).map_err(|error| error.at(span))
        }
        SetExpr::SetOperation { left, right, .. } => body(left).and_then(|()| body(right)),
        _ => Ok(()),
    }
}

fn in_select(select: &mut Select, offset: usize) -> Result<()> {
    let mut given = Vec::new();
    for hint in select.optimizer_hints.iter().filter(|hint| hint.text.to_ascii_uppercase().contains(NAME)) {
        given.extend(arguments(&hint.text).ok_or_else(|| {
            Diagnostic::new(Code::InvalidArgument, "the STATE_TTL hint expects table names with durations")
                .hint("write STATE_TTL('orders' = '1 d', 'customers' = '12 h')")
        })?);
    }

    // Each relation, and whether it is an input of a join that keeps its rows.
    let mut relations = Vec::new();
    let has_commas = select.from.len() > 1;
    for from in &mut select.from {
        relations.push((&mut from.relation, from.joins.first().map_or(has_commas, keeps_rows)));
        for join in &mut from.joins {
            let is_kept = keeps_rows(join);
            relations.push((&mut join.relation, is_kept));
        }
    }

    let is_alone = relations.len() == 1;
    for (table, ttl_us) in given {
        let found = relations.iter_mut().find_map(|(relation, is_kept)| {
            let name = name_of(relation).filter(|name| name.value.eq_ignore_ascii_case(&table))?;
            Some((relation, name, *is_kept))
        });
        let Some((relation, name, is_kept)) = found else {
            return Err(Diagnostic::new(
                Code::UnknownHint,
                format!("the STATE_TTL hint names `{table}`, which is not in this FROM clause"),
            )
            .hint("use the table's alias if it has one"));
        };

        if !is_kept && !is_alone {
            let what = format!("the STATE_TTL hint has no effect here: `{table}` is not an input of a regular join");
            return Err(Diagnostic::new(Code::Unsupported, what)
                .hint("for a GROUP BY, put the join in a subquery and name that subquery in the hint"));
        }

        let mark = if is_alone { TableMark::KeyTtl { ttl_us, offset } } else { TableMark::RowTtl { ttl_us } };
        **relation = marked(relation.clone(), mark, name);
    }

    Ok(())
}

pub(super) fn keeps_rows(join: &sqlparser::ast::Join) -> bool {
    !matches!(join.join_operator, JoinOperator::AsOf { .. })
        && !matches!(join.relation, TableFactor::Table { version: Some(_), .. } | TableFactor::UNNEST { .. })
}

/// The tables and TTLs of all STATE_TTL hints in a comment; `None` if one is malformed.
fn arguments(text: &str) -> Option<Vec<(String, i64)>> {
    let tokens = Tokenizer::new(&TideraceDialect, text).tokenize().ok()?;
    let mut tokens = tokens.into_iter().filter(|token| !matches!(token, Token::Whitespace(_)));
    let mut found = Vec::new();
    while tokens.any(|token| matches!(token, Token::Word(word) if word.value.eq_ignore_ascii_case(NAME))) {
        let mut separator = tokens.next().filter(|token| *token == Token::LParen)?;
        while separator != Token::RParen {
            let table = match tokens.next()? {
                Token::SingleQuotedString(table) => table,
                Token::Word(word) => word.value,
                _ => return None,
            };
            let (Token::Eq, Token::SingleQuotedString(ttl)) = (tokens.next()?, tokens.next()?) else { return None };
            found.push((table, parse_us(&ttl)?));
            separator = tokens.next().filter(|token| matches!(token, Token::Comma | Token::RParen))?;
        }
    }

    Some(found)
}

pub(super) fn name_of(relation: &TableFactor) -> Option<Ident> {
    match relation {
        TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), lateral: false, .. }
        | TableFactor::TableFunction { alias: Some(alias), .. } => Some(alias.name.clone()),
        TableFactor::Table { name, args: None, .. } => names::last_ident(name).cloned(),
        _ => None,
    }
}

/// The relation with a mark, under its own `name`.
pub(super) fn marked(relation: TableFactor, mark: TableMark, name: Ident) -> TableFactor {
    aliased(aliased(relation, Ident::with_quote('"', mark.alias())), name)
}

/// `(SELECT * FROM relation) AS name`.
fn aliased(relation: TableFactor, name: Ident) -> TableFactor {
    let mut subquery = query::select_all(ObjectName::from(vec![name.clone()])).query;
    if let SetExpr::Select(select) = subquery.body.as_mut() {
        select.from[0].relation = relation;
    }
    let alias = TableAlias { explicit: true, name, columns: Vec::new(), at: None };
    TableFactor::Derived { lateral: false, subquery, alias: Some(alias), sample: None }
}
