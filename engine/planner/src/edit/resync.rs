//! Resynchronization: which nodes start again, so that a sink gets its whole result. See `docs/design/databases.md`.

use std::collections::BTreeSet;

use super::Verdict;
use super::backfill::History;
use super::compare::{Comparison, Decision, SECOND_JOB};
use super::descriptor::Class;
use super::outline::{Entry, Outline};
use super::targets;
use crate::connect::SourceCapabilities;
use crate::error::{Code, Diagnostic, Result};
use crate::ids::NodeId;
use crate::qualify::is_short_for;
use crate::runtime::graph::Role;
use crate::settings::resync::ResyncRequest;
use crate::stream::op::StreamOp;
use crate::stream::plan::StreamNode;

/// How many tables the hint for an unknown one lists.
const LISTED_MAX: usize = 20;
const NEW_JOB: &str = "withdraw the request, and fill new targets with a second job that has its own checkpoint directory";

/// The nodes of a plan that start again.
#[derive(Debug, Default)]
pub(super) struct Resync(BTreeSet<usize>);

impl Resync {
    /// The nodes that `requests` need. In a job `with_state`, that gives the rows wherever it lists them.
    pub(super) fn select<'r>(
        outline: &Outline<'_>,
        requests: impl IntoIterator<Item = &'r ResyncRequest>,
        with_state: bool,
    ) -> Result<Self> {
        let mut nodes = BTreeSet::new();
        for request in requests {
            nodes.extend(named(outline, request)?);
        }
        Self::of(outline, nodes, with_state)
    }

    /// The same nodes, with all that `more` need.
    pub(super) fn with(self, outline: &Outline<'_>, more: &BTreeSet<usize>) -> Result<Self> {
        if more.is_empty() { Ok(self) } else { Self::of(outline, &self.0 | more, true) }
    }

    /// The nodes that start again if `node` gets all its rows from a new snapshot. `None` if it can't.
    pub(super) fn reloading(outline: &Outline<'_>, node: usize) -> Option<BTreeSet<usize>> {
        let Self(nodes) = Self::of(outline, [node].into(), true).ok()?;
        let has_snapshot = nodes.iter().filter_map(|node| outline.get(*node)).any(|entry| begins_with_snapshot(outline, entry));
        has_snapshot.then_some(nodes)
    }

    fn of(outline: &Outline<'_>, mut nodes: BTreeSet<usize>, with_state: bool) -> Result<Self> {
        let mut count = 0;
        while std::mem::replace(&mut count, nodes.len()) < nodes.len() {
            for entry in outline.entries() {
                let mut origins = entry.descriptor.inputs.iter().flat_map(|input| &input.origins);
                if origins.any(|origin| nodes.contains(origin)) {
                    nodes.insert(entry.node);
                }
                if nodes.contains(&entry.node) {
                    nodes.extend(needed_by(outline, entry, with_state));
                }
            }
        }

        let this = Self(nodes);
        let obstacle = this.0.iter().find_map(|node| this.obstacle(outline, outline.entry(*node)));
        obstacle.map_or(Ok(this), |why| Err(refusal(&why)))
    }

    pub(super) fn contains(&self, node: usize) -> bool {
        self.0.contains(&node)
    }

    /// The tables whose targets' rows are replaced.
    pub(super) fn replaced_tables(&self, outline: &Outline<'_>) -> Vec<String> {
        let replaces = |entry: &&Entry| matches!(&outline.job.graph.nodes[entry.node].role, Role::Sink(spec) if spec.sink.capabilities().replaces_rows);
        let sinks = self.0.iter().map(|node| outline.entry(*node)).filter(replaces);
        Vec::from_iter(BTreeSet::from_iter(sinks.filter_map(|entry| entry.descriptor.table.clone())))
    }

    /// Why a node that starts again would not have its whole result when the snapshots end.
    fn obstacle(&self, outline: &Outline<'_>, entry: &Entry) -> Option<String> {
        let name = &outline.node(entry.node).name;
        let subject = outline.subject(entry);
        let table = entry.descriptor.table.as_deref().unwrap_or_default();
        let connector = outline.job.connector_of(table).unwrap_or_default();
        let waits = entry.descriptor.depends_on_time || matches!(outline.node(entry.node).op, StreamOp::EmitEvery { .. });
        match &outline.job.graph.nodes[entry.node].role {
            Role::Source(_) if entry.descriptor.class == Class::Source && !begins_with_snapshot(outline, entry) => {
                return Some(format!(
                    "source `{name}` ({connector}) would have to be read again, but does not begin with a snapshot"
                ));
            }
            Role::Sink(spec) if !spec.sink.capabilities().replaces_rows && spec.sink.planned().target().is_some() => {
                return Some(format!(
                    "sink `{table}` ({connector}) cannot replace its rows; that takes a primary key, a connector that supports it, \
                     and its default options for delivery and commits"
                ));
            }
            Role::Sink(_) if targets::is_shared(outline, table) => {
                return Some(format!("sink `{table}` shares its target with another table, whose rows would be deleted"));
            }
            _ if waits => return Some(format!("the results of {subject} depend on when its rows arrive")),
            _ => {}
        }

        let inputs = &entry.descriptor.inputs;
        if inputs.iter().any(|input| input.origins.is_empty()) {
            return Some(format!("{subject} gets late or rejected rows, which are not kept"));
        }

        let stored = inputs.iter().flat_map(|input| &input.origins).filter(|origin| !self.contains(**origin));
        let upstream = stored.flat_map(|origin| outline.job.stream.upstream_ids(NodeId(*origin as u32), |_| true));
        let expiring =
            upstream.filter_map(|node| outline.get(node.0 as usize)).find(|entry| outline.node(entry.node).has_ttl())?;
        Some(format!("{} has a time to live, so its state lacks rows that belong in the target", outline.subject(expiring)))
    }
}

