//! Makes a sink's primary key unique where the query doesn't, as Flink's upsert materializer does.
//!
//! A sink deletes by key. If two rows have had the same key at once, the delete of one would remove the other. So all current rows
//! of each key are kept, and the sink gets the newest: when that is retracted, the one before it returns.

mod migration;

use std::ops::Bound;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use tiderace_storage::{OrderedTable, Shard, TableId};

use super::{DELETE_BY_KEY, overflow, split_number};
use crate::batch::{DeltaBatch, Weights};
use crate::chain::render_row;
use crate::connect::Rejected;
use crate::error::{Code, Diagnostic, Result};
use crate::expiry::Forget;
use crate::ids::NodeId;
use crate::key::{self, KeyCodec, Keys};
use crate::state::row_table::Key;
use crate::state::{RowFormat, Rows, Tables, VNODE_BYTES, hash_under, ordered_key, stateful};
use crate::{EpochMark, OpCx, Operator, Output, PORT_MAIN, Port, Progress, SLICE_BYTES, SLICE_ROWS, Watermark};

const INPUT_BYTES: usize = 4;
const NUMBER_BYTES: usize = 8;
const COUNT_BYTES: usize = 16;
/// Set in a row's epoch while it has several copies, of which two arrived together.
const IS_REPEATED: u64 = 1 << 63;

/// A statement that writes the sink.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SinkInput {
    /// The columns that it writes; it has NULL in the others.
    pub columns: Vec<usize>,
    /// Whether it never retracts, so that only its newest row of a key matters.
    pub is_append_only: bool,
}

impl SinkInput {
    /// See the fields.
    #[must_use]
    pub fn new(columns: Vec<usize>, is_append_only: bool) -> Self {
        Self { columns, is_append_only }
    }
}

/// Columns that the same inputs write. They come from the newest row of those inputs.
#[derive(Debug)]
struct Group {
    inputs: Vec<usize>,
    columns: Vec<usize>,
}

/// The changes to emit, with a row for each group.
#[derive(Debug, Default)]
struct Changes {
    rows: Rows,
    weights: Vec<i64>,
}

/// Retractions of unknown rows, and deletes by key. The rows of an epoch have no order, so they are decided at its mark.
#[derive(Debug, Default)]
struct Undecided {
    keys: Keys,
    rows: Rows,
    /// `None` for a delete by key.
    inputs: Vec<Option<usize>>,
    decided: usize,
}

/// Inputs: one for each [`SinkInput`], then any number with the weight [`DELETE_BY_KEY`]; all by the hash of the key. Output: at
/// most one row for each key. A delete of an unknown row or key is passed on if the key has no row.
#[derive(Debug)]
pub struct UpsertMaterialize {
    tables: Tables,
    /// vnode ‖ key ‖ input ‖ !number → epoch ‖ row, so that an input's newest row comes first.
    rows: TableId,
    /// key ‖ input ‖ row → weight ‖ number. Not for append-only inputs.
    counts: TableId,
    /// The number of the last row that arrived.
    number: u64,
    inputs: Vec<SinkInput>,
    groups: Vec<Group>,
    key: Vec<usize>,
    codec: KeyCodec,
    format: RowFormat,
    undecided: Undecided,
    /// Where the search for duplicates at the end of the input resumes.
    checked: Vec<u8>,
    // Scratch.
    keys: Keys,
    encoded: Rows,
    before: Rows,
    after: Rows,
    changes: Changes,
    name: Vec<u8>,
    value: Vec<u8>,
}

