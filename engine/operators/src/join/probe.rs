//! Joins a delta with the rows of the other side, a slice at a time.
//!
//! Stored rows are loaded by chunks, and decoded once however many changes they meet. Pairs are two lists of row numbers, from which
//! columns are gathered: first those that the residual condition reads, then the result's for the pairs that are left.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, UInt32Array};
use arrow::datatypes::UInt32Type;
use tiderace_storage::RecordRef;

use super::delta::{Delta, Group};
use super::equi::step_rows;
use super::output::{Parts, UnpairedRows, batch};
use super::plan::{Alone, JoinKind, JoinPlan, Residual};
use super::product;
use super::side::Side;
use crate::batch::Weights;
use crate::chain::ChainCx;
use crate::error::Result;
use crate::failures::Failures;
use crate::key::Keys;
use crate::state::row_table::Key;
use crate::{OpCx, Output, Progress, SLICE_BYTES, SLICE_ROWS};

/// How many chunks are looked up at once.
const LOADED_CHUNKS_MAX: usize = 1024;

/// The chunk of a row that is in its key's record.
const INLINE: u32 = u32::MAX;

/// A loaded row of the other side.
#[derive(Clone, Copy, Debug)]
struct Partner {
    group: u32,
    /// Its chunk in [`Probe::names`] or [`INLINE`], and where its entry ends there.
    chunk: u32,
    end: u32,
    /// Its size with the key.
    bytes: u32,
    weight: i64,
    matches: i64,
    /// The delta's contribution to `matches`.
    gained: i64,
}

/// The position of a delta in the other side's rows.
#[derive(Debug, Default)]
pub(super) struct Probe {
    /// The group and chunk that are loaded next.
    next: (usize, u32),
    names: Keys,
    cursors: Vec<(usize, u32)>,
    records: Vec<Option<RecordRef>>,
    partners: Vec<Partner>,
    columns: Vec<ArrayRef>,
    /// The partner that is paired next, and how many changes of its group it has been paired with.
    paired: (usize, usize),
    /// Partner and change.
    pairs: Vec<(u32, u32)>,
    /// Pairs for which the residual condition has failed in this epoch.
    pub failures: Failures,
    is_read_only: bool,
}

impl Probe {
    /// A probe that only emits pairs, and leaves the other side's match counts as they are.
    pub(super) fn read_only() -> Self {
        Self { is_read_only: true, ..Self::default() }
    }

    /// Runs for about a slice. After [`Progress::Done`] it is ready for the next delta.
    pub(super) fn run(
        &mut self,
        plan: &JoinPlan,
        delta: &mut Delta,
        other: &mut Side,
        cx: &mut OpCx<'_>,
        out: &mut Output,
    ) -> Result<Progress> {
        if self.partners.is_empty() && !self.load(plan, delta, other, cx)? {
            return Ok(Progress::Waiting);
        }

        if plan.visits_pairs() {
            self.next_pairs(delta);
            if let Some(residual) = &plan.residual {
                self.keep_matches(residual, delta, cx)?;
            }
            self.join_pairs(plan, delta, out)?;
            if self.paired.0 < self.partners.len() {
                return Ok(Progress::More);
            }
        }

        if !self.is_read_only {
            self.update_partners(plan, delta, other, cx, out)?;
        }

        self.partners.clear();
        self.columns.clear();
        if self.next.0 < delta.groups.len() {
            return Ok(Progress::More);
        }

        self.next = (0, 0);
        Ok(Progress::Done)
    }

