//! The descriptors of a plan, with the ids by which they name each other.

use std::collections::{BTreeMap, BTreeSet};

use super::descriptor::{Class, Described, Descriptor, describe, has_descriptor, sink_table};
use super::flow::Flow;
use super::term::{joined, name};
use crate::ids::CoreId;
use crate::job::JobPlan;
use crate::operators::{Operator, PORT_MAIN};
use crate::runtime::graph::Role;
use crate::stream::op::StreamOp;
use crate::stream::plan::StreamNode;

/// A source, a stateful operator or a sink.
#[derive(Debug)]
pub(super) struct Entry {
    pub node: usize,
    /// Empty until it is assigned.
    pub id: String,
    pub descriptor: Descriptor,
    /// The descriptor's canonical text.
    pub text: String,
    /// The ids of each input's origins.
    pub upstream: Vec<BTreeSet<String>>,
    /// The sinks and views that its rows reach. In an edited job, sinks have their old names here.
    pub outputs: BTreeSet<String>,
    /// The UID hint of its statement.
    pub uid: Option<String>,
    /// Whether it is one more node that writes late or rejected rows to a table. Their number depends on the cores.
    pub is_repeated: bool,
}

impl Entry {
    /// Whether the two have the same kind, origins, keys and parameters. Only then can state pass between them.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let own = &self.descriptor;
        let theirs = &other.descriptor;
        own.kind == theirs.kind
            && self.upstream == other.upstream
            && own.parameters == theirs.parameters
            && own.has_key_of(theirs)
    }

    pub(super) fn shares_output(&self, other: &Self) -> bool {
        !self.outputs.is_disjoint(&other.outputs)
    }
}

/// Makes ids that no operator has yet.
#[derive(Default)]
pub(super) struct Ids {
    taken: BTreeSet<String>,
    /// By prefix, the last number that was tried.
    numbers: BTreeMap<String, usize>,
}

impl Ids {
    pub(super) fn besides<'i>(taken: impl IntoIterator<Item = &'i String>) -> Self {
        Self { taken: taken.into_iter().cloned().collect(), numbers: BTreeMap::new() }
    }

    /// Such as `group-aggregate.1`.
    pub(super) fn next(&mut self, kind: &str) -> String {
        let words = kind.char_indices().flat_map(|(at, c)| (at > 0 && c.is_uppercase()).then_some('-').into_iter().chain([c]));
        let prefix = words.collect::<String>().to_lowercase();
        let last = self.numbers.entry(prefix.clone()).or_default();
        let mut candidates = (*last + 1..).inspect(|number| *last = *number).map(|number| format!("{prefix}.{number}"));
        candidates.find(|id| self.taken.insert(id.clone())).unwrap_or_default()
    }
}

pub(super) struct Outline<'j> {
    pub job: &'j JobPlan,
    entries: Vec<Option<Entry>>,
    /// The nodes that write each table, in the order of the plan.
    sinks: BTreeMap<String, Vec<usize>>,
}

impl<'j> Outline<'j> {
    /// With the ids of some nodes given. Other operators get new ones.
    pub(super) fn with_ids(job: &'j JobPlan, given: &BTreeMap<usize, String>) -> Self {
        let mut ids = Ids::besides(given.values());
        Self::new(job, &BTreeMap::new(), &mut |entries| {
            for entry in entries {
                entry.id = given.get(&entry.node).cloned().unwrap_or_else(|| ids.next(entry.descriptor.kind));
            }
        })
    }

    /// Describes the plan from the sources down. `assign` gives ids to the operators at one distance from the sources, as the
    /// descriptors of their readers need them.
    pub(super) fn new(job: &'j JobPlan, renamed: &BTreeMap<String, String>, assign: &mut dyn FnMut(&mut [Entry])) -> Self {
        let nodes = &job.stream.nodes;
        let mut outputs = outputs(nodes, renamed);
        let mut flows = vec![Flow::default(); nodes.len()];
        let mut outline = Self { job, entries: nodes.iter().map(|_| None).collect(), sinks: BTreeMap::new() };

        for level in levels(nodes) {
            let (described, steps): (Vec<usize>, Vec<usize>) = level.into_iter().partition(|at| has_descriptor(&nodes[*at].op));
            let mut tables = BTreeMap::<_, Vec<_>>::new();
            let mut operators = Vec::new();
            for at in described {
                let Described::Node(descriptor) = describe(job, at, &flows) else { continue };
                let mut entry = outline.new_entry(at, *descriptor, std::mem::take(&mut outputs[at]));
                match entry.descriptor.class {
                    Class::Source | Class::Sink => {
                        let of_table = tables.entry(entry.descriptor.table.clone()).or_default();
                        name_table(&mut entry, of_table);
                        of_table.push(entry);
                    }
                    _ => operators.push(entry),
                }
            }

            assign(&mut operators);
            for entry in tables.into_values().flatten().chain(operators) {
                let at = entry.node;
                if let (Class::Sink, Some(table)) = (entry.descriptor.class, &entry.descriptor.table) {
                    outline.sinks.entry(table.clone()).or_default().push(at);
                }
                flows[at] = entry.descriptor.output(at, &entry.id, &nodes[at]);
                outline.entries[at] = Some(entry);
            }

            for at in steps {
                if let Described::Step(flow) = describe(job, at, &flows) {
                    flows[at] = flow;
                }
            }
        }

        outline
    }

