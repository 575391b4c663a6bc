//! The rows that [`KnownRows`] stores, and how it takes over those of its predecessor.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::TimestampMicrosecondType;
use tiderace_storage::Shard;

use super::KnownRows;
use crate::Operator;
use crate::batch::{DeltaBatch, Weights};
use crate::error::{Diagnostic, Result};
use crate::rank::batch_of;
use crate::row_weights::migration::{add_weight, deal_weights, weight_of};
use crate::state::edit::{Verdict, accepted, downcast_mut, require};
use crate::state::redistribution::latest_time;
use crate::state::reshape::{Reshape, is_exact_key};
use crate::state::scan::scan_point;
use crate::state::shown::{named, shown};
use crate::state::{Fit, InputEdit, Redistribution, StatePart, StoredState, Timers};

impl KnownRows {
    fn reshape(&self, old: &Self, edit: &InputEdit) -> Verdict<Reshape> {
        let map = edit.only_map()?;
        let times = |known: &Self| Vec::from_iter(known.horizon.as_ref().map(|horizon| horizon.column));
        require(map.pairs(&times(old), &times(self)), "it checks rows for another time")?;
        map.reshape(&old.identity, &self.identity, false)
    }

    /// Calls `visit` with the compared columns of all rows.
    pub(super) fn scan_rows(&self, shard: &mut Shard, visit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        let schema = Arc::new(self.schema.project(&self.identity).map_err(Diagnostic::internal)?);
        self.scan(shard, |columns, weights| {
            let typed = columns.iter().zip(schema.fields()).map(|(column, field)| cast(column, field.data_type()));
            let columns = typed.collect::<Result<_, _>>().map_err(Diagnostic::internal)?;
            visit(DeltaBatch::new(batch_of(&schema, columns, weights.len())?, weights))
        })
    }

    fn scan(&self, shard: &mut Shard, mut visit: impl FnMut(Vec<ArrayRef>, Weights) -> Result<()>) -> Result<()> {
        scan_point(shard, self.rows, |_, records| {
            let mut keys = Vec::new();
            let mut weights = Vec::new();
            for (_, key, value) in records.iter() {
                // A row behind the horizon has the weight 0 until it is forgotten.
                if let weight @ 1.. = weight_of(value)? {
                    keys.push(key);
                    weights.push(weight);
                }
            }
            if keys.is_empty() { Ok(()) } else { visit(self.codec.decode(keys.into_iter())?, Weights::from_vec(weights)) }
        })
    }
}

impl StoredState for KnownRows {
    /// Rows of different cores may have become equal in a conversion, so weights are added.
    fn redistribute(&mut self, from: StatePart<'_>, to: &mut Redistribution<'_>) -> Result<()> {
        to.merge_saved(from.saved, latest_time);
        deal_weights(self.rows, from.shard, to)?;
        if let Some(filter) = &self.filter {
            deal_weights(filter.keys, from.shard, to)?;
        }
        self.horizon.as_ref().map_or(Ok(()), |horizon| to.deal_ordered(from.shard, horizon.timers.table(), Timers::hash_of))
    }

    fn fit(&self, old: &dyn Operator, edit: &InputEdit) -> Fit {
        Fit::of(old, |old: &Self| {
            let is_routed_alike = edit.only_map()?.pairs(&old.routed_by, &self.routed_by);
            let route = if is_routed_alike { Fit::Same } else { Fit::Convert("its rows belong to other cores".to_owned()) };
            Ok(self.reshape(old, edit)?.fit().and(route))
        })
    }

    fn convert(&mut self, old: &mut dyn Operator, edit: &InputEdit, from: StatePart<'_>, to: StatePart<'_>) -> Result<()> {
        let old = downcast_mut::<Self>(old)?;
        let reshape = accepted(self.reshape(old, edit))?;
        to.saved.clone_from(from.saved);

        old.scan(from.shard, |columns, weights| {
            let count = weights.len();
            let compared = reshape.apply(&columns, count)?;
            let columns = self.schema.fields().iter().enumerate().map(|(at, field)| {
                let position = self.identity.iter().position(|column| *column == at);
                ("", position.map_or_else(|| new_null_array(field.data_type(), count), |at| compared.column(at).clone()))
            });
            let rows = named(columns, count)?;
            self.encode(&rows)?;

            let keyed = self.filter.as_ref().zip(self.route.as_ref().map(|(_, keys)| keys));
            for (row, hash) in self.keys.hashes.iter().enumerate() {
                add_weight(to.shard, self.rows, *hash, self.keys.key(row), weights.get(row))?;
                if let Some((filter, keys)) = keyed {
                    filter.add(to.shard, keys.hashes[row], keys.key(row), weights.get(row));
                }
                if let Some(horizon) = &mut self.horizon {
                    let time_us = rows.column(horizon.column).as_primitive::<TimestampMicrosecondType>().value(row);
                    horizon.watch(to.shard, time_us, &self.keys, keyed.map(|(_, keys)| keys), row);
                }
            }

            Ok(())
        })
    }

    /// Whether it stores every row that it has passed on, exactly.
    fn has_snapshot(&self) -> bool {
        let is_exact = self.schema.fields().iter().all(|field| is_exact_key(field.data_type()));
        self.horizon.is_none() && is_exact && self.identity.iter().copied().eq(0..self.schema.fields().len())
    }

    fn snapshot(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(DeltaBatch) -> Result<()>) -> Result<()> {
        self.scan_rows(shard, emit)
    }

    fn stored_rows(&mut self, shard: &mut Shard, emit: &mut dyn FnMut(&str, RecordBatch) -> Result<()>) -> Result<bool> {
        let keys: Vec<usize> = self.routed_by.iter().filter_map(|key| self.identity.iter().position(|at| at == key)).collect();
        self.scan_rows(shard, &mut |batch| emit("rows", shown(&batch, &keys)?)).map(|()| true)
    }
}
