//! Pairs the states of two compiled sets of calls, and judges the result.

use arrow::compute::SortOptions;
use arrow::datatypes::DataType;
use tiderace_storage::TableId;

use super::recode::{Recode, ascending, carried, keeps_bytes, types};
use crate::aggregate::aggregates::{Source, State};
use crate::aggregate::arithmetic::numeric::array;
use crate::aggregate::state::StateKind;
use crate::aggregate::{AggregateCall, Aggregates};
use crate::state::edit::{Verdict, require};
use crate::state::{ColumnMap, Fit};

/// What a new aggregate, whose states aren't stored, shows for the groups that exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NewCalls {
    /// Its result over the rows after the edit.
    CountFromNow,
    /// NULL, as windows close by themselves. A count can't be NULL, and counts from now.
    AreNull,
}

/// Where a state comes from. Numbers are indexes of old states.
#[derive(Debug)]
pub(super) enum Origin {
    /// The same bytes.
    Copied(usize),
    /// A sum or an extreme that becomes a decimal with more digits: multiplied by this factor.
    Scaled(usize, i64),
    /// A best row with wider types.
    Recoded(usize, Recode),
    /// Computed again from the multiset that this state was read from.
    Settled(usize),
    Missing,
}

impl Origin {
    pub(super) fn old(&self) -> Option<usize> {
        match self {
            Self::Copied(old) | Self::Scaled(old, _) | Self::Recoded(old, _) | Self::Settled(old) => Some(*old),
            Self::Missing => None,
        }
    }
}

/// The old set that a set of distinct values or a multiset continues.
#[derive(Debug)]
pub(crate) struct SetOrigin {
    pub(crate) set: usize,
    /// For distinct values, the old lane of each lane.
    pub(crate) lanes: Vec<Option<usize>>,
    pub(super) recode: Option<Recode>,
}

impl SetOrigin {
    /// Sets `out` to the value of a distinct entry in the new lanes.
    pub(crate) fn rewrite_lanes(&self, append_only: bool, old: &[u8], out: &mut Vec<u8>) {
        out.clear();
        if append_only {
            let seen = u64::from_le_bytes(array(old, 0));
            let bits = self.lanes.iter().enumerate().filter_map(|(lane, old)| Some((seen >> (*old)? & 1) << lane));
            out.extend_from_slice(&bits.sum::<u64>().to_le_bytes());
        } else {
            out.extend(self.lanes.iter().flat_map(|lane| lane.map_or([0; 8], |lane| array(old, 8 * lane))));
        }
    }

    fn unchanged(set: usize, lanes: usize) -> Option<Self> {
        Some(Self { set, lanes: (0..lanes).map(Some).collect(), recode: None })
    }

    fn is_unchanged(&self, set: usize, old_lanes: usize) -> bool {
        self.set == set && self.recode.is_none() && self.lanes.iter().copied().eq((0..old_lanes).map(Some))
    }
}

/// For each state and set of the new calls, its origin among those of the old ones.
#[derive(Debug)]
pub(crate) struct Mapping {
    pub(super) states: Vec<Origin>,
    pub(crate) distincts: Vec<Option<SetOrigin>>,
    pub(super) multisets: Vec<Option<SetOrigin>>,
    pub(super) sketches: Vec<Option<usize>>,
    pub(super) new_calls: NewCalls,
    /// The offsets and names of new counts that use a stored state.
    pub(super) derived_counts: Vec<(usize, String)>,
    pub(crate) fit: Fit,
}

/// For each new call, the old call that computes the same.
pub(crate) fn old_calls(old: &[AggregateCall], new: &[AggregateCall], map: &ColumnMap) -> Vec<Option<usize>> {
    let find = |call: &AggregateCall| {
        let filter = optional(map, call.filter)?;
        let order_by = order(map, &call.order_by)?;
        let args = call.args.iter().map(|column| map.source(*column)).collect::<Option<_>>()?;
        let mapped = AggregateCall { args, filter, order_by, ..call.clone() };
        old.iter().position(|old| AggregateCall { output: call.output.clone(), ..old.clone() } == mapped)
    };
    new.iter().map(find).collect()
}

