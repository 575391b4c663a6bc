//! `diff --rows`: runs the old and the new SQL over the same input, and compares the rows of their sinks and views.

mod report;
mod tally;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use tiderace_engine::error::{Diagnostic, Result};
use tiderace_engine::plan::{RestorePlan, Verdict};
use tiderace_engine::runtime::graph::{Graph, Role};
use tiderace_engine::runtime::restore::{Shape, SideJob, StoredPositions};
use tiderace_engine::sync::lock;

pub(super) use self::report::Preview;
use self::report::{Outcome, ResultPreview};
use self::tally::{Counter, Side, Tally};
use crate::output::progress::counted;
use crate::side_job::planned::{Declaration, Planned};
use crate::side_job::session::Session;
use crate::side_job::{self, sink_nodes, sources, upstream};

/// Progress is checked once for this many records.
const TICK_RECORDS: u64 = 1 << 16;

/// The two jobs of an edit, planned anew.
pub(super) struct Edit<'a> {
    pub old: Planned,
    pub old_shape: Shape,
    /// Planned for the cores of the session.
    pub new: Planned,
    /// Set if the old job is that of a checkpoint.
    pub positions: Option<&'a StoredPositions>,
    pub restore: &'a RestorePlan,
}

/// A sink or a view in one of the jobs.
struct Output {
    nodes: Vec<usize>,
    key: Vec<String>,
}

/// How a side job gets the rows of a table.
enum Reading {
    /// Up to the checkpoint.
    History,
    /// As they are now, by another source if that is set.
    Current(Option<Box<Declaration>>),
}

fn outputs(planned: &Planned) -> BTreeMap<String, Output> {
    let graph = &planned.plan.graph;
    let mut outputs = BTreeMap::new();
    for (name, nodes) in sink_nodes(graph) {
        let is_keyed = matches!(&graph.nodes[nodes[0]].role, Role::Sink(spec) if spec.sink.capabilities().stores_by_key);
        let table = planned.sink(name).filter(|_| is_keyed);
        let key = table.into_iter().flat_map(|table| table.primary_key.iter().map(|at| table.schema.field(*at).name().clone()));
        outputs.insert(name.to_owned(), Output { nodes, key: key.collect() });
    }

    for (at, name, key) in planned.plan.view_nodes() {
        let key = key.iter().map(|column| graph.nodes[at].schema.field(*column).name().clone());
        outputs.insert(name.to_owned(), Output { nodes: vec![at], key: key.collect() });
    }
    outputs
}

fn position_of<'a>(names: impl IntoIterator<Item = &'a String>, name: &str) -> Option<usize> {
    let names = Vec::from_iter(names);
    names.iter().position(|own| *own == name).or_else(|| names.iter().position(|own| own.eq_ignore_ascii_case(name)))
}

fn column_names(graph: &Graph, node: usize) -> impl Iterator<Item = &String> {
    graph.nodes[node].schema.fields().iter().map(|field| field.name())
}

