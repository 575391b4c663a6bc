//! Chooses the order and the strategy of inner joins, before they are planned. A pairwise join stores both its inputs, so the
//! order decides how many intermediate rows a job keeps. A delta join keeps none, but may need several indexes of an input.

mod facts;
pub(crate) mod paths;
mod region;
mod search;
mod semi;
mod strategy;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;

use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, TableReference};
use datafusion::logical_expr::{Join, LogicalPlan};

use self::facts::{Facts, Tables};
use self::paths::DeltaRegion;
use self::region::Region;
use self::search::Search;
use self::strategy::Candidate;
use super::ttl;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic, Result};
use crate::expr::references;
use crate::expr::rule::Rewritten;
use crate::parse::table_mark::TableMark;
use crate::settings::joins::JoinStrategy;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::tree::Walk;

/// A set of a region's inputs: a bit for each, in the order of the text.
pub(crate) type Inputs = u64;
/// One join: its left and its right side.
pub(crate) type JoinStep = [Inputs; 2];
/// The paths of a delta join: an input, then the others in the order in which its changes look them up.
pub(crate) type Paths = Vec<Vec<usize>>;
/// For regions by their position: the paths of a delta join, which are chosen anew if they don't fit; `None` for pairwise joins.
pub(crate) type Strategies = BTreeMap<usize, Option<Paths>>;

/// The order of one region of a job.
#[derive(Clone, Debug)]
pub(crate) struct JoinOrder {
    /// The table or view that its statement writes.
    pub output: String,
    pub inputs: Vec<JoinedInput>,
    /// The names of the columns that its keys read.
    pub key_columns: BTreeSet<String>,
    /// The joins, each after those of its sides.
    pub steps: Vec<JoinStep>,
    /// Whether the sizes of its tables could change it.
    pub is_estimated: bool,
    /// The join that gives its result.
    pub last: Join,
    /// Set once it is planned as a delta join.
    pub paths: Option<Paths>,
}

/// What tells an input from the others after an edit.
#[derive(Clone, Debug)]
pub(crate) struct JoinedInput {
    pub name: String,
    pub tables: BTreeSet<String>,
    pub plan: Arc<LogicalPlan>,
}

/// Orders the joins of a job's queries.
pub(crate) struct Orderer<'a, 't> {
    builder: &'a Builder<'t>,
    tables: Tables<'a>,
    /// The joins that the job's state has, by the position of their region.
    stored: &'a BTreeMap<usize, Vec<JoinStep>>,
    strategies: &'a Strategies,
    output: String,
    /// How many tables of the current query were placed by a hint.
    hinted: usize,
    candidates: Vec<Candidate>,
    /// The joins of the regions that are no candidates.
    pairwise: HashSet<Join>,
    pub chosen: Vec<JoinOrder>,
    /// For EXPLAIN, by the last join of each region.
    pub reasons: HashMap<Join, Vec<String>>,
}

impl<'a, 't> Orderer<'a, 't> {
    /// `rows`: the sizes of the tables that were measured.
    pub(crate) fn new(
        builder: &'a Builder<'t>,
        stored: &'a BTreeMap<usize, Vec<JoinStep>>,
        strategies: &'a Strategies,
        rows: &'a BTreeMap<String, u64>,
    ) -> Self {
        let tables = Tables { planned: builder.tables.planned, rows, shared: HashMap::new() };
        Self {
            builder,
            tables,
            stored,
            strategies,
            output: String::new(),
            hinted: 0,
            candidates: Vec::new(),
            pairwise: HashSet::new(),
            chosen: Vec::new(),
            reasons: HashMap::new(),
        }
    }

    /// After all queries: the regions that become delta joins, each with the reason, by their last join.
    pub(crate) fn delta_joins(&mut self) -> HashMap<Join, (Rc<DeltaRegion>, String)> {
        let needs_proof = || self.builder.uses(PlanRule::ProvenJoins);
        let mut chosen = strategy::choose(std::mem::take(&mut self.candidates), std::mem::take(&mut self.pairwise), &needs_proof);
        chosen.retain(|_| self.builder.joins.strategy == JoinStrategy::Delta || self.builder.uses(PlanRule::DeltaJoins));
        chosen.into_iter().map(|mut it| (it.joins.swap_remove(0), (Rc::new(it.region), it.reason.unwrap_or_default()))).collect()
    }

