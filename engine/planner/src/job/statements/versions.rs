//! Plans a job in its plan version. Later versions are planned to name the rules that it lacks, and the first only for a hint.

use std::collections::BTreeSet;

use super::assembly::Assembled;
use super::{Output, ScriptPlanner};
use crate::diagnostics::trace::Trace;
use crate::error::{Code, Diagnostic, Diagnostics, Span};
use crate::job::JobPlan;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::{PlanRule, PlanVersion};
use crate::stream::plan::StreamPlan;

/// A plan with what is known about its version.
pub(crate) struct Versioned<T> {
    pub done: T,
    /// The version whose rules it has.
    pub version: PlanVersion,
    /// The rules of later versions that would change it.
    pub withheld: Vec<PlanRule>,
    /// The rules that were asked for.
    pub met: BTreeSet<PlanRule>,
    /// One for each withheld rule.
    pub warnings: Vec<Diagnostic>,
}

/// The result of planning in one version.
struct Attempt<T> {
    version: PlanVersion,
    result: Result<T, Vec<Diagnostic>>,
    met: BTreeSet<PlanRule>,
}

impl<T> Attempt<T> {
    /// Whether `version` would give the same result.
    fn holds_for(&self, version: PlanVersion) -> bool {
        self.met.iter().all(|rule| version.has(*rule) == self.version.has(*rule))
    }
}

impl ScriptPlanner<'_> {
    /// Builds the plan in the requested version, or in the newest.
    pub(crate) fn assemble_versioned(&self, outputs: &[Output], whole: Span) -> Result<Versioned<Assembled>, Vec<Diagnostic>> {
        // The logical plans of an earlier version get its stream plan.
        let logical = LogicalRules::of(self.session.options());
        let version = self.version_setting.or(self.options.version).unwrap_or(PlanVersion::NEWEST).min(logical.version);
        self.rules_met.take();

        let attempt = |version: PlanVersion| {
            let result = self.assemble_in(version, outputs, whole);
            Attempt { version, result, met: self.rules_met.take() }
        };
        let first = attempt(version);
        if logical.is_for_comparison {
            return Ok(Versioned { done: first.result?, version, withheld: Vec::new(), met: first.met, warnings: Vec::new() });
        }

        choose(first, version, attempt, |done| &done.plan)
    }
}

/// The result of `wanted`. Calls `attempt` only for versions for which no earlier attempt holds, the latest first.
fn choose<T>(
    first: Attempt<T>,
    wanted: PlanVersion,
    attempt: impl Fn(PlanVersion) -> Attempt<T>,
    stream_of: fn(&T) -> &StreamPlan,
) -> Result<Versioned<T>, Vec<Diagnostic>> {
    let mut attempts = vec![first];
    for version in PlanVersion::all().rev().filter(|version| *version >= wanted) {
        if !attempts.iter().any(|made| made.holds_for(version)) {
            attempts.push(attempt(version));
        }
    }

    let index = |version: PlanVersion| {
        attempts.iter().position(|made| made.holds_for(version)).expect("each version from the wanted one on was attempted")
    };
    let own = index(wanted);
    if let Err(errors) = &attempts[own].result {
        let has_earlier = !attempts[own].holds_for(PlanVersion::FIRST) && attempt(PlanVersion::FIRST).result.is_ok();
        return Err(if has_earlier { errors.iter().cloned().map(with_first_version_hint).collect() } else { errors.clone() });
    }

    let plan_of = |version: PlanVersion| attempts[index(version)].result.as_ref().ok().map(stream_of);
    let changes_plan = |version: PlanVersion| version.previous().is_some_and(|before| plan_of(before) != plan_of(version));
    let mut withheld: BTreeSet<PlanRule> = attempts.iter().flat_map(|made| &made.met).copied().collect();
    withheld.retain(|rule| {
        !wanted.has(*rule) && plan_of(wanted) != plan_of(PlanVersion::NEWEST) && changes_plan(rule.first_version())
    });

    let rejection = attempts[index(PlanVersion::NEWEST)].result.as_ref().err().and_then(|errors| errors.first());
    let warnings = withheld.iter().map(|rule| warning(*rule, wanted, rejection)).collect();
    let Attempt { result, met, .. } = attempts.swap_remove(own);
    Ok(Versioned { done: result?, version: wanted, withheld: Vec::from_iter(withheld), met, warnings })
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

/// Plans a script with the newest logical rules, and again without those that the job's version lacks. Logical rules can change
/// a view's columns, so nothing is shared between the attempts.
pub(super) fn plan_versioned(
    trace: &Trace,
    plan: impl Fn(LogicalRules, &Trace) -> Result<(Option<PlanVersion>, Result<JobPlan, Diagnostics>), Diagnostics>,
) -> Result<JobPlan, Diagnostics> {
    let start = trace.position();
    let untraced = Trace::default();
    let attempted = |rules: LogicalRules, result: Result<JobPlan, Diagnostics>| Attempt {
        version: rules.version,
        result: result.map_err(|errors| errors.0),
        met: rules.met(),
    };

    // The script itself may ask for a version.
    let newest = LogicalRules::new(PlanVersion::NEWEST);
    let (requested, result) = plan(newest.clone(), trace)?;
    let wanted = requested.unwrap_or(PlanVersion::NEWEST);
    let attempt = |version: PlanVersion| {
        let (rules, trace) = if version < wanted {
            (LogicalRules::for_comparison(version), &untraced)
        } else {
            trace.rewind(start);
            (LogicalRules::new(version), trace)
        };
        let result = plan(rules.clone(), trace).and_then(|(_, result)| result);
        attempted(rules, result)
    };

    let Versioned { mut done, withheld, warnings, .. } =
        choose(attempted(newest, result), wanted, attempt, |job| &job.stream).map_err(Diagnostics)?;
    done.notes.extend(warnings);
    done.withheld.extend(withheld);
    Ok(done)
}
