//! Rejects aggregate clauses on a scalar function, as in `upper(x) OVER ()`. DataFusion would ignore them.

use std::ops::ControlFlow;

use datafusion::common::Result;
use sqlparser::ast::{DuplicateTreatment, Expr, Function, FunctionArgumentClause, FunctionArguments, Visit};

use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::parse::{names, walk};

/// `is_scalar` gets names in lower case.
pub(crate) fn check(syntax: &impl Visit, is_scalar: impl Fn(&str) -> bool) -> Result<()> {
    let found = walk::expressions(syntax, |expr| {
        if let Expr::Function(call) = expr
            && let Some(clause) = clause_of(call)
            && is_scalar(&names::last(&call.name).to_ascii_lowercase())
        {
            let code = if call.over.is_some() { Code::UnsupportedOver } else { Code::InvalidArgument };
            let what = format!("`{}` does not support {clause}: it is not an aggregate or window function", call.name);
            return ControlFlow::Break(
                Diagnostic::new(code, what)
                    .at(names::span(&call.name))
                    .hint("move the clause to the aggregate function that it belongs to"),
            );
        }

        ControlFlow::Continue(())
    });
    found.break_value().map_or(Ok(()), |error| Err(external(error)))
}

fn clause_of(call: &Function) -> Option<&'static str> {
    let FunctionArguments::List(list) = &call.args else { return None };
    let clauses = [
        (call.over.is_some(), "OVER"),
        (call.filter.is_some(), "FILTER"),
        (!call.within_group.is_empty(), "WITHIN GROUP"),
        (call.null_treatment.is_some(), "IGNORE NULLS or RESPECT NULLS"),
        (list.duplicate_treatment == Some(DuplicateTreatment::Distinct), "DISTINCT"),
        (list.clauses.iter().any(|clause| matches!(clause, FunctionArgumentClause::OrderBy(_))), "ORDER BY"),
    ];
    clauses.into_iter().find_map(|(stands, name)| stands.then_some(name))
}

#[cfg(test)]
mod tests {
    #[test]
    fn datafusion_still_ignores_over_on_a_scalar_function() {
        let sql = "SELECT upper('a') OVER ()";
        assert_eq!(crate::workarounds::in_datafusion(sql).expect("it runs"), "A");
    }
}