    /// `query` with its joins in order. It writes `output`, which later queries may read if it `is_shared`.
    pub(crate) fn query(&mut self, query: &LogicalPlan, output: &str, is_shared: bool) -> Result<LogicalPlan> {
        self.output = output.to_owned();
        self.hinted = 0;
        if is_shared {
            self.tables.shared.insert(output.to_owned(), self.tables.facts(query));
        }

        let mut has_joins = false;
        let mut hints = 0;
        let _always_walks = query.apply(|node| {
            has_joins |= matches!(node, LogicalPlan::Join(_));
            hints += usize::from(matches!(TableMark::of(node), Some(TableMark::JoinOrder { .. })));
            Ok(TreeNodeRecursion::Continue)
        });

        let done = if has_joins { self.visit(query.clone(), None) } else { Ok(Transformed::no(query.clone())) };
        let done = done.map_err(|e| self.builder.refuse(&e))?;
        if self.hinted < hints {
            return Err(not_movable());
        }

        Ok(if done.transformed { done.data } else { query.clone() })
    }

    /// `read`: the columns of `plan` that its reader needs, if not all.
    fn visit(&mut self, plan: LogicalPlan, read: Option<&BTreeSet<usize>>) -> Rewritten {
        if let LogicalPlan::Join(join) = &plan
            && let Some(lowered) = self.with_early_semi_join(join)
        {
            return Ok(Transformed::yes(self.visit(lowered, read)?.data));
        }

        if !matches!(plan, LogicalPlan::Join(_)) || !region::is_part(&plan, &self.tables) {
            let read = match &plan {
                LogicalPlan::Projection(projection) => references(projection.expr.iter(), projection.input.schema()).ok(),
                _ => None,
            };
            return plan.map_children(|input| self.visit(input, read.as_ref()));
        }

        if let Some((region, steps)) = Region::with_avoidable_cross_joins(&plan, &self.tables)
            && !region.joins().any(|join| self.expires(join))
            && self.builder.uses(PlanRule::JoinOrder)
        {
            let connected = region.rebuild(&steps, needed_columns(&plan, read))?;
            return Ok(Transformed::yes(self.visit(connected, None)?.data));
        }

        self.visit_inputs(plan)?.transform_data(|plan| {
            let ordered = match Region::of(&plan, &self.tables) {
                Some(region) => self.order(&region, &plan, read).map_err(external)?,
                None => None,
            };
            Ok(ordered.map_or(Transformed::no(plan), Transformed::yes))
        })
    }

    fn visit_inputs(&mut self, part: LogicalPlan) -> Rewritten {
        part.map_children(
            |input| if region::is_part(&input, &self.tables) { self.visit_inputs(input) } else { self.visit(input, None) },
        )
    }

