//! `CAST(… AS UUID)`, and PostgreSQL's functions that build JSON, in terms of internal functions. `bind::text_types` then finds out
//! which of their arguments are documents.

use sqlparser::ast::{
    CastKind, DataType, DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArgumentList, FunctionArguments, Ident, OrderByExpr, Spanned, VisitMut,
};
use sqlparser::tokenizer::Span;
use tiderace_functions::postgres::PREFIX;
use tiderace_functions::postgres::calls::{CAST_UUID, JSON_OF, TRY_CAST_UUID};

use super::json::gives_json;
use super::synonyms::replace;
use crate::error::{Code, Diagnostic, Result};
use crate::parse::expressions::calls::call;
use crate::parse::names;

/// What a function builds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Value,
    Array,
    Object,
    ArrayOfRows,
    ObjectOfRows,
}

impl Form {
    fn of(name: &str) -> Option<Self> {
        Some(match name {
            "to_jsonb" => Self::Value,
            "json_build_array" | "jsonb_build_array" => Self::Array,
            "json_build_object" | "jsonb_build_object" => Self::Object,
            "json_agg" | "jsonb_agg" => Self::ArrayOfRows,
            "json_object_agg" | "jsonb_object_agg" => Self::ObjectOfRows,
            _ => return None,
        })
    }

    /// Whether it takes this many arguments, and how they are written.
    fn takes(self, count: usize) -> (bool, &'static str) {
        match self {
            Self::Value | Self::ArrayOfRows => (count == 1, "value"),
            Self::Array => (true, "value, …"),
            Self::Object => (count.is_multiple_of(2), "key, value, …"),
            Self::ObjectOfRows => (count == 2, "key, value"),
        }
    }
}

/// Replaces each such cast and call. `is_defined` tells whether there is another function of a lower-case name.
pub(crate) fn expand(node: &mut impl VisitMut, is_defined: &dyn Fn(&str) -> bool) -> Result<()> {
    replace(node, |expr| match expr {
        Expr::Cast { kind, expr: value, data_type: DataType::Uuid, .. } => {
            let name = if matches!(kind, CastKind::TryCast | CastKind::SafeCast) { TRY_CAST_UUID } else { CAST_UUID };
            Ok(Some(call(name, value.span(), vec![value.as_ref().clone()])))
        }
        Expr::TypedString(typed) if typed.data_type == DataType::Uuid => {
            Ok(Some(call(CAST_UUID, typed.value.span, vec![Expr::Value(typed.value.clone())])))
        }
        Expr::Function(written) if written.name.0.len() == 1 => {
            let name = names::last(&written.name).to_ascii_lowercase();
            match (Form::of(&name), &written.args) {
                (Some(form), FunctionArguments::List(list)) if !is_defined(&name) => {
                    document(&name, form, written, list).map(Some)
                }
                _ => Ok(None),
            }
        }
        _ => Ok(None),
    })
}

fn document(name: &str, form: Form, written: &Function, list: &FunctionArgumentList) -> Result<Expr> {
    check_clauses(name, form, written, list)?;
    let mut values = arguments(name, form, list)?;
    let span = written.name.span();
    let spelled = |document| if name.contains("jsonb") { internal("jsonb_in", span, vec![document]) } else { document };
    let as_json = |value: &Expr| call(JSON_OF, span, vec![value.clone()]);
    let parts = Vec::from_iter(values.iter().map(as_json));

    Ok(match form {
        Form::Value => spelled(as_json(&values[0])),
        Form::Array => spelled(internal("json_build_array", span, parts)),
        Form::Object => spelled(internal("json_build_object", span, parts)),
        Form::ArrayOfRows if is_distinct(list) => spelled(as_json(&collected(written, values.remove(0), Vec::new()))),
        // Elements are normalized once each, not whenever their group changes.
        Form::ArrayOfRows => {
            let element = spelled(internal("json_build_array", span, parts.clone()));
            internal("json_concatenate", span, vec![collected(written, element, parts)])
        }
        Form::ObjectOfRows => {
            let member = internal("json_build_object", span, parts.clone());
            spelled(internal("json_concatenate", span, vec![collected(written, member, parts)]))
        }
    })
}

fn internal(name: &str, span: Span, arguments: Vec<Expr>) -> Expr {
    call(&format!("{PREFIX}{name}"), span, arguments)
}

fn is_distinct(list: &FunctionArgumentList) -> bool {
    list.duplicate_treatment == Some(DuplicateTreatment::Distinct)
}

fn check_clauses(name: &str, form: Form, written: &Function, list: &FunctionArgumentList) -> Result<()> {
    let is_aggregate = matches!(form, Form::ArrayOfRows | Form::ObjectOfRows);
    let is_order = |clause: &FunctionArgumentClause| is_aggregate && matches!(clause, FunctionArgumentClause::OrderBy(_));
    let refused = if let Some(clause) = list.clauses.iter().find(|clause| !is_order(clause)) {
        clause.to_string()
    } else if let Some(treatment) = written.null_treatment {
        treatment.to_string()
    } else if !written.within_group.is_empty() {
        "WITHIN GROUP".to_owned()
    } else if is_distinct(list) && form != Form::ArrayOfRows {
        "DISTINCT".to_owned()
    } else if !is_aggregate && (written.filter.is_some() || written.over.is_some()) {
        "FILTER or OVER".to_owned()
    } else {
        return Ok(());
    };
    Err(Diagnostic::new(Code::Unsupported, format!("{name} does not support {refused}")).hint("remove the clause"))
}

fn arguments(name: &str, form: Form, list: &FunctionArgumentList) -> Result<Vec<Expr>> {
    let (fits, usage) = form.takes(list.args.len());
    if !fits {
        let message = format!("{name} cannot take {} arguments", list.args.len());
        return Err(Diagnostic::new(Code::UnknownFunction, message).hint(format!("usage: {name}({usage})")));
    }

    let value = |argument: &FunctionArg| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) if gives_json(value) => {
            let expr = Box::new(value.clone());
            Ok(Expr::Cast { kind: CastKind::Cast, expr, data_type: DataType::JSON, array: false, format: None })
        }
        FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => Ok(value.clone()),
        other => Err(Diagnostic::new(Code::Unsupported, format!("{name} cannot take `{other}` as an argument"))
            .hint("list the columns, as in jsonb_build_object('id', id, 'name', name)")),
    };
    list.args.iter().map(value).collect()
}

/// `array_agg` of `value`, with the clauses of `written`. A job's rows have no order, so it is sorted by `keys` unless it has one.
fn collected(written: &Function, value: Expr, keys: Vec<Expr>) -> Expr {
    let mut all = written.clone();
    all.name = Ident::with_span(written.name.span(), "array_agg").into();
    if let FunctionArguments::List(list) = &mut all.args {
        list.args = vec![FunctionArg::Unnamed(FunctionArgExpr::Expr(value))];
        if list.clauses.is_empty() && written.over.is_none() && !keys.is_empty() {
            let keys = keys.into_iter().map(|expr| OrderByExpr { expr, options: Default::default(), with_fill: None });
            list.clauses.push(FunctionArgumentClause::OrderBy(keys.collect()));
        }
    }

    Expr::Function(all)
}
