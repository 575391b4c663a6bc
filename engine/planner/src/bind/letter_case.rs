//! Unquoted names match without regard to case where that is unambiguous; the spelling of the definition wins.
//!
//! DataFusion compares names exactly; when it finds none, it lists those in scope. So a query is planned as written. If a name
//! wasn't found and exactly one in its scope differs only in case, it gets that spelling, and the query is planned again. Quoted
//! names are never changed. After a few such names all others in that scope are corrected together, because generated upper-case
//! SQL may have a thousand of them.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::ControlFlow;

use datafusion::common::{Column, DataFusionError, SchemaError};
use sqlparser::ast::{AccessExpr, BinaryOperator, Expr, Ident, Select, SelectItem, TableFactor, Visit, VisitMut, VisitorMut};

use crate::diagnostics::{external, schema};
use crate::error::{Code, Diagnostic};
use crate::parse::{tokens, walk};

/// The maximum number of times that a query is replanned.
const REPLANS_MAX: usize = 500;
/// This many names are corrected one by one.
const SINGLE_MAX: usize = 4;

/// Plans `ast` with `attempt`, correcting the spelling of unquoted names until it plans or fails for another reason.
pub(crate) fn with_spelling<A: Visit + VisitMut, T>(
    ast: &mut A,
    mut attempt: impl FnMut(&A) -> Result<T, DataFusionError>,
) -> Result<T, DataFusionError> {
    for count in 0..REPLANS_MAX {
        let error = match attempt(ast) {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        let Some((wrong, right)) = correction(&error)? else { return Err(located(ast, error)) };
        if !respell(ast, &wrong, &right) {
            return Err(located(ast, error));
        }
        if count >= SINGLE_MAX
            && let Some(SchemaError::FieldNotFound { valid_fields, .. }) = schema_error(&error)
        {
            respell_all(ast, valid_fields);
        }
    }
    attempt(ast)
}

/// Respells the names in an error message as written in `text`. The planner reports them as defined, or in lower case.
pub(crate) fn as_written(error: Diagnostic, text: &str) -> Diagnostic {
    let Some(place) = error.span.and_then(|span| text.get(span.start..span.end)) else { return error };
    let words: HashSet<&str> = place.split(|ch: char| !ch.is_alphanumeric() && ch != '_').collect();
    let parts = error.message.split('`').enumerate().map(|(at, part)| {
        // Every second part is between quotes, and so is a name.
        let mut same = words.iter().filter(|word| at % 2 == 1 && word.eq_ignore_ascii_case(part));
        match (same.next(), same.next()) {
            (Some(word), None) => *word,
            _ => part,
        }
    });
    let message = parts.collect::<Vec<_>>().join("`");
    Diagnostic { message, ..error }
}

/// Adds a span to an error about an unresolved name.
fn located<A: Visit>(ast: &A, error: DataFusionError) -> DataFusionError {
    let Some(found @ SchemaError::FieldNotFound { field, .. }) = schema_error(&error) else { return error };
    let (mut place, mut may_be_string) = (None, false);
    let is_quoted =
        |expr: &Expr| matches!(expr, Expr::Identifier(name) if name.quote_style == Some('"') && name.value == field.name);
    let _: ControlFlow<()> = walk::expressions(ast, |expr: &Expr| {
        may_be_string |= match expr {
            Expr::BinaryOp { op: BinaryOperator::Eq | BinaryOperator::NotEq, right, .. } => is_quoted(right),
            Expr::Like { pattern, .. } | Expr::ILike { pattern, .. } => is_quoted(pattern),
            Expr::InList { list, .. } => list.iter().any(is_quoted),
            _ => false,
        };
        let ident = match expr {
            Expr::Identifier(ident) => Some(ident),
            Expr::CompoundIdentifier(idents) => idents.last(),
            Expr::CompoundFieldAccess { access_chain, .. } => {
                let last = access_chain.last().and_then(|access| match access {
                    AccessExpr::Dot(Expr::Value(name)) => Some(name),
                    _ => None,
                });
                if let Some(name) = last.filter(|name| name.value.clone().into_string().as_deref() == Some(&field.name)) {
                    place = tokens::span_of(name.span);
                    return ControlFlow::Break(());
                }
                None
            }
            _ => None,
        };
        match ident.filter(|ident| ident.value == field.name) {
            Some(ident) => {
                place = tokens::span_of(ident.span);
                ControlFlow::Break(())
            }
            None => ControlFlow::Continue(()),
        }
    });
    match place {
        Some(place) if may_be_string => {
            let error = schema(found).at(place);
            let hint = format!(
                "strings take single quotes: {}. If you meant a column: {}",
                crate::infer::literal(&field.name),
                error.hint.as_deref().unwrap_or_default()
            );
            external(error.hint(hint))
        }
        Some(place) => external(schema(found).at(place)),
        None => error,
    }
}

/// The parts of the unresolved name, and their correct spelling.
fn correction(error: &DataFusionError) -> Result<Option<(Vec<String>, Vec<String>)>, DataFusionError> {
    let Some(SchemaError::FieldNotFound { field, valid_fields }) = schema_error(error) else { return Ok(None) };
    let parts = |column: &Column| -> Vec<String> {
        column.relation.iter().map(|r| r.table().to_owned()).chain([column.name.clone()]).collect()
    };
    let wrong = parts(field);
    let mut found = BTreeSet::new();
    for valid in valid_fields {
        let mut right = parts(valid);
        if wrong.len() == 1 {
            right.drain(..right.len() - 1);
        }
        if same(&wrong, &right) {
            found.insert(right);
        } else if wrong.len() == 2 && valid.name.eq_ignore_ascii_case(&wrong[0]) && valid.name != wrong[0] {
            // column.field of a ROW
            found.insert(vec![valid.name.clone(), wrong[1].clone()]);
        }
    }
    match found.len() {
        0 => Ok(None),
        1 => Ok(found.into_iter().next().map(|right| (wrong, right))),
        _ => {
            let names: Vec<String> = found.iter().map(|n| format!("`{}`", n.join("."))).collect();
            let message = format!("`{}` is ambiguous: it could be {}", wrong.join("."), names.join(" or "));
            Err(external(
                Diagnostic::new(Code::AmbiguousName, message).hint("write it in double quotes, spelled as it was defined"),
            ))
        }
    }
}

fn same(a: &[String], b: &[String]) -> bool {
    a.len() == b.len() && a != b && a.iter().zip(b).all(|(x, y)| x.eq_ignore_ascii_case(y))
}

pub(crate) fn schema_error(error: &DataFusionError) -> Option<&SchemaError> {
    match error {
        DataFusionError::SchemaError(inner, _) => Some(inner),
        DataFusionError::Diagnostic(_, inner) | DataFusionError::Context(_, inner) => schema_error(inner),
        DataFusionError::Shared(inner) => schema_error(inner),
        DataFusionError::Collection(all) => all.first().and_then(schema_error),
        _ => None,
    }
}

/// Gives unquoted names the spelling of `valid` where only the case differs. Names that the query itself defines are left alone.
fn respell_all<A: VisitMut>(ast: &mut A, valid: &[Column]) {
    let mut spellings: HashMap<String, Option<&str>> = HashMap::new();
    for column in valid {
        let name = column.name.as_str();
        // Names that differ only in case are ambiguous.
        spellings.entry(name.to_ascii_lowercase()).and_modify(|one| *one = one.filter(|one| *one == name)).or_insert(Some(name));
    }
    let mut given = ColumnAliases(HashSet::new());
    let _: ControlFlow<()> = walk::tree_mut(ast, &mut given);
    let _: ControlFlow<()> = walk::expressions_mut(ast, |expr: &mut Expr| {
        let name = match expr {
            Expr::Identifier(name) => Some(name),
            // Not the field of a ROW.
            Expr::CompoundIdentifier(names)
                if names.len() == 2 && !spellings.contains_key(&names[0].value.to_ascii_lowercase()) =>
            {
                names.last_mut()
            }
            _ => None,
        };
        if let Some(name) = name.filter(|name| name.quote_style.is_none() && !given.0.contains(&name.value))
            && let Some(Some(right)) = spellings.get(&name.value.to_ascii_lowercase())
        {
            name.value = (*right).to_owned();
        }
        ControlFlow::Continue(())
    });
}

/// The names that a query gives to columns.
struct ColumnAliases(HashSet<String>);

impl VisitorMut for ColumnAliases {
    type Break = ();

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<()> {
        self.0.extend(select.projection.iter().filter_map(|item| match item {
            SelectItem::ExprWithAlias { alias, .. } => Some(alias.value.clone()),
            _ => None,
        }));
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Derived { alias: Some(alias), .. } | TableFactor::Table { alias: Some(alias), .. } = factor {
            self.0.extend(alias.columns.iter().map(|column| column.name.value.clone()));
        }
        ControlFlow::Continue(())
    }
}

/// Corrects the unquoted occurrences of a name. Returns whether there were any.
fn respell<A: VisitMut>(ast: &mut A, wrong: &[String], right: &[String]) -> bool {
    let mut changed = false;
    let mut mend = |idents: &mut [Ident]| {
        let is_it = |idents: &[Ident]| {
            idents.iter().zip(wrong).all(|(ident, part)| ident.value == *part)
                && idents.iter().zip(wrong.iter().zip(right)).all(|(ident, (w, r))| w == r || ident.quote_style.is_none())
        };
        // `column.field` may follow a table name; a single name must come first.
        let last = if wrong.len() == 1 { 0 } else { idents.len().saturating_sub(wrong.len()) };
        for start in 0..=last {
            let Some(here) = idents.get_mut(start..start + wrong.len()).filter(|here| is_it(here)) else { continue };
            for (ident, part) in here.iter_mut().zip(right) {
                ident.value.clone_from(part);
            }
            changed = true;
        }
    };
    let _: ControlFlow<()> = walk::expressions_mut(ast, |expr: &mut Expr| {
        match expr {
            Expr::Identifier(ident) => mend(std::slice::from_mut(ident)),
            Expr::CompoundIdentifier(idents) => mend(idents),
            Expr::CompoundFieldAccess { .. } => {}
            _ => {}
        }
        ControlFlow::Continue(())
    });
    changed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Span;

    #[test]
    fn errors_show_names_as_they_were_written() {
        let text = "SELECT FROB(Id) FROM t";
        let place = Span { start: 7, end: 15 };
        let told = |message: &str| as_written(Diagnostic::new(Code::UnknownFunction, message).at(place), text).message;
        assert_eq!(told("function `frob` does not exist"), "function `FROB` does not exist");
        assert_eq!(told("the id `id` of `t`"), "the id `Id` of `t`");
    }
}
