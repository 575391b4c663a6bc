//! Moves the slots of frames to other cores, or to the frames of an edited query.

use tiderace_storage::Shard;

use super::Evaluator;
use crate::aggregate::AggregateCall;
use crate::aggregate::migrate::{Mapping, NewCalls, saved_of};
use crate::error::Result;
use crate::over::OverFunction;
use crate::rank::slots::deal_all_but_slots;
use crate::state::edit::{Verdict, require};
use crate::state::{ColumnMap, Fit, Redistribution, Tables};

/// For each frame with aggregates: the index of the old one among those, and how its slots are rewritten.
pub(in crate::over) type FrameMappings = Vec<(usize, Mapping)>;

impl Evaluator {
    /// Deals out all `tables` of its operator.
    pub(in crate::over) fn redistribute(&self, tables: &Tables, from: &mut Shard, to: &mut Redistribution<'_>) -> Result<()> {
        deal_all_but_slots(tables, self.aggregates.iter().map(|(_, _, sliding)| &sliding.slots), from, to)?;
        let before = saved_of(to);
        let mut rests: Vec<&[u64]> = before.iter().map(Vec::as_slice).collect();
        for part in &mut to.parts {
            part.saved.clear();
        }

        for (_, _, sliding) in &self.aggregates {
            let own = rests
                .iter_mut()
                .map(|rest| if rest.is_empty() { Ok(Vec::new()) } else { super::take_saved(rest).map(<[u64]>::to_vec) });
            let saved = sliding.slots.redistribute(from, to, &own.collect::<Result<Vec<_>>>()?)?;
            for (part, saved) in to.parts.iter_mut().zip(saved) {
                super::push_saved(part.saved, &saved);
            }
        }

        Ok(())
    }

    fn calls_of(&self, numbers: &[usize]) -> Vec<AggregateCall> {
        let aggregate = |at: &usize| match &self.plan.calls[*at].function {
            OverFunction::Aggregate(call) => Some(call.clone()),
            _ => None,
        };
        numbers.iter().filter_map(aggregate).collect()
    }

    /// Refuses unless all of its aggregates follow from the slots of `old`.
    pub(in crate::over) fn mappings(&self, old: &Self, map: &ColumnMap) -> Verdict<FrameMappings> {
        const NEW: &str = "a new aggregate does not follow from what is stored";

        // The row's position follows the input's columns.
        let sources = map.sources.iter().copied().chain([Some(map.old.fields().len())]).collect();
        let map = ColumnMap::new(old.plan.numbered_schema(), self.plan.numbered_schema(), sources);
        let mapping = |(frame, calls, sliding): &(usize, Vec<usize>, super::Sliding)| {
            let at = old.aggregates.iter().position(|(of, ..)| old.frames[*of] == self.frames[*frame]).ok_or(NEW)?;
            let (_, calls_before, before) = &old.aggregates[at];
            let calls_before = old.calls_of(calls_before);
            let calls = self.calls_of(calls);
            let mapping = Mapping::new(
                &before.slots.aggregates,
                &calls_before,
                &sliding.slots.aggregates,
                &calls,
                &map,
                NewCalls::CountFromNow,
            )?;
            require(matches!(mapping.fit, Fit::Same | Fit::Convert(_)), NEW)?;
            Ok((at, mapping))
        };
        self.aggregates.iter().map(mapping).collect()
    }

    /// Rewrites the slots of `old`; returns the numbers to save.
    pub(in crate::over) fn convert(
        &mut self,
        old: &Self,
        mappings: &FrameMappings,
        from: &mut Shard,
        to: &mut Shard,
    ) -> Result<Vec<u64>> {
        let mut saved = Vec::new();
        for ((_, _, sliding), (at, mapping)) in self.aggregates.iter_mut().zip(mappings) {
            super::push_saved(&mut saved, &sliding.slots.convert(&old.aggregates[*at].2.slots, mapping, from, to)?);
        }
        Ok(saved)
    }
}
