//! Adds the vnodes that a rescale has moved to a core to its state, before its nodes open.

use std::cell::Cell;
use std::path::Path;
use std::sync::atomic::Ordering;

use tiderace_storage::read_import;

use super::CorePlan;
use crate::checkpoint::core_state::CoreState;
use crate::checkpoint::{Catalog, Coordinator, Moves, NodeState, PrefixSet, Preloaded, damaged, expected_bytes, tables_failed};
use crate::control::at_node;
use crate::error::Result;
use crate::graph::Role;
use crate::ids::CoreId;
use crate::operators::Operator;
use crate::options::RunOptions;
use crate::spill::BUDGET_BYTES_MIN;
use crate::state::{Redistribution, StatePart, TableIds};

/// An import is loaded beside the core's state, in this part of its budget. A larger one spills.
const IMPORT_BUDGET_PART: usize = 2;
/// The records that are left to other cores get this part of that.
const OTHERS_BUDGET_PART: usize = 4;
/// This many merged records count as one block that was read, which shows that the start makes progress.
const RECORDS_PER_BLOCK: u32 = 4096;

/// Merges each import of `core` into `shard`, and into the numbers of `nodes`. Drops the `operators` that get any records.
pub(super) fn merge(
    plan: &CorePlan,
    core: CoreId,
    catalog: &Catalog,
    nodes: &mut [NodeState],
    operators: &mut [Option<Box<dyn Operator>>],
    CoreState { shard, warm, .. }: &mut CoreState,
) -> Result<()> {
    let Some((volume, moves)) = plan.checkpoints.as_deref().and_then(Coordinator::moves) else { return Ok(()) };
    let Some(own) = moves.cores.get(&core.0) else { return Ok(()) };
    let blocks_read = plan.control.blocks_read();
    let merged = Cell::new(0_u32);
    for (index, share) in own.imports.iter().enumerate() {
        let folder = Moves::folder(volume, core, index);
        let notes = moves.sources.get(&share.core).ok_or_else(|| damaged(&folder, "", "its start doesn't describe it"))?;
        let mut stored = Vec::from_iter(notes.iter().cloned().map(NodeState::from));
        let loaded = warm.as_ref().and_then(|warm| warm.process.prefetched.take_loaded(&folder));
        let [mut import, mut others] = load(plan, &folder, loaded, core, shard.budget_bytes() / IMPORT_BUDGET_PART)?;
        catalog.restore_paired(&stored, &moves.origins, &mut import.shard)?;

        // The second part gets the records that are another core's, which only tables of an opaque layout have.
        let prefixes = PrefixSet::of(own.kept.iter().filter(|kept| kept.core == share.core).chain([share]));
        let owner = |hash: u64| {
            if merged.replace(merged.get().wrapping_add(1)).is_multiple_of(RECORDS_PER_BLOCK) {
                blocks_read.fetch_add(1, Ordering::Relaxed);
            }
            usize::from(!prefixes.contains(hash))
        };

        let with_tables = Vec::from_iter(import.shard.table_bytes().map(|(table, _)| TableIds::node_of(table).0 as usize));
        for (at, node) in plan.graph.nodes.iter().enumerate().filter(|(at, _)| with_tables.contains(at)) {
            let Role::Operator(factory) = &node.role else { continue };
            let mut their_numbers = Vec::new();
            let parts =
                vec![StatePart::new(shard, &mut nodes[at].numbers), StatePart::new(&mut others.shard, &mut their_numbers)];

            // The start has merged the numbers of all stored cores.
            let mut to = Redistribution::new(parts, CoreId(share.core as u16), &owner).already_counted();
            let from = StatePart::new(&mut import.shard, &mut stored[at].numbers);

            // A new instance replaces the core's own in what they share, such as a view's handle. So the node opens another.
            operators[at] = None;
            let moved = factory(core).and_then(|mut operator| {
                operator.place(&|hash| plan.owners.owner(hash) == core);
                operator.redistribute(from, &mut to)
            });
            moved.map_err(|failure| at_node(failure, "operator", &node.name))?;
        }
    }

    Ok(())
}

/// The records of an import, and an empty shard for those that turn out to be another core's. `loaded` has the records as
/// they were before the rescale.
fn load(plan: &CorePlan, folder: &Path, loaded: Option<Preloaded>, core: CoreId, budget_bytes: usize) -> Result<[CoreState; 2]> {
    let (mut checkpoints, tables) = read_import(folder).map_err(|error| tables_failed(folder, &error))?;
    checkpoints.count_blocks_in(plan.control.blocks_read());

    let budget_bytes = budget_bytes.max(BUDGET_BYTES_MIN);
    let directory = plan.options.state_directory.as_deref().unwrap_or(folder);
    let open = |memory_bytes: usize, index: u16| {
        let state_directory = (expected_bytes(&tables) > budget_bytes).then(|| directory.to_owned());
        // Numbered from the top, so that the spill folders are apart from those of the job's cores.
        let id = CoreId(u16::MAX - 2 * core.0 - index);
        CoreState::open(&RunOptions { memory_bytes, cores: 1, state_directory, ..plan.options.clone() }, id)
    };

    let others = open((budget_bytes / OTHERS_BUDGET_PART).max(BUDGET_BYTES_MIN), 1)?;
    let import = match loaded {
        Some(mut loaded) => {
            // What is in memory already stays there.
            loaded.set_budget(if loaded.directory().is_some() { budget_bytes.max(loaded.used_bytes()) } else { usize::MAX });
            loaded.update(|shard| shard.update(&mut checkpoints, &tables)).map(|(loaded, read_bytes)| {
                tracing::info!(core = core.0, read_bytes, "merging vnodes that are already loaded");
                let (shard, folder) = loaded.into_parts();
                CoreState::of(shard, folder)
            })
        }
        None => {
            let mut import = open(budget_bytes, 0)?;
            checkpoints.restore_some(&tables, &mut import.shard, &|_| true, &mut |_, _| true).map(|()| import)
        }
    };
    import.map(|import| [import, others]).map_err(|error| tables_failed(folder, &error))
}
