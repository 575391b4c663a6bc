//! Loads a core's state, then opens its nodes.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use super::backfill::BackfillReader;
use super::early_epochs::{EarlyEpochs, EpochAgreement};
use super::fan_out::FanOut;
use super::index_order::{IndexOrder, order_index_users};
use super::pause::Pause;
use super::sink::SinkStage;
use super::source::{Pace, Reading, Resume, SourceStage};
use super::steps::paces;
use super::timing::NodeTimes;
use super::work_clock::WorkClock;
use crate::checkpoint::core_state::CoreState;
use crate::checkpoint::{Catalog, Coordinator, CoreCheckpoints, CoreFolder, NodeState, Restored, WarmCore};
use crate::cluster::alignment::Alignment;
use crate::connect::CoreInit;
use crate::control::{Control, at_node};
use crate::error::Result;
use crate::exchange::scatter::VnodeMap;
use crate::exchange::{Exchange, Links};
use crate::feed::Lane;
use crate::graph::{Graph, NodeSpec, Role, SinkSpec};
use crate::ids::CoreId;
use crate::operators::{Operator, Output, RowAccounts, Watermark};
use crate::options::RunOptions;
use crate::options::env::EnvFactory;
use crate::placement::Placement;
use crate::progress::CoreProgress;
use crate::progress::profile::Profiler;
use crate::state::Tables;

use super::{Core, Node, Stage, import};

/// Everything a core needs to start.
pub(crate) struct CorePlan {
    /// The dataflow.
    pub graph: Arc<Graph>,
    /// How the job runs.
    pub options: RunOptions,
    /// Which epochs end early.
    pub early_epochs: Arc<EpochAgreement>,
    /// Which cores are in this process.
    pub placement: Placement,
    /// Which core owns each vnode.
    pub owners: VnodeMap,
    /// Creates a core's clock.
    pub env: EnvFactory,
    /// Sources that wait for each other (`max_drift`).
    pub alignment: Arc<Alignment>,
    /// Shared with the other threads.
    pub control: Arc<Control>,
    /// The job's checkpoints.
    pub checkpoints: Option<Arc<Coordinator>>,
}

impl CorePlan {
    fn needs_one_writer(&self, spec: &SinkSpec) -> bool {
        match self.checkpoints.as_ref().and_then(|coordinator| coordinator.offline_table(&spec.sink)) {
            Some(table) => table.needs_one_writer(),
            None => spec.sink.planned().needs_one_writer(),
        }
    }
}

/// A core's state, loaded and checked against the plan. Nothing is open yet.
pub(crate) struct LoadedCore {
    state: CoreState,
    checkpoints: Option<CoreCheckpoints>,
    operators: Vec<Option<Box<dyn Operator>>>,
    catalog: Catalog,
    /// In the order of the graph.
    saved: Option<Vec<NodeState>>,
    owners: VnodeMap,
    /// See [`Restored::down_since_us`].
    down_since_us: Option<i64>,
}

impl LoadedCore {
    pub fn load(plan: &CorePlan, id: CoreId, warm: Option<WarmCore>) -> Result<Self> {
        let mut state =
            warm.map_or_else(|| CoreState::open(&plan.options, id), |warm| CoreState::open_warm(&plan.options, warm))?;
        let open = |coordinator| CoreFolder::open(coordinator, &plan.control, &plan.graph, id, &mut state);
        let (folder, restored) = plan.checkpoints.as_ref().map(open).transpose()?.unzip();
        let (operators, catalog) = make_operators(&plan.graph, id)?;

        let mut this =
            Self { state, checkpoints: None, operators, catalog, saved: None, owners: plan.owners.clone(), down_since_us: None };
        if let Some(Restored { nodes, origins, routes_by_prefix, down_since_us }) = restored.flatten() {
            this.saved = Some(match origins {
                Some(origins) => this.catalog.restore_paired(&nodes, &origins, &mut this.state.shard).map(|()| nodes)?,
                None => this.catalog.restore(&plan.graph, nodes, &mut this.state.shard)?,
            });
            this.owners = this.owners.by_prefix(routes_by_prefix);
            this.down_since_us = down_since_us;
        }

        if let Some(nodes) = this.saved.as_mut() {
            import::merge(plan, id, &this.catalog, nodes, &mut this.operators, &mut this.state)?;
        }

        if let Some(warm) = &this.state.warm {
            warm.note_memory(&this.state.shard);
        }
        this.checkpoints = folder.map(|folder| folder.start(&plan.control)).transpose()?;
        Ok(this)
    }
}

