//! Compiles calls to states, sharing them between calls where possible.

use arrow::compute::SortOptions;
use arrow::datatypes::DataType;
use datafusion::common::ScalarValue;

use super::aggregates::{Aggregates, Source, State};
use super::arithmetic::exact::Numeric;
use super::call::{AggregateCall, AggregateFunction, plain};
use super::cursor::Rank;
use super::evaluate::Evaluation;
use super::sets::{DistinctSet, LANES_MAX, Multiset, SketchSet};
use super::state::{MultisetPart, StateKind};
use super::statistic::Statistic;
use crate::error::{Code, Diagnostic, Result};
use crate::key::RowCodec;
use crate::key::ordinal::{View, ordinal_of};
use crate::state::TableIds;

const ASCENDING: SortOptions = SortOptions { descending: false, nulls_first: true };

impl Aggregates {
    fn source(&mut self, source: Source) -> usize {
        let source = Source { present: source.present.filter(|c| self.input.field(*c).is_nullable()), ..source };
        self.sources.iter().position(|s| *s == source).unwrap_or_else(|| {
            self.sources.push(source);
            self.sources.len() - 1
        })
    }

    /// The slot offset of a state. Calls share identical states.
    fn state(&mut self, kind: StateKind, source: Source) -> usize {
        let source = self.source(source);
        if let Some(state) = self.states.iter().find(|s| s.kind == kind && s.source == source) {
            return state.at;
        }

        let at = self.width;
        self.width += kind.width();

        let locals = kind.locals();
        self.states.push(State { kind, source, at, locals });
        at
    }

    fn codec(&self, columns: &[(usize, SortOptions)]) -> Result<RowCodec> {
        RowCodec::new(columns.iter().map(|(c, o)| (plain(self.input.field(*c).data_type()).clone(), *o)).collect())
    }

    /// A lane of a distinct-value table. Each group counts its entries, and those with a negative weight.
    fn distinct(&mut self, column: usize, filter: Option<usize>, tables: &mut TableIds) -> Result<(usize, usize)> {
        let found =
            self.distincts.iter().position(|s| s.column == column && (s.lanes.len() < LANES_MAX || s.lanes.contains(&filter)));
        let set = match found {
            Some(set) => set,
            None => {
                let codec = self.codec(&[(column, ASCENDING)])?;
                self.distincts.push(DistinctSet::new(column, self.append_only, tables.next(), codec));
                let set = self.distincts.len() - 1;
                self.state(StateKind::Entries(set), Source::default());
                if !self.append_only {
                    self.state(StateKind::NegativeValues(set), Source::default());
                }
                set
            }
        };

        let lanes = &mut self.distincts[set].lanes;
        let lane = lanes.iter().position(|f| *f == filter).unwrap_or_else(|| {
            lanes.push(filter);
            lanes.len() - 1
        });
        Ok((set, lane))
    }

    fn multiset(&mut self, columns: Vec<(usize, SortOptions)>, source: Source, tables: &mut TableIds) -> Result<usize> {
        let at = self.source(source);
        if let Some(set) = self.multisets.iter().position(|m| m.columns == columns && m.source == at) {
            return Ok(set);
        }

        let codec = self.codec(&columns)?;
        self.multisets.push(Multiset::new(columns, at, tables.next(), codec));

        let set = self.multisets.len() - 1;
        self.state(StateKind::NegativeRows(set), Source::default());
        Ok(set)
    }

    /// The handle of the first or last row in an order.
    fn end_row(
        &mut self,
        columns: Vec<(usize, SortOptions)>,
        source: Source,
        last: bool,
        result: DataType,
        tables: &mut TableIds,
    ) -> Result<Evaluation> {
        let codec = self.codec(&columns)?;
        let handle = if self.append_only {
            let order = self.order(columns, codec.clone());
            self.state(StateKind::Best { order, last }, source)
        } else {
            let set = self.multiset(columns, source, tables)?;
            self.state(
                StateKind::SetValue { set, part: if last { MultisetPart::Last } else { MultisetPart::First } },
                Source::default(),
            )
        };
        Ok(Evaluation::Row { handle, codec, result })
    }

