//! Replaces PostgreSQL's syntax in a query's tree by what the planner knows.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use pgwire::api::Type;
use sqlparser::ast::{
    BinaryOperator, DataType, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident,
    ObjectName, Query, Select, SelectItem, TableAlias, TableAliasColumnDef, TableFactor, Value, VisitMut, VisitorMut,
};
use sqlparser::parser::Parser;
use tiderace_base::error::Code;
use tiderace_planner::plan::served::column_name;
use tiderace_planner::sql::TideraceDialect;

use super::rows::{FindView, Names, Tables};
use super::{json, series};
use crate::error::{Error, Result};
use crate::limits::COLUMNS_MAX;
use crate::values::types;

/// Functions with the arguments that are integers. A parameter there would be taken for text.
const INTEGER_ARGUMENTS: [(&str, usize); 3] =
    [("left right repeat lpad rpad round trunc lag lead nth_value", 1), ("split_part", 2), ("ntile chr", 0)];
const JSON_RESULTS: [&str; 5] = ["json_of", "json_build_array", "json_build_object", "json_concatenate", "json_extract_path"];

/// Returns the names of the functions that the query then calls.
pub(crate) fn rewrite(query: &mut Query, views: FindView<'_>) -> Result<BTreeSet<String>> {
    let mut rewriter = Rewriter {
        names: Names { views, named: Vec::new() },
        scopes: Vec::new(),
        elements: Vec::new(),
        calls: BTreeSet::new(),
        columns: 0,
    };
    query.visit(&mut rewriter).break_value().map_or(Ok(rewriter.calls), Err)
}

/// Text is always compared by its bytes.
pub(crate) fn compares_bytes(collation: &ObjectName) -> bool {
    matches!(&*last(collation), "default" | "c" | "posix")
}

pub(super) fn last(name: &ObjectName) -> String {
    name.0.last().and_then(|part| part.as_ident()).map(|name| name.value.to_lowercase()).unwrap_or_default()
}

struct Rewriter<'a> {
    names: Names<'a>,
    scopes: Vec<Tables>,
    /// For each scope, its calls of `json_array_elements`: the table, its column, and whether that is JSON rather than text.
    elements: Vec<Vec<(Ident, Ident, bool)>>,
    calls: BTreeSet<String>,
    /// How many were written out for whole rows.
    columns: usize,
}

