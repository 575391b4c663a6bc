//! Finds edits of a WebAssembly function's limits after which a row and its retraction might not both fail or both succeed.
//!
//! The limits are not part of a call's term, because a job that has stopped for lack of fuel must be able to resume with more.

use std::collections::BTreeMap;

use datafusion::physical_expr::ScalarFunctionExpr;
use tiderace_wasm::Limits;

use super::backfill::expressions;
use super::descriptor::has_descriptor;
use super::term::Physical;
use crate::bind::large::stepwise::steps_of;
use crate::functions::CheckedCall;
use crate::job::JobPlan;
use crate::operators::RowPolicy;
use crate::optimize::checked_expressions::compiled_body;
use crate::stream::properties::ChangeKind;
use crate::user_functions::call::{External, Implementation, UserCall};

pub(super) const HINT: &str = "keep the old 'fuel' and 'memory', or run the new SQL as a second job with its own checkpoint \
                               directory and sinks";

/// A call of a module for rows that can be retracted.
struct Call {
    node: usize,
    name: String,
    identity: String,
    limits: Limits,
}

/// Whether the job continues without a changing row for which a module fails.
pub(super) fn skips_rows(job: &JobPlan) -> bool {
    calls(job).iter().any(|call| job.stream.nodes[call.node].policy != RowPolicy::Fail)
}

/// The nodes of `new` that cannot keep their state, each with the reason.
pub(super) fn conflicts(old: &JobPlan, new: &JobPlan, may_have_skipped: bool) -> BTreeMap<usize, String> {
    let before = calls(old);
    let after = calls(new);
    let mut found = BTreeMap::new();
    for call in &after {
        let earlier = limits_of(&before, &call.identity);
        if earlier.is_empty() || earlier == limits_of(&after, &call.identity) {
            continue;
        }

        let why = if earlier.iter().any(|was| call.limits.fuel < was.fuel || call.limits.memory_bytes < was.memory_bytes) {
            "has a lower limit, so it could fail on the retraction of an earlier row"
        } else if may_have_skipped && earlier != [call.limits] {
            "has a higher limit, so it could retract a row that was skipped"
        } else {
            continue;
        };
        found.insert(call.node, format!("function {} {why}", call.name));
    }

    // Only nodes with a descriptor get a verdict.
    for (at, node) in new.stream.nodes.iter().enumerate() {
        let mut steps = node.inputs.iter().filter(|edge| !has_descriptor(&new.stream[edge.from].op));
        if let Some(reason) = steps.find_map(|edge| found.get(&(edge.from.0 as usize)).cloned()) {
            found.insert(at, reason);
        }
    }

    found
}

/// Several functions may share their code and differ in their limits.
fn limits_of(calls: &[Call], identity: &str) -> Vec<Limits> {
    let mut limits: Vec<Limits> = calls.iter().filter(|call| call.identity == identity).map(|call| call.limits).collect();
    limits.dedup();
    limits
}

fn calls(job: &JobPlan) -> Vec<Call> {
    let mut calls = Vec::new();
    for (at, node) in job.stream.nodes.iter().enumerate() {
        let mut with_inputs = node.inputs.iter().map(|edge| &job.stream[edge.from]).chain([node]);
        if !job.modules.is_empty()
            && with_inputs.any(|node| node.changes == ChangeKind::Retract)
            && let Some(chain) = node.op.clone().chain_mut()
        {
            for expr in expressions(chain) {
                add_calls(expr, at, &mut calls);
            }
        }
    }

    calls
}

fn add_calls(expr: &Physical, node: usize, calls: &mut Vec<Call>) {
    let mut parts = expr.children();
    let call = expr.downcast_ref::<CheckedCall>().map(CheckedCall::call).or_else(|| expr.downcast_ref());
    if let Some(function) = call.map(ScalarFunctionExpr::fun) {
        parts.extend(compiled_body(function));
        parts.extend(steps_of(function).into_iter().flatten().map(|(step, _)| step));
        match UserCall::of(function).map(|call| &call.implementation) {
            Some(Implementation::Sql { body, .. }) => parts.push(body),
            Some(Implementation::External { code: External::Wasm(code), identity }) => {
                calls.push(Call { node, name: function.name().to_owned(), identity: identity.clone(), limits: code.limits() });
            }
            _ => {}
        }
    }

    for part in parts {
        add_calls(part, node, calls);
    }
}
