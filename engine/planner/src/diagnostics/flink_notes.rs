//! Notes about expressions that mean something else in Flink ([`FLINK_DIFFERENCES`]), for a job whose tables are declared in
//! Flink's style.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, ExprSchema};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, LogicalPlan};
use sqlparser::ast::{self, Visit};

use crate::error::{Code, Diagnostic, Span};
use crate::functions::FLINK_DIFFERENCES;
use crate::parse::tokens::{span_of, span_of_node};
use crate::parse::walk;
use crate::settings::functions::Semantics;
use crate::tree::{PlanWalk, Walk};

/// The differences that `sql.functions` doesn't remove.
const UNDER_ANY_SEMANTICS: &[&str] = &["CAST TIMESTAMP", "first_value", "last_value", "listagg", "array_agg"];

/// Names of functions that also have other names. Only these spellings get a note.
const FLINK_ALIASES: &[&str] = &["listagg", "collect", "array_agg", "array_contains", "array_concat"];

/// The differences found in the job, by table index, with the span of their first occurrence.
#[derive(Debug, Default)]
pub(crate) struct FlinkNotes(RefCell<BTreeMap<usize, Option<Span>>>);

impl FlinkNotes {
    /// Scans a query as written; `ast` provides the source spans.
    pub(crate) fn look(&self, plan: &LogicalPlan, ast: &impl Visit, semantics: Semantics) {
        let _nothing_fails = plan.apply_nested(|node| {
            let schema = merge_schema(&node.inputs());
            let is_pattern = matches!(node, LogicalPlan::Extension(it) if it.node.name() == "MatchRecognize");
            node.apply_exprs(|expr| {
                self.scan_expr(expr, &schema, ast, semantics, is_pattern);
                Ok(TreeNodeRecursion::Continue)
            })
        });
    }

    fn scan_expr(&self, expr: &Expr, schema: &DFSchema, ast: &impl Visit, semantics: Semantics, is_pattern: bool) {
        let _nothing_fails = expr.apply(|part| {
            // No other expression can differ, and typing is expensive.
            if matches!(
                part,
                Expr::ScalarFunction(_) | Expr::AggregateFunction(_) | Expr::WindowFunction(_) | Expr::Cast(_) | Expr::TryCast(_)
            ) {
                for (at, one) in FLINK_DIFFERENCES.iter().enumerate() {
                    let differs = semantics == Semantics::Postgresql || UNDER_ANY_SEMANTICS.contains(&one.word);
                    // The rows of a match have the same order in both.
                    let differs = differs && !(is_pattern && one.call.ends_with("of a group"));
                    if differs && !self.0.borrow().contains_key(&at) && (one.applies)(part, schema as &dyn ExprSchema) {
                        let place = place(one.word, ast);
                        if place.is_some() || !FLINK_ALIASES.contains(&one.word) {
                            self.0.borrow_mut().insert(at, place);
                        }
                    }
                }
            }

            Ok(TreeNodeRecursion::Continue)
        });
    }

    /// The notes, in the order of the table.
    pub(crate) fn into_diagnostics(self) -> Vec<Diagnostic> {
        let found = self.0.into_inner().into_iter();
        found
            .map(|(at, place)| {
                let one = &FLINK_DIFFERENCES[at];
                let message = format!("{} {}; in Flink it {}", one.call, one.here, one.flink);
                let note =
                    Diagnostic::new(Code::OtherInFlink, message).hint(format!("to get Flink's result, write {}", one.instead));
                match place {
                    Some(place) => note.at(place),
                    None => note,
                }
            })
            .collect()
    }
}

/// The first occurrence of `word` as a function, a cast or EXTRACT.
fn place(word: &'static str, ast: &impl Visit) -> Option<Span> {
    walk::expressions(ast, |expr| {
        let found = match expr {
            ast::Expr::Function(call) => match call.name.0.last() {
                Some(ast::ObjectNamePart::Identifier(name)) if name.value.eq_ignore_ascii_case(word) => span_of(name.span),
                _ => None,
            },
            ast::Expr::Cast { data_type, .. } => match word.strip_prefix("CAST ") {
                Some(wanted) if data_type.to_string().to_ascii_uppercase().contains(wanted) => span_of_node(expr),
                _ => None,
            },
            ast::Expr::Extract { .. } if word == "EXTRACT" => span_of_node(expr),
            ast::Expr::Substring { .. } if word == "substring" => span_of_node(expr),
            _ => None,
        };
        found.map_or(ControlFlow::Continue(()), ControlFlow::Break)
    })
    .break_value()
}