impl Core {
    /// Opens this core's instance of every node.
    pub fn open(plan: &CorePlan, loaded: LoadedCore, links: Links) -> Result<Self> {
        let id = links.core();
        let graph = &plan.graph;
        let options = &plan.options;
        let init = CoreInit { core: id, cores: plan.placement.cores() };
        let LoadedCore { mut state, checkpoints, mut operators, catalog, saved, owners, down_since_us } = loaded;

        let mut env = (plan.env)(id);
        let downtime_us = down_since_us.map(|since_us| env.now_us().saturating_sub(since_us).max(0));
        let states = saved.as_deref();
        let restored = checkpoints.as_ref().map_or(0, |checkpoints| start_feed(plan, id, checkpoints, states));
        let paces = paces(graph, init);

        let mut nodes = Vec::with_capacity(graph.nodes.len());
        for (at, node) in graph.nodes.iter().enumerate() {
            let saved = states.map(|states| &states[at]);
            let used = state.shard.used_bytes();

            let opened = match &node.role {
                Role::Source(spec) => {
                    let drift = plan.alignment.slot(node, id);
                    let resume = resume_from(checkpoints.is_some(), saved);
                    let tick = Duration::from_millis(options.interval_ms);
                    let reading = Reading { poll_rows: options.poll_rows, tick, resume, pace: paces[at] };
                    SourceStage::open(node, spec, init, drift, &plan.control, reading).map(Stage::Source)
                }
                Role::Operator(factory) => operators[at].take().map_or_else(|| factory(id), Ok).and_then(|mut operator| {
                    operator.place(&|hash| owners.owner(hash) == id);
                    restore_operator(&mut *operator, saved, downtime_us)?;
                    if let Some(view) = operator.as_view() {
                        view.feed_to(|name| Box::new(Lane::open(plan.control.feed.clone(), name, id, restored)));
                    }
                    operator.open(&mut state.shard)?;
                    Ok(Stage::Operator(operator))
                }),
                Role::Union => Ok(Stage::Union),
                Role::Sink(spec) => {
                    let share = plan.checkpoints.as_ref().and_then(|coordinator| coordinator.share(id, &node.name));
                    SinkStage::open(node, spec, &node.schema, init, &plan.control, share).map(Stage::Sink)
                }
            };

            let stage = opened.map_err(|failure| at_node(failure, role_name(&node.role), &node.name))?;
            let backfill = BackfillReader::open(saved.map_or(&[], |saved| &saved.backfills))?;
            nodes.push(Node::new(node, stage, backfill, state.shard.used_bytes() as i64 - used as i64));
        }

        order_index_users(&mut nodes);
        share_epoch_buffer(&mut nodes, &state);
        mark_waiting_for_time(&mut nodes, graph);
        let routes_by_prefix = owners.is_by_prefix();
        let (mut exchange, mut inboxes) =
            Exchange::new(graph, links, owners, options.exchange_rows, |sink| plan.needs_one_writer(sink))?;

        // A profile counts the rows and keys of the query itself.
        for (at, node) in nodes.iter().enumerate().filter(|_| init.cores > 1 && plan.options.profile.is_none()) {
            if let Stage::Operator(operator) = &node.stage {
                exchange.combine_for(at, || operator.combiner())?;
            }
        }

        for (inbox, saved) in inboxes.iter_mut().zip(states.unwrap_or_default()) {
            if let Some(us) = saved.watermark_us {
                inbox.resume(Watermark(us));
            }
        }

        for (node, bytes) in nodes.iter_mut().zip(state.bytes_by_node(graph.nodes.len())) {
            node.state_bytes = node.state_bytes.max(bytes);
        }

        // Workers would need a round trip to agree on an epoch. Files and job tests end epochs by their own rules.
        let follows_clock = paces.iter().all(|pace| *pace == Pace::Clock)
            && !nodes.iter().any(|node| matches!(&node.stage, Stage::Source(source) if source.keeps_time()));
        let has_early_epochs = (plan.options.tuning.prefers_latency || plan.options.tuning.is_inline)
            && plan.placement.workers == 1
            && follows_clock;
        Ok(Self {
            id,
            control: plan.control.clone(),
            env,
            work: WorkClock::new(nodes.iter().filter_map(Node::keys_per_round).max()),
            nodes,
            lockstep_groups: graph.lockstep_groups(),
            has_steps: paces.contains(&Pace::Steps),
            early: has_early_epochs.then(|| EarlyEpochs::new(plan.early_epochs.clone(), plan.placement.index(id))),
            gathers_while_busy: init.cores > 1 && !plan.options.tuning.prefers_latency,
            released_us: 0,
            inboxes,
            exchange,
            state,
            catalog,
            routes_by_prefix,
            profiler: plan.options.profile.clone().map(|shared| Profiler::new(graph.clone(), shared)),
            checkpoints,
            out: Output::default(),
            current: 0,
            netted_bytes: 0,
            turn: 0,
            edge_bytes_max: options.edge_bytes_max,
            lane_bytes_max: options.edge_bytes_max,
            poll_rows: options.poll_rows,
            tick_us: 0,
            progress: CoreProgress::default(),
            idle_us: 0,
            started_us: 0,
            published_us: 0,
            times_nodes: !plan.options.tuning.is_inline,
            marks_completed: false,
        })
    }

