//! The rows that [`RestoreMetadata`] stores, and how they move to other cores and into an edited query.

use arrow::array::{RecordBatch, new_null_array};
use tiderace_storage::{OrderedTable, Shard};

use super::RestoreMetadata;
use crate::Operator;
use crate::batch::{DeltaBatch, Weights};
use crate::error::Result;
use crate::state::edit::{Verdict, accepted, downcast_mut};
use crate::state::redistribution::{damaged, greatest_count, hash_of_prefix};
use crate::state::reshape::Reshape;
use crate::state::scan::{Records, scan_ordered};
use crate::state::shown::{named, shown};
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState, VNODE_BYTES, make_room, ordered_key};

/// A record: `prefix ‖ number → weight ‖ metadata`.
struct Stored<'r> {
    prefix: &'r [u8],
    number: u64,
    weight: &'r [u8; 8],
    metadata: &'r [u8],
}

fn parse(records: &Records) -> Result<Vec<Stored<'_>>> {
    let stored = records.iter().map(|(_, name, value)| {
        let (prefix, number) = name.split_last_chunk()?;
        let (weight, metadata) = value.split_first_chunk()?;
        (prefix.len() >= VNODE_BYTES).then(|| Stored { prefix, number: u64::from_be_bytes(*number), weight, metadata })
    });
    stored.collect::<Option<_>>().ok_or_else(|| damaged("a row's metadata is too short"))
}

/// Stores a row under `name` and its number. Rows of different cores may have become equal, and have the same number: then it gets
/// the next free one. Returns the number.
fn put_numbered(table: &mut OrderedTable, name: &mut Vec<u8>, mut number: u64, value: &[u8]) -> u64 {
    let prefix = name.len();
    loop {
        name.truncate(prefix);
        name.extend_from_slice(&number.to_be_bytes());
        if table.get(name).is_none() {
            table.put(name, value);
            return number;
        }
        number += 1;
    }
}

impl RestoreMetadata {
    /// For the identity and for the metadata. A retraction gets its metadata from here, so that may be NULL in old rows.
    fn reshapes(&self, old: &Self, edit: &InputEdit) -> Verdict<[Reshape; 2]> {
        let map = edit.only_map()?;
        Ok([map.reshape(&old.compared, &self.compared, false)?, map.reshape(&old.metadata, &self.metadata, true)?])
    }
}

impl StoredState for RestoreMetadata {
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        let mut greatest = from.saved.first().copied().unwrap_or(0);
        scan_ordered(from.shard, self.inserted, |_, records| {
            for (row, value) in parse(records)?.iter().zip(records.values.iter()) {
                let core = to.owner(hash_of_prefix(row.prefix).unwrap_or_default());
                row.prefix.clone_into(&mut self.name);
                greatest =
                    greatest.max(put_numbered(to.parts[core].shard.ordered(self.inserted), &mut self.name, row.number, value));
            }
            to.make_room()
        })?;

        to.merge_saved(&[greatest], greatest_count);
        Ok(())
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| {
            let [identity, metadata] = self.reshapes(old, edit)?;
            let is_routed_alike = edit.only_map()?.pairs(&old.routed_by, &self.routed_by);
            let route = if is_routed_alike { Fit::Same } else { Fit::Convert("its rows belong to other cores".to_owned()) };
            Ok(identity.fit().and(metadata.fit()).and(route))
        })
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let [identity, metadata] = accepted(self.reshapes(old, edit))?;
        scan_ordered(from.shard, old.inserted, |_, records| {
            let stored = parse(records)?;
            let count = records.len();
            let compared = identity.apply(&old.identity.decode(stored.iter().map(|row| &row.prefix[VNODE_BYTES..]))?, count)?;
            let columns = self.schema.fields().iter().enumerate().map(|(at, field)| {
                let position = self.compared.iter().position(|column| *column == at);
                ("", position.map_or_else(|| new_null_array(field.data_type(), count), |at| compared.column(at).clone()))
            });
            let rows = named(columns, count)?;
            self.route.encode(&rows, &mut self.routes)?;
            self.identity.encode(&rows, &mut self.keys)?;
            metadata.rewrite(stored.iter().map(|row| row.metadata), &mut self.given)?;

            for (at, row) in stored.iter().enumerate() {
                ordered_key(&mut self.name, self.routes.hashes[at], self.keys.key(at));
                self.value.clear();
                self.value.extend_from_slice(row.weight);
                self.value.extend_from_slice(self.given.row(at));
                self.inserts =
                    self.inserts.max(put_numbered(to.shard.ordered(self.inserted), &mut self.name, row.number, &self.value));
            }

            make_room(to.shard)
        })?;

        *to.saved = vec![self.inserts.max(old.inserts)];
        Ok(())
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        scan_ordered(shard, self.inserted, |_, records| {
            let stored = parse(records)?;
            let mut columns = self.identity.decode(stored.iter().map(|row| &row.prefix[VNODE_BYTES..]))?;
            columns.extend(self.format.decode_columns(stored.iter().map(|row| row.metadata))?);
            let names = self.compared.iter().chain(&self.metadata).map(|at| self.schema.field(*at).name().as_str());
            let weights = Weights::from_vec(stored.iter().map(|row| i64::from_be_bytes(*row.weight)).collect());
            emit("rows", shown(&DeltaBatch::new(named(names.zip(columns), stored.len())?, weights), &[])?)
        })?;

        Ok(true)
    }
}
