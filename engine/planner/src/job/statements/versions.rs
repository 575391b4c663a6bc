//! Chooses the plan version of a job.

use std::collections::{BTreeMap, BTreeSet};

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
    /// The plan of the earliest version that accepts the job, if that differs.
    pub first: Option<StreamPlan>,
    /// The rules that were asked for.
    pub met: BTreeSet<PlanRule>,
    /// One for each withheld rule.
    pub warnings: Vec<Diagnostic>,
}

/// A result for each version. Neighbouring versions share one unless it asked for a rule that only one of them has.
struct ByVersion<T> {
    results: BTreeMap<PlanVersion, T>,
    /// For each version, the one whose result it has.
    shared: BTreeMap<PlanVersion, PlanVersion>,
    /// The rules that any result asked for.
    met: BTreeSet<PlanRule>,
}

impl<T> ByVersion<T> {
    /// Calls `make` for `start`, then for earlier versions, the latest first, and then for later ones.
    fn new(start: PlanVersion, mut make: impl FnMut(PlanVersion) -> (T, BTreeSet<PlanRule>)) -> Self {
        let (result, at_start) = make(start);
        let mut this = Self { results: [(start, result)].into(), shared: [(start, start)].into(), met: at_start.clone() };
        let earlier: Vec<_> = PlanVersion::all().rev().filter(|version| *version < start).collect();
        for versions in [earlier, PlanVersion::all().filter(|version| *version > start).collect()] {
            let (mut made, mut met) = (start, at_start.clone());
            for version in versions {
                if met.iter().any(|rule| version.has(*rule) != made.has(*rule)) {
                    let result;
                    (result, met) = make(version);
                    made = version;
                    this.results.insert(version, result);
                    this.met.extend(&met);
                }
                this.shared.insert(version, made);
            }
        }
        this
    }

    fn get(&self, version: PlanVersion) -> &T {
        &self.results[&self.shared[&version]]
    }

    fn take(mut self, version: PlanVersion) -> T {
        self.results.remove(&self.shared[&version]).expect("every version has a result")
    }
}

impl ScriptPlanner<'_> {
    /// Builds the plan in the requested version, or in the newest. Other versions are built only to be compared with it.
    pub(crate) fn assemble_versioned(&self, outputs: &[Output], whole: Span) -> Result<Versioned, Vec<Diagnostic>> {
        // The logical plans of an earlier version get its stream plan.
        let logical = LogicalRules::of(self.session.options()).version;
        let wanted = self.version_setting.or(self.options.version).map_or(logical, |requested| requested.min(logical));
        self.rules_met.take();
        let results = ByVersion::new(wanted, |version| (self.assemble_in(version, outputs, whole), self.rules_met.take()));
        let plan_of = |version: PlanVersion| results.get(version).as_ref().ok().map(|done| &done.plan);
        if let Err(errors) = results.get(wanted) {
            let has_earlier = plan_of(PlanVersion::FIRST).is_some();
            return Err(if has_earlier { errors.iter().cloned().map(with_first_version_hint).collect() } else { errors.clone() });
        }
        let version = earliest(wanted, plan_of);
        let withheld = withheld(&results.met, wanted, plan_of);
        let rejection = results.get(PlanVersion::NEWEST).as_ref().err().and_then(|errors| errors.first());
        let warnings = withheld.iter().map(|rule| warning(*rule, wanted, rejection)).collect();
        let first = PlanVersion::all().find_map(plan_of).filter(|first| Some(*first) != plan_of(wanted)).cloned();
        let met = results.met.clone();
        Ok(Versioned { done: results.take(version)?, version, withheld, first, met, warnings })
    }
}

/// The earliest version from which the plan stays the same up to `wanted`.
fn earliest<'p>(wanted: PlanVersion, plan_of: impl Fn(PlanVersion) -> Option<&'p StreamPlan>) -> PlanVersion {
    let same = std::iter::successors(Some(wanted), |version| version.previous());
    same.take_while(|version| plan_of(*version) == plan_of(wanted)).last().unwrap_or(wanted)
}

/// The rules among `met` that `wanted` lacks, and whose version has another plan than the one before it.
fn withheld<'p>(
    met: &BTreeSet<PlanRule>,
    wanted: PlanVersion,
    plan_of: impl Fn(PlanVersion) -> Option<&'p StreamPlan>,
) -> Vec<PlanRule> {
    if plan_of(wanted) == plan_of(PlanVersion::NEWEST) {
        return Vec::new();
    }
    let changes_plan = |version: PlanVersion| plan_of(version) != version.previous().and_then(&plan_of);
    met.iter().copied().filter(|rule| !wanted.has(*rule) && changes_plan(rule.first_version())).collect()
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

/// Plans a script with the newest logical rules. If any of them applies, also plans it without them: for a job of an earlier
/// version, or else to compare the plans. Logical rules can change a view's columns, so nothing is shared between them.
pub(super) fn plan_versioned(
    text: &str,
    options: &Planner,
    trace: &Trace,
    plan: impl Fn(LogicalRules, &Trace) -> Result<(Option<PlanVersion>, Result<JobPlan, Diagnostics>), Diagnostics>,
) -> Result<JobPlan, Diagnostics> {
    let (start, untraced) = (trace.position(), Trace::default());
    // The script itself may ask for a version.
    let mut wanted = PlanVersion::NEWEST;
    let results = ByVersion::new(PlanVersion::NEWEST, |version| {
        let (rules, trace) = if version < wanted {
            (LogicalRules::for_comparison(version), &untraced)
        } else {
            trace.rewind(start);
            (LogicalRules::new(version), trace)
        };
        let result = plan(rules.clone(), trace).and_then(|(requested, result)| {
            wanted = requested.unwrap_or(wanted);
            result
        });
        (result, rules.met())
    });
    let plan_of = |version: PlanVersion| results.get(version).as_ref().ok().map(|plan| &plan.stream);
    if let Err(errors) = results.get(wanted) {
        let has_earlier = plan_of(PlanVersion::FIRST).is_some();
        let hinted = |error: &Diagnostic| if has_earlier { with_first_version_hint(error.clone()) } else { error.clone() };
        return Err(Diagnostics(errors.0.iter().map(hinted).collect()));
    }
    let version = earliest(wanted, plan_of);
    let withheld = withheld(&results.met, wanted, plan_of);
    let rejection = results.get(PlanVersion::NEWEST).as_ref().err().and_then(|errors| errors.0.first());
    let warnings: Vec<_> = withheld.iter().map(|rule| warning(*rule, wanted, rejection)).collect();
    let first = PlanVersion::all().find_map(|version| results.get(version).as_ref().ok());
    let first = first.map(|plan| plan.first_version.as_ref().unwrap_or(&plan.stream));
    let first = first.filter(|first| Some(*first) != plan_of(wanted)).cloned();

    let mut plan = results.take(wanted)?;
    plan.notes.extend(warnings);
    plan.withheld.extend(withheld);
    plan.first_version = first;
    if version > plan.version {
        plan.version = version;
        plan.definition = options.definition(options.edition, version, text, &plan.modules);
    }
    Ok(plan)
}