    /// The region `written` in another order; `None` if it stays as it is.
    fn order(
        &mut self,
        region: &Region<'_>,
        written: &LogicalPlan,
        read: Option<&BTreeSet<usize>>,
    ) -> Result<Option<LogicalPlan>> {
        let facts: Vec<Facts> = region.inputs.iter().map(|input| self.tables.facts(input)).collect();
        let names: Vec<String> = region.inputs.iter().zip(&facts).map(|(input, facts)| name_of(input, facts)).collect();
        let search = Search::new(region, &facts);
        let hinted = self.hinted_steps(region, &search, &names)?;
        let stored = self.stored.get(&self.chosen.len()).map_or(Vec::new(), |steps| search.possible(steps));
        let fixed = if hinted.iter().all(|step| stored.contains(step)) { &stored } else { &hinted };

        let expires = region.joins().any(|join| self.expires(join));
        let as_written = region.steps();
        let has_choice = fixed.len() < as_written.len() && as_written.len() > 1 && !expires;
        let is_written_allowed = fixed.iter().all(|step| as_written.contains(step));
        let best = (has_choice || !is_written_allowed).then(|| self.best_order(&search, fixed, &as_written)).flatten();
        if best.is_none() && !is_written_allowed && !hinted.is_empty() {
            return Err(not_movable());
        }

        let best = best.filter(|steps| !is_written_allowed || search.is_better(steps, &as_written));
        let best = best.filter(|steps| steps.iter().any(|step| !as_written.contains(step)));
        let best = best.filter(|_| !hinted.is_empty() || self.builder.uses(PlanRule::JoinOrder));
        let needed = needed_columns(written, read);
        let ordered = best.as_ref().map(|steps| region.rebuild(steps, needed.clone())).transpose();
        let ordered = ordered.map_err(|e| self.builder.refuse(&e))?;

        let steps = best.unwrap_or(as_written);
        let has_rule = self.builder.version.has(PlanRule::JoinOrder);
        let why = match &ordered {
            _ if !hinted.is_empty() => Some("by the hint JOIN_ORDER".to_owned()),
            _ if !has_rule || steps.len() == 1 => None,
            _ if stored.len() == steps.len() => Some("as stored with the job".to_owned()),
            _ if !stored.is_empty() => Some("which keeps the joins that the job has stored".to_owned()),
            Some(_) => Some(format!("to store fewer intermediate rows than {}", spelled(&region.steps(), &names))),
            None if expires => Some("as written, because rows expire".to_owned()),
            None => Some("as written: no other order is known to store much less".to_owned()),
        };

        let joins = self.joins_of(ordered.as_ref().unwrap_or(written));
        let last = joins.first().cloned().ok_or_else(|| Diagnostic::internal("a region has no join"))?;
        if let Some(why) = why {
            let known = Some(search.known(&steps, &names)).filter(|known| has_choice && has_rule && !known.is_empty());
            let lines = [Some(format!("join order {}, {why}", spelled(&steps, &names))), known.map(|known| known.join("; "))];
            self.reasons.insert(last.clone(), lines.into_iter().flatten().collect());
        }

        let delta = match DeltaRegion::new(region, &facts, &names) {
            _ if expires => Err("rows expire".to_owned()),
            _ if !hinted.is_empty() => Err("a hint orders the joins".to_owned()),
            delta => delta,
        };

        if let (Err(why), JoinStrategy::Delta) = (&delta, self.builder.joins.strategy) {
            self.reasons.entry(last.clone()).or_default().push(format!("not a delta join, because {why}"));
        }
        self.propose(delta.ok(), joins, &search, &steps, &needed);

        let inputs = names.into_iter().zip(facts).zip(&region.inputs);
        self.chosen.push(JoinOrder {
            output: self.output.clone(),
            inputs: inputs
                .map(|((name, facts), plan)| JoinedInput { name, tables: facts.tables, plan: Arc::clone(plan) })
                .collect(),
            key_columns: region.key_columns(),
            steps,
            is_estimated: has_choice && has_rule,
            last,
            paths: None,
        });

        Ok(ordered)
    }

    /// The order that begins with `fixed` and is estimated to store least, among those that can't store far more than `written`.
    fn best_order(&self, search: &Search<'_>, fixed: &[JoinStep], written: &[JoinStep]) -> Option<Vec<JoinStep>> {
        let estimated = search.complete(fixed, &|_| true)?;
        let is_written_allowed = fixed.iter().all(|step| written.contains(step));
        let is_unused = is_written_allowed && !search.is_better(&estimated, written);
        let is_limited = estimated[fixed.len()..].iter().all(|[left, right]| search.is_limited(left | right));
        if is_unused || is_limited || !self.builder.uses(PlanRule::ProvenJoins) {
            return Some(estimated);
        }

        let limited = search.complete(fixed, &|joined| search.is_limited(joined));
        limited.or_else(|| Some(if is_written_allowed { written.to_vec() } else { estimated }))
    }

    /// Which rows expire depends on the order, so only the user may change it.
    fn expires(&self, join: &Join) -> bool {
        ttl::is_hinted(join) || self.builder.joins.ttl_us_of(&join.left).is_some()
    }

    /// The joins of the region that ends in `part`, the last first.
    fn joins_of(&self, part: &LogicalPlan) -> Vec<Join> {
        let own = if let LogicalPlan::Join(join) = part { Some(join.clone()) } else { None };
        let is_projection = own.is_none();
        let inputs = part.inputs().into_iter().filter(|input| is_projection || region::is_part(input, &self.tables));
        own.into_iter().chain(inputs.flat_map(|input| self.joins_of(input))).collect()
    }