impl VisitorMut for Rewriter<'_> {
    type Break = Error;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Error> {
        query.with.iter().flat_map(|with| &with.cte_tables).for_each(|named| self.names.define(named));
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<Error> {
        self.names.named.truncate(self.names.named.len() - query.with.as_ref().map_or(0, |with| with.cte_tables.len()));
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Error> {
        self.scopes.push(self.names.tables(select));
        let factors = select
            .from
            .iter_mut()
            .flat_map(|from| [&mut from.relation].into_iter().chain(from.joins.iter_mut().map(|join| &mut join.relation)));
        self.elements.push(factors.filter_map(name_elements).collect());
        // A name that is replaced still names its column.
        for item in &mut select.projection {
            if let SelectItem::UnnamedExpr(expr @ (Expr::Identifier(_) | Expr::CompoundIdentifier(_))) = item
                && self.expression(expr).is_some()
            {
                *item = SelectItem::ExprWithAlias { alias: Ident::new(column_name(expr)), expr: take(expr) };
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, _: &mut Select) -> ControlFlow<Error> {
        self.scopes.pop();
        self.elements.pop();
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Error> {
        if let TableFactor::Table {
            name, alias, args: Some(sqlparser::ast::TableFunctionArgs { args, .. }), with_ordinality, ..
        }
        | TableFactor::Function { name, alias, args, with_ordinality, .. } = factor
            && let name = plain_name(name)
            && let Some(list) = self.list(&name, expressions(args))
        {
            let (alias, with_ordinality) = (Some(complete(alias, &name, None).clone()), *with_ordinality);
            *factor = TableFactor::UNNEST {
                alias,
                array_exprs: vec![list],
                with_offset: false,
                with_offset_alias: None,
                with_ordinality,
            };
        }
        ControlFlow::Continue(())
    }

    /// An array would not know that its elements are JSON.
    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Error> {
        if let Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) = expr
            && plain_name(name).ends_with("to_json")
            && let [Expr::Function(inner)] = &mut expressions(&mut list.args)[..]
            && last(&inner.name) == "array_agg"
        {
            inner.name = Ident::new("json_agg").into();
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Error> {
        let replaced = match expr {
            Expr::Function(call) => self.function(call),
            _ => Ok(self.expression(expr)),
        };
        replaced.map_or_else(ControlFlow::Break, |replaced| {
            replaced.into_iter().for_each(|replaced| *expr = replaced);
            ControlFlow::Continue(())
        })
    }
}

impl Rewriter<'_> {
    fn call(&mut self, name: &str, arguments: Vec<Expr>) -> Expr {
        self.calls.insert(name.to_owned());
        let args = FunctionArguments::List(FunctionArgumentList {
            duplicate_treatment: None,
            args: unnamed(arguments),
            clauses: Vec::new(),
        });
        let (name, parameters, within_group) = (Ident::new(name).into(), FunctionArguments::None, Vec::new());
        Expr::Function(Function {
            name,
            uses_odbc_syntax: false,
            parameters,
            args,
            filter: None,
            null_treatment: None,
            over: None,
            within_group,
        })
    }

    fn expression(&mut self, expr: &mut Expr) -> Option<Expr> {
        match expr {
            Expr::Identifier(name) if name.quote_style.is_none() && name.value.eq_ignore_ascii_case("current_schema") => {
                Some(self.call("current_schema", Vec::new()))
            }
            Expr::Identifier(name) => self.element(std::slice::from_ref(name)),
            Expr::CompoundIdentifier(path) => self.element(path),
            Expr::Collate { expr, collation } if compares_bytes(collation) => Some(take(expr)),
            Expr::Cast { expr, data_type, .. } => self.cast(expr, data_type),
            Expr::TypedString(typed) if typed.data_type == DataType::Uuid => {
                Some(self.call("uuid_in", vec![Expr::Value(typed.value.clone())]))
            }
            Expr::BinaryOp { left, op, right } => self.binary(left, op, right),
            Expr::Substring { substring_from, substring_for, shorthand, .. } if *shorthand || substring_for.is_some() => {
                substring_from.iter_mut().chain(substring_for).for_each(|bound| declare(bound, "BIGINT"));
                None
            }
            Expr::InList { expr, list, .. } => self.spell_uuids([&mut **expr].into_iter().chain(list).collect()),
            Expr::Case { conditions, else_result, .. } => {
                let has_json = conditions.iter().map(|branch| &branch.result).chain(else_result.as_deref()).any(is_json);
                has_json.then(|| cast(take(expr), "JSON"))
            }
            _ => None,
        }
    }

    /// The column of `json_array_elements`, which also goes by its table's name. UNNEST would leave it as text.
    fn element(&self, path: &[Ident]) -> Option<Expr> {
        let is = |a: &Ident, b: &Ident| a.value.eq_ignore_ascii_case(&b.value);
        let (table, column, is_json) = self.elements.last()?.iter().find(|(table, column, _)| match path {
            [name] => is(name, table) || is(name, column),
            _ => matches!(path, [first, second] if is(first, table) && is(second, column)),
        })?;
        let column = Expr::CompoundIdentifier(vec![table.clone(), column.clone()]);
        Some(if *is_json { cast(column, "JSON") } else { column })
    }

    fn cast(&mut self, value: &mut Expr, to: &mut DataType) -> Option<Expr> {
        if let Some(plain) = to.to_string().strip_prefix("pg_catalog.") {
            *to = parser(plain)?.parse_data_type().ok()?;
        }
        let is_name = matches!(value, Expr::Value(literal) if !matches!(literal.value, Value::Number(..)));
        let function = match types::named(&to.to_string())? {
            Type::UUID => "uuid_in",
            // A cast would keep the mark of a UUID.
            Type::TEXT | Type::VARCHAR if is_uuid(value) => "lower",
            Type::REGCLASS => {
                if is_name {
                    "to_regclass"
                } else {
                    "regclassout"
                }
            }
            Type::REGTYPE => {
                if is_name {
                    "to_regtype"
                } else {
                    "format_type"
                }
            }
            Type::REGPROC => "to_regproc",
            Type::REGNAMESPACE => "to_regnamespace",
            Type::OID => return Some(cast(take(value), "BIGINT")),
            Type::NAME => return Some(cast(take(value), "TEXT")),
            Type::UUID_ARRAY => return Some(self.call("_uuid_in", vec![cast(take(value), "TEXT[]")])),
            _ => return None,
        };
        Some(self.call(function, vec![take(value)]))
    }

    fn binary(&mut self, left: &mut Expr, operator: &mut BinaryOperator, right: &mut Expr) -> Option<Expr> {
        if let BinaryOperator::PGCustomBinaryOperator(path) = operator
            && let Expr::BinaryOp { op, .. } = parser(&format!("a {} b", path.last()?))?.parse_expr().ok()?
        {
            *operator = op;
        }
        use BinaryOperator::{Eq, Gt, GtEq, Lt, LtEq, NotEq};
        let has_json = [&*left, right].into_iter().any(|side| is_json(side) || is_document(side));
        match operator {
            BinaryOperator::PGOverlap => {
                let present = self.call("array_compact", vec![take(left)]);
                Some(self.call("array_has_any", vec![present, take(right)]))
            }
            BinaryOperator::AtArrow if has_json => Some(self.json_call("json_includes", [left, right])),
            BinaryOperator::ArrowAt if has_json => Some(self.json_call("json_includes", [right, left])),
            BinaryOperator::StringConcat if is_jsonb(left) && is_document(right) || is_jsonb(right) && text(left).is_none() => {
                Some(self.json_call("json_merge", [left, right]))
            }
            Eq | NotEq | Lt | LtEq | Gt | GtEq if is_jsonb(left) || is_jsonb(right) => {
                (*left, *right) =
                    (self.json_call("json_compare", [&mut *left, right]), Expr::value(Value::Number("0".to_owned(), false)));
                None
            }
            Eq | NotEq | Lt | LtEq | Gt | GtEq => self.spell_uuids(vec![left, right]),
            BinaryOperator::Multiply if is_interval(left) || is_interval(right) => {
                [left, right].into_iter().for_each(|factor| declare(factor, "DOUBLE PRECISION"));
                None
            }
            _ => None,
        }
    }

    /// A constant that is compared with a UUID is one too.
    fn spell_uuids(&mut self, compared: Vec<&mut Expr>) -> Option<Expr> {
        let has_uuid = compared.iter().any(|one| is_uuid(one));
        for constant in compared.into_iter().filter(|one| has_uuid && matches!(one, Expr::Value(_))) {
            *constant = self.call("uuid_in", vec![take(constant)]);
        }
        None
    }

    /// Takes an argument of a JSON function. The planner would give the result of `->` a type of its own.
    fn document(&mut self, expr: &mut Expr) -> Expr {
        match expr {
            Expr::Nested(inner) => self.document(inner),
            Expr::BinaryOp { left, op: BinaryOperator::Arrow, right } => {
                self.json_call("json_extract_path", [&mut **left, right])
            }
            Expr::BinaryOp { op: BinaryOperator::HashArrow, .. } => cast(take(expr), "JSON"),
            _ => take(expr),
        }
    }

    fn json_call<'e>(&mut self, name: &str, arguments: impl IntoIterator<Item = &'e mut Expr>) -> Expr {
        let arguments = arguments.into_iter().map(|argument| self.document(argument)).collect();
        self.call(name, arguments)
    }

    fn function(&mut self, call: &mut Function) -> Result<Option<Expr>> {
        let name = plain_name(&mut call.name);
        self.calls.insert(name.clone());
        let FunctionArguments::List(FunctionArgumentList { args, .. }) = &mut call.args else {
            return Ok(
                matches!(&*name, "current_user" | "session_user" | "current_catalog").then(|| self.call(&name, Vec::new()))
            );
        };
        if name.ends_with("to_json")
            || matches!(&*name, "json_agg" | "json_object_agg" | "json_build_object" | "json_build_array")
        {
            args.iter_mut().try_for_each(|argument| self.write_out_row(argument))?;
        }
        if name.ends_with("to_json") || name.ends_with("_agg") && name.starts_with("json") || json::function(&name).is_some() {
            expressions(args).into_iter().for_each(|argument| *argument = self.document(argument));
        }
        let mut arguments = expressions(args);
        for (_, at) in INTEGER_ARGUMENTS.iter().filter(|(names, _)| names.split(' ').any(|known| known == name)) {
            arguments.get_mut(*at).into_iter().for_each(|argument| declare(argument, "INT"));
        }
        Ok(match (&*name, &mut arguments[..]) {
            ("to_json" | "row_to_json" | "array_to_json", [value]) => Some(self.call("json_of", vec![take(value)])),
            ("json_agg", [_]) | ("json_object_agg", [_, _]) => {
                let item = self.call(
                    if name == "json_agg" { "json_build_array" } else { "json_build_object" },
                    arguments.into_iter().map(take).collect(),
                );
                (*args, call.name) = (unnamed(vec![item]), Ident::new("array_agg").into());
                Some(self.call("json_concatenate", vec![Expr::Function(call.clone())]))
            }
            ("coalesce", all) if all.iter().any(|one| is_json(one)) => Some(cast(Expr::Function(call.clone()), "JSON")),
            ("coalesce", [column @ (Expr::Identifier(_) | Expr::CompoundIdentifier(_)), other]) if is_document(other) => {
                Some(self.call("with_type_of", vec![column.clone(), Expr::Function(call.clone())]))
            }
            _ => self.list(&name, arguments).map(|list| {
                let rows = self.call("unnest", vec![list]);
                if name == "json_array_elements" { cast(rows, "JSON") } else { rows }
            }),
        })
    }

    /// The rows of a function as an array, if the planner lacks it as a table.
    fn list(&mut self, name: &str, mut arguments: Vec<&mut Expr>) -> Option<Expr> {
        let function = match (name, &mut arguments[..]) {
            ("json_array_elements", [_]) => "json_elements",
            ("json_array_elements_text", [_]) => "json_elements_text",
            ("generate_series", [_, _, step]) => declare_step(step).then_some(series::NAME)?,
            _ => return None,
        };
        Some(self.json_call(function, arguments))
    }

    /// Replaces the name of a table by an object of its columns.
    fn write_out_row(&mut self, argument: &mut FunctionArg) -> Result<()> {
        let tables = || self.scopes.iter().rev().flatten();
        let is_column = |name: &Ident| {
            tables().flat_map(|(_, columns)| columns).flatten().any(|column| column.value.eq_ignore_ascii_case(&name.value))
        };
        let name = match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Identifier(name))) if !is_column(name) => Some(name.clone()),
            FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) => {
                name.0.last().and_then(|part| part.as_ident()).cloned()
            }
            _ => None,
        };
        let Some((columns, table)) =
            name.and_then(|name| Some((tables().find(|(known, _)| *known == name.value.to_lowercase())?.1.clone(), name)))
        else {
            return Ok(());
        };
        let unknown =
            || Error::new(Code::Unsupported, format!("the columns of `{table}` have no known names")).hint("name each with AS");
        let columns = columns.ok_or_else(unknown)?;
        self.columns += columns.len();
        if self.columns > COLUMNS_MAX {
            return Err(Error::limit(format!("the query turns more than {COLUMNS_MAX} columns into JSON"), "select fewer"));
        }
        let pairs = columns.into_iter().flat_map(|column| {
            let key = if column.quote_style.is_some() { column.value.clone() } else { column.value.to_lowercase() };
            [Expr::value(Value::SingleQuotedString(key)), Expr::CompoundIdentifier(vec![table.clone(), column])]
        });
        *argument = FunctionArg::Unnamed(FunctionArgExpr::Expr(self.call("json_build_object", pairs.collect())));
        Ok(())
    }
}