/// `None` if there is a column, but it has no source.
fn optional(map: &ColumnMap, column: Option<usize>) -> Option<Option<usize>> {
    column.map_or(Some(None), |column| map.source(column).map(Some))
}

fn order(map: &ColumnMap, columns: &[(usize, SortOptions)]) -> Option<Vec<(usize, SortOptions)>> {
    columns.iter().map(|(column, options)| Some((map.source(*column)?, *options))).collect()
}

/// What a carried integer or decimal column's unscaled values are multiplied by.
fn factor(map: &ColumnMap, column: usize) -> Option<i64> {
    let [old, new] =
        types(map, column)?.map(|kind| if let DataType::Decimal128(_, scale) = kind { i32::from(*scale) } else { 0 });
    10_i64.checked_pow(u32::try_from(new - old).ok()?)
}

impl Mapping {
    /// For state that only moves to another core.
    pub(crate) fn identity(of: &Aggregates) -> Self {
        Self {
            states: (0..of.states.len()).map(Origin::Copied).collect(),
            distincts: of.distincts.iter().enumerate().map(|(at, set)| SetOrigin::unchanged(at, set.lanes.len())).collect(),
            multisets: (0..of.multisets.len()).map(|at| SetOrigin::unchanged(at, 0)).collect(),
            sketches: (0..of.sketches.len()).map(Some).collect(),
            new_calls: NewCalls::CountFromNow,
            derived_counts: Vec::new(),
            fit: Fit::Same,
        }
    }

    /// From `old` to `new`, each with the calls that it was compiled from.
    pub(crate) fn new(
        old: &Aggregates,
        calls_before: &[AggregateCall],
        new: &Aggregates,
        calls: &[AggregateCall],
        map: &ColumnMap,
        new_calls: NewCalls,
    ) -> Verdict<Self> {
        require(old.append_only == new.append_only, "its input has changed between append-only and updating")?;

        let known = old_calls(calls_before, calls, map);
        let map = &carried(map, &old.input, &new.input, new.append_only)?;
        let mut this = Self { new_calls, ..Self::identity(new) };
        this.distincts.clear();

        for set in &new.distincts {
            let found = old.distincts.iter().position(|old| Some(old.column) == map.source(set.column));
            let origin = found.map(|at| -> Verdict<SetOrigin> {
                let lane =
                    |filter: &Option<usize>| old.distincts[at].lanes.iter().position(|old| Some(*old) == optional(map, *filter));
                let recode = Recode::of_rows(map, &ascending(&[old.distincts[at].column]), &ascending(&[set.column]))?;
                Ok(SetOrigin { set: at, lanes: set.lanes.iter().map(lane).collect(), recode })
            });
            this.distincts.push(origin.transpose()?);
        }

        let sources: Vec<Option<usize>> = new.sources.iter().map(|source| this.old_source(old, source, map)).collect();
        this.multisets.clear();

        for set in &new.multisets {
            let columns = order(map, &set.columns);
            let found = old
                .multisets
                .iter()
                .position(|old| Some(&old.columns) == columns.as_ref() && Some(old.source) == sources[set.source]);
            let origin = found.map(|at| -> Verdict<SetOrigin> {
                Ok(SetOrigin {
                    set: at,
                    lanes: Vec::new(),
                    recode: Recode::of_rows(map, &old.multisets[at].columns, &set.columns)?,
                })
            });
            this.multisets.push(origin.transpose()?);
        }

        // A sketch holds hashes of its values' bytes.
        let sketches = new.sketches.iter().map(|set| {
            let column = map.source(set.column).filter(|_| keeps_bytes(map, set.column))?;
            old.sketches.iter().position(|old| old.column == column && Some(old.source) == sources[set.source])
        });
        this.sketches = sketches.collect();

        let states = new.states.iter().map(|state| this.origin(old, new, state, sources[state.source]?, map));
        this.states = states.map(|origin| origin.unwrap_or(Origin::Missing)).collect();
        this.fit = this.judge(old, calls_before, new, calls, &known)?;
        Ok(this)
    }

