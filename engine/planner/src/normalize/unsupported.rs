//! Clauses that parse but would have no effect. Each is rejected by name, since the user would otherwise assume that it applies.

use std::ops::ControlFlow;

use sqlparser::ast::{
    Expr, Function, FunctionArgumentClause, FunctionArguments, GroupByExpr, Query, Select, SelectFlavor, SelectItem, SetExpr,
    TableFactor,
};

use super::clauses::time_join;
use crate::error::{Code, Diagnostic, Span};
use crate::parse::tokens::span_of_node;
use crate::parse::walk;

/// Reports the clauses of `query` that would have no effect, excluding its subqueries.
pub(crate) fn check(query: &Query, is_batch: bool, errors: &mut Vec<Diagnostic>) {
    let place = span_of_node(query);
    let mut refuse = |what: &str, hint: &str| errors.push(refusal(what, hint, place));
    if !query.locks.is_empty() {
        refuse("FOR UPDATE and FOR SHARE are not supported", "remove the clause");
    }

    if query.for_clause.is_some() {
        refuse("FOR XML, FOR JSON and FOR BROWSE are not supported", "use the sink's 'format' option");
    }

    if query.settings.is_some() || query.format_clause.is_some() {
        refuse("SETTINGS and FORMAT clauses are not supported", "use SET, and the sink's 'format' option");
    }

    if !query.pipe_operators.is_empty() {
        refuse("the pipe operator |> is not supported", "use a SELECT with subqueries or WITH");
    }

    if !is_batch && query.with.as_ref().is_some_and(|with| with.recursive) {
        refuse("WITH RECURSIVE is not supported", "jobs cannot run recursive queries");
    }
    body(&query.body, place, errors);
}

fn body(set: &SetExpr, place: Option<Span>, errors: &mut Vec<Diagnostic>) {
    match set {
        SetExpr::Select(one) => {
            select(one, errors);
            super::whole_rows::check(one, errors);
        }
        SetExpr::SetOperation { left, right, .. } => {
            body(left, place, errors);
            body(right, place, errors);
        }
        SetExpr::Insert(_) | SetExpr::Update(_) | SetExpr::Delete(_) | SetExpr::Merge(_) => {
            let hint = "write INSERT INTO as a separate statement";
            errors.push(refusal("a query cannot contain a data-modifying statement", hint, place));
        }
        SetExpr::Table(_) => errors.push(refusal("TABLE name is not supported as a query", "write SELECT * FROM name", place)),
        // A query in parentheses is visited separately.
        SetExpr::Query(_) | SetExpr::Values(_) => {}
    }
}

fn select(select: &Select, errors: &mut Vec<Diagnostic>) {
    let place = span_of_node(select);
    let clauses: &[(bool, &str, &str)] = &[
        (!select.connect_by.is_empty(), "CONNECT BY is not supported", "jobs cannot run recursive queries"),
        (
            select.into.is_some(),
            "SELECT … INTO is not supported",
            "write INSERT INTO table SELECT …, or CREATE SINK name WITH (…) AS SELECT …",
        ),
        (
            !select.distribute_by.is_empty() || !select.cluster_by.is_empty(),
            "DISTRIBUTE BY and CLUSTER BY are not supported: rows are partitioned automatically",
            "remove the clause",
        ),
        (!select.sort_by.is_empty(), "SORT BY is not supported", "remove the clause"),
        (!select.lateral_views.is_empty(), "LATERAL VIEW is not supported", "write CROSS JOIN UNNEST(t.list) AS u (element)"),
        (select.prewhere.is_some(), "PREWHERE is not supported", "use WHERE; filters are pushed down automatically"),
        (select.top.is_some(), "TOP is not supported", "write LIMIT at the end of the query"),
        (select.select_modifiers.is_some(), "MySQL SELECT modifiers are not supported", "remove them"),
        (select.value_table_mode.is_some(), "SELECT AS VALUE and AS STRUCT are not supported", "write ROW(…) AS name"),
        (
            select.exclude.is_some(),
            "EXCLUDE after the select list is not supported",
            "write SELECT * EXCEPT (…), or list the columns",
        ),
        (select.flavor != SelectFlavor::Standard, "a query cannot start with FROM", "write SELECT * FROM …"),
        (
            has_modifiers(&select.group_by),
            "WITH ROLLUP, WITH CUBE and WITH TOTALS are not supported",
            "write GROUP BY GROUPING SETS (…), ROLLUP (…) or CUBE (…)",
        ),
        (
            !select.named_window.is_empty() && select.qualify.is_none() && !has_over(select),
            "WINDOW defines a window that no function uses",
            "remove the clause",
        ),
    ];
    errors.extend(clauses.iter().filter(|(stands, ..)| *stands).map(|(_, what, hint)| refusal(what, hint, place)));

    for item in &select.projection {
        let (SelectItem::Wildcard(more) | SelectItem::QualifiedWildcard(_, more)) = item else { continue };
        if more.opt_rename.is_some() || more.opt_alias.is_some() || more.opt_ilike.is_some() {
            let hint = "list the columns with their aliases: a AS b";
            errors.push(refusal("* with RENAME, ILIKE or AS is not supported", hint, span_of_node(item)));
        }
    }

    for from in &select.from {
        relation(&from.relation, errors);
        for join in &from.joins {
            relation(&join.relation, errors);
        }
    }
}

fn has_modifiers(group_by: &GroupByExpr) -> bool {
    match group_by {
        GroupByExpr::All(modifiers) | GroupByExpr::Expressions(_, modifiers) => !modifiers.is_empty(),
    }
}