    /// The columns of `call` must have passed [`AggregateCall::return_type`].
    fn statistic(
        &mut self,
        statistic: Statistic,
        call: &AggregateCall,
        present: Source,
        result: DataType,
        tables: &mut TableIds,
    ) -> Result<Evaluation> {
        let column = call.args[0];
        Ok(match statistic {
            Statistic::PercentileCont | Statistic::PercentileDisc | Statistic::Median | Statistic::Mode => {
                let order = vec![(column, SortOptions { descending: call.is_descending(), ..ASCENDING })];
                let codec = self.codec(&order)?;
                let set = self.multiset(order, Source { frequency: call.args.get(1).copied(), ..present }, tables)?;
                let mut read = |part| self.state(StateKind::SetValue { set, part }, Source::default());
                if statistic == Statistic::Mode {
                    return Ok(Evaluation::Row { handle: read(MultisetPart::Mode), codec, result });
                }
                let rank = Rank { fraction: call.fraction(), is_discrete: statistic == Statistic::PercentileDisc };
                let is_median = statistic == Statistic::Median;
                Evaluation::Percentile { handle: read(MultisetPart::Rank(rank)), codec, result, rank, is_median }
            }
            Statistic::BitAnd | Statistic::BitOr | Statistic::BitXor => {
                let is_set: fn(i64, i64) -> bool = match statistic {
                    Statistic::BitAnd => |ones, rows| ones == rows,
                    Statistic::BitOr => |ones, _| ones != 0,
                    _ => |ones, _| ones % 2 != 0,
                };
                let count = self.state(StateKind::Count, present);
                let bits = 8 * result.primitive_width().unwrap_or(8);
                Evaluation::Bits { ones: self.state(StateKind::Bits { column, bits }, present), count, bits, is_set }
            }
            Statistic::Pairs(function) => {
                let moments = |at: usize| StateKind::Moments { column: call.args[at], of: Numeric::Float };
                let kinds = [moments(0), moments(1), StateKind::SumFloat(call.args[2]), StateKind::SumFloat(call.args[3])];
                Evaluation::Pairs { sums: kinds.map(|kind| self.state(kind, present)), function }
            }
            Statistic::IntervalSum => {
                let count = self.state(StateKind::Count, present);
                Evaluation::SumInterval {
                    sums: [0, 1, 2].map(|at| self.state(StateKind::SumInteger(call.args[at]), present)),
                    count,
                }
            }
        })
    }