    /// Loads the next partners; `false` while they are being read from the device.
    fn load(&mut self, plan: &JoinPlan, delta: &Delta, other: &mut Side, cx: &mut OpCx<'_>) -> Result<bool> {
        let side = 1 - delta.side;
        let most = (step_rows(cx) / 4).min(LOADED_CHUNKS_MAX);
        self.names.clear();
        self.cursors.clear();

        let mut next = self.next;
        while let Some(group) = delta.groups.get(next.0) {
            let is_inline = !group.inline(side).is_empty();
            if next.1 == group.heads[side].chunks + u32::from(is_inline)
                || (next.1 == 0 && !concerns_partners(plan, delta, group))
            {
                next = (next.0 + 1, 0);
            } else if self.names.hashes.len() == most || self.names.bytes.len() > SLICE_BYTES {
                break;
            } else {
                if !is_inline {
                    other.rows.push_name(Key::of(&delta.keys, next.0), next.1, &mut self.names);
                }
                self.cursors.push(next);
                next.1 += 1;
            }
        }

        if !cx.fetch(other.rows.id(), 0, &self.names.as_batch()) {
            return Ok(false);
        }

        let table = other.rows.open(cx.shard);
        self.records.clear();
        table.find(&self.names.as_batch(), &mut self.records);

        let layout = other.rows.layout();
        let is_existence_only = plan.is_existence_only(side);
        let mut rows = Vec::with_capacity(self.cursors.len());
        let mut loaded_bytes = 0;
        let mut records = (0..).zip(&self.records);
        for change_at in &self.cursors {
            if rows.len() >= SLICE_ROWS || loaded_bytes >= SLICE_BYTES {
                next = *change_at;
                break;
            }

            let group = &delta.groups[change_at.0];
            let key_bytes = delta.keys.key(change_at.0).len();
            let (chunk, entries) = if group.heads[side].chunks == 0 {
                (INLINE, &delta.inline[group.inline(side)])
            } else if let Some((chunk, Some(record))) = records.next() {
                (chunk, table.value(*record))
            } else {
                continue;
            };

            for row in layout.rows(entries) {
                let (matches, gained) =
                    if layout.counts_matches { (row.counts.matches, 0) } else { (group.heads[delta.side].weight, group.weight) };
                let bytes = key_bytes + row.bytes.len();
                self.partners.push(Partner {
                    group: change_at.0 as u32,
                    chunk,
                    end: row.end as u32,
                    bytes: bytes as u32,
                    weight: if is_existence_only { 1 } else { row.counts.weight },
                    matches,
                    gained,
                });

                rows.push(row.bytes);
                loaded_bytes += bytes;
            }
        }

        if !rows.is_empty() {
            self.columns = other.texts.decode_columns(rows)?;
        }

        self.next = next;
        self.paired = (0, 0);
        Ok(true)
    }

    fn next_pairs(&mut self, delta: &Delta) {
        self.pairs.clear();
        let mut visited = 0;
        let mut bytes = 0;
        while let Some(partner) = self.partners.get(self.paired.0) {
            let changes = &delta.groups[partner.group as usize].changes;
            let first = changes.start + self.paired.1;
            for (at, change) in (first..).zip(&delta.changes[first..changes.end]) {
                if visited == SLICE_ROWS || bytes >= SLICE_BYTES {
                    self.paired.1 = at - changes.start;
                    return;
                }
                visited += 1;
                if change.effect != 0 {
                    bytes += partner.bytes as usize + change.bytes as usize;
                    self.pairs.push((self.paired.0 as u32, at as u32));
                }
            }

            self.paired = (self.paired.0 + 1, 0);
        }
    }