    /// The old source that counted the same rows.
    fn old_source(&self, old: &Aggregates, source: &Source, map: &ColumnMap) -> Option<usize> {
        let distinct = match source.distinct {
            Some((set, lane)) => Some(self.distincts[set].as_ref().and_then(|origin| Some((origin.set, origin.lanes[lane]?)))?),
            None => None,
        };
        let present = optional(map, source.present)?.filter(|column| old.input.field(*column).is_nullable());
        let [filter, truth, frequency] = [source.filter, source.truth, source.frequency].map(|column| optional(map, column));
        let source = Source { filter: filter?, truth: truth?, frequency: frequency?, present, distinct };
        old.sources.iter().position(|old| *old == source)
    }

    fn origin(&self, old: &Aggregates, new: &Aggregates, state: &State, source: usize, map: &ColumnMap) -> Option<Origin> {
        use StateKind as K;

        let find = |kind: StateKind| old.states.iter().position(|state| state.kind == kind && state.source == source);
        let copy = |kind: StateKind| find(kind).map(Origin::Copied);

        // The same kind of state as before, or its counterpart for integers.
        let scale = |column: usize, same: StateKind, of_integers: StateKind| match (find(same), factor(map, column)?) {
            (Some(at), 1) => Some(Origin::Copied(at)),
            (same, factor) => Some(Origin::Scaled(same.or_else(|| find(of_integers))?, factor)),
        };
        match state.kind {
            K::Count => copy(K::Count),
            K::SumInteger(column) => copy(K::SumInteger(map.source(column)?)),
            K::SumDecimal(column) => scale(column, K::SumDecimal(map.source(column)?), K::SumInteger(map.source(column)?)),
            K::SumFloat(column) => copy(K::SumFloat(map.source(column)?)),
            K::Moments { column, of } => copy(K::Moments { column: map.source(column)?, of }),
            K::Bits { column, bits } => copy(K::Bits { column: map.source(column)?, bits }),
            K::Extremum64 { column, least } => {
                let [before, after] = types(map, column)?;
                copy(K::Extremum64 { column: map.source(column)?, least }).filter(|_| before.is_floating() == after.is_floating())
            }
            K::Extremum128 { column: own, least } => {
                let column = map.source(own)?;
                scale(own, K::Extremum128 { column, least }, K::Extremum64 { column, least })
            }
            K::Best { order: own, last } => {
                let columns = order(map, &new.orders[own].columns)?;
                let own = &new.orders[own].columns;
                let at = find(K::Best { order: old.orders.iter().position(|order| order.columns == columns)?, last })?;
                Some(Recode::of_rows(map, &columns, own).ok()?.map_or(Origin::Copied(at), |recode| Origin::Recoded(at, recode)))
            }
            K::Entries(set) => copy(K::Entries(self.distincts[set].as_ref()?.set)),
            K::NegativeValues(set) => copy(K::NegativeValues(self.distincts[set].as_ref()?.set)),
            K::NegativeRows(set) => copy(K::NegativeRows(self.multisets[set].as_ref()?.set)),
            K::SetValue { set, part } => {
                let origin = self.multisets[set].as_ref()?;
                let reads_set = |state: &State| matches!(state.kind, K::SetValue { set, .. } if set == origin.set);
                let copied = copy(K::SetValue { set: origin.set, part }).filter(|_| origin.recode.is_none());
                copied.or_else(|| old.states.iter().position(reads_set).map(Origin::Settled))
            }
            K::Estimate(set) => copy(K::Estimate(self.sketches[set]?)),
        }
    }