impl Edit<'_> {
    fn job(&self, side: Side) -> &Planned {
        if side == Side::Old { &self.old } else { &self.new }
    }

    /// The sinks and views that the edit leaves as they are.
    fn untouched(&self) -> BTreeSet<&str> {
        let RestorePlan { plan, verdicts, .. } = self.restore;
        let edited = verdicts.iter().filter(|one| !matches!(one.verdict, Verdict::Keep | Verdict::Dropped));
        let edited = BTreeSet::from_iter(edited.map(|one| one.node));

        let mut outputs = sink_nodes(&plan.graph);
        outputs.extend(plan.view_nodes().map(|(at, name, _)| (name, vec![at])));
        outputs.retain(|_, nodes| upstream(&plan.graph, nodes).is_disjoint(&edited));

        // A statement that is gone has no verdict in the new plan.
        let before = sink_nodes(&self.old.plan.graph);
        outputs.retain(|name, nodes| before.get(name).is_none_or(|before| before.len() == nodes.len()));
        outputs.into_keys().collect()
    }

    /// `None` if the node is no table. The error is a clause that can follow "because".
    fn reading(&self, side: Side, at: usize) -> Result<Option<Reading>, String> {
        let job = self.job(side);
        let node = &job.plan.graph.nodes[at];
        let Role::Source(spec) = &node.role else { return job.plan.replay_obstacle(at).map_or(Ok(None), Err) };
        let Some(table) = job.source(&node.name, &spec.source) else { return Ok(None) };

        let has_history = spec.source.capabilities().replayable.is_some();
        let was_read = self.positions.is_some() && self.old.plan.graph.sources().any(|(name, _)| name == node.name);
        if has_history && was_read {
            return job.plan.replay_obstacle(at).map_or(Ok(Some(Reading::History)), Err);
        }

        match sources::read_once(table, &spec.source) {
            Ok(bounded) => Ok(Some(Reading::Current(bounded.map(Box::new)))),
            Err(_) if has_history && self.positions.is_none() => Err(format!(
                "only a checkpoint tells how far to read `{}`; compare with the job's checkpoint directory",
                node.name
            )),
            Err(_) if has_history => Err(format!("the job has not read `{}` yet", node.name)),
            Err(why) => Err(why),
        }
    }

    fn obstacle(&self, side: Side, output: &Output) -> Option<String> {
        let plan = &self.job(side).plan;
        if output.nodes.iter().any(|at| plan.result_nodes(*at).is_none()) {
            return Some("its statements write different columns, or it gets late or rejected rows".to_owned());
        }
        upstream(&plan.graph, &output.nodes).into_iter().find_map(|at| self.reading(side, at).err())
    }

    /// Runs the nodes that lead to these counters.
    fn count(&self, session: &Session<'_>, side: Side, counters: Vec<(usize, Counter)>) -> Result<()> {
        let plan = &self.job(side).plan;
        let mut graph = plan.graph.clone();
        let taps = Vec::from_iter(counters.iter().map(|(at, _)| *at));
        if taps.is_empty() {
            return Ok(());
        }
        for (at, counter) in counters {
            side_job::tap(&mut graph, plan, at, move || counter.clone())
                .ok_or_else(|| Diagnostic::internal("it has no result"))?;
        }

        let needed = upstream(&graph, &taps);
        let mut job = SideJob::new(graph, &needed);
        for at in needed {
            match (self.reading(side, at).map_err(Diagnostic::internal)?, self.positions, &mut job.graph.nodes[at].role) {
                (Some(Reading::History), Some(positions), _) => job.read_again(at, positions, &self.old.plan.graph)?,
                (Some(Reading::Current(bounded)), _, Role::Source(spec)) => sources::end(spec, bounded.map(|table| *table))?,
                _ => {}
            }
        }

        let shape = if side == Side::Old { self.old_shape } else { session.shape() };
        side_job::run(session, plan, shape, job).map(drop)
    }

    /// The columns of either side, and the key among them. There is none unless both sides have all of its columns.
    fn columns(&self, sides: &[(Side, &Output)]) -> (Vec<String>, Vec<usize>) {
        let nodes = || sides.iter().flat_map(|(side, output)| output.nodes.iter().map(|at| (&self.job(*side).plan.graph, *at)));
        let mut columns = Vec::<String>::new();
        for (graph, at) in nodes() {
            let more = Vec::from_iter(column_names(graph, at).filter(|name| position_of(&columns, name).is_none()).cloned());
            columns.extend(more);
        }

        let in_all = |name: &String| {
            position_of(&columns, name)
                .filter(|_| nodes().all(|(graph, at)| position_of(column_names(graph, at), name).is_some()))
        };
        let is_same = |other: &Output| {
            other.key.len() == sides[0].1.key.len() && other.key.iter().all(|name| position_of(&sides[0].1.key, name).is_some())
        };
        let key =
            sides[0].1.key.iter().map(in_all).collect::<Option<_>>().filter(|_| sides.iter().all(|(_, output)| is_same(output)));
        (columns, key.unwrap_or_default())
    }

    /// Reads the sources, but changes nothing.
    pub fn preview(&self, session: &Session<'_>) -> Result<Preview> {
        let [old, new] = [&self.old, &self.new].map(outputs);
        let untouched = self.untouched();
        let tally = Arc::new(Mutex::new(Tally::new(session.sorter_bytes())?));
        let mut counters = [Vec::new(), Vec::new()];
        let mut results = Vec::new();

        for (name, output) in &new {
            let sides = Vec::from_iter([(Side::New, output)].into_iter().chain(old.get(name).map(|output| (Side::Old, output))));
            let (columns, key) = self.columns(&sides);
            let outcome = match sides.iter().find_map(|(side, output)| self.obstacle(*side, output)) {
                _ if untouched.contains(name.as_str()) => Some(Outcome::Untouched),
                obstacle => obstacle.map(Outcome::Skipped),
            };

            for (side, output) in sides.iter().filter(|_| outcome.is_none()) {
                for at in &output.nodes {
                    let own = |name: &String| position_of(column_names(&self.job(*side).plan.graph, *at), name);
                    let columns = columns.iter().map(own).collect();
                    let counter = Counter { tally: tally.clone(), result: results.len(), side: *side, columns, key: key.clone() };
                    counters[*side as usize].push((*at, counter));
                }
            }
            results.push((name, columns, key, outcome));
        }

        for (side, counters) in [Side::Old, Side::New].into_iter().zip(counters) {
            self.count(session, side, counters)?;
        }

        let mut records = 0_u64;
        let have_keys = Vec::from_iter(results.iter().map(|(_, _, key, _)| !key.is_empty()));
        let counts = lock(&tally).finish(&have_keys, || {
            records += 1;
            if records.is_multiple_of(TICK_RECORDS) {
                session.tick(|| format!("compared {}", counted(records, "row")))
            } else {
                Ok(())
            }
        })?;

        let kept = results.into_iter().zip(counts).map(|((name, columns, key, outcome), counts)| ResultPreview {
            name: name.clone(),
            columns,
            key,
            outcome: outcome.unwrap_or(Outcome::Compared(counts)),
        });
        let gone = old.into_keys().filter(|name| !new.contains_key(name));
        let gone = gone.map(|name| ResultPreview { name, columns: Vec::new(), key: Vec::new(), outcome: Outcome::Dropped });
        Ok(Preview::new(kept.chain(gone).collect(), &session.given.secrets))
    }
}
