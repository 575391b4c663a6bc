//! Chooses the keys that the next round asks a table's source and target for, so that it needn't read all rows again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use arrow::array::{ArrayRef, new_empty_array};
use arrow::datatypes::FieldRef;
use arrow::error::ArrowError;
use arrow::row::{RowConverter, Rows, SortField};
use tiderace_engine::connect::key_selection::{KeyColumn, KeySelection, Spelling};
use tiderace_engine::error::Result;
use tiderace_engine::functions::least_digits;

use super::columns::Column;
use super::compare::{Suspect, Suspects, Totals};
use super::key_log::KeyLog;
use super::tables::Table;
use super::target::Target;
use crate::side_job::session::Session;

/// A table with more suspects is read whole.
const TABLE_SUSPECTS_MAX: u64 = 5_000;
/// For all tables together, as their keys are held in memory.
const SUSPECTS_MAX: u64 = 50_000;
/// A target's times are read with all their digits.
const TARGET_TIME_DIGITS: u8 = 6;

/// The same keys, by the names of each side.
pub(super) struct Selection {
    pub of_source: KeySelection,
    pub of_target: KeySelection,
}

/// The columns of a target's key that both sides can be asked for.
pub(super) struct SharedKey {
    parts: Vec<Part>,
    converter: RowConverter,
}

struct Part {
    /// An index into the compared columns.
    at: usize,
    in_target: String,
    in_source: FieldRef,
    spelling: Spelling,
}

impl SharedKey {
    /// `None` if there are none. `key` has indexes into `columns`.
    pub fn of(table: &Table, columns: &[Column], key: &[usize]) -> Option<Arc<Self>> {
        let mut parts = Vec::new();
        let mut fields = Vec::new();
        for at in key.iter().copied() {
            let column = &columns[at];
            if let Some(in_source) = table.origins.get(&column.written_at)
                && let Some(spelling) = column.spelling(table.written.field(column.written_at), in_source)
            {
                let compared = column.of_target(&new_empty_array(column.field.data_type())).ok()?;
                fields.push(SortField::new(compared.data_type().clone()));
                parts.push(Part { at, in_target: column.field.name().clone(), in_source: in_source.clone(), spelling });
            }
        }

        let converter = RowConverter::new(fields).ok()?;
        (!parts.is_empty()).then(|| Arc::new(Self { parts, converter }))
    }

    /// `columns` are all that are compared.
    pub fn encode(&self, columns: &[ArrayRef]) -> Result<Rows, ArrowError> {
        self.converter.convert_columns(&Vec::from_iter(self.parts.iter().map(|part| columns[part.at].clone())))
    }

    /// `None` if a suspect has no key.
    fn select(&self, suspects: &Keys) -> Option<Selection> {
        if suspects.is_empty() || suspects.values().any(BTreeSet::is_empty) {
            return None;
        }

        let parser = self.converter.parser();
        let distinct = BTreeSet::from_iter(suspects.values().flatten());
        let values = self.converter.convert_rows(distinct.into_iter().map(|key| parser.parse(key))).ok()?;

        let mut of_source = Vec::new();
        let mut of_target = Vec::new();
        for (Part { in_target, in_source, spelling, .. }, values) in self.parts.iter().zip(values) {
            let column = KeyColumn { name: in_target.clone(), values, spelling: *spelling, time_digits: TARGET_TIME_DIGITS };
            of_source.push(KeyColumn { name: in_source.name().clone(), time_digits: least_digits(in_source), ..column.clone() });
            of_target.push(column);
        }

        Some(Selection { of_source: KeySelection::new(of_source)?, of_target: KeySelection::new(of_target)? })
    }
}

/// The encoded keys of a table's suspects, by their hashes. Two keys may have one hash.
type Keys = HashMap<u64, BTreeSet<Vec<u8>>>;

/// Sets each target's selection for the next round. `log` and `totals` are of the round that has found `suspects`.
pub(super) fn choose(
    session: &Session<'_>,
    targets: &mut [Option<Target<'_>>],
    totals: &[Totals],
    suspects: &mut Suspects,
    log: KeyLog,
) -> Result<()> {
    let mut room = SUSPECTS_MAX;
    let mut tables: Vec<Option<Keys>> = Vec::new();
    for (target, totals) in targets.iter().zip(totals) {
        let has_key = target.as_ref().is_some_and(|target| target.shared_key.is_some());
        let is_chosen = has_key && totals.suspects <= TABLE_SUSPECTS_MAX.min(room);
        room -= if is_chosen { totals.suspects } else { 0 };
        tables.push(is_chosen.then(Keys::new));
    }

    if tables.iter().any(Option::is_some) {
        let mut records = suspects.read_all()?;
        while let Some(suspect) = Suspect::read(&mut records)? {
            if let Some(keys) = &mut tables[suspect.table] {
                keys.insert(suspect.key, BTreeSet::new());
            }
        }

        let tick = || session.tick(|| "looking up the keys to check again".to_owned());
        log.read(tick, |table, hash, key| {
            if let Some(found) = tables[table].as_mut().and_then(|keys| keys.get_mut(&hash))
                && !found.contains(key)
            {
                found.insert(key.to_vec());
            }
        })?;
    }

    for (target, keys) in targets.iter_mut().zip(tables) {
        if let Some(target) = target {
            target.selection = target.shared_key.as_ref().zip(keys).and_then(|(shared, keys)| shared.select(&keys));
        }
    }

    Ok(())
}