/// Whether some function of the SELECT list has OVER.
fn has_over(select: &Select) -> bool {
    let mut found = false;
    let _: ControlFlow<()> = walk::expressions(&select.projection, |expr: &Expr| {
        found |= matches!(expr, Expr::Function(function) if function.over.is_some());
        ControlFlow::Continue(())
    });
    found
}

pub(super) fn relation(relation: &TableFactor, errors: &mut Vec<Diagnostic>) {
    let place = span_of_node(relation);
    let mut refuse = |what: &str, hint: &str| errors.push(refusal(what, hint, place));
    match relation {
        TableFactor::Table { with_hints, version, sample, index_hints, partitions, json_path, .. } => {
            if !with_hints.is_empty() {
                refuse(
                    "WITH (…) after a table in FROM is not supported",
                    "put the options in CREATE TABLE … WITH (…); in CREATE SINK they come before AS",
                );
            }

            if version.is_some() {
                refuse(time_join::MISPLACED_VERSION, time_join::TEMPORAL_FORM);
            }

            if sample.is_some() {
                refuse("TABLESAMPLE is not supported", "write WHERE random() < 0.1");
            }

            if !index_hints.is_empty() || !partitions.is_empty() || json_path.is_some() {
                refuse("index hints, PARTITION and JSON paths after a table name are not supported", "remove them");
            }
        }
        TableFactor::Derived { sample, .. } if sample.is_some() => {
            refuse("TABLESAMPLE is not supported", "write WHERE random() < 0.1");
        }
        TableFactor::Pivot { .. } => {
            refuse("PIVOT is not supported", "write an aggregate with FILTER for each value: sum(x) FILTER (WHERE k = 'a') AS a");
        }
        TableFactor::Unpivot { .. } => {
            refuse("UNPIVOT is not supported", "write SELECT 'a' AS k, a AS v FROM t UNION ALL SELECT 'b', b FROM t");
        }
        TableFactor::JsonTable { .. } | TableFactor::OpenJsonTable { .. } | TableFactor::XmlTable { .. } => {
            refuse("JSON_TABLE, OPENJSON and XMLTABLE are not supported", "use JSON_VALUE and JSON_QUERY on the column");
        }
        TableFactor::SemanticView { .. } => refuse("SEMANTIC_VIEW is not supported", "read a table or view"),
        TableFactor::UNNEST { with_offset: true, .. } => {
            refuse("UNNEST WITH OFFSET is not supported", "write WITH ORDINALITY, which counts from 1")
        }
        TableFactor::UNNEST { with_ordinality: true, array_exprs, .. } if array_exprs.len() > 1 => {
            refuse(
                "UNNEST of several arrays does not support WITH ORDINALITY",
                "unnest one array, and index the others: list[number]",
            );
        }
        TableFactor::Derived { .. }
        | TableFactor::TableFunction { .. }
        | TableFactor::Function { .. }
        | TableFactor::UNNEST { .. }
        | TableFactor::MatchRecognize { .. }
        | TableFactor::NestedJoin { .. } => {}
    }
}

/// Reports unsupported syntax in one expression, excluding its children.
pub(crate) fn check_expr(expr: &Expr, errors: &mut Vec<Diagnostic>) {
    if let Expr::Function(function @ Function { over: Some(_), args: FunctionArguments::List(list), .. }) = expr
        && (!function.within_group.is_empty() || list.clauses.iter().any(|it| matches!(it, FunctionArgumentClause::OrderBy(_))))
    {
        let refusal = Diagnostic::new(Code::UnsupportedOver, "a window function cannot have ORDER BY among its arguments");
        errors.push(refusal.at(span_of_node(expr)).hint("move ORDER BY into OVER (…)"));
    }

    let found = match expr {
        Expr::Collate { .. } => {
            ("COLLATE is not supported: strings are compared bytewise", "compare lower(…) or upper(…) instead")
        }
        Expr::OuterJoin(_) => ("Oracle's (+) join syntax is not supported", "write LEFT JOIN or RIGHT JOIN"),
        Expr::Prior(_) => ("PRIOR is not supported", "hierarchical queries (CONNECT BY) are not supported"),
        Expr::MatchAgainst { .. } => ("MATCH … AGAINST is not supported", "use LIKE, or regexp_like(text, pattern)"),
        Expr::MemberOf(_) => ("MEMBER OF is not supported", "write value = ANY(list), or array_has(list, value)"),
        Expr::IsNormalized { .. } => ("IS NORMALIZED is not supported", "write a user function"),
        Expr::Convert { .. } => ("CONVERT is not supported", "write CAST(value AS type)"),
        Expr::InUnnest { .. } => ("IN UNNEST is not supported", "write array_has(list, value)"),
        Expr::RLike { .. } => ("RLIKE and REGEXP are not supported", "write regexp_like(text, pattern), or text ~ pattern"),
        Expr::Prefixed { .. } => {
            ("character set prefixes on strings are not supported", "remove the prefix; strings are always UTF-8")
        }
        Expr::Lambda(_) => ("lambda functions (x -> …) are not supported", "use UNNEST, or an array function"),
        Expr::Cast { format: Some(_), .. } => {
            ("CAST … FORMAT is not supported", "use to_timestamp, to_date or to_char with a pattern")
        }
        Expr::Cast { array: true, .. } => ("CAST … AS type ARRAY is not supported", "write CAST(value AS ARRAY<type>)"),
        _ => return,
    };
    errors.push(refusal(found.0, found.1, span_of_node(expr)));
}

fn refusal(what: &str, hint: &str, place: Option<Span>) -> Diagnostic {
    let refusal = Diagnostic::new(Code::Unsupported, what).hint(hint);
    match place {
        Some(place) => refusal.at(place),
        None => refusal,
    }
}