    pub(super) fn compile(&mut self, call: &AggregateCall, tables: &mut TableIds) -> Result<Evaluation> {
        use AggregateFunction as F;

        let (types, result) = self.checked_types(call)?;

        let rows = Source { filter: call.filter, ..Source::default() };
        let Some(column) = call.args.first().copied() else {
            if call.distinct {
                return Err(Diagnostic::new(Code::InvalidArgument, "`count(DISTINCT *)` is not supported").hint("name a column"));
            }
            return Ok(Evaluation::Count { count: self.state(StateKind::Count, rows) });
        };

        let first = types[0].clone();
        let mut present = Source { present: Some(column), ..rows };
        let cares_for_multiplicity =
            matches!(call.function, F::Count | F::Sum | F::Avg | F::VarPop | F::VarSamp | F::StddevPop | F::StddevSamp);
        if call.distinct && (cares_for_multiplicity || call.statistic().is_some()) {
            let distinct = Some(self.distinct(column, call.filter, tables)?);
            present = Source { filter: None, distinct, ..present };
        }

        if let Some(statistic) = call.statistic() {
            return self.statistic(statistic, call, present, result, tables);
        }

        Ok(match call.function {
            F::Count => Evaluation::Count { count: self.state(StateKind::Count, present) },
            F::Sum | F::Avg => self.sum(call.function, column, &first, present, result),
            F::VarPop | F::VarSamp | F::StddevPop | F::StddevSamp => {
                let of = match first {
                    DataType::Decimal128(_, scale) => Numeric::Decimal(scale.max(0) as u32),
                    DataType::UInt64 => Numeric::Decimal(0),
                    _ if first.is_integer() => Numeric::Whole,
                    _ => Numeric::Float,
                };

                Evaluation::Variance {
                    moments: self.state(StateKind::Moments { column, of }, present),
                    of,
                    sample: matches!(call.function, F::VarSamp | F::StddevSamp),
                    root: matches!(call.function, F::StddevPop | F::StddevSamp),
                }
            }
            F::BoolAnd | F::BoolOr => {
                let count = self.state(StateKind::Count, present);
                let truths = self.state(StateKind::Count, Source { truth: Some(column), ..present });
                Evaluation::Boolean { count, truths, all: call.function == F::BoolAnd }
            }
            F::Min | F::Max => {
                let least = call.function == F::Min;
                match ordinal_of(&first).filter(|_| self.append_only) {
                    Some(View::Ordinal64) => {
                        let count = self.state(StateKind::Count, present);
                        let best = self.state(StateKind::Extremum64 { column, least }, present);
                        Evaluation::Extremum64 { best, count, least, result }
                    }
                    Some(_) => {
                        let count = self.state(StateKind::Count, present);
                        let best = self.state(StateKind::Extremum128 { column, least }, present);
                        Evaluation::Extremum128 { best, count, least, result }
                    }
                    None => self.end_row(vec![(column, ASCENDING)], present, !least, result, tables)?,
                }
            }
            F::FirstValue | F::LastValue => {
                let order = call.order_by.iter().copied().chain([(column, ASCENDING)]).collect();
                let source = if call.ignore_nulls { present } else { rows };
                self.end_row(order, source, call.function == F::LastValue, result, tables)?
            }
            F::ArgMin | F::ArgMax => {
                let by = call.args[1];
                let order = vec![(by, ASCENDING), (column, ASCENDING)];
                let source = Source { present: Some(by), ..rows };
                self.end_row(order, source, call.function == F::ArgMax, result, tables)?
            }
            F::ArrayAgg | F::StringAgg => {
                let source = if call.ignore_nulls || call.function == F::StringAgg { present } else { rows };
                self.collection(call, column, source, result, tables)?
            }
            F::ApproxDistinct => {
                let codec = self.codec(&[(column, ASCENDING)])?;
                let source = self.source(present);
                self.sketches.push(SketchSet::new(column, source, tables.next(), codec));
                let set = self.sketches.len() - 1;
                Evaluation::Count { count: self.state(StateKind::Estimate(set), Source::default()) }
            }
        })
    }

    /// The types of a valid call's arguments, and that of its result.
    fn checked_types(&self, call: &AggregateCall) -> Result<(Vec<DataType>, DataType)> {
        use AggregateFunction as F;

        let columns = self.input.fields().len();
        let used = call.args.iter().chain(&call.filter).chain(call.order_by.iter().map(|(c, _)| c));
        if let Some(column) = used.copied().find(|c| *c >= columns) {
            return Err(Diagnostic::new(
                Code::Internal,
                format!("aggregate column {column} is out of range: the input has {columns} columns"),
            ));
        }

        if let Some(filter) = call.filter.filter(|f| *self.input.field(*f).data_type() != DataType::Boolean) {
            let what =
                format!("the FILTER of `{}` must be BOOLEAN, not {}", call.function.name(), self.input.field(filter).data_type());
            return Err(Diagnostic::new(Code::TypeMismatch, what));
        }

        let name = call.function.name();
        let types: Vec<DataType> = call.args.iter().map(|c| plain(self.input.field(*c).data_type()).clone()).collect();
        let result = call.return_type(&types)?;
        let declared = plain(call.output.data_type());
        let fits = match (declared, &result) {
            (DataType::List(have), DataType::List(want)) if call.function == F::ArrayAgg => have.data_type() == want.data_type(),
            _ => *declared == result,
        };
        if !fits {
            return Err(Diagnostic::new(Code::Internal, format!("`{name}` returns {result}, not {declared}")));
        }

        if !self.append_only && !call.function.retracts() {
            let what = format!("`{name}` does not support input with updates or deletes");
            return Err(Diagnostic::new(Code::NoRetraction, what)
                .hint("use an exact function such as count(DISTINCT …), or an append-only input"));
        }

        Ok((types, result))
    }