fn name_elements(factor: &mut TableFactor) -> Option<(Ident, Ident, bool)> {
    let (TableFactor::Table { name, alias, args: Some(_), .. } | TableFactor::Function { name, alias, .. }) = factor else {
        return None;
    };
    let name = Some(plain_name(name)).filter(|name| name.starts_with("json_array_elements"))?;
    let alias = complete(alias, &name, Some("value"));
    Some((alias.name.clone(), alias.columns[0].name.clone(), !name.ends_with("_text")))
}

/// Names a function's table after it, and its column `column` or after the table, unless they have names.
fn complete<'a>(alias: &'a mut Option<TableAlias>, function: &str, column: Option<&str>) -> &'a TableAlias {
    let alias = alias.get_or_insert(TableAlias { explicit: true, name: Ident::new(function), columns: Vec::new(), at: None });
    if alias.columns.is_empty() {
        alias.columns.push(TableAliasColumnDef { name: column.map_or_else(|| alias.name.clone(), Ident::new), data_type: None });
    }
    alias
}

/// Removes `pg_catalog` and the `b` of `jsonb` from a function's name, and returns it in lower case.
fn plain_name(name: &mut ObjectName) -> String {
    if name.to_string().to_lowercase().starts_with("pg_catalog.") {
        name.0.remove(0);
    }
    if last(name).contains("jsonb") {
        *name = Ident::new(last(name).replace("jsonb", "json")).into();
    }
    last(name)
}

