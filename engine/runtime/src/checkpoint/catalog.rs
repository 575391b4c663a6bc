//! The catalog: which operator keeps which tables. It is stored in each core's note and locates state by (uid, role), regardless
//! of the node's position and table IDs in this build's plan.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use serde::{Deserialize, Serialize};
use tiderace_storage::{Shard, TableId};

use super::columns::OperatorColumns;
use super::manifest::fingerprint;
use super::{Layout, NodeState};
use crate::error::{Code, Diagnostic, Result};
use crate::graph::{Graph, Role};
use crate::operators::PORT_MAIN;
use crate::state::{RowFormat, TableIds, TableSpec, move_tables};

/// Begins the uid of a sink.
const SINK_PREFIX: &str = "sink ";

/// The catalog entry of a source, a sink, or an operator that declares tables.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CatalogEntry {
    /// Derived from the node's kind, its columns, and the uids of its inputs, skipping stateless nodes.
    uid: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tables: Vec<TableEntry>,
    /// Stored apart from the entry ([`super::columns`]), and missing from older checkpoints.
    #[serde(skip)]
    pub(super) columns: Option<OperatorColumns>,
}

impl CatalogEntry {
    /// The entry as a checkpoint of `shard` lists it: without the optional tables that it doesn't have.
    pub(crate) fn stored(mut self, shard: &Shard) -> Self {
        self.tables.retain(|table| !table.is_optional || shard.table_bytes().any(|(id, _)| table.ids.contains(&id.0)));
        self
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct TableEntry {
    role: String,
    kind: String,
    layout: u16,
    row_format: u16,
    width: usize,
    ids: Range<u64>,
    #[serde(skip)]
    is_optional: bool,
    #[serde(skip)]
    ordered_layout: Option<Layout>,
}

impl TableEntry {
    fn new(spec: &TableSpec) -> Self {
        Self {
            role: spec.role.clone(),
            kind: spec.kind.name().to_owned(),
            layout: spec.layout,
            row_format: RowFormat::VERSION,
            width: spec.width,
            ids: spec.ids.clone(),
            is_optional: spec.is_optional,
            ordered_layout: Layout::of(spec),
        }
    }

    /// Everything that must match for the table's records to be readable.
    fn form(&self) -> String {
        format!("layout {} ({}, width {}, row format {})", self.layout, self.kind, self.width, self.row_format)
    }
}

/// The catalog of a running job, in the order of the graph.
#[derive(Debug)]
pub(crate) struct Catalog {
    entries: Vec<Option<CatalogEntry>>,
}

impl Catalog {
    /// `tables[i]` holds the tables that node `i` declares.
    pub(crate) fn new(graph: &Graph, tables: &[Vec<TableSpec>]) -> Self {
        // Each node's identity as seen by its readers.
        let mut lineages: Vec<String> = Vec::with_capacity(graph.nodes.len());
        let mut entries = Vec::with_capacity(graph.nodes.len());
        for (node, tables) in graph.nodes.iter().zip(tables) {
            let inputs: Vec<&str> = node.inputs.iter().map(|input| lineages[input.from.0 as usize].as_str()).collect();
            let lineage = if let [one] = inputs[..] { one.to_owned() } else { fingerprint(&inputs.join(",")) };
            let uid = match node.role {
                // Positions and unfinished files are identified by these names.
                Role::Source(_) => Some(format!("source {}", node.name)),
                Role::Sink(_) => Some(format!("{SINK_PREFIX}{}", node.name)),
                Role::Operator(_) | Role::Union => (!tables.is_empty()).then(|| {
                    let kind = kind(&node.name);
                    let columns: Vec<_> =
                        node.schema.fields().iter().map(|f| format!("{} {}", f.name(), f.data_type())).collect();
                    format!("{kind} {}", fingerprint(&format!("{lineage}\n{}", columns.join(","))))
                }),
            };
            lineages.push(uid.clone().unwrap_or(lineage));

            let columns = (!tables.is_empty()).then(|| OperatorColumns::of(graph, node));
            entries.push(uid.map(|uid| CatalogEntry { uid, tables: tables.iter().map(TableEntry::new).collect(), columns }));
        }

        Self { entries }
    }

    /// The entry of node `at`.
    pub(crate) fn entry(&self, at: usize) -> Option<CatalogEntry> {
        self.entries[at].clone()
    }

    pub(crate) fn has_tables(&self, at: usize) -> bool {
        self.entries[at].as_ref().is_some_and(|entry| !entry.tables.is_empty())
    }

    /// The tables of node `at` that have a [`Layout`], by their IDs in its stored `state`.
    pub(crate) fn layouts(&self, at: usize, state: &NodeState) -> Vec<(Range<u64>, Layout)> {
        let declared = self.entries[at].as_ref().map_or(&[][..], |entry| &entry.tables);
        let layout =
            |old: &TableEntry| Some((old.ids.clone(), declared.iter().find(|new| new.role == old.role)?.ordered_layout?));
        state.catalog.iter().flat_map(|entry| &entry.tables).filter_map(layout).collect()
    }

    /// Renumbers the restored tables of `shard` for the current plan, and returns `saved` in graph order. Rejects unclaimed
    /// state, an operator whose state is missing, a layout that this build doesn't declare, and changed columns.
    pub(crate) fn restore(&self, graph: &Graph, mut saved: Vec<NodeState>, shard: &mut Shard) -> Result<Vec<NodeState>> {
        self.fit_side_outputs(graph, &mut saved);
        let present: BTreeSet<u64> = shard.table_bytes().map(|(table, _)| table.0).collect();
        let is_same_plan = saved.iter().map(|state| &state.name).eq(graph.nodes.iter().map(|node| &node.name));
        let saved = if is_same_plan && !self.has_moved(&saved) {
            saved
        } else if let Some(paired) = self.in_order(graph, &saved) {
            paired
        } else {
            self.by_uid(graph, saved, &present)?
        };

        let mut moves = Vec::new();
        for (at, (state, entry)) in saved.iter().zip(&self.entries).enumerate() {
            // Format 1 has no catalog: its operators declare the numbers that they had then.
            let Some(stored) = &state.catalog else { continue };
            moves.extend(self.declared_moves(state, stored, at, &present)?);
            let planned = entry.as_ref().and_then(|entry| entry.columns.as_ref());
            if let Some(how) = stored.columns.as_ref().zip(planned).and_then(|(old, new)| old.difference(new)) {
                return Err(mismatch(&format!("the state of `{}` has different columns in this plan: {how}", state.name)));
            }
        }

        move_tables(shard, moves)?;
        Ok(saved)
    }

    /// Like [`Self::restore`], for nodes that the planner has paired: `saved` is in graph order, and `origins` has each node's
    /// index in the stored plan. The tables of other stored nodes are dropped.
    pub(crate) fn restore_paired(&self, saved: &[NodeState], origins: &[Option<usize>], shard: &mut Shard) -> Result<()> {
        let mut moves = Vec::new();
        for (at, (state, origin)) in saved.iter().zip(origins).enumerate() {
            moves.extend(origin.map(|old| self.moves(state, old, at, shard)).transpose()?.unwrap_or_default());
        }

        let kept: BTreeSet<u64> = moves.iter().map(|(from, _)| from.0).collect();
        let dropped: Vec<TableId> = shard.table_bytes().map(|(table, _)| table).filter(|id| !kept.contains(&id.0)).collect();
        for table in dropped {
            shard.drop_table(table);
        }

        move_tables(shard, moves)
    }

    /// The ID of each table that the stored node `old` has in `shard`, with its ID as a table of node `at`.
    pub(crate) fn moves(&self, state: &NodeState, old: usize, at: usize, shard: &Shard) -> Result<Vec<(TableId, TableId)>> {
        let tables = shard.table_bytes().map(|(table, _)| table);
        let own: BTreeSet<u64> = tables.filter(|table| TableIds::node_of(*table).0 as usize == old).map(|id| id.0).collect();
        let moves = state.catalog.as_ref().map(|stored| self.declared_moves(state, stored, at, &own)).transpose()?;
        let moves = moves.unwrap_or_default();
        if moves.len() < own.len() {
            return Err(mismatch(&format!("`{}` has tables that it does not declare, so they cannot be moved", state.name)));
        }
        Ok(moves)
    }

    /// Pairs the `present` tables of a stored node with those that node `at` declares, by their roles.
    fn declared_moves(
        &self,
        state: &NodeState,
        stored: &CatalogEntry,
        at: usize,
        present: &BTreeSet<u64>,
    ) -> Result<Vec<(TableId, TableId)>> {
        let declared = self.entries[at].as_ref().map_or(&[][..], |entry| &entry.tables);
        let refuse = |role: &str, how: &str| Err(mismatch(&format!("the table '{role}' of `{}` {how}", state.name)));
        let mut moves = Vec::new();
        for old in &stored.tables {
            let Some(new) = declared.iter().find(|new| new.role == old.role) else {
                return refuse(&old.role, "is unknown to this version of Tiderace");
            };
            if old.form() != new.form() {
                return refuse(&old.role, &format!("has {}, but this version of Tiderace expects {}", old.form(), new.form()));
            }
            moves.extend(within(present, &old.ids).map(|id| (TableId(id), TableId(id - old.ids.start + new.ids.start))));
        }

        match declared.iter().find(|new| !new.is_optional && stored.tables.iter().all(|old| old.role != new.role)) {
            Some(new) => refuse(&new.role, "is not in the checkpoint"),
            None => Ok(moves),
        }
    }

    /// The graph ends with the stateless nodes that write dead letters and late rows. These may differ from the saved ones.
    fn fit_side_outputs(&self, graph: &Graph, saved: &mut Vec<NodeState>) {
        let has_tables = |entry: &Option<CatalogEntry>| entry.as_ref().is_some_and(|entry| !entry.tables.is_empty());
        // The first node of the longest such tail: none of its nodes reads the main output of a node before it.
        let mut first = graph.nodes.len();
        let mut first_read = usize::MAX;
        for (at, node) in graph.nodes.iter().enumerate().rev() {
            if node.inputs.is_empty() || has_tables(&self.entries[at]) {
                break;
            }
            let main_inputs = node.inputs.iter().filter(|input| input.port == PORT_MAIN);
            first_read = main_inputs.map(|input| input.from.0 as usize).fold(first_read, usize::min);
            if first_read >= at {
                first = at;
            }
        }

        let Some((main, side)) = saved.split_at_checked(first) else { return };
        let is_stateless =
            |state: &NodeState| !has_tables(&state.catalog) && state.numbers.is_empty() && state.position.is_empty();
        if main.iter().zip(&graph.nodes).all(|(state, node)| state.name == node.name) && side.iter().all(is_stateless) {
            let same = saved.iter().zip(&graph.nodes).take_while(|(state, node)| state.name == node.name).count();
            saved.truncate(same);
            saved.extend(graph.nodes[same..].iter().map(|node| NodeState { name: node.name.clone(), ..NodeState::default() }));
        }
    }

    /// Pairs the nodes of plans that differ only in chains of expressions and in sinks, neither of which has state here.
    fn in_order(&self, graph: &Graph, saved: &[NodeState]) -> Option<Vec<NodeState>> {
        fn uid(entry: Option<&CatalogEntry>) -> Option<&str> {
            entry.map(|entry| entry.uid.as_str())
        }

        let is_optional = |name: &str, uid: Option<&str>| uid.map_or(kind(name) == "Chain", |uid| uid.starts_with(SINK_PREFIX));
        // Without a catalog, tables are found only by the position of their node.
        saved.iter().find(|state| state.catalog.is_some())?;

        let mut required = saved.iter().filter(|state| !is_optional(&state.name, uid(state.catalog.as_ref())));
        let mut paired = Vec::with_capacity(graph.nodes.len());
        for (node, entry) in graph.nodes.iter().zip(&self.entries) {
            let own = uid(entry.as_ref());
            let is_same = |state: &&NodeState| kind(&state.name) == kind(&node.name) && uid(state.catalog.as_ref()) == own;
            paired.push(if is_optional(&node.name, own) {
                NodeState::default()
            } else {
                required.next().filter(is_same)?.clone()
            });
        }

        required.next().is_none().then_some(paired)
    }

    /// Whether a saved node's uid has a different position in the current plan.
    fn has_moved(&self, saved: &[NodeState]) -> bool {
        saved.iter().zip(&self.entries).any(|(state, entry)| match (&state.catalog, entry) {
            (Some(old), Some(new)) => old.uid != new.uid && self.entries.iter().flatten().any(|other| other.uid == old.uid),
            _ => false,
        })
    }

    /// Pairs the nodes of another plan with those of the current plan.
    fn by_uid(&self, graph: &Graph, saved: Vec<NodeState>, present: &BTreeSet<u64>) -> Result<Vec<NodeState>> {
        let other = |because: &str| mismatch(&format!("the checkpoint was written by a job with a different plan: {because}"));
        let tables = saved.iter().filter_map(|state| state.catalog.as_ref()).flat_map(|entry| &entry.tables);
        let declared: usize = tables.map(|table| within(present, &table.ids).count()).sum();
        if declared < present.len() || saved.iter().any(|state| state.catalog.is_none() && !state.numbers.is_empty()) {
            return Err(other("some of its state can only be restored into an identical plan"));
        }

        let mut by_uid = HashMap::new();
        for state in saved {
            if let Some(uid) = state.catalog.as_ref().map(|entry| entry.uid.clone())
                && let Some(twin) = by_uid.insert(uid, state)
            {
                return Err(other(&format!("its node `{}` matches more than one node of this plan", twin.name)));
            }
        }

        let mut paired: Vec<NodeState> = Vec::with_capacity(graph.nodes.len());
        for (node, entry) in graph.nodes.iter().zip(&self.entries) {
            paired.push(match entry {
                Some(entry) => by_uid.remove(&entry.uid).ok_or_else(|| other(&format!("it has no state for `{}`", node.name)))?,
                // Its watermark comes with the first mark.
                None => NodeState::default(),
            });
        }

        match by_uid.values().map(|state| &state.name).min() {
            Some(name) => Err(other(&format!("no node of this plan matches its `{name}`"))),
            None => Ok(paired),
        }
    }
}

/// A node's name without its number.
fn kind(name: &str) -> &str {
    name.split('#').next().unwrap_or_default()
}

fn within(present: &BTreeSet<u64>, ids: &Range<u64>) -> impl Iterator<Item = u64> {
    present.range(ids.start..).copied().take_while(|id| *id < ids.end)
}

fn mismatch(message: &str) -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, message)
        .hint("resume with the original hints (STATE_TTL, LOOKUP, BROADCAST), 'consistency' and version of Tiderace. A new checkpoint directory starts the job without its state")
}