    /// `sum` or `avg` of a column of type `input`.
    fn sum(
        &mut self,
        function: AggregateFunction,
        column: usize,
        input: &DataType,
        present: Source,
        result: DataType,
    ) -> Evaluation {
        let is_sum = function == AggregateFunction::Sum;
        let count = self.state(StateKind::Count, present);

        if matches!(input, DataType::Decimal128(..) | DataType::UInt64) {
            let sum = self.state(StateKind::SumDecimal(column), present);
            if is_sum {
                Evaluation::SumDecimal { sum, count, result }
            } else {
                Evaluation::AverageDecimal { sum, count, digits: digits_to_add(input, &result), result }
            }
        } else if input.is_integer() || matches!(input, DataType::Duration(_)) {
            let sum = self.state(StateKind::SumInteger(column), present);
            if is_sum {
                Evaluation::SumInteger { sum, count }
            } else if matches!(input, DataType::Duration(_)) {
                Evaluation::AverageDuration { sum, count }
            } else {
                Evaluation::AverageInteger { sum, count, digits: digits_to_add(input, &result), result }
            }
        } else {
            let sum = self.state(StateKind::SumFloat(column), present);
            Evaluation::SumFloat { sum, count, average: !is_sum }
        }
    }

    /// `array_agg` or `string_agg`.
    fn collection(
        &mut self,
        call: &AggregateCall,
        column: usize,
        source: Source,
        result: DataType,
        tables: &mut TableIds,
    ) -> Result<Evaluation> {
        use AggregateFunction as F;

        let name = call.function.name();
        if call.distinct && call.order_by.iter().any(|(c, _)| *c != column) {
            let what = format!("`{name}(DISTINCT …)` can only be ordered by its own argument");
            return Err(Diagnostic::new(Code::InvalidArgument, what));
        }

        let order: Vec<_> = call.order_by.iter().copied().chain([(column, ASCENDING)]).collect();
        let codec = self.codec(&order)?;
        let set = self.multiset(order, source, tables)?;
        let handle = self.state(StateKind::SetValue { set, part: MultisetPart::All }, Source::default());
        let once = call.distinct;

        Ok(match (call.function, call.output.data_type()) {
            (F::ArrayAgg, DataType::List(item)) => Evaluation::List { handle, codec, item: item.clone(), once },
            (F::ArrayAgg, other) => {
                return Err(Diagnostic::new(Code::Internal, format!("`{name}` returns an array, not {other}")));
            }
            _ => Evaluation::Joined { handle, codec, separator: separator(call)?, result, once },
        })
    }
}

fn separator(call: &AggregateCall) -> Result<String> {
    match call.constants.first() {
        None => Ok(String::new()),
        Some(ScalarValue::Utf8(s) | ScalarValue::LargeUtf8(s) | ScalarValue::Utf8View(s)) => Ok(s.clone().unwrap_or_default()),
        Some(other) => {
            let what = format!("the separator of `{}` must be a constant string, not {other}", call.function.name());
            Err(Diagnostic::new(Code::InvalidArgument, what))
        }
    }
}

/// How many more fractional digits an average has than its argument.
fn digits_to_add(argument: &DataType, result: &DataType) -> u32 {
    let scale = |t: &DataType| if let DataType::Decimal128(_, scale) = t { i32::from(*scale) } else { 0 };
    (scale(result) - scale(argument)).max(0) as u32
}
