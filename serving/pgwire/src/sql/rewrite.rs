//! Rewrites the parts of PostgreSQL's SQL that clients send and the planner lacks.
//!
//! In a rule, tokens are separated by blanks. `$name` matches a possibly qualified name, `$text` a string or a parameter,
//! and `$rest` everything up to the closing bracket. `$` in the replacement is that match.

use super::empty_catalogs;
use super::tokens::{Token, group, text};

type Rule = (&'static str, &'static str);

/// The catalog's tables and functions are found without their schema.
const SCHEMA: &[Rule] = &[("pg_catalog .", "")];

const SYNTAX: &[Rule] = &[
    // psql puts a name in lower case, but views keep their spelling.
    ("c . relname operator ( ~ )", "c.relname ~*"),
    ("operator ( $rest )", "$"),
    // Text is always compared by its bytes.
    ("collate default", ""),
    ("collate \"default\"", ""),
    ("collate \"C\"", ""),
    ("$text :: regclass", "to_regclass ( $ )"),
    ("$name :: regclass", "regclassout ( $ )"),
    ("$text :: regtype", "to_regtype ( $ )"),
    ("$name :: regtype", "format_type ( $ )"),
    (":: oid", ":: BIGINT"),
    (":: name", ":: TEXT"),
    // Quoted, as the parser accepts no parentheses after these keywords.
    ("current_user", "\"current_user\" ( )"),
    ("session_user", "\"session_user\" ( )"),
    ("current_catalog", "current_database ( )"),
    ("current_schema ( )", "current_schema ( )"),
    ("current_schema", "current_schema ( )"),
];

/// For queries of the catalog only.
const CATALOG: &[Rule] = &[
    // psql: the storage options of a relation, and whether an index is deferrable.
    ("( not i . indimmediate ) and exists ( $rest )", "false"),
    ("array_to_string ( c . reloptions || $rest )", "''"),
    // JDBC: types, and the columns of an index.
    ("'pg_catalog.array_in' :: regproc", "'array_in'"),
    (":: regproc", ""),
    ("( t . typrelid = 0 or $rest )", "( true )"),
    ("array_upper ( current_schemas ( false ) , 1 )", "1"),
    ("( information_schema . _pg_expandarray ( i . indkey ) ) . n", "unnest ( generate_series ( 1 , i.indnatts ) )"),
    ("information_schema . _pg_expandarray", "unnest"),
    ("( result . keys ) . x", "result.keys"),
    ("tmp . i_indoption [ $rest ]", "0"),
    // Grafana: the schemas of the search path.
    ("( select case when trim ( s [ i ] ) = '\"$user\"' $rest )", "( 'public' )"),
];

pub(super) fn rewrite<'a>(tokens: &[Token<'a>]) -> Vec<Token<'a>> {
    let reads_catalog = tokens.iter().any(|token| token.text.starts_with("pg_") || token.is("information_schema"));
    let tokens = apply(SYNTAX, &apply(SCHEMA, tokens));
    if reads_catalog { empty_catalogs::simplify(&apply(CATALOG, &tokens)) } else { tokens }
}

/// The query with `x = ($1)` for `x = ANY($1)`, and the indexes of such parameters. It shows the type of their elements.
pub(super) fn with_scalar_parameters(tokens: &[Token<'_>]) -> Option<(String, Vec<usize>)> {
    let (mut kept, mut indexes) = (Vec::new(), Vec::new());
    for (start, token) in tokens.iter().enumerate() {
        let found = ["any ( $text )", "all ( $text )"].iter().find_map(|pattern| match_start(pattern, &tokens[start..]));
        match found.and_then(|(_, parameter)| parameter[0].text.strip_prefix('$')?.parse::<usize>().ok()?.checked_sub(1)) {
            Some(index) => indexes.push(index),
            None => kept.push(*token),
        }
    }
    (!indexes.is_empty()).then(|| (text(&kept), indexes))
}

fn apply<'a>(rules: &[Rule], mut rest: &[Token<'a>]) -> Vec<Token<'a>> {
    let mut output: Vec<Token<'a>> = Vec::with_capacity(rest.len());
    while let Some(first) = rest.first() {
        let is_field_or_alias = output.last().is_some_and(|last| last.is(".") || last.is("as") && !first.is("pg_catalog"));
        let found = rules.iter().find_map(|(pattern, replacement)| Some((match_start(pattern, rest)?, replacement)));
        let Some(((length, captured), replacement)) = found.filter(|_| !is_field_or_alias) else {
            output.extend(rest.split_off_first());
            continue;
        };
        for word in replacement.split_whitespace() {
            if word == "$" {
                output.extend(captured.iter().map(|token| Token::new(token.text)));
            } else {
                output.push(Token::new(word));
            }
        }
        rest = &rest[length..];
        // Keeps the neighbors of a removed match apart.
        if replacement.is_empty() {
            output.extend(rest.split_off_first().map(|token| Token::new(token.text)));
        }
    }
    output
}

/// The length of the match, and what its wildcard matched.
fn match_start<'t, 'a>(pattern: &str, tokens: &'t [Token<'a>]) -> Option<(usize, &'t [Token<'a>])> {
    let (mut rest, mut captured) = (tokens, &tokens[..0]);
    for word in pattern.split(' ') {
        let first = rest.first()?;
        match word {
            "$rest" => (captured, rest) = rest.split_at(group(rest).len()),
            "$text" if first.text.starts_with(['\'', '$']) => (captured, rest) = rest.split_at(1),
            "$name" if first.is_name() => (captured, rest) = rest.split_at_checked(if rest.get(1)?.is(".") { 3 } else { 1 })?,
            _ if first.is(word) => rest = &rest[1..],
            _ => return None,
        }
    }
    Some((tokens.len() - rest.len(), captured))
}