fn parser(sql: &str) -> Option<Parser<'static>> {
    Parser::new(&TideraceDialect).try_with_sql(sql).ok()
}

fn unnamed(arguments: Vec<Expr>) -> Vec<FunctionArg> {
    arguments.into_iter().map(|argument| FunctionArg::Unnamed(FunctionArgExpr::Expr(argument))).collect()
}

fn expressions(arguments: &mut [FunctionArg]) -> Vec<&mut Expr> {
    let all = arguments
        .iter_mut()
        .map(|one| if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = one { Some(expr) } else { None });
    all.collect::<Option<_>>().unwrap_or_default()
}

fn take(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::value(Value::Null))
}

fn cast(value: Expr, to: &str) -> Expr {
    let data_type = parser(to).and_then(|mut parser| parser.parse_data_type().ok()).expect("the type is a constant");
    Expr::Cast { kind: sqlparser::ast::CastKind::Cast, expr: Box::new(value), data_type, array: false, format: None }
}

/// Gives a parameter a type.
fn declare(expr: &mut Expr, data_type: &str) {
    if matches!(expr, Expr::Value(literal) if matches!(literal.value, Value::Placeholder(_))) {
        *expr = cast(take(expr), data_type);
    }
}

/// Returns whether the step of a series is an interval, as a text that is no number is.
fn declare_step(step: &mut Expr) -> bool {
    if text(step).is_some_and(|text| text.trim().parse::<f64>().is_err()) {
        *step = cast(take(step), "INTERVAL");
    }
    is_interval(step)
}

