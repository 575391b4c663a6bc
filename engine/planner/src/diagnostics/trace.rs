//! Records the plan after each step, for `explain --trace`.

use std::cell::RefCell;
use std::fmt::Display;

/// The maximum size of a trace. Later steps are omitted.
const TRACE_BYTES_MAX: usize = 16 << 20;

/// The steps so far, each with its name and the plan after it. The default records nothing.
#[derive(Default)]
pub(crate) struct Trace(Option<RefCell<Vec<TraceStep>>>);

struct TraceStep {
    name: String,
    /// `None` if the step changed nothing.
    plan: Option<String>,
    /// The size of all plans up to this one.
    total_bytes: usize,
}

impl Trace {
    pub(crate) fn enabled() -> Self {
        Self(Some(RefCell::default()))
    }

    /// Records a step.
    pub(crate) fn step(&self, name: &str, plan: impl Display) {
        self.record(name, &plan, true);
    }

    /// Records a step only if it changed the plan.
    pub(crate) fn change(&self, name: &str, plan: impl Display) {
        self.record(name, &plan, false);
    }

    fn record(&self, name: &str, plan: &dyn Display, lists_unchanged: bool) {
        let Some(steps) = &self.0 else { return };
        let mut steps = steps.borrow_mut();
        let bytes = steps.last().map_or(0, |step| step.total_bytes);
        if bytes > TRACE_BYTES_MAX {
            return;
        }

        let plan = Some(plan.to_string()).filter(|plan| Some(plan) != steps.iter().rev().find_map(|step| step.plan.as_ref()));
        if plan.is_some() || lists_unchanged {
            steps.push(TraceStep { name: name.to_owned(), total_bytes: bytes + plan.as_ref().map_or(0, String::len), plan });
        }
    }

    /// The number of steps so far.
    pub(crate) fn position(&self) -> usize {
        self.0.as_ref().map_or(0, |steps| steps.borrow().len())
    }

    /// Drops the steps after `position`.
    pub(crate) fn rewind(&self, position: usize) {
        if let Some(steps) = &self.0 {
            steps.borrow_mut().truncate(position);
        }
    }

    pub(crate) fn into_text(self) -> String {
        let steps = self.0.map(RefCell::into_inner).unwrap_or_default();
        let mut text = String::new();
        for step in &steps {
            text += &match &step.plan {
                Some(plan) => format!("== {} ==\n{}\n", step.name, plan.trim_end()),
                None => format!("== {}: no change ==\n", step.name),
            };
        }

        if steps.last().is_some_and(|step| step.total_bytes > TRACE_BYTES_MAX) {
            text += &format!("== later steps omitted: the trace exceeds {TRACE_BYTES_MAX} bytes ==\n");
        }

        text
    }
}
