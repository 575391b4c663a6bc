//! Chooses the plan version of a job.

use std::collections::BTreeMap;

use super::assembly::Assembled;
use super::{Output, ScriptPlanner};
use crate::diagnostics::trace::Trace;
use crate::error::{Code, Diagnostic, Diagnostics, Span};
use crate::job::JobPlan;
use crate::job::planner::Planner;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::{PlanRule, PlanVersion};
use crate::stream::plan::StreamPlan;

/// A plan with what is known about its version.
pub(crate) struct Versioned {
    pub done: Assembled,
    /// The earliest version that gives this plan.
    pub version: PlanVersion,
    /// The rules of later versions that would change it.
    pub withheld: Vec<PlanRule>,
    /// The plan of version 1, if that differs.
    pub first: Option<StreamPlan>,
    /// One for each withheld rule.
    pub warnings: Vec<Diagnostic>,
}

impl ScriptPlanner<'_> {
    /// Builds the plan in the requested version, or in the newest. Other versions are built only to be compared with it.
    pub(crate) fn assemble_versioned(&self, outputs: &[Output], whole: Span) -> Result<Versioned, Vec<Diagnostic>> {
        // The logical plans of an earlier version get its stream plan.
        let earlier = Some(LogicalRules::of(self.session.options()).version).filter(|version| *version < PlanVersion::NEWEST);
        let requested = earlier.or(self.version_setting).or(self.options.version);
        let wanted = requested.unwrap_or(PlanVersion::NEWEST);
        self.rules_met.take();
        let result = self.assemble_in(wanted, outputs, whole);
        let met = self.rules_met.take();
        if met.is_empty() {
            let (withheld, warnings) = (Vec::new(), Vec::new());
            return result.map(|done| Versioned { done, version: PlanVersion::FIRST, withheld, first: None, warnings });
        }

        let mut results: BTreeMap<_, _> = PlanVersion::all()
            .filter(|version| *version != wanted)
            .map(|version| (version, self.assemble_in(version, outputs, whole)))
            .collect();
        results.insert(wanted, result);
        let plan_of = |version: PlanVersion| results[&version].as_ref().ok().map(|done| &done.plan);
        if let Err(errors) = &results[&wanted] {
            let has_earlier = wanted > PlanVersion::FIRST && plan_of(PlanVersion::FIRST).is_some();
            return Err(if has_earlier { errors.iter().cloned().map(with_first_version_hint).collect() } else { errors.clone() });
        }
        let version = PlanVersion::all().find(|version| plan_of(*version) == plan_of(wanted)).unwrap_or(wanted);
        let withheld: Vec<PlanRule> =
            met.into_iter().filter(|rule| !wanted.has(*rule) && plan_of(rule.first_version()) != plan_of(wanted)).collect();
        let rejection = results[&PlanVersion::NEWEST].as_ref().err().and_then(|errors| errors.first());
        let warnings = withheld.iter().map(|rule| warning(*rule, wanted, rejection)).collect();
        let first = plan_of(PlanVersion::FIRST).filter(|_| version != PlanVersion::FIRST).cloned();
        let done = results.remove(&version).expect("every version was assembled")?;
        Ok(Versioned { done, version, withheld, first, warnings })
    }
}

/// Extends the hint of an error that version 1 doesn't have.
fn with_first_version_hint(error: Diagnostic) -> Diagnostic {
    const HINT: &str = "SET 'plan.version' = '1' runs the job as Tiderace 0.1.0 did, without the corrections of later versions";
    let hint = match &error.hint {
        Some(hint) if hint.ends_with(HINT) => return error,
        Some(hint) => format!("{hint}. Otherwise, {HINT}"),
        None => HINT.to_owned(),
    };
    error.hint(hint)
}

/// `rejection` is the error for which the newest version rejects the job, if it does.
fn warning(rule: PlanRule, chosen: PlanVersion, rejection: Option<&Diagnostic>) -> Diagnostic {
    let hint = match rejection {
        Some(error) => format!("version {} rejects the job: {}", PlanVersion::NEWEST, error.message),
        None => format!(
            "SET 'plan.version' = '{}' applies it; `tiderace diff` shows what that does to the job's state",
            rule.first_version()
        ),
    };
    Diagnostic::new(Code::EarlierPlanVersion, format!("the job uses plan version {chosen}, without the rule {rule}")).hint(hint)
}

/// Plans a script with the newest logical rules. If any of them applies, also plans it without them: for a job of version 1, or
/// else to compare the two. Logical rules can change a view's columns, so nothing is shared between them.
pub(super) fn plan_versioned(
    text: &str,
    options: &Planner,
    trace: &Trace,
    plan: impl Fn(LogicalRules, &Trace) -> Result<(Option<PlanVersion>, Result<JobPlan, Diagnostics>), Diagnostics>,
) -> Result<JobPlan, Diagnostics> {
    let (rules, start) = (LogicalRules::default(), trace.position());
    let (requested, newest) = plan(rules.clone(), trace)?;
    let met = rules.met();
    if met.is_empty() {
        return newest;
    }
    let untraced = Trace::default();
    let wants_first = requested == Some(PlanVersion::FIRST);
    if wants_first {
        trace.rewind(start);
    }
    let (_, first) = plan(LogicalRules::new(PlanVersion::FIRST), if wants_first { trace } else { &untraced })?;
    if wants_first {
        let mut first = first?;
        if !newest.as_ref().is_ok_and(|plan| plan.stream == first.stream) {
            let rejection = newest.as_ref().err().and_then(|errors| errors.0.first());
            first.notes.extend(met.iter().map(|rule| warning(*rule, PlanVersion::FIRST, rejection)));
            first.withheld.extend(met);
        }
        return Ok(first);
    }
    let mut newest = match newest {
        Err(errors) if first.is_ok() => return Err(Diagnostics(errors.0.into_iter().map(with_first_version_hint).collect())),
        other => other?,
    };
    let first = first.ok().map(|plan| plan.stream);
    if first.as_ref() != Some(&newest.stream) {
        (newest.version, newest.first_version) = (PlanVersion::NEWEST, first);
        newest.definition = options.definition(options.edition, newest.version, text, &newest.modules);
    }
    Ok(newest)
}