    /// The digests of what operators read by themselves, by node name, once all have read it.
    pub fn input_digests(&self) -> Result<Poll<Vec<(String, u64)>>> {
        let mut digests = Vec::new();
        for node in &self.nodes {
            let Stage::Operator(operator) = &node.stage else { continue };
            match operator.input_digest().map_err(|failure| at_node(failure, "operator", &node.name))? {
                Poll::Ready(digest) => digests.extend(digest.map(|digest| (node.name.clone(), digest))),
                Poll::Pending => return Ok(Poll::Pending),
            }
        }

        Ok(Poll::Ready(digests))
    }
}

impl Node {
    fn keys_per_round(&self) -> Option<usize> {
        if let Stage::Operator(operator) = &self.stage { operator.keys_per_round() } else { None }
    }

    fn new(node: &NodeSpec, stage: Stage, backfill: BackfillReader, state_bytes: i64) -> Self {
        Self {
            name: node.name.clone(),
            stage,
            accounts: RowAccounts { policy: node.policy, node: node.name.clone(), ..RowAccounts::default() },
            firing: None,
            sliced: 0,
            held: None,
            backfill,
            waits_since_us: None,
            pause: Pause::default(),
            order: IndexOrder::default(),
            done: false,
            waits_for_time: false,
            fan_out: FanOut::default(),
            times: NodeTimes::default(),
            rows_in: 0,
            rows_out: 0,
            bytes_in: 0,
            state_bytes,
        }
    }
}

fn resume_from(has_checkpoints: bool, saved: Option<&NodeState>) -> Resume<'_> {
    match saved.filter(|saved| !saved.is_added) {
        _ if !has_checkpoints => Resume::Never,
        None => Resume::Start,
        Some(saved) => Resume::From(saved),
    }
}

fn restore_operator(operator: &mut dyn Operator, saved: Option<&NodeState>, downtime_us: Option<i64>) -> Result<()> {
    if let Some(saved) = saved.filter(|saved| !saved.numbers.is_empty()) {
        operator.restore(&saved.numbers)?;
    }

    if let Some(downtime_us) = downtime_us {
        operator.skip_downtime(downtime_us);
    }

    if let Some(event_time_us) = saved.and_then(|saved| saved.added_after_us) {
        operator.start_after(event_time_us);
    }

    Ok(())
}

/// Divides the memory for an epoch's changes among the sinks that consolidate them.
fn share_epoch_buffer(nodes: &mut [Node], state: &CoreState) {
    let Some((folder, bytes_max)) = state.epoch_buffer_limit() else { return };
    let sinks = nodes.iter_mut().filter_map(|node| if let Stage::Sink(sink) = &mut node.stage { sink.netting() } else { None });
    let nettings: Vec<_> = sinks.collect();
    let each_max = bytes_max / nettings.len().max(1);
    for (index, netting) in nettings.into_iter().enumerate() {
        netting.spill_to(folder.join(format!("changes-{index}")), each_max);
    }
}

/// Marks the operators that wait for event time, and all nodes before them.
fn mark_waiting_for_time(nodes: &mut [Node], graph: &Graph) {
    for at in (0..nodes.len()).rev() {
        if matches!(&nodes[at].stage, Stage::Operator(operator) if operator.waits_for_time()) || nodes[at].waits_for_time {
            nodes[at].waits_for_time = true;
            for input in &graph.nodes[at].inputs {
                nodes[input.from.0 as usize].waits_for_time = true;
            }
        }
    }
}

/// Tells the feed where checkpoints stand. Returns the first one in which the views agree with each other: after an edit, a view
/// may get its rows only in the first epoch.
fn start_feed(plan: &CorePlan, core: CoreId, checkpoints: &CoreCheckpoints, states: Option<&[NodeState]>) -> u64 {
    let next = checkpoints.version();
    plan.control.feed.set_next_checkpoint(core, next);
    plan.control.feed.completed(next - 1, plan.checkpoints.as_deref().is_none_or(Coordinator::resumes_consistent));
    let has_backfills = states.unwrap_or_default().iter().any(|node| !node.backfills.is_empty());
    if has_backfills { next } else { next - 1 }
}

/// A core's instance of each node that is an operator, and the catalog of their tables.
pub(crate) fn make_operators(graph: &Graph, core: CoreId) -> Result<(Vec<Option<Box<dyn Operator>>>, Catalog)> {
    let mut operators = Vec::new();
    let mut tables = Vec::new();
    for node in &graph.nodes {
        let named = |failure| at_node(failure, "operator", &node.name);
        let operator = if let Role::Operator(factory) = &node.role { Some(factory(core).map_err(named)?) } else { None };
        let declared = operator.as_deref().and_then(Operator::tables).map(Tables::specs).transpose().map_err(named)?;
        tables.push(declared.unwrap_or_default().to_vec());
        operators.push(operator);
    }

    Ok((operators, Catalog::new(graph, &tables)))
}

fn role_name(role: &Role) -> &'static str {
    match role {
        Role::Source(_) => "source",
        Role::Operator(_) | Role::Union => "operator",
        Role::Sink(_) => "sink",
    }
}
