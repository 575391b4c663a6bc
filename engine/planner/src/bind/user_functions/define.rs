//! Checks `CREATE FUNCTION`, and adds the function to a session.

use std::ops::ControlFlow;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Fields, Schema};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::planner::ContextProvider;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Case, Expr, ExprSchemable, ScalarUDF, ident};
use datafusion::sql::planner::{PlannerContext, SqlToRel};
use sqlparser::ast;

use super::declared::{Declared, Header, Size, TABLE_PREFIX, is_assignable};
use super::registry::Entry;
use super::{external, inline};
use crate::bind::context::Session;
use crate::bind::names::letter_case;
use crate::bind::{table, table_check};
use crate::diagnostics::diagnose;
use crate::error::{Code, Diagnostic, Result, Span};
use crate::expr::unqualified;
use crate::functions;
use crate::normalize;
use crate::normalize::functions::synonyms;
use crate::parse::statement::function::{ClauseKind, FunctionDefinition, Typed};
use crate::parse::tokens::{span_of, span_of_node};
use crate::parse::{names, types, walk};
use crate::tree::Walk;
use crate::user_functions::call::any_arguments;
use crate::user_functions::{Provided, table_row};
use crate::workarounds::scalar_calls;

/// Functions that each call the previous one twice double the work at each level, and each level takes stack.
const SIZE_MAX: Size = Size { nodes: 5000, depth: 128 };

/// Names that have a meaning of their own in FROM, besides those that begin with `read_`.
const BUILT_IN_TABLES: &str = "cumulate generate_series hop json_object_keys parquet_scan range session table tumble unnest";

/// Built-in functions that jobs of earlier releases may have declared themselves. The planner generates no calls of them.
#[rustfmt::skip]
const REPLACEABLE: &[&str] = &[
    "constant_time_eq", "hmac", "json_build_array", "json_build_object", "jsonb_build_array", "jsonb_build_object",
    "make_interval", "timezone", "to_jsonb",
];

pub(crate) fn define(session: &mut Session, definition: &FunctionDefinition, provided: &Provided) -> Result<()> {
    if session.functions.admits(&definition.name, definition.if_not_exists, definition.or_replace)? {
        let declared = declare(session, definition, provided).map_err(|error| Diagnostic {
            message: format!("function `{}`: {}", definition.name.value, error.message),
            ..error
        })?;
        session.functions.insert(&definition.name, Entry::Declared(Arc::new(ScalarUDF::from(declared))));
    }
    Ok(())
}

fn invalid(message: impl Into<String>) -> Diagnostic {
    Diagnostic::new(Code::InvalidFunction, message)
}

fn declare(session: &mut Session, definition: &FunctionDefinition, provided: &Provided) -> Result<Declared> {
    let header = header(definition)?;
    if is_built_in(session, &header) && !REPLACEABLE.iter().any(|name| name.eq_ignore_ascii_case(&header.name)) {
        let error = Diagnostic::new(Code::DuplicateName, "a built-in function has this name");
        return Err(error.at(span_of(definition.name.span)).hint("choose another name"));
    }

    let language = definition.text(ClauseKind::Language).unwrap_or("sql");
    let mut body = match (language, &definition.body) {
        ("sql", _) if definition.result.is_none() => {
            let error = Diagnostic::new(Code::Unsupported, "table functions cannot be written in SQL");
            return Err(error.hint("return an ARRAY, and read it with CROSS JOIN UNNEST"));
        }
        ("sql", Some(body)) => sql_body(session, &header, &body.value, body.span)?,
        ("sql", None) => return Err(invalid("RETURN is missing").hint("end the statement with RETURN and an expression")),
        ("wasm", None) => external::wasm(&header, definition, &mut session.functions.modules, &provided.modules)?,
        ("rust", None) => external::rust(&header, definition, provided)?,
        ("wasm" | "rust", Some(body)) => return Err(invalid("only LANGUAGE sql has RETURN").at(body.span).hint("remove it")),
        _ => {
            let error = Diagnostic::new(Code::Unsupported, format!("LANGUAGE {language} is not supported"));
            let span = definition.clause(ClauseKind::Language).and_then(|clause| clause.span);
            return Err(error.at(span).hint("the languages are sql, wasm and rust"));
        }
    };
    if let Some(immutable) = definition.clause(ClauseKind::Immutable).filter(|_| body.is_volatile()) {
        let error = invalid("it is declared IMMUTABLE, but its result can vary between calls");
        return Err(error.at(immutable.span).hint("remove IMMUTABLE"));
    }

    let not_null = header.parameters.fields().iter().map(|field| ident(field.name()).is_not_null());
    if let Some(condition) = definition.clause(ClauseKind::Strict).and_then(|_| conjunction(not_null)) {
        body = Expr::Case(Case::new(None, vec![(Box::new(condition), Box::new(body))], None));
    }
    refuse_unused(definition, language)?;

    let call_name = [if header.columns.is_empty() { "" } else { TABLE_PREFIX }, &header.name].concat();
    Ok(Declared { call_name, size: size(&body), signature: any_arguments(body.is_volatile()), header, body })
}