/// The tables whose rows `requests` replace, if their nodes have no state yet. A request that can't be followed replaces none.
pub(super) fn replaceable(outline: &Outline<'_>, requests: &[&ResyncRequest]) -> Vec<String> {
    let possible = match Resync::select(outline, requests.iter().copied(), false) {
        Ok(all) => vec![all],
        Err(_) => requests.iter().filter_map(|request| Resync::select(outline, [*request], false).ok()).collect(),
    };
    possible.iter().flat_map(|resync| resync.replaced_tables(outline)).collect()
}

fn refusal(why: &str) -> Diagnostic {
    Diagnostic::new(Code::Unsupported, format!("cannot resynchronize: {why}")).hint(NEW_JOB)
}

fn begins_with_snapshot(outline: &Outline<'_>, entry: &Entry) -> bool {
    let Role::Source(spec) = &outline.job.graph.nodes[entry.node].role else { return false };
    matches!(spec.source.capabilities(), SourceCapabilities { begins_with_snapshot: true, .. })
}

/// Whether a user may mean `table` by `name`.
pub(super) fn is_name_of(name: &str, table: &str) -> bool {
    [table, without_variant(table)].iter().any(|table| table.eq_ignore_ascii_case(name) || is_short_for(name, table))
}

/// Whether a request is for this table by name.
pub(super) fn names(request: &ResyncRequest, table: &str) -> bool {
    request.table.as_ref().is_some_and(|name| is_name_of(name, table))
}

/// Reads with an OPTIONS hint are sources of their own, such as `orders@2`.
fn without_variant(table: &str) -> &str {
    table.rsplit_once('@').filter(|(_, number)| number.parse::<usize>().is_ok()).map_or(table, |(table, _)| table)
}

/// The sources and sinks that a request names.
pub(super) fn named(outline: &Outline<'_>, request: &ResyncRequest) -> Result<Vec<usize>> {
    let tables = || {
        let all = outline.entries().filter(|entry| matches!(entry.descriptor.class, Class::Source | Class::Sink));
        all.filter_map(|entry| Some((entry, entry.descriptor.table.as_deref()?)))
    };
    let find = |is_named: &dyn Fn(&Entry, &str) -> bool| {
        let found = Vec::from_iter(tables().filter(|(entry, table)| is_named(entry, table)).map(|(entry, _)| entry.node));
        Some(found).filter(|found| !found.is_empty())
    };
    let Some(name) = &request.table else {
        return find(&|entry, _| begins_with_snapshot(outline, entry)).ok_or_else(|| {
            refusal("no source begins with a snapshot").hint("name a sink, to write the job's result to it again")
        });
    };

    let found =
        find(&|_, table| table == name || without_variant(table) == name).or_else(|| find(&|_, table| is_name_of(name, table)));

    found.ok_or_else(|| {
        let known = Vec::from_iter(BTreeSet::from_iter(tables().map(|(_, table)| table)).into_iter().take(LISTED_MAX));
        Diagnostic::new(
            Code::UnknownTable,
            format!("cannot resynchronize `{name}`: the job neither reads nor writes such a table"),
        )
        .hint(format!("available: {}", known.join(", ")))
    })
}

/// The nodes that must start again for `entry` to get all its rows.
fn needed_by(outline: &Outline<'_>, entry: &Entry, with_state: bool) -> Vec<usize> {
    if with_state && matches!(outline.node(entry.node).op, StreamOp::DeltaJoin(_)) {
        return Vec::new();
    }

    let sink = entry.descriptor.table.as_deref().filter(|_| entry.descriptor.class == Class::Sink);
    let mut needed = Vec::from_iter(sink.into_iter().flat_map(|table| outline.sinks_of(table)).map(|other| other.node));
    for input in &entry.descriptor.inputs {
        let origins = input.origins.iter().filter(|origin| !outline.never_has_rows(**origin));
        needed.extend(origins.filter(|origin| !with_state || input.is_transient || !outline.has_snapshot(**origin)));
    }

    needed
}

impl Comparison<'_> {
    /// The decision on a source or a sink that starts again.
    pub(super) fn resynchronized(&mut self, entry: &Entry) -> Decision {
        let rebuilt = |reason| Decision { replays: true, ..Decision::empty(Verdict::Rebuild, reason) };
        let Some(input) = entry.descriptor.inputs.first() else { return rebuilt("it is read again, from a new snapshot") };

        let lacks_rows = |node: &StreamNode| {
            let source = self.new.entries().find(|source| std::ptr::eq(self.new.node(source.node), node));
            source.is_some_and(|source| {
                source.descriptor.class == Class::Source
                    && self.decisions[&source.node].from.is_none()
                    && !begins_with_snapshot(self.new, source)
            })
        };

        let upstream = self.new.job.stream.upstream(NodeId(entry.node as u32), |_| true);
        if let Some(source) = upstream.filter(|node| node.inputs.is_empty()).find(|node| lacks_rows(node)) {
            let reason = format!("it cannot be resynchronized while the job has yet to read `{}`", source.name);
            return Decision::refuse(reason, "make the edit first, and resynchronize once the job has caught up");
        }

        match self.history(input) {
            History::Gone => return Decision::refuse("no state lists the current rows of its input", SECOND_JOB),
            History::Stored => self.insert(entry.node, 0),
            History::Ahead => {}
        }

        rebuilt("it gets all its rows again, and its target's other rows are deleted")
    }
}
