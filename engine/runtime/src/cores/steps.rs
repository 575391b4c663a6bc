//! Makes lateness in bounded files independent of the clock.
//!
//! A file's watermark moves only at the end of a [step](crate::connect::SourceReader::ended_step), and the epoch then ends at once.
//! Epochs that the clock ends in between repeat the watermark. Of several files, the one with the lowest watermark is read, so
//! what operators see of the others depends on the files alone.
//!
//! Marks are aligned by number, so all sources must end such an extra epoch together. That needs no message if one core reads all
//! input; other jobs follow the clock.

use super::source::{Pace, SourceStage};
use super::{Core, Node, Stage};
use crate::connect::CoreInit;
use crate::graph::{Graph, Role, SourceSpec};

/// The pace of each node on this core, in the order of the graph. Lists files.
pub(super) fn paces(graph: &Graph, init: CoreInit) -> Vec<Pace> {
    let mut paces = vec![Pace::Clock; graph.nodes.len()];
    let sources = graph.nodes.iter().enumerate().filter_map(|(at, node)| match &node.role {
        Role::Source(spec) => Some((at, spec)),
        Role::Operator(_) | Role::Union | Role::Sink(_) => None,
    });
    let sources: Vec<(usize, &SourceSpec)> = sources.collect();

    // Such a source can't end its first epoch on request.
    if sources.iter().any(|(_, spec)| spec.source.capabilities().checkpoint_listener.is_some())
        || sources.iter().all(|(_, spec)| spec.watermark.is_none())
    {
        return paces;
    }

    let splits = |spec: &SourceSpec| spec.source.capabilities().known_input?.fixed_splits(init.cores);
    let sources: Vec<_> = sources.into_iter().map(|(at, spec)| (at, spec, splits(spec))).collect();
    let mut cores = sources.iter().flat_map(|(.., splits)| splits.iter().flatten());
    let Some(&reading) = cores.next() else { return paces };
    if init.cores > 1 && (cores.any(|core| *core != reading) || sources.iter().any(|(.., splits)| splits.is_none())) {
        return paces;
    }

    // Taking turns aligns single files, to within a step. Among several splits, only the reader can do that.
    let is_aligned = |spec: &SourceSpec| spec.watermark.as_ref().is_some_and(|watermark| watermark.max_drift.is_some());
    let needs_alignment =
        sources.iter().any(|(_, spec, splits)| is_aligned(spec) && splits.as_ref().is_none_or(|splits| splits.len() > 1));
    for (at, spec, splits) in &sources {
        if splits.is_some() && spec.watermark.is_some() && !(needs_alignment && is_aligned(spec)) {
            paces[*at] = Pace::Steps;
        }
    }

    if reading != init.core && paces.contains(&Pace::Steps) {
        paces.fill(Pace::NoInput);
    }

    paces
}

fn open_sources(nodes: &mut [Node]) -> impl Iterator<Item = &mut SourceStage> {
    nodes.iter_mut().filter_map(|node| match &mut node.stage {
        Stage::Source(source) if !source.is_closed() => Some(source),
        _ => None,
    })
}

impl Core {
    /// Lets the source with the lowest watermark read; of equal ones, the first.
    pub(super) fn choose_file(&mut self) {
        if !self.has_steps {
            return;
        }

        let watermarks =
            open_sources(&mut self.nodes).enumerate().filter_map(|(at, source)| Some((source.step_watermark()?, at)));
        let chosen = watermarks.min().map(|(_, at)| at);
        for (at, source) in open_sources(&mut self.nodes).enumerate() {
            source.set_chosen(chosen == Some(at));
        }
    }

    /// Ends the epoch of all sources early if one of them has a new watermark to announce or has ended.
    pub(super) fn end_step(&mut self) {
        if !self.has_steps {
            return;
        }

        // Rows that were read ahead would meet other watermarks than after a resume. They are in no position yet.
        if open_sources(&mut self.nodes).any(|source| source.step_watermark().is_some() && source.was_stopped()) {
            for source in open_sources(&mut self.nodes).filter(|source| source.step_watermark().is_some()) {
                source.abandon();
            }
        }

        let goes_on = open_sources(&mut self.nodes).any(|source| !source.has_ended());
        if goes_on && open_sources(&mut self.nodes).any(|source| source.needs_mark()) {
            for source in open_sources(&mut self.nodes) {
                source.end_epoch_early();
            }
        }
    }
}