/// Call it after the body has read its options.
fn refuse_unused(definition: &FunctionDefinition, language: &str) -> Result<()> {
    let is_used = |kind: ClauseKind| match kind {
        ClauseKind::Language | ClauseKind::Immutable | ClauseKind::Strict => true,
        ClauseKind::Symbol | ClauseKind::Volatile => language != "sql",
        ClauseKind::File => language == "wasm",
    };
    let refuse = |what: &str, span: Option<Span>| {
        let hint = if language == "wasm" { "its options are 'fuel' and 'memory'" } else { "remove it" };
        Err(invalid(format!("LANGUAGE {language} does not take {what}")).at(span).hint(hint))
    };

    if let Some(clause) = definition.clauses.iter().find(|clause| !is_used(clause.kind)) {
        return refuse(clause.kind.keywords(), clause.span);
    }
    let read = definition.options.keys_read();
    match definition.options.iter().find(|(key, _)| !read.contains(*key)) {
        Some((key, _)) => refuse(&format!("option '{key}'"), definition.options.span(key)),
        None => Ok(()),
    }
}

fn header(definition: &FunctionDefinition) -> Result<Header> {
    let name = definition.name.value.to_ascii_lowercase();
    let columns = fields(&definition.columns)?;
    let result = match &definition.result {
        Some(result) => field(result)?,
        None => Field::new(&name, DataType::List(table_row(&columns)), true),
    };
    Ok(Header { name, parameters: Arc::new(Schema::new(fields(&definition.parameters)?)), result: Arc::new(result), columns })
}

fn fields(list: &[Typed]) -> Result<Fields> {
    for (at, one) in list.iter().enumerate() {
        if list[..at].iter().any(|other| other.name.value.eq_ignore_ascii_case(&one.name.value)) {
            let error = Diagnostic::new(Code::DuplicateName, format!("`{}` is declared twice", one.name.value));
            return Err(error.at(one.span).hint("rename one of them"));
        }
    }
    list.iter().map(field).collect()
}

fn field(typed: &Typed) -> Result<Field> {
    if types::declared_length(&typed.data_type).is_some() || types::has_length_inside(&typed.data_type) {
        return Err(invalid("its types cannot have a length limit").at(typed.span).hint("write STRING or BYTES"));
    }
    types::field(&typed.name.value, &typed.data_type, false).map_err(|error| error.at(typed.span))
}

/// Such a name cannot be taken over, because the planner generates calls of built-in functions by their names.
fn is_built_in(session: &Session, header: &Header) -> bool {
    let name = header.name.as_str();
    if !header.columns.is_empty() {
        return name.starts_with("read_") || BUILT_IN_TABLES.split(' ').any(|own| own == name);
    }

    let call = format!("{name}({})", vec!["x"; header.parameters.fields().len()].join(", "));
    let is_rewritten = normalize::expression_at(&call, sqlparser::tokenizer::Span::empty())
        .is_ok_and(|mut parsed| synonyms::write_out_in_job(&mut parsed, &|_| false).is_err() || parsed.to_string() != call);

    is_rewritten && name.chars().all(|c| c.is_alphanumeric() || c == '_')
        || session.is_built_in(name)
        || synonyms::NAMES.split_whitespace().any(|own| own == name)
        || functions::list().iter().any(|function| function.name.eq_ignore_ascii_case(name))
}