impl UpsertMaterialize {
    /// For a sink with the columns of `schema` and the primary key `key`.
    pub fn new(schema: &SchemaRef, key: &[usize], inputs: &[SinkInput], node: NodeId) -> Result<Self> {
        let mut groups: Vec<Group> = Vec::new();
        for column in 0..schema.fields().len() {
            let writers: Vec<usize> = (0..inputs.len()).filter(|input| inputs[*input].columns.contains(&column)).collect();
            match groups.iter_mut().find(|group| group.inputs == writers) {
                Some(group) => group.columns.push(column),
                None => groups.push(Group { inputs: writers, columns: vec![column] }),
            }
        }

        let mut tables = Tables::of(node);
        Ok(Self {
            rows: tables.ordered("rows", 1),
            counts: tables.point("counts", 1, COUNT_BYTES),
            tables,
            number: 0,
            inputs: inputs.to_vec(),
            groups,
            key: key.to_vec(),
            codec: KeyCodec::new(schema, key)?,
            format: RowFormat::new(schema)?,
            undecided: Undecided::default(),
            checked: Vec::new(),
            keys: Keys::default(),
            encoded: Rows::default(),
            before: Rows::default(),
            after: Rows::default(),
            changes: Changes::default(),
            name: Vec::new(),
            value: Vec::new(),
        })
    }

    /// Sets `out` to the key's row for each group; to nothing if it has no row.
    fn current(&mut self, shard: &mut Shard, key: Key<'_>, out: &mut Rows) {
        out.clear();
        let table = &*shard.ordered(self.rows);
        let mut has_row = false;
        for group in &self.groups {
            let newest = group.inputs.iter().filter_map(|input| newest(table, key, *input, &mut self.name)).max();
            has_row |= newest.is_some();
            out.push(newest.map_or(self.format.null_row(), |(_, row)| row));
        }

        if !has_row {
            out.clear();
        }
    }

    /// Sets `self.name` to a row's record in `counts`; returns its hash.
    fn count_name(&mut self, key: Key<'_>, input: usize, row: &[u8]) -> u64 {
        self.name.clear();
        self.name.extend_from_slice(key.bytes);
        self.name.extend_from_slice(&(input as u32).to_be_bytes());
        self.name.extend_from_slice(row);
        hash_under(key.hash, key::hash(&self.name))
    }

    /// Adds to a row's weight. Returns the new weight, and the number under which the row was stored.
    fn count(&mut self, shard: &mut Shard, key: Key<'_>, input: usize, row: &[u8], weight: i64) -> Result<(i64, Option<u64>)> {
        let hash = self.count_name(key, input, row);
        let table = shard.point(self.counts, COUNT_BYTES);
        let (before, number) = table.get(hash, &self.name).map_or((0, 0), counted);

        let after = before.checked_add(weight).ok_or_else(overflow)?;
        if after == 0 {
            table.remove(hash, &self.name);
        } else {
            let number = if weight > 0 { self.number } else { number };
            table.put(hash, &self.name, [after.to_be_bytes(), number.to_be_bytes()].as_flattened());
        }

        Ok((after, (before > 0).then_some(number)))
    }

    fn apply(&mut self, cx: &mut OpCx<'_>, key: Key<'_>, input: usize, row: &[u8], weight: i64) -> Result<()> {
        self.number += 1;
        let (left, stored) = if self.inputs[input].is_append_only {
            (weight, newest(cx.shard.ordered(self.rows), key, input, &mut self.name).map(|(number, _)| number))
        } else {
            self.count(cx.shard, key, input, row, weight)?
        };

        if left < 0 {
            self.undecided.push(key, Some(input), row);
        }

        let table = cx.shard.ordered(self.rows);
        let mut before = None;
        if let Some(number) = stored {
            row_name(&mut self.name, key, input, number);
            before = table.get(&self.name).map(|value| split_number(value).0);
            table.remove(&self.name);
        }

        if left > 0 {
            // A row that only loses a copy keeps its place.
            let (number, epoch) = stored.zip(before).filter(|_| weight < 0).unwrap_or((self.number, cx.epoch.0));
            let repeats = weight > 1 || before.is_some_and(|before| before & IS_REPEATED != 0 || weight > 0 && before == epoch);
            let is_repeated = repeats && left > 1 && !self.inputs[input].is_append_only;
            let epoch = if is_repeated { epoch | IS_REPEATED } else { epoch & !IS_REPEATED };
            row_name(&mut self.name, key, input, number);
            self.value.clear();
            self.value.extend_from_slice(&epoch.to_be_bytes());
            self.value.extend_from_slice(row);
            table.put(&self.name, &self.value);
        }

        Ok(())
    }

