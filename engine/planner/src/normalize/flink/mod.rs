//! Flink's functions, in terms of ours. [`forms`] has the calls that would otherwise be errors, and always applies. [`results`]
//! changes calls that otherwise follow PostgreSQL, and applies only with `SET 'sql.functions' = 'flink'`.

pub(crate) mod by_type;
pub(crate) mod forms;
mod nulls;
pub(crate) mod results;

use sqlparser::ast::{Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments};

use crate::error::{Code, Diagnostic};
use crate::parse::names;

/// A call with an unqualified name and positional arguments.
struct Call<'e> {
    /// In lower case.
    name: String,
    args: Vec<&'e Expr>,
    /// Whether it has OVER, FILTER, DISTINCT or the like.
    has_clauses: bool,
}

impl<'e> Call<'e> {
    fn of(expr: &'e Expr) -> Option<Self> {
        let Expr::Function(call @ Function { args: FunctionArguments::List(list), .. }) = expr else { return None };
        let args =
            list.args.iter().map(|arg| if let FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)) = arg { Some(arg) } else { None });

        let has_clauses = call.over.is_some()
            || call.filter.is_some()
            || call.null_treatment.is_some()
            || !call.within_group.is_empty()
            || list.duplicate_treatment.is_some()
            || !list.clauses.is_empty();

        let name = (call.name.0.len() == 1).then(|| names::last(&call.name).to_ascii_lowercase())?;
        Some(Self { name, args: args.collect::<Option<_>>()?, has_clauses })
    }
}

fn refusal(what: &str, reason: &str, hint: &str) -> Diagnostic {
    Diagnostic::new(Code::Unsupported, format!("{what} is not supported: {reason}")).hint(hint)
}
