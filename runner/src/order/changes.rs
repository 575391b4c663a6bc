//! An edit's verdicts in the terms of the admin API.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use tiderace_connect::connect::Secrets;
use tiderace_crds::admin::v1::{OperatorChange, StateOutcome};
use tiderace_planner::plan::{OperatorVerdict, Verdict};

/// The most operators that a reply or a status names.
pub const OPERATORS_MAX: usize = 20;
/// The longest name or reason, in bytes.
const TEXT_BYTES_MAX: usize = 400;
/// Stands for the operators of a job that can't be compared one by one.
pub const ALL_OPERATORS: &str = "all operators";

fn loses_state(one: &OperatorVerdict) -> bool {
    matches!(one.verdict, Verdict::Partial | Verdict::Dropped)
}

pub fn outcome(verdicts: &[OperatorVerdict]) -> StateOutcome {
    let mut own = verdicts.iter().filter(|one| !one.is_inherited);
    if own.clone().any(|one| one.verdict == Verdict::Refuse) {
        StateOutcome::Refused
    } else if own.any(loses_state) {
        StateOutcome::Dropped
    } else {
        StateOutcome::Kept
    }
}

/// The verdicts other than `keep`, the worst first.
pub fn changes(verdicts: &[OperatorVerdict], secrets: &Secrets) -> Vec<OperatorChange> {
    let mut changed: Vec<_> = verdicts.iter().filter(|one| one.verdict != Verdict::Keep && !one.is_inherited).collect();
    changed.sort_by_key(|one| Reverse((one.verdict == Verdict::Refuse, loses_state(one))));
    changed.into_iter().take(OPERATORS_MAX).map(|one| change(&one.subject, one.verdict, &one.reason, secrets)).collect()
}

/// The operators whose state is removed or left incomplete.
pub fn dropped(verdicts: &[OperatorVerdict]) -> Vec<String> {
    // An operator and its replacement may have one name.
    let mut seen = BTreeSet::new();
    let lost = verdicts.iter().filter(|one| loses_state(one) && !one.is_inherited && seen.insert(&one.name));
    lost.take(OPERATORS_MAX).map(|one| cut(&one.name)).collect()
}

pub fn change(name: &str, verdict: Verdict, reason: &str, secrets: &Secrets) -> OperatorChange {
    OperatorChange::new(cut(name), verdict.to_string(), cut(&secrets.redact(reason)))
}

fn cut(text: &str) -> String {
    cut_to(text, TEXT_BYTES_MAX)
}

/// Shortens a text that is longer than `bytes_max`, and marks that with an ellipsis.
pub fn cut_to(text: &str, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text.to_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(bytes_max - '…'.len_utf8())])
}
