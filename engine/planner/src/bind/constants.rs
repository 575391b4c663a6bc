//! Finds invalid constants when the job is planned, not when its first row comes: `CAST('2020-13-01' AS DATE)`, an unknown time zone, an
//! invalid pattern.
//!
//! An expression without columns is computed. A call with some constant arguments is computed with a placeholder value for each
//! other one; only errors that don't depend on the row are reported ([`Code::InvalidArgument`]).

use std::ops::ControlFlow;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::Schema;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, DataFusionError, ExprSchema, Result};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{BinaryExpr, ColumnarValue, Expr, ExprSchemable, LogicalPlan, Operator, Volatility};
use sqlparser::ast::{self, Spanned, Visit};

use crate::compile::physical;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic, Span};
use crate::functions::{fails_only_on_constants, placeholder};
use crate::operators::chain::classify;
use crate::parse::tokens::span_of;
use crate::parse::walk;
use crate::tree::{PlanWalk, Walk};

/// Functions that DataFusion rewrites during simplification and can't evaluate directly.
const SIMPLIFIED_AWAY: &[&str] = &["coalesce", "nvl", "nvl2", "ifnull"];

/// An error, and the constants to look for in the SQL.
struct Fault {
    error: Box<Diagnostic>,
    texts: Vec<String>,
    function: Option<String>,
}