fn sql_body(session: &Session, header: &Header, written: &ast::Expr, span: Span) -> Result<Expr> {
    let located = |error| diagnose(&error, span);
    check_syntax(&header.name, written)?;
    table_check::without_subqueries(written, "a function").map_err(located)?;
    scalar_calls::check(written, |name| session.get_function_meta(name).is_some()).map_err(located)?;

    let mut syntax = written.clone();
    let schema = unqualified(&header.parameters).map_err(located)?;
    session.apply_semantics(&mut syntax).map_err(located)?;
    synonyms::write_out_in_job(&mut syntax, &|name| session.has_function(name))?;
    letter_case::resolve_expr(&mut syntax, &header.parameters);

    let body = SqlToRel::new(session).sql_to_expr(syntax, &schema, &mut PlannerContext::new()).map_err(located)?;
    let body = crate::bind::text_types::jobs::expression(body, &schema).map_err(located)?;
    let Size { nodes, depth } = size(&body);
    if nodes > SIZE_MAX.nodes || depth > SIZE_MAX.depth {
        let Size { nodes, depth } = SIZE_MAX;
        let message = format!("with the functions that it calls, it has more than {nodes} operations or {depth} levels");
        return Err(invalid(message).at(span).hint("compute a repeated call once, and pass its value as an argument"));
    }

    let found =
        table::plan_expr(session, written, &schema, "a function").and_then(|typed| typed.get_type(&schema)).map_err(located)?;
    if !is_assignable(&found, header.result.data_type()) {
        let found = types::data_type_name(&found);
        let declared = types::sql_name(&header.result);
        let error = Diagnostic::new(Code::TypeMismatch, format!("it is declared to return {declared}, but returns {found}"));
        return Err(error.at(span).hint(format!("write RETURN CAST(… AS {declared})")));
    }

    Ok(inline::converted(body, &header.result, &schema))
}

fn check_syntax(name: &str, body: &ast::Expr) -> Result<()> {
    let found = walk::expressions(body, |part| {
        let calls = |name: &str| matches!(part, ast::Expr::Function(call) if names::last(&call.name).eq_ignore_ascii_case(name));
        let error = match part {
            _ if calls(name) => invalid("it cannot call itself").hint("write a recursive function in WebAssembly"),
            _ if calls("current_watermark") => invalid("it cannot read the watermark").hint("pass it as an argument"),
            ast::Expr::Value(value) if matches!(value.value, ast::Value::Placeholder(_)) => {
                invalid("parameters have no numbers").hint("write the parameter's name")
            }
            _ => return ControlFlow::Continue(()),
        };
        ControlFlow::Break(error.at(span_of_node(part)))
    });
    found.break_value().map_or(Ok(()), Err)
}

fn size(expr: &Expr) -> Size {
    let own = Declared::called_by(expr).map(|function| function.size).unwrap_or_default();
    let mut below = Size::default();

    // `coalesce` and BETWEEN are rewritten to expressions that have their leading operands twice.
    let mut repeated = match expr {
        Expr::ScalarFunction(call) if call.func.short_circuits() => 1..call.args.len(),
        Expr::Between(_) => 0..1,
        _ => 0..0,
    };

    let _always_walks = expr.apply_children(|child| {
        let child = size(child);
        let copies = repeated.next().map_or(1, |_| 2);
        below = Size { nodes: below.nodes + copies * child.nodes.min(SIZE_MAX.nodes), depth: below.depth.max(child.depth) };
        Ok(TreeNodeRecursion::Continue)
    });

    Size { nodes: 1 + own.nodes + below.nodes, depth: 1 + own.depth + below.depth }
}