    /// Makes the current region a candidate for a delta join, unless the setting or the job's state rules that out.
    fn propose(
        &mut self,
        delta: Option<DeltaRegion>,
        joins: Vec<Join>,
        search: &Search<'_>,
        steps: &[JoinStep],
        result: &[Column],
    ) {
        let stored = self.strategies.get(&self.chosen.len());
        let (delta, reason) = match (self.builder.joins.strategy, stored) {
            (JoinStrategy::Pairwise, _) | (JoinStrategy::Auto, Some(None)) => (None, None),
            (JoinStrategy::Delta, _) => (delta, Some("by the setting join.strategy".to_owned())),
            (JoinStrategy::Auto, stored) => (delta, stored.map(|_| "as stored with the job".to_owned())),
        };

        let with_paths = |delta: DeltaRegion| {
            let paths = stored.and_then(|paths| delta.paths_for(paths.as_ref()?)).or_else(|| delta.paths_for(&search.paths()))?;
            Some(DeltaRegion { paths, is_required: reason.is_some(), ..delta })
        };
        let Some(delta) = delta.and_then(with_paths) else { return self.pairwise.extend(joins) };

        let mut candidate = Candidate::new(delta, joins, search, steps, result);
        candidate.reason = reason;
        self.candidates.push(candidate);
    }

    /// The joins that a hint asks for.
    fn hinted_steps(&mut self, region: &Region<'_>, search: &Search<'_>, names: &[String]) -> Result<Vec<JoinStep>> {
        let hints = region.inputs.iter().enumerate().filter_map(|(input, plan)| Some((hint_of(plan)?, input)));
        let hints: BTreeMap<(usize, usize), usize> = hints.collect();
        if !hints.keys().copied().eq((0..hints.len()).map(|place| (place, hints.len()))) {
            return Err(not_movable());
        }

        self.hinted += hints.len();
        let mut joined = 0;
        let mut steps = Vec::new();
        for input in hints.into_values() {
            if joined != 0 {
                if !search.has_key([joined, 1 << input]) {
                    let message = format!("the JOIN_ORDER hint joins `{}` without a key", names[input]);
                    return Err(
                        Diagnostic::new(Code::Unsupported, message).hint("put each table after one that it has an equality with")
                    );
                }
                steps.push([joined, 1 << input]);
            }
            joined |= 1 << input;
        }

        Ok(steps)
    }
}

/// The written result also has the keys of its last join, which another order need not carry that far.
fn needed_columns(written: &LogicalPlan, read: Option<&BTreeSet<usize>>) -> Vec<Column> {
    let columns = written.schema().columns().into_iter().enumerate();
    columns.filter(|(at, _)| read.is_none_or(|read| read.contains(at))).map(|(_, it)| it).collect()
}

fn not_movable() -> Diagnostic {
    Diagnostic::new(Code::Unsupported, "the JOIN_ORDER hint names tables whose joins cannot change their order").hint(
        "name only tables that inner joins connect by equalities, without a condition on time attributes or one that can fail",
    )
}

fn hint_of(input: &LogicalPlan) -> Option<(usize, usize)> {
    if let Some(TableMark::JoinOrder { place, count }) = TableMark::of(input) {
        return Some((place, count));
    }

    match input {
        LogicalPlan::SubqueryAlias(alias) => hint_of(&alias.input),
        LogicalPlan::Projection(projection) => hint_of(&projection.input),
        LogicalPlan::Filter(filter) => hint_of(&filter.input),
        _ => None,
    }
}

/// Its aliases, or else its tables.
fn name_of(input: &LogicalPlan, facts: &Facts) -> String {
    let aliases = input.schema().iter().filter_map(|(table, _)| table).map(TableReference::table);
    let mut names: BTreeSet<&str> = aliases.filter(|name| !name.starts_with("__")).collect();
    if names.is_empty() {
        names.extend(facts.tables.iter().map(String::as_str));
    }
    if names.is_empty() { "a subquery".to_owned() } else { Vec::from_iter(names).join(" and ") }
}

/// Such as `((a, b), c)`.
fn spelled(steps: &[JoinStep], names: &[String]) -> String {
    let mut texts: BTreeMap<Inputs, String> = names.iter().enumerate().map(|(at, name)| (1 << at, name.clone())).collect();
    for [left, right] in steps {
        let [first, second] = [left, right].map(|side| texts.remove(side).unwrap_or_default());
        texts.insert(left | right, format!("({first}, {second})"));
    }
    texts.into_values().collect()
}

/// The indexes of the inputs in a set.
pub(crate) fn members(set: Inputs) -> impl Iterator<Item = usize> {
    let without_first = |rest: &Inputs| Some(rest & rest.wrapping_sub(1));
    std::iter::successors(Some(set), without_first).take_while(|rest| *rest != 0).map(|rest| rest.trailing_zeros() as usize)
}