/// Checks every expression of an analyzed plan; `ast` provides the source spans.
pub(crate) fn check(plan: &LogicalPlan, ast: &impl Visit) -> Result<()> {
    plan.apply_nested(|node| {
        let schema = merge_schema(&node.inputs());
        node.apply_exprs(|expr| {
            check_expr(expr, &schema, ast)?;
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    Ok(())
}

/// Checks one expression over the columns of `schema`.
pub(crate) fn check_expr(expr: &Expr, schema: &DFSchema, ast: &impl Visit) -> Result<()> {
    expr.apply(|part| {
        if is_constant(part) {
            if !matches!(part, Expr::Literal(..)) {
                compute(part, part).map_err(|fault| placed(fault, ast))?;
            }
            return Ok(TreeNodeRecursion::Jump);
        }

        if let Some(sample) = with_samples(part, schema)
            && let Err(fault) = compute(&sample, part)
            && is_argument(&sample, &fault)
        {
            return Err(placed(fault, ast));
        }

        Ok(TreeNodeRecursion::Continue)
    })?;

    Ok(())
}

/// Computes an expression that reads no column.
pub(crate) fn value_of(expr: &Expr) -> Result<ColumnarValue, DataFusionError> {
    let options = RecordBatchOptions::new().with_row_count(Some(1));
    let one_row = RecordBatch::try_new_with_options(std::sync::Arc::new(Schema::empty()), Vec::new(), &options)?;
    physical(expr, &DFSchema::empty())?.evaluate(&one_row)
}

/// Whether a value is the same for all rows and at all times.
fn is_constant(expr: &Expr) -> bool {
    let mut is_constant = true;
    let walked = expr.apply(|part| {
        is_constant &= match part {
            Expr::Literal(..)
            | Expr::Alias(_)
            | Expr::BinaryExpr(_)
            | Expr::Like(_)
            | Expr::SimilarTo(_)
            | Expr::Not(_)
            | Expr::IsNull(_)
            | Expr::IsNotNull(_)
            | Expr::Negative(_)
            | Expr::Between(_)
            | Expr::Case(_)
            | Expr::Cast(_)
            | Expr::TryCast(_)
            | Expr::InList(_) => true,
            Expr::ScalarFunction(call) => {
                call.func.signature().volatility == Volatility::Immutable && !SIMPLIFIED_AWAY.contains(&call.func.name())
            }
            _ => false,
        };

        Ok(if is_constant { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    });

    walked.is_ok() && is_constant
}

/// The call with a placeholder for each non-constant argument, or `None` if there is nothing to check.
fn with_samples(expr: &Expr, schema: &dyn ExprSchema) -> Option<Expr> {
    let sampled = |function: &str, position: usize, arg: &Expr| -> Option<Expr> {
        if is_constant(arg) {
            return Some(arg.clone());
        }
        placeholder(function, position, &arg.get_type(schema).ok()?).map(|value| Expr::Literal(value, None))
    };

    let says_something = |args: &[&Expr]| args.iter().any(|arg| is_constant(arg));
    match expr {
        Expr::ScalarFunction(call) => {
            let is_checked = crate::functions::builtin(call.func.name()).is_ok() || fails_only_on_constants(call.func.name());
            let args: Vec<&Expr> = call.args.iter().collect();
            if !is_checked || call.func.signature().volatility != Volatility::Immutable || !says_something(&args) {
                return None;
            }
            let args = args.into_iter().enumerate().map(|(at, arg)| sampled(call.func.name(), at, arg)).collect::<Option<_>>()?;
            Some(Expr::ScalarFunction(ScalarFunction::new_udf(call.func.clone(), args)))
        }
        Expr::BinaryExpr(BinaryExpr { left, op, right })
            if matches!(
                op,
                Operator::RegexMatch | Operator::RegexIMatch | Operator::RegexNotMatch | Operator::RegexNotIMatch
            ) && is_constant(right) =>
        {
            let left = Box::new(sampled("~", 0, left)?);
            Some(Expr::BinaryExpr(BinaryExpr { left, op: *op, right: right.clone() }))
        }
        _ => None,
    }
}

/// Whether the constants caused the error, not the placeholders.
fn is_argument(sample: &Expr, fault: &Fault) -> bool {
    let is_foreign = match sample {
        Expr::ScalarFunction(call) => fails_only_on_constants(call.func.name()),
        _ => true,
    };
    is_foreign || fault.error.code == Code::InvalidArgument
}

/// Computes `expr`, which has no columns; a fault is attributed to `told`.
fn compute(expr: &Expr, told: &Expr) -> Result<(), Fault> {
    let Err(error) = value_of(expr) else { return Ok(()) };
    let (code, message) = classify(&error);

    // Keep the hint from the function's own diagnostic.
    let hint = match error.find_root() {
        DataFusionError::External(inner) => inner.downcast_ref::<Diagnostic>().and_then(|own| own.hint.clone()),
        _ => None,
    };

    // A row error gets a different code when it would affect every row.
    let code = match code {
        Code::RowExpression => Code::InvalidArgument,
        Code::InvalidCast => Code::TypeMismatch,
        other => other,
    };

    let mut texts = Vec::new();
    let _always_walks = told.apply(|part| {
        if let Expr::Literal(value, _) = part
            && let Some(text) = value.try_as_str().flatten()
        {
            texts.extend((!text.is_empty()).then(|| text.to_owned()));
        }
        Ok(TreeNodeRecursion::Continue)
    });

    // The string quoted in the message is the invalid one.
    texts.sort_by_key(|text| !message.contains(text.as_str()));
    let (code, message) = match texts.last() {
        // DataFusion's message renders the pattern over several lines.
        Some(pattern) if message.contains("Regular expression did not compile") => {
            (Code::InvalidArgument, format!("'{pattern}' is not a valid regular expression"))
        }
        _ => (code, message),
    };

    let function = match told {
        Expr::ScalarFunction(call) => Some(call.func.name().to_owned()),
        _ => None,
    };
    let error = Diagnostic::new(code, message).hint(hint.unwrap_or_else(|| "this constant would fail for every row".to_owned()));
    Err(Fault { error: Box::new(error), texts, function })
}

/// Points at the constant, or else at the call, that a fault is about.
fn placed(fault: Fault, ast: &impl Visit) -> DataFusionError {
    let constant = |value: &ast::ValueWithSpan| {
        let text = value.value.clone().into_string()?;
        fault.texts.iter().position(|wanted| *wanted == text).zip(span_of(value.span))
    };
    let is_function = |name: &str| fault.function.as_ref().is_some_and(|wanted| name.eq_ignore_ascii_case(wanted));

    // Each has a rank; 0 is best.
    let mut matches: Vec<(usize, Span)> = Vec::new();
    let _: ControlFlow<()> = walk::expressions(ast, |expr| {
        matches.extend(match expr {
            ast::Expr::Value(value) => constant(value),
            ast::Expr::TypedString(typed) => constant(&typed.value),
            ast::Expr::Function(call) if is_function(&call.name.to_string()) => {
                span_of(call.name.span()).map(|span| (usize::MAX, span))
            }
            _ => None,
        });
        ControlFlow::Continue(())
    });
    external(fault.error.at(matches.into_iter().min_by_key(|(rank, _)| *rank).map(|(_, span)| span)))
}
