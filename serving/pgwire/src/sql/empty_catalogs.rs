//! Answers queries about objects that a job never has: policies, triggers, publications and so on.
//!
//! Such a query has no rows whatever its expressions are, so it is replaced by one that only names its columns. This spares
//! us the many functions and types that clients use on those catalogs.

use super::tokens::{Token, group, split};

const EMPTY: &str = "pg_attrdef pg_auth_members pg_collation pg_constraint pg_depend pg_enum pg_extension pg_foreign_table \
                     pg_inherits pg_policy pg_proc pg_publication pg_range pg_rewrite pg_sequence pg_statistic_ext pg_trigger";
const AGGREGATES: &str = "count sum min max avg array_agg string_agg json_agg bool_and bool_or every";

pub(super) fn simplify<'a>(mut rest: &[Token<'a>]) -> Vec<Token<'a>> {
    let mut output: Vec<Token<'a>> = Vec::new();
    while let Some(first) = rest.first() {
        let starts_query = first.is("select") && output.last().is_none_or(Token::opens);
        let Some(items) = starts_query.then(|| items_if_empty(group(rest))).flatten() else {
            output.extend(rest.split_off_first());
            continue;
        };
        for (index, item) in items.iter().enumerate() {
            output.extend([if index == 0 { "SELECT" } else { "," }, "NULL::TEXT"].map(Token::new));
            if let Some(name) = item.last().filter(|last| last.is_name() && !last.is_any("null end")) {
                output.extend(["AS", name.text].map(Token::new));
            }
        }
        output.push(Token::new("WHERE false"));
        rest = &rest[group(rest).len()..];
    }
    output
}

/// The select list of `query`, if each branch of it needs a row of an empty catalog.
fn items_if_empty<'t, 'a>(query: &'t [Token<'a>]) -> Option<Vec<&'t [Token<'a>]>> {
    let is_empty = |branch: &&[Token<'_>]| match split(branch, "from")[..] {
        [items, from, ..] => !has_aggregate(items) && needs_empty_catalog(from),
        _ => false,
    };
    let items = split(&split(query, "from")[0][1..], ",");
    let has_wildcard = items.iter().any(|item| item.last().is_some_and(|last| last.is("*")));
    (!has_wildcard && split(query, "union").iter().all(is_empty)).then_some(items)
}

fn needs_empty_catalog(from: &[Token<'_>]) -> bool {
    let from = split(from, "where group order")[0];
    let starts_empty = |joins: &&[Token<'_>]| joins.first().is_some_and(|table| table.is_any(EMPTY));
    split(from, "right full").len() == 1 && split(from, ",").iter().any(starts_empty)
}

fn has_aggregate(mut items: &[Token<'_>]) -> bool {
    while let Some(token) = items.split_off_first() {
        if token.is_any(AGGREGATES) {
            return true;
        }
        if token.opens() && items.first().is_some_and(|next| next.is("select")) {
            items = &items[group(items).len()..];
        }
    }
    false
}
