//! What a checkpoint keeps of a source besides its reader's position, and how that moves to other cores.

use crate::checkpoint::NodeState;
use crate::connect::Position;
use crate::error::Result;
use crate::graph::SourceSpec;
use crate::operators::Watermark;

/// A source's numbers in a checkpoint. Earlier versions stored at most the first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Saved {
    /// The watermark that an unfinished step has reached.
    pub reached: Watermark,
    /// The greatest event time that was read, µs.
    pub greatest_us: Option<i64>,
    /// Whether a source that marks unchanged values has ever skipped a row.
    pub has_skipped: bool,
    /// The watermark of each split, by its key.
    pub splits: Vec<(u64, i64)>,
}

impl Saved {
    const NOTHING: Self = Self { reached: Watermark::MIN, greatest_us: None, has_skipped: false, splits: Vec::new() };

    pub fn read(numbers: &[u64]) -> Self {
        let time = |at: usize| numbers.get(at).map(|us| us.cast_signed()).filter(|us| *us > i64::MIN);
        let (pairs, _) = numbers.get(3..).unwrap_or_default().as_chunks::<2>();
        Self {
            reached: time(0).map_or(Watermark::MIN, Watermark),
            greatest_us: time(1),
            has_skipped: numbers.get(2) == Some(&1),
            splits: pairs.iter().map(|[key, us]| (*key, us.cast_signed())).collect(),
        }
    }

    pub fn numbers(&self) -> Vec<u64> {
        if *self == Self::NOTHING {
            return Vec::new();
        }
        let head =
            [self.reached.0.cast_unsigned(), self.greatest_us.unwrap_or(i64::MIN).cast_unsigned(), self.has_skipped.into()];
        head.into_iter().chain(self.splits.iter().flat_map(|(key, us)| [*key, us.cast_unsigned()])).collect()
    }
}

fn positions(states: &[NodeState]) -> Vec<Position> {
    states.iter().map(|state| state.position.clone()).collect()
}

fn watermark(state: &NodeState) -> Watermark {
    state.watermark_us.map_or(Watermark::MIN, Watermark)
}

/// The states of `cores` cores, from those of all cores of a previous run.
///
/// Any core may get any split, so each starts at the lowest of the old watermarks: a core that had finished holds it again. Each
/// also gets the watermarks of all splits, and keeps those of the splits that it opens.
pub(crate) fn redistribute(spec: &SourceSpec, old: &[NodeState], cores: usize, workers: usize) -> Result<Vec<NodeState>> {
    let saved: Vec<Saved> = old.iter().map(|state| Saved::read(&state.numbers)).collect();
    let least = old.iter().map(watermark).min().unwrap_or(Watermark::MIN);
    let reached = old.iter().zip(&saved).map(|(state, saved)| saved.reached.max(watermark(state))).min();
    let mut splits: Vec<(u64, i64)> = saved.iter().flat_map(|saved| &saved.splits).copied().collect();

    // A core that was stopped before its first poll still has the watermarks of others.
    splits.sort_unstable_by_key(|(key, us)| (*key, std::cmp::Reverse(*us)));
    splits.dedup_by_key(|(key, _)| *key);

    let merged = Saved {
        reached: reached.filter(|reached| *reached > least).unwrap_or(Watermark::MIN),
        greatest_us: old.iter().filter_map(greatest_event_time).max(),
        has_skipped: saved.iter().any(|saved| saved.has_skipped),
        splits,
    };

    let first = old.first().cloned().unwrap_or_default();
    let common = NodeState { watermark_us: Some(least.0), numbers: merged.numbers(), position: Position::new(), ..first };
    let dealt = spec.source.capabilities().require_resumable()?.redistribute(&positions(old), cores, workers)?;
    Ok(dealt.into_iter().map(|position| NodeState { position, ..common.clone() }).collect())
}

/// See [`Resumable::check_positions`](crate::connect::Resumable::check_positions).
pub(crate) fn check_positions(spec: &SourceSpec, old: &[NodeState], is_new_job: bool) -> Result<()> {
    spec.source.capabilities().require_resumable()?.check_positions(&positions(old), is_new_job)
}

/// The greatest event time that a source has read on one core, µs. Of earlier versions only the watermark is known.
pub(crate) fn greatest_event_time(state: &NodeState) -> Option<i64> {
    let known = Some(watermark(state)).filter(|watermark| ![Watermark::MIN, Watermark::MAX].contains(watermark));
    Saved::read(&state.numbers).greatest_us.max(known.map(|watermark| watermark.0))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::RecordBatch;
    use arrow::datatypes::Schema;

    use super::*;
    use crate::connect::values::ValuesSource;

    #[test]
    fn every_core_starts_at_the_slowest_watermark_and_knows_those_of_all_splits() {
        let source = ValuesSource::new(RecordBatch::new_empty(Arc::new(Schema::empty())));
        let spec = SourceSpec { source, chain: None, watermark: None };
        let state = |us: i64, numbers: Vec<u64>| NodeState { watermark_us: Some(us), numbers, ..NodeState::default() };
        let ahead = Saved { greatest_us: Some(95), has_skipped: true, splits: vec![(7, 90), (8, -3)], ..Saved::NOTHING };

        // The last is in a step, as earlier versions stored it.
        let old = [state(i64::MAX, Vec::new()), state(80, ahead.numbers()), state(10, vec![20])];
        let new = redistribute(&spec, &redistribute(&spec, &old, 7, 1).unwrap(), 2, 1).unwrap();
        assert_eq!(new.len(), 2);

        for state in &new {
            assert_eq!((state.watermark_us, greatest_event_time(state)), (Some(10), Some(95)));
            assert_eq!(Saved::read(&state.numbers), Saved { reached: Watermark(20), ..ahead.clone() });
        }
        assert_eq!([&old[0], &old[2]].map(greatest_event_time), [None, Some(10)]);
    }
}
