//! The hint `JOIN_ORDER(a, b, …)`. It reaches the planner as a [`TableMark`] on each table.

use sqlparser::ast::{Query, Select, SetExpr};
use sqlparser::tokenizer::{Token, Tokenizer};

use super::state_ttl::{keeps_rows, marked, name_of};
use crate::error::{Code, Diagnostic, Result};
use crate::parse::dialect::TideraceDialect;
use crate::parse::table_mark::TableMark;
use crate::parse::tokens::span_of_node;

pub(crate) const NAME: &str = "JOIN_ORDER";

/// Applies the hint of each SELECT of `query`, not those of its subqueries.
pub(crate) fn rewrite(query: &mut Query) -> Result<()> {
    body(&mut query.body)
}

fn body(set: &mut SetExpr) -> Result<()> {
    match set {
        SetExpr::Select(select) if !select.optimizer_hints.is_empty() => {
            let span = span_of_node(select.as_ref());
            in_select(select).map_err(|error| error.at(span))
        }
        SetExpr::SetOperation { left, right, .. } => body(left).and_then(|()| body(right)),
        _ => Ok(()),
    }
}

fn in_select(select: &mut Select) -> Result<()> {
    let text: Vec<&str> = select.optimizer_hints.iter().map(|hint| hint.text.as_str()).collect();
    let tables = arguments(&text.join(" ")).ok_or_else(|| {
        Diagnostic::new(Code::InvalidArgument, "the JOIN_ORDER hint expects one list of two or more different tables")
            .hint("write JOIN_ORDER(orders, customers, countries)")
    })?;

    let mut relations = Vec::new();
    for from in &mut select.from {
        relations.push(&mut from.relation);
        relations.extend(from.joins.iter_mut().filter(|join| keeps_rows(join)).map(|join| &mut join.relation));
    }

    for (place, table) in tables.iter().enumerate() {
        let found = relations.iter_mut().find_map(|relation| {
            let name = name_of(relation).filter(|name| name.value.eq_ignore_ascii_case(table))?;
            Some((relation, name))
        });
        let Some((relation, name)) = found else {
            let message =
                format!("the JOIN_ORDER hint names `{table}`, which is not an input of a regular join in this FROM clause");
            return Err(Diagnostic::new(Code::UnknownHint, message).hint("use the table's alias if it has one"));
        };

        **relation = marked(relation.clone(), TableMark::JoinOrder { place, count: tables.len() }, name);
    }

    Ok(())
}

/// The tables of the hint in `text`: none without one, and `None` if it is malformed.
fn arguments(text: &str) -> Option<Vec<String>> {
    let Ok(mut tokens) = Tokenizer::new(&TideraceDialect, text).tokenize() else {
        return (!text.to_ascii_uppercase().contains(NAME)).then(Vec::new);
    };

    tokens.retain(|token| !matches!(token, Token::Whitespace(_)));
    let is_name = |token: &Token| matches!(token, Token::Word(word) if word.value.eq_ignore_ascii_case(NAME));
    let mut tokens = tokens.into_iter();
    let mut found = Vec::<String>::new();
    if !tokens.any(|token| is_name(&token)) {
        return Some(found);
    }

    let mut separator = tokens.next().filter(|token| *token == Token::LParen)?;
    while separator != Token::RParen {
        let table = match tokens.next()? {
            Token::SingleQuotedString(table) => table,
            Token::Word(word) => word.value,
            _ => return None,
        };
        if found.iter().any(|other| other.eq_ignore_ascii_case(&table)) {
            return None;
        }
        found.push(table);
        separator = tokens.next().filter(|token| matches!(token, Token::Comma | Token::RParen))?;
    }

    (found.len() > 1 && !tokens.any(|token| is_name(&token))).then_some(found)
}