    fn with_parts<T>(&self, delta: &Delta, work: impl FnOnce(&Parts<'_>) -> T) -> T {
        let partners = UInt32Array::from(self.pairs.iter().map(|pair| pair.0).collect::<Vec<_>>());
        let own = UInt32Array::from(self.pairs.iter().map(|pair| delta.changes[pair.1 as usize].row).collect::<Vec<_>>());
        let mut values = [Some((self.columns.as_slice(), &partners)); 2];
        values[delta.side] = Some((delta.value_columns.as_slice(), &own));
        work(&Parts { keys: (&delta.key_columns, &own), values, marks: &[] })
    }

    /// A pair for which the condition fails with an error goes to the row policy, and is no match.
    fn keep_matches(&mut self, residual: &Residual, delta: &Delta, cx: &mut OpCx<'_>) -> Result<()> {
        if self.pairs.is_empty() {
            return Ok(());
        }

        let mut columns = self.with_parts(delta, |parts| parts.columns(&residual.columns, &residual.input))?;
        columns.push(Arc::new(UInt32Array::from_iter_values(0..self.pairs.len() as u32)));

        let pairs = batch(&residual.input, columns, Weights::Ones(self.pairs.len()))?;
        let mut kept = 0;
        let mut chain_cx = ChainCx { time_us: cx.time_us, watermark: cx.watermark, rows: cx.rows };
        let parts = residual.filter.apply_or(pairs, &mut chain_cx, &mut |pair, bad, accounts| {
            let mut values = pair.rows.clone();
            let number = values.remove_column(residual.columns.len()).as_primitive::<UInt32Type>().value(0);
            let (partner, change) = self.pairs[number as usize];
            let weight = product(self.partners[partner as usize].weight, delta.changes[change as usize].effect)?;
            self.failures.hold(&values, weight, bad, accounts)
        })?;

        for part in parts {
            for at in part.rows.column(0).as_primitive::<UInt32Type>().values() {
                self.pairs[kept] = self.pairs[*at as usize];
                kept += 1;
            }
        }

        self.pairs.truncate(kept);
        Ok(())
    }

    fn join_pairs(&mut self, plan: &JoinPlan, delta: &mut Delta, out: &mut Output) -> Result<()> {
        let counts_own = plan.counts_matches(delta.side);
        let counts_partners = plan.counts_matches(1 - delta.side);

        let mut weights = Vec::with_capacity(self.pairs.len());
        for (partner, change) in &self.pairs {
            let partner = &mut self.partners[*partner as usize];
            let change = &mut delta.changes[*change as usize];
            if counts_partners {
                partner.gained += change.effect;
            }
            if counts_own && change.stored.weight == 0 {
                change.stored.matches += partner.weight;
            }
            weights.push(product(partner.weight, change.effect)?);
        }

        if plan.kind != JoinKind::Pairs {
            return Ok(());
        }

        self.with_parts(delta, |parts| parts.emit(plan, weights, out))
    }

    /// Stores the partners' match counts, and emits those that got their first match or lost their last one.
    fn update_partners(
        &self,
        plan: &JoinPlan,
        delta: &mut Delta,
        other: &Side,
        cx: &mut OpCx<'_>,
        out: &mut Output,
    ) -> Result<()> {
        let side = 1 - delta.side;
        let layout = other.rows.layout();
        if plan.sides[side].alone == Alone::Never {
            return Ok(());
        }

        if layout.counts_matches {
            let table = other.rows.open(cx.shard);
            let chunks = self.partners.chunk_by(|a, b| a.chunk == b.chunk);
            for partners in chunks.filter(|partners| partners.iter().any(|partner| partner.gained != 0)) {
                if partners[0].chunk == INLINE {
                    for partner in partners {
                        let entries = &mut delta.inline[delta.groups[partner.group as usize].inline(side)];
                        layout.set_matches(entries, partner.end as usize, partner.matches + partner.gained);
                    }
                    continue;
                }

                // Look up by key: records may have moved since they were loaded.
                let name = Key::of(&self.names, partners[0].chunk as usize);
                table.change(name.hash, name.bytes, |chunk, is_new| {
                    // Only a failed device loses a chunk, and that ends the job after this call.
                    for partner in partners.iter().filter(|_| !is_new) {
                        layout.set_matches(chunk, partner.end as usize, partner.matches + partner.gained);
                    }
                });
            }
        }

        let mut unpaired = UnpairedRows::new(side, plan.alone_at_once(side));
        for (at, partner) in self.partners.iter().enumerate() {
            let before = partner.matches > 0;
            let after = partner.matches + partner.gained > 0;
            if before != after {
                let key_row = delta.groups[partner.group as usize].row;
                unpaired.push(key_row, at as u32, -partner.weight, before);
                unpaired.push(key_row, at as u32, partner.weight, after);
            }
        }

        unpaired.emit(plan, &delta.key_columns, &self.columns, out)
    }
}

/// Whether the other side's rows of a key must be read. A semi or anti join without a residual condition reads them only when the key
/// gets its first row or loses its last one.
fn concerns_partners(plan: &JoinPlan, delta: &Delta, group: &Group) -> bool {
    if plan.visits_pairs() {
        return delta.changes[group.changes.clone()].iter().any(|change| change.effect != 0);
    }
    let before = group.heads[delta.side].weight;
    plan.alone_at_once(1 - delta.side) != Alone::Never && (before > 0) != (before + group.weight > 0)
}