fn text(expr: &Expr) -> Option<&str> {
    let Expr::Value(literal) = expr else { return None };
    if let Value::SingleQuotedString(text) = &literal.value { Some(text) } else { None }
}

fn is_uuid(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(call) if last(&call.name) == "uuid_in")
}

fn is_jsonb(expr: &Expr) -> bool {
    matches!(expr, Expr::Cast { data_type: DataType::JSONB, .. }) || matches!(expr, Expr::Function(_)) && is_json(expr)
}

fn is_interval(expr: &Expr) -> bool {
    matches!(expr, Expr::Interval(_) | Expr::Cast { data_type: DataType::Interval { .. }, .. })
}

/// Whether it is a literal of JSON that could not be one of an array.
fn is_document(expr: &Expr) -> bool {
    text(expr).is_some_and(|text| {
        text.starts_with(['[', '{', '"']) && text != "{}" && serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
    })
}

fn is_json(expr: &Expr) -> bool {
    match expr {
        Expr::Nested(inner) => is_json(inner),
        Expr::Function(Function { name, args: FunctionArguments::List(list), .. }) if last(name) == "json_merge" => {
            matches!(list.args.first(), Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(first))) if is_json(first))
        }
        Expr::Function(call) => JSON_RESULTS.contains(&&*last(&call.name)),
        Expr::Subquery(query) => {
            matches!(query.body.as_select().map(|select| &select.projection[..]), Some([SelectItem::UnnamedExpr(only)]) if is_json(only))
        }
        _ => matches!(expr, Expr::Cast { data_type: DataType::JSON | DataType::JSONB, .. }),
    }
}
