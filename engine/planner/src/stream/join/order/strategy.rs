//! Chooses between delta joins and pairwise ones, for all regions of a job together, as they may share indexes.

use std::collections::{BTreeSet, HashMap, HashSet};

use datafusion::common::Column;
use datafusion::logical_expr::{ExprSchemable, Join};

use super::paths::{DeltaRegion, IndexedRows, InputColumn};
use super::search::Search;
use super::{Inputs, JoinStep};

/// What a stored row, a value of fixed width, and any other value are taken to need.
const ROW_BYTES: f64 = 2.0;
const NUMBER_BYTES: f64 = 4.0;
const TEXT_BYTES: f64 = 24.0;
/// What storage adds to each record. An index has one for each key; a pairwise join has another, which both sides share.
const RECORD_BYTES: f64 = 48.0;
const PAIRWISE_RECORDS_PER_KEY: f64 = 2.0;
/// For a key that isn't unique.
const ROWS_PER_KEY: f64 = 4.0;
/// A delta join does more lookups, and delays some results by a tick, so it must store at most this share.
const BYTES_SHARE_MAX: f64 = 0.9;

/// A region that can be a delta join.
pub(super) struct Candidate {
    pub region: DeltaRegion,
    /// Its pairwise joins; the first gives its result.
    pub joins: Vec<Join>,
    /// Why it is a delta join, if that is decided.
    pub reason: Option<String>,
    /// Whether no change can read more rows than it does in the pairwise joins.
    reads_no_more: bool,
    pairwise_bytes: f64,
    index_bytes: Vec<f64>,
}

impl Candidate {
    /// `steps` are the pairwise joins, and `result` the columns that they deliver.
    pub(super) fn new(region: DeltaRegion, joins: Vec<Join>, search: &Search<'_>, steps: &[JoinStep], result: &[Column]) -> Self {
        let bytes = |(input, column): InputColumn| {
            let kind = region.inputs[input].columns[column].get_type(region.inputs[input].plan.schema());
            if kind.is_ok_and(|kind| kind.is_primitive()) { NUMBER_BYTES } else { TEXT_BYTES }
        };
        let row_bytes = |part: Inputs| {
            let is_inside = |column: &InputColumn| part >> column.0 & 1 == 1;
            let open = region.classes.iter().filter(|class| !class.iter().all(is_inside));
            let mut columns: BTreeSet<InputColumn> = open.filter_map(|class| class.iter().copied().find(is_inside)).collect();
            columns.extend(result.iter().filter_map(|column| region.column(column)));
            columns.extend(region.conditions.iter().filter(|(_, read)| read & !part != 0).flat_map(|(it, _)| region.read_by(it)));
            ROW_BYTES + columns.into_iter().filter(is_inside).map(bytes).sum::<f64>()
        };

        let stored = search.stored_rows(steps);
        let side_bytes = |part: Inputs, records_per_key: f64, is_unique: bool| {
            stored[&part].0 * (row_bytes(part) + RECORD_BYTES * records_per_key / if is_unique { 1.0 } else { ROWS_PER_KEY })
        };
        let pairwise_bytes =
            stored.iter().map(|(part, (_, is_unique))| side_bytes(*part, PAIRWISE_RECORDS_PER_KEY, *is_unique)).sum();
        let of_index = |(input, key): (usize, &[usize])| side_bytes(1 << input, 1.0, region.inputs[input].is_unique(key));
        let index_bytes = region.indexes().into_iter().map(of_index).collect();
        let reads_no_more = region.orders().iter().all(|path| search.reads_no_more(path, steps));
        Self { region, joins, reason: None, reads_no_more, pairwise_bytes, index_bytes }
    }

    fn indexes(&self) -> impl Iterator<Item = ((&IndexedRows, &[usize]), f64)> {
        let indexes = self.region.indexes().into_iter().map(|(input, key)| (&self.region.inputs[input].rows, key));
        indexes.zip(self.index_bytes.iter().copied())
    }
}

/// The candidates that become delta joins, with their reasons. `pairwise` has the joins of all other regions.
pub(super) fn choose(
    mut candidates: Vec<Candidate>,
    mut pairwise: HashSet<Join>,
    needs_proof: &dyn Fn() -> bool,
) -> Vec<Candidate> {
    // Equal regions run once.
    candidates.sort_by_key(|candidate| candidate.reason.is_none());
    let mut seen = HashSet::new();
    candidates.retain(|candidate| seen.insert(candidate.joins[0].clone()));

    loop {
        let mut readers = HashMap::<_, f64>::new();
        for (index, _) in candidates.iter().flat_map(Candidate::indexes) {
            *readers.entry(index).or_default() += 1.0;
        }

        let reason = |it: &Candidate| {
            let share = it.indexes().map(|(index, bytes)| bytes / readers[&index]).sum::<f64>() / it.pairwise_bytes;
            let estimate = || format!("estimated to store {:.0} % of what pairwise joins would", (share * 100.0).ceil());
            // Two inputs have no intermediate rows.
            let has_use = it.joins.len() > 1 || it.indexes().any(|(index, _)| readers[&index] > 1.0);
            let stores_less = has_use && share <= BYTES_SHARE_MAX && !pairwise.contains(&it.joins[0]);
            it.reason.clone().or_else(|| (stores_less && (it.reads_no_more || !needs_proof())).then(estimate))
        };

        let reasons: Vec<Option<String>> = candidates.iter().map(reason).collect();
        if !reasons.contains(&None) {
            return candidates.into_iter().zip(reasons).map(|(candidate, reason)| Candidate { reason, ..candidate }).collect();
        }

        let mut reasons = reasons.into_iter();
        pairwise.extend(candidates.extract_if(.., |_| reasons.next().flatten().is_none()).flat_map(|candidate| candidate.joins));
    }
}
