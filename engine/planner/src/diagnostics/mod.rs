//! Translates DataFusion's planning errors into the user's terms: a code, a span, a hint. Structured errors are translated here,
//! message strings in [`crate::diagnostics::library_messages`]. Errors that we don't translate yet get TR-9001.

pub(crate) mod flink_notes;
pub(crate) mod library_messages;
pub(crate) mod locate;
pub(crate) mod trace;
pub(crate) mod written_names;

use datafusion::common::{DataFusionError, SchemaError};
use sqlparser::tokenizer::{Location, Span as ParserSpan};

use self::library_messages::{no_relation, not_done, translated};
use crate::error::library_messages::in_sql_types;
use crate::error::{Code, Diagnostic, Span};
use crate::parse::tokens;

/// Translates a planning error. `statement` is the fallback span.
pub(crate) fn diagnose(error: &DataFusionError, statement: Span) -> Diagnostic {
    let span = place(error).unwrap_or(statement);
    if let Some(ours) = own(error) {
        let place = ours.span.unwrap_or(span);
        return ours.at(place);
    }

    match error.find_root() {
        DataFusionError::SchemaError(schema_error, _) => schema(schema_error).at(span),
        DataFusionError::External(inner) => match inner.downcast_ref::<Diagnostic>() {
            Some(ours) => ours.clone().at(ours.span.unwrap_or(span)),
            None => Diagnostic::new(Code::Datafusion, inner.to_string()).at(span),
        },
        DataFusionError::Diagnostic(_, inner) => diagnose(inner, span),
        DataFusionError::Context(_, inner) => diagnose(inner, span),
        DataFusionError::NotImplemented(text) => not_done(text).at(span),
        DataFusionError::Plan(text) | DataFusionError::Execution(text) => users(translated(text)).at(span),
        DataFusionError::SQL(parser, _) => Diagnostic::new(Code::Syntax, first_line(&parser.to_string())).at(span),
        other => translated(&other.strip_backtrace()).at(span),
    }
}

/// Whether the error has a span in the SQL.
pub(crate) fn has_place(error: &DataFusionError) -> bool {
    own(error).is_some_and(|ours| ours.span.is_some()) || place(error).is_some()
}

/// The schema name that marks a qualifier as a ROW, and the column as one of its fields.
pub(crate) const FIELDS_OF: &str = "fields of";

/// A deliberate rejection by the planner is a user error, even if we don't recognize its message.
fn users(told: Diagnostic) -> Diagnostic {
    if told.code != Code::Datafusion {
        return told;
    }
    Diagnostic { code: Code::InvalidArgument, message: format!("cannot plan the query: {}", told.message), ..told }
}

/// Wraps a [`Diagnostic`] in a DataFusion error, for [`diagnose`] to unwrap.
pub(crate) fn external(diagnostic: Diagnostic) -> DataFusionError {
    DataFusionError::External(Box::new(diagnostic))
}

fn own(error: &DataFusionError) -> Option<Diagnostic> {
    let mut at = error;
    loop {
        match at {
            DataFusionError::External(inner) => return inner.downcast_ref::<Diagnostic>().cloned(),
            DataFusionError::Context(_, inner) | DataFusionError::Diagnostic(_, inner) => at = inner,
            DataFusionError::Shared(inner) => at = inner,
            _ => return None,
        }
    }
}

fn place(error: &DataFusionError) -> Option<Span> {
    let span = error.diagnostic()?.span?;
    let location = |l: datafusion::common::Location| Location { line: l.line, column: l.column };
    tokens::span_of(ParserSpan { start: location(span.start), end: location(span.end) })
}

fn first_line(text: &str) -> String {
    text.lines().next().unwrap_or_default().trim().trim_end_matches('.').to_owned()
}