    fn new_entry(&self, node: usize, descriptor: Descriptor, outputs: BTreeSet<String>) -> Entry {
        let ids = |input: &Flow| input.origins.iter().map(|origin| self.entry(*origin).id.clone()).collect();
        let statement = self.node(node).text.statement;
        let uid = self.job.uids.iter().find(|(at, _)| statement.is_some_and(|span| (span.start..span.end).contains(&at.start)));

        Entry {
            node,
            id: String::new(),
            text: descriptor.to_string(),
            upstream: descriptor.inputs.iter().map(ids).collect(),
            descriptor,
            outputs,
            uid: uid.map(|(_, uid)| uid.clone()),
            is_repeated: false,
        }
    }

    pub(super) fn node(&self, at: usize) -> &'j StreamNode {
        &self.job.stream.nodes[at]
    }

    pub(super) fn get(&self, at: usize) -> Option<&Entry> {
        self.entries[at].as_ref()
    }

    /// For the origin of a flow, or a node that is known to have a descriptor.
    pub(super) fn entry(&self, at: usize) -> &Entry {
        self.get(at).expect("origins and partners are nodes with a descriptor, and are described before their readers")
    }

    /// In the order of the plan.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().flatten()
    }

    pub(super) fn sinks_of<'s>(&'s self, table: &'s str) -> impl Iterator<Item = &'s Entry> {
        self.sinks.get(table).into_iter().flatten().map(|at| self.entry(*at))
    }

    /// An instance of a node's operator, to ask about its state.
    pub(super) fn operator(&self, at: usize) -> Option<Box<dyn Operator>> {
        let Role::Operator(make) = &self.job.graph.nodes[at].role else { return None };
        make(CoreId(0)).ok()
    }

    pub(super) fn has_snapshot(&self, at: usize) -> bool {
        self.operator(at).is_some_and(|operator| operator.has_snapshot())
    }

    /// Unrelated statements may share such a node, so it must not start again with one of them.
    pub(super) fn never_has_rows(&self, at: usize) -> bool {
        matches!(&self.node(at).op, StreamOp::Values(rows) if rows.num_rows() == 0)
    }
}

/// Sources and sinks are named after their tables. The `earlier` entries have the same table.
fn name_table(entry: &mut Entry, earlier: &[Entry]) {
    let table = name(entry.descriptor.table.as_deref().unwrap_or_default());
    if entry.descriptor.class == Class::Source {
        entry.id = table;
        return;
    }

    let same_table = || earlier.iter().filter(|other| !other.is_repeated);
    let twin = same_table().find(|other| entry.upstream[0].is_empty() && other.text == entry.text);
    (entry.id, entry.is_repeated) = match (twin, same_table().count()) {
        (Some(twin), _) => (twin.id.clone(), true),
        (None, 0) => (format!("sink.{table}"), false),
        (None, before) => (format!("sink.{table}.{}", before + 1), false),
    };
}

/// The nodes by the number of stateful operators between them and the sources; sinks come last.
fn levels(nodes: &[StreamNode]) -> impl Iterator<Item = Vec<usize>> + use<> {
    let mut depths = Vec::<usize>::new();
    let mut levels = BTreeMap::<usize, Vec<usize>>::new();
    for (at, node) in nodes.iter().enumerate() {
        let deepest = node.inputs.iter().filter(|edge| edge.port == PORT_MAIN).map(|edge| depths[edge.from.0 as usize]).max();
        let depth = deepest.map_or(0, |depth| depth + usize::from(has_descriptor(&node.op)));
        depths.push(depth);
        levels.entry(if matches!(node.op, StreamOp::Sink(_)) { usize::MAX } else { depth }).or_default().push(at);
    }

    levels.into_values()
}

/// For each node, the sinks and views that its rows reach.
fn outputs(nodes: &[StreamNode], renamed: &BTreeMap<String, String>) -> Vec<BTreeSet<String>> {
    let mut outputs = vec![BTreeSet::new(); nodes.len()];
    for (at, node) in nodes.iter().enumerate().rev() {
        match &node.op {
            StreamOp::Sink(_) => {
                let table = sink_table(node, at).to_owned();
                outputs[at].insert(renamed.get(&table).cloned().unwrap_or(table))
            }
            StreamOp::Materialize(view) => outputs[at].insert(view.name().to_owned()),
            _ => false,
        };

        let own = outputs[at].clone();
        for edge in node.inputs.iter().filter(|edge| edge.port == PORT_MAIN) {
            outputs[edge.from.0 as usize].extend(own.iter().cloned());
        }
    }

    outputs
}

impl JobPlan {
    /// The id and the descriptor of each source, stateful operator and sink of a new job, as text. Plans with equal texts have
    /// the same state.
    #[must_use]
    pub fn descriptors(&self) -> String {
        let outline = Outline::with_ids(self, &BTreeMap::new());
        let described = outline.entries().filter(|entry| !entry.is_repeated);
        joined(described.map(|entry| format!("{}: {}", entry.id, entry.text)), "")
    }
}
