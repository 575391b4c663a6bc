//! The aggregates of a frame that slides: a partition has one slot, to which entering rows are added and from which leaving ones are
//! retracted. A *step* is one such move; rows with the same frame share it.

use std::ops::Range;

use arrow::array::{Array, ArrayRef, RecordBatch};
use arrow::compute::interleave;
use tiderace_storage::{RecordRef, Shard};

use super::frame::Sequence;
use crate::aggregate::Evaluated;
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Diagnostic, Result};
use crate::key::Keys;
use crate::rank::slots::{Slots, push_part};
use crate::rank::take_rows;

/// Collects the steps of many partitions, and computes them together.
#[derive(Debug)]
pub(super) struct Sliding {
    pub(super) slots: Slots,
    /// The rows that enter (+1) or leave (−1), step after step.
    moved: Vec<u32>,
    weights: Vec<i64>,
    /// Each step's part of `moved`, and each partition's steps.
    steps: Vec<Range<usize>>,
    partitions: Vec<Range<usize>>,
    /// The step of each result.
    results: Vec<usize>,
}

/// Results in parts, and the part and row of each step.
type Computed = (Vec<Evaluated>, Vec<(usize, usize)>);

impl Sliding {
    pub(super) fn new(slots: Slots) -> Self {
        Self { slots, moved: Vec::new(), weights: Vec::new(), steps: Vec::new(), partitions: Vec::new(), results: Vec::new() }
    }

    /// Records the move to the next row's frame; `partition` counts the partitions seen so far.
    pub(super) fn step(&mut self, partition: usize, from: &Range<i64>, to: &Range<i64>, rows: &mut impl Sequence) -> Result<()> {
        let is_first = partition == self.partitions.len();
        if is_first {
            self.partitions.push(self.steps.len()..self.steps.len());
        }

        if is_first || from != to {
            let begin = self.moved.len();
            for (ordinals, weight) in [(from.end.max(to.start)..to.end, 1), (from.start..to.start.min(from.end), -1)] {
                for ordinal in ordinals {
                    self.moved.push(rows.index(ordinal)?);
                    self.weights.push(weight);
                }
            }
            self.steps.push(begin..self.moved.len());
            self.partitions[partition].end += 1;
        }

        self.results.push(self.steps.len() - 1);
        Ok(())
    }

    /// The results of all recorded rows, one column per call; and `(row, call)` of those that don't fit their type. `keys`
    /// identify the partitions.
    pub(super) fn finish(
        &mut self,
        shard: &mut Shard,
        keys: &Keys,
        rows: &RecordBatch,
    ) -> Result<(Vec<ArrayRef>, Vec<(usize, usize)>)> {
        let records = self.slots.records(shard, keys);
        let (parts, of_step) = if self.slots.aggregates.can_merge() {
            self.by_running_sums(shard, keys, &records, rows)?
        } else {
            self.by_rounds(shard, &records, rows)?
        };

        self.slots.aggregates.release(shard);
        let indices: Vec<(usize, usize)> = self.results.drain(..).map(|step| of_step[step]).collect();
        let columns = (0..self.slots.aggregates.calls()).map(|call| {
            let parts: Vec<&dyn Array> = parts.iter().map(|part| part.columns[call].as_ref()).collect();
            interleave(&parts, &indices).map_err(Diagnostic::internal)
        });
        let columns = columns.collect::<Result<_>>()?;
        let failed =
            parts.iter().enumerate().flat_map(|(at, part)| part.failures.iter().map(move |one| ((at, one.row), one.call)));
        let failed: foldhash::HashMap<(usize, usize), usize> = failed.collect();
        let failures = indices.iter().enumerate().filter_map(|(row, index)| Some((row, *failed.get(index)?))).collect();

        self.moved.clear();
        self.weights.clear();
        self.steps.clear();
        self.partitions.clear();
        Ok((columns, failures))
    }

    /// Aggregates each step into its own slot in one pass, then computes prefix sums over the slots.
    fn by_running_sums(&mut self, shard: &mut Shard, keys: &Keys, records: &[RecordRef], rows: &RecordBatch) -> Result<Computed> {
        let mut step_keys = Keys::default();
        for (steps, hash) in self.partitions.iter().zip(&keys.hashes) {
            // Negative numbers can't collide with the partitions' slots.
            for step in steps.clone() {
                push_part(&mut step_keys, *hash, &[], !(step as i64));
            }
        }

        let sums = self.slots.records(shard, &step_keys);
        let of_row: Vec<_> = self.steps.iter().zip(&sums).flat_map(|(step, sum)| std::iter::repeat_n(*sum, step.len())).collect();
        self.slots.add(
            shard,
            &of_row,
            &DeltaBatch::new(take_rows(rows, &self.moved)?, Weights::from_vec(self.weights.clone())),
        )?;

        let mut scratch = Vec::new();
        for (steps, record) in self.partitions.iter().zip(records) {
            let mut before = *record;
            for sum in &sums[steps.clone()] {
                self.slots.merge(shard, std::mem::replace(&mut before, *sum), *sum, &mut scratch);
            }
        }

        let evaluated = self.slots.evaluate(shard, &sums)?;
        // The last sum becomes the partition's slot. They are swapped so that the old slot's data is freed with the sums.
        let table = self.slots.table(shard);
        for (steps, record) in self.partitions.iter().zip(records) {
            let last = sums[steps.end - 1];
            scratch.clear();
            scratch.extend_from_slice(table.value(last));
            table.value_mut(*record).swap_with_slice(&mut scratch);
            table.value_mut(last).copy_from_slice(&scratch);
        }

        self.slots.remove(shard, &step_keys);
        Ok((vec![evaluated], (0..sums.len()).map(|step| (0, step)).collect()))
    }

    /// For slots with sets, which can't be merged: each round takes the next step of every partition.
    fn by_rounds(&mut self, shard: &mut Shard, records: &[RecordRef], rows: &RecordBatch) -> Result<Computed> {
        let mut parts = Vec::new();
        let mut of_step = vec![(0, 0); self.steps.len()];
        let mut left: Vec<(Range<usize>, RecordRef)> = self.partitions.iter().cloned().zip(records.iter().copied()).collect();
        while !left.is_empty() {
            let mut moved = Vec::new();
            let mut weights = Vec::new();
            let mut of_row = Vec::new();
            for (at, (steps, record)) in left.iter_mut().enumerate() {
                let step = &self.steps[steps.start];
                moved.extend_from_slice(&self.moved[step.clone()]);
                weights.extend_from_slice(&self.weights[step.clone()]);
                of_row.resize(moved.len(), *record);
                of_step[steps.start] = (parts.len(), at);
                steps.start += 1;
            }

            self.slots.add(shard, &of_row, &DeltaBatch::new(take_rows(rows, &moved)?, Weights::from_vec(weights)))?;
            parts.push(self.slots.evaluate(shard, &left.iter().map(|(_, record)| *record).collect::<Vec<_>>())?);
            left.retain(|(steps, _)| !steps.is_empty());
        }

        Ok((parts, of_step))
    }
}