/// An unknown or ambiguous name.
pub(crate) fn schema(error: &SchemaError) -> Diagnostic {
    match error {
        SchemaError::FieldNotFound { field, valid_fields } => {
            let names: Vec<&str> = valid_fields.iter().map(|c| c.name.as_str()).collect();
            if let Some(row) = field.relation.as_ref().filter(|relation| relation.schema() == Some(FIELDS_OF)) {
                let message = format!("the ROW `{}` has no field `{}`", row.table(), field.name);
                let hint = match nearest(&field.name, &names) {
                    Some(near) => format!("did you mean `{near}`?"),
                    None => format!("available fields: {}", listed(&names)),
                };
                return Diagnostic::new(Code::UnknownColumn, message).hint(hint);
            }

            if let Some(relation) = &field.relation
                && !valid_fields.iter().any(|c| c.relation.as_ref().is_some_and(|r| r.table() == relation.table()))
            {
                return match valid_fields.iter().find(|c| c.name == relation.table()) {
                    Some(row) => {
                        let message = format!("column `{}` has no field `{}`", row.name, field.name);
                        Diagnostic::new(Code::UnknownColumn, message)
                    }
                    None => no_relation(relation.table()),
                };
            }

            let message = match &field.relation {
                Some(relation) => format!("column `{}` does not exist in `{}`", field.name, relation.table()),
                None => format!("column `{}` does not exist", field.name),
            };
            let diagnostic = Diagnostic::new(Code::UnknownColumn, message);
            match nearest(&field.name, &names) {
                Some(near) => diagnostic.hint(format!("did you mean `{near}`?")),
                None if names.is_empty() => diagnostic.hint("the query has no FROM clause"),
                None => diagnostic.hint(format!("available columns: {}", listed(&names))),
            }
        }
        SchemaError::AmbiguousReference { field } => {
            Diagnostic::new(Code::AmbiguousName, format!("column reference `{}` is ambiguous", field.name))
                .hint("qualify it with a table name or alias: t.column")
        }
        SchemaError::DuplicateQualifiedField { name, .. } | SchemaError::DuplicateUnqualifiedField { name } => {
            Diagnostic::new(Code::DuplicateName, format!("two columns are named `{name}`")).hint("rename one of them with AS")
        }
    }
}

/// Joins the first few `names` with commas, using SQL type names in generated names.
fn listed(names: &[&str]) -> String {
    const SHOWN_MAX: usize = 20;
    let mut shown: Vec<String> = names.iter().map(|name| in_sql_types(name)).collect();
    shown.dedup();
    if shown.len() > SHOWN_MAX {
        shown.truncate(SHOWN_MAX);
        shown.push("…".to_owned());
    }
    shown.join(", ")
}

/// The name that differs least from `name`, if few letters differ.
fn nearest<'n>(name: &str, names: &[&'n str]) -> Option<&'n str> {
    // The comparison is quadratic.
    const COMPARED_BYTES_MAX: usize = 256;

    let lower = name.to_lowercase();
    names
        .iter()
        .filter(|n| n.len().max(name.len()) <= COMPARED_BYTES_MAX)
        .map(|n| (datafusion::common::utils::datafusion_strsim::levenshtein(&lower, &n.to_lowercase()), *n))
        .filter(|(distance, n)| *distance <= 1 + n.len() / 4)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, n)| n)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn what_has_no_code_of_its_own_is_a_gap_of_ours() {
        let statement = Span { start: 3, end: 9 };
        let told = diagnose(&DataFusionError::Internal("something that nobody has seen before".into()), statement);
        assert_eq!((told.code, told.span), (Code::Datafusion, Some(statement)));

        let refused = diagnose(&DataFusionError::Plan("something that nobody has seen before".into()), statement);
        assert_eq!((refused.code, refused.span), (Code::InvalidArgument, Some(statement)));

        let known = diagnose(&DataFusionError::Plan("Invalid function 'frob'.\nDid you mean 'floor'?".into()), statement);
        assert_eq!(known.code, Code::UnknownFunction);
        assert_eq!(known.message, "function `frob` does not exist");

        let types = diagnose(
            &DataFusionError::Plan("Cannot coerce arithmetic expression Int64 + Utf8View to valid types".into()),
            statement,
        );
        assert_eq!((types.code, types.message.as_str()), (Code::TypeMismatch, "operator does not exist: BIGINT + STRING"));
    }
}