    fn emit(&mut self, out: &mut Output) -> Result<()> {
        let Changes { rows, weights } = &mut self.changes;
        if weights.is_empty() {
            return Ok(());
        }

        let mut columns = vec![None; self.format.schema().fields().len()];
        for (at, group) in self.groups.iter().enumerate() {
            let decoded = self.format.decode_columns(rows.iter().skip(at).step_by(self.groups.len()))?;
            for column in &group.columns {
                columns[*column] = Some(decoded[*column].clone());
            }
        }

        rows.clear();
        let rows = RecordBatch::try_new(self.format.schema().clone(), columns.into_iter().flatten().collect());
        out.emit(PORT_MAIN, DeltaBatch::new(rows.map_err(Diagnostic::internal)?, Weights::from_vec(std::mem::take(weights))));
        Ok(())
    }

    /// Passes on the next deletes of keys without a row, which the target may have from elsewhere. Returns whether more are left.
    fn decide(&mut self, shard: &mut Shard) -> bool {
        let mut all = std::mem::take(&mut self.undecided);
        let end = all.inputs.len().min(all.decided + SLICE_ROWS);
        while all.decided < end && self.changes.rows.byte_len() < SLICE_BYTES {
            let at = all.decided;
            all.decided += 1;
            let key = Key::of(&all.keys, at);
            let row = all.rows.row(at);
            if let Some(input) = all.inputs[at] {
                let hash = self.count_name(key, input, row);
                let table = shard.point(self.counts, COUNT_BYTES);
                if table.get(hash, &self.name).is_none_or(|value| counted(value).0 > 0) {
                    continue;
                }
                table.remove(hash, &self.name);
            }

            ordered_key(&mut self.name, key.hash, key.bytes);
            if shard.ordered(self.rows).prefix(&self.name).next().is_none() {
                let weight = if all.inputs[at].is_some() { -1 } else { DELETE_BY_KEY };
                self.changes.push(std::iter::repeat_n(row, self.groups.len()), weight);
            }
        }

        let has_more = all.decided < all.inputs.len();
        if has_more {
            self.undecided = all;
        }

        has_more
    }

    /// Rejects the next rows that arrived together with another row of their key. Until the input ends, either may still be
    /// retracted. Returns whether more are left.
    fn reject_duplicates(&mut self, cx: &mut OpCx<'_>) -> Result<bool> {
        let from = std::mem::take(&mut self.checked);
        let mut previous = None;
        let mut duplicates = Rows::default();
        for (at, (name, value)) in cx.shard.ordered(self.rows).range(Bound::Included(&from), Bound::Unbounded).enumerate() {
            let (epoch, row) = split_number(value);
            let arrival = Some((&name[..name.len() - NUMBER_BYTES], epoch & !IS_REPEATED));

            // The row at which a slice resumes was the last of the slice before.
            let is_repeated = epoch & IS_REPEATED != 0 && name != from.as_slice();
            if std::mem::replace(&mut previous, arrival) == arrival || is_repeated {
                duplicates.push(row);
            }

            if at == SLICE_ROWS {
                self.checked = name.to_vec();
                break;
            }
        }

        let rows = self.format.decode(duplicates.iter())?;
        for row in 0..rows.num_rows() {
            let message = "two rows of the result have the same primary key".to_owned();
            let origin = cx.rows.node.clone();
            cx.rows.reject(Rejected {
                code: Code::DuplicateKey,
                message,
                origin,
                position: None,
                raw: render_row(&rows, row),
            })?;
        }

        Ok(!self.checked.is_empty())
    }
}

impl Changes {
    fn push<'r>(&mut self, rows: impl ExactSizeIterator<Item = &'r [u8]>, weight: i64) {
        if rows.len() > 0 {
            for row in rows {
                self.rows.push(row);
            }
            self.weights.push(weight);
        }
    }
}

impl Undecided {
    fn push(&mut self, key: Key<'_>, input: Option<usize>, row: &[u8]) {
        self.keys.push(key.bytes, key.hash);
        self.rows.push(row);
        self.inputs.push(input);
    }
}

