//! The termination log of a container, which the kubelet shows in the pod's status.

use std::fmt::Write as _;
use std::path::Path;

use tiderace_crds::admin::v1::PlanCheckReply;
use tiderace_crds::admin::{OUTAGE_MARK, Problem};
use tiderace_engine::error::{Code, Diagnostic};

use crate::job::plan_check;

/// The kubelet reads this many bytes of the file.
pub const TERMINATION_BYTES_MAX: usize = 4096;

/// Writes `problems`, a line each, the code first. Without the file (outside of a pod) nothing is written.
pub fn write_problems(path: &Path, problems: &[Problem]) {
    write(path, &problems_text(problems));
}

fn is_outage(problem: &Problem) -> bool {
    let error = |code| Diagnostic { hint: problem.hint.clone(), ..Diagnostic::new(code, "") };
    Code::ALL.iter().any(|code| code.to_string() == problem.code && error(*code).is_outage())
}

/// Writes the answer of a plan check, with as many of its errors as fit.
pub fn write_plan_check(path: &Path, reply: &PlanCheckReply) {
    write(path, &plan_check_text(reply));
}

fn write(path: &Path, text: &str) {
    if let Err(error) = std::fs::write(path, text) {
        tracing::debug!(path = %path.display(), %error, "cannot write the termination log");
    }
}

fn problems_text(problems: &[Problem]) -> String {
    let mut text = String::new();
    for problem in problems {
        let _infallible = write!(text, "{}", problem.code);
        if is_outage(problem) {
            text.push_str(OUTAGE_MARK);
        }

        if let (Some(line), Some(column)) = (problem.line, problem.column) {
            let _infallible = write!(text, " line {line}, column {column}");
        }

        let _infallible = write!(text, ": {}", problem.message);
        if let Some(hint) = &problem.hint {
            let _infallible = write!(text, " ({hint})");
        }
        text.push('\n');
    }

    text.truncate(text.floor_char_boundary(TERMINATION_BYTES_MAX));
    text
}

fn plan_check_text(reply: &PlanCheckReply) -> String {
    let mut reply = reply.clone();
    loop {
        let text = plan_check::to_json(&reply);
        if text.len() <= TERMINATION_BYTES_MAX {
            return text;
        }

        // The outcome and its first reason count more than a warning.
        let operators = reply.state.as_mut().map(|state| &mut state.operators).filter(|operators| operators.len() > 1);
        if operators.and_then(Vec::pop).is_some() || reply.warnings.pop().is_some() {
            continue;
        }

        if reply.errors.len() > 1 {
            reply.errors.pop();
        } else if let Some(error) = reply.errors.first_mut() {
            error.hint = None;
            error.message.truncate(error.message.floor_char_boundary(error.message.len() / 2));
        } else if reply.state.as_mut().and_then(|state| state.operators.pop()).is_none() {
            return text;
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use tiderace_crds::admin::v1::{OperatorChange, StateDiff, StateOutcome};

    use super::*;

    fn problem(message: &str) -> Problem {
        Problem { code: "TR-1001".into(), message: message.into(), hint: Some("look".into()), line: Some(3), column: Some(7) }
    }

    #[test]
    fn the_code_comes_first() {
        assert_eq!(problems_text(&[problem("no table `x`")]), "TR-1001 line 3, column 7: no table `x` (look)\n");
    }

    #[test]
    fn nothing_is_longer_than_the_kubelet_reads() {
        for length in [10, 3000, 5000, 100_000] {
            let problems = vec![problem(&"ä\"".repeat(length)); 20];
            let text = problems_text(&problems);
            assert!(text.len() <= TERMINATION_BYTES_MAX && text.starts_with("TR-1001"));
            let mut reply = PlanCheckReply::new(false, "1");
            reply.warnings = problems.clone();
            reply.errors = problems;
            let text = plan_check_text(&reply);
            assert!(text.len() <= TERMINATION_BYTES_MAX);
            let back: PlanCheckReply = serde_json::from_str(&text).unwrap();
            assert!(!back.errors.is_empty() && !back.valid);
        }
    }

    #[test]
    fn a_long_state_diff_keeps_its_outcome_and_its_first_reason() {
        let mut reply = PlanCheckReply::new(true, "1");
        let operators = (0..20).map(|at| OperatorChange::new(at.to_string(), "dropped", "x".repeat(400)));
        reply.state = Some(StateDiff::new(StateOutcome::Dropped, operators.collect()));
        reply.warnings = vec![problem("w"); 90];
        let text = plan_check_text(&reply);
        let state = serde_json::from_str::<PlanCheckReply>(&text).unwrap().state.unwrap();
        assert!(text.len() <= TERMINATION_BYTES_MAX && state.outcome == StateOutcome::Dropped && state.operators[0].name == "0");
    }
}