    /// The verdict. `known`: the old call of each new one.
    fn judge(
        &mut self,
        old: &Aggregates,
        calls_before: &[AggregateCall],
        new: &Aggregates,
        calls: &[AggregateCall],
        known: &[Option<usize>],
    ) -> Verdict<Fit> {
        let mut fit = Fit::Same;
        for ((call, (evaluation, _)), known) in calls.iter().zip(&new.evaluations).zip(known) {
            let name = call.output.name();
            let (value, count) = evaluation.states();
            let mut parts = new.states.iter().zip(&self.states).filter(|(state, _)| state.at == value || Some(state.at) == count);
            let Some((missing, _)) = parts.find(|(_, origin)| origin.old().is_none()) else {
                fit = fit.and(match known {
                    Some(at) if calls_before[*at].output.data_type() == call.output.data_type() => Fit::Same,
                    Some(_) => Fit::Convert(format!("`{name}` has a wider type")),
                    None => Fit::Convert(format!("`{name}` follows from what is stored")),
                });
                if known.is_none() && !evaluation.can_be_null() {
                    self.derived_counts.push((value, name.clone()));
                }
                continue;
            };

            let problem = match known {
                Some(_) => format!("the stored values of `{name}` cannot be converted to their new type"),
                None => format!("`{name}` does not follow from what is stored"),
            };
            require(new.append_only, &format!("{problem}, and the operator would have to subtract rows that it never counted"))?;

            // It would never see a value that is already in the set.
            let has_old_values =
                |(set, lane): (usize, usize)| self.distincts[set].as_ref().is_some_and(|set| set.lanes[lane].is_some());
            require(!new.sources[missing.source].distinct.is_some_and(has_old_values), &problem)?;

            fit = fit.and(if self.new_calls == NewCalls::AreNull && known.is_none() && evaluation.can_be_null() {
                Fit::Forward(format!("`{name}` is new, and NULL for the groups of open windows"))
            } else {
                Fit::Partial(format!("{problem}, so it leaves out the rows before this change"))
            });
        }

        if let Some((_, dropped)) = calls_before.iter().enumerate().find(|(at, _)| !known.contains(&Some(*at))) {
            fit = fit.and(Fit::Convert(format!("`{}` is no longer computed", dropped.output.name())));
        }

        Ok(fit.and(if self.keeps_layout(old, new) {
            Fit::Same
        } else {
            Fit::Convert("its aggregates are stored differently".into())
        }))
    }

    /// Whether every state and set has the same place and bytes as before.
    fn keeps_layout(&self, old: &Aggregates, new: &Aggregates) -> bool {
        fn tables(of: &Aggregates) -> Vec<u64> {
            let distincts = of.distincts.iter().map(|set| set.table().0);
            let all = distincts.chain(of.multisets.iter().map(|set| set.table)).chain(of.sketches.iter().map(|set| set.table));
            all.map(|TableId(id)| id - of.values.table.0).collect()
        }

        let has_place =
            |(state, origin): (&State, &Origin)| matches!(origin, Origin::Copied(at) if old.states[*at].at == state.at);
        let is_unchanged = |at: usize, set: &Option<SetOrigin>, lanes: Option<usize>| {
            set.as_ref().zip(lanes).is_some_and(|(set, lanes)| set.is_unchanged(at, lanes))
        };

        old.record_width() == new.record_width()
            && tables(old) == tables(new)
            && new.states.iter().zip(&self.states).all(has_place)
            && self
                .distincts
                .iter()
                .enumerate()
                .all(|(at, set)| is_unchanged(at, set, old.distincts.get(at).map(|set| set.lanes.len())))
            && self.multisets.iter().enumerate().all(|(at, set)| is_unchanged(at, set, Some(0)))
            && self.sketches.iter().copied().eq((0..old.sketches.len()).map(Some))
    }

    pub(super) fn needs_settling(&self) -> bool {
        self.states.iter().any(|origin| matches!(origin, Origin::Settled(_)))
    }
}