/// The number and the bytes of an input's newest row of a key.
fn newest<'t>(table: &'t OrderedTable, key: Key<'_>, input: usize, name: &mut Vec<u8>) -> Option<(u64, &'t [u8])> {
    row_name(name, key, input, 0);
    let prefix = name.len() - NUMBER_BYTES;
    let (found, value) = table.prefix(&name[..prefix]).next()?;
    Some((!split_number(&found[prefix..]).0, split_number(value).1))
}

fn row_name(name: &mut Vec<u8>, key: Key<'_>, input: usize, number: u64) {
    ordered_key(name, key.hash, key.bytes);
    name.extend_from_slice(&(input as u32).to_be_bytes());
    name.extend_from_slice(&(!number).to_be_bytes());
}

/// The weight and the number in a value of `counts`.
fn counted(value: &[u8]) -> (i64, u64) {
    let (weight, rest) = split_number(value);
    (weight as i64, split_number(rest).0)
}

impl Operator for UpsertMaterialize {
    stateful!();

    fn save(&self) -> Vec<u64> {
        vec![self.number]
    }

    fn restore(&mut self, saved: &[u64]) -> Result<()> {
        self.number = saved.first().copied().unwrap_or(0);
        Ok(())
    }

    fn epoch_bytes(&self) -> usize {
        self.undecided.keys.bytes.len() + self.undecided.rows.byte_len()
    }

    fn forgetting(&mut self) -> Option<&mut dyn Forget> {
        Some(self)
    }

    fn on_delta(&mut self, port: Port, batch: DeltaBatch, cx: &mut OpCx<'_>, out: &mut Output) -> Result<()> {
        let mut keys = std::mem::take(&mut self.keys);
        let mut rows = std::mem::take(&mut self.encoded);
        let mut before = std::mem::take(&mut self.before);
        let mut after = std::mem::take(&mut self.after);
        self.codec.encode(&batch.rows, &mut keys)?;
        self.format.encode(&batch.rows, &mut rows)?;

        for (at, row) in rows.iter().enumerate() {
            let key = Key::of(&keys, at);
            if port >= self.inputs.len() {
                self.undecided.push(key, None, row);
                continue;
            }

            self.current(cx.shard, key, &mut before);
            self.apply(cx, key, port, row, batch.weights.get(at))?;
            self.current(cx.shard, key, &mut after);

            if before != after {
                self.changes.push(before.iter(), -1);
                self.changes.push(after.iter(), 1);
            }
        }

        self.keys = keys;
        self.encoded = rows;
        self.before = before;
        self.after = after;
        self.emit(out)
    }

    fn on_mark(&mut self, mark: &EpochMark, cx: &mut OpCx<'_>, out: &mut Output) -> Result<Progress> {
        let has_more = self.decide(cx.shard) || mark.last && mark.watermark == Watermark::MAX && self.reject_duplicates(cx)?;
        self.emit(out)?;
        Ok(if has_more { Progress::More } else { Progress::Done })
    }
}

/// The target keeps the row of a forgotten key.
impl Forget for UpsertMaterialize {
    fn forget(&mut self, keys: &Keys, cx: &mut OpCx<'_>, _out: &mut Output) -> Result<()> {
        let mut name = Vec::new();
        let mut value = Vec::new();
        for key in (0..keys.hashes.len()).map(|at| Key::of(keys, at)) {
            loop {
                ordered_key(&mut self.name, key.hash, key.bytes);
                let table = cx.shard.ordered(self.rows);
                let Some(found) = table.prefix(&self.name).next() else { break };
                found.0.clone_into(&mut name);
                found.1.clone_into(&mut value);
                table.remove(&name);
                let input = &name[VNODE_BYTES + key.bytes.len()..][..INPUT_BYTES];
                let input = input.iter().fold(0, |input, byte| input << 8 | usize::from(*byte));
                let hash = self.count_name(key, input, split_number(&value).1);
                cx.shard.point(self.counts, COUNT_BYTES).remove(hash, &self.name);
            }
        }

        Ok(())
    }
}
