//! What all partitions share: the automaton, and the batches in which their conditions and measures are computed.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, UInt32Array};
use arrow::datatypes::{SchemaRef, UInt32Type};

use super::attempts::{push_sized, take_sized};
use super::operand::Accumulator;
use super::rows::{PartitionRows, Row};
use super::{Automaton, Condition, Function, Operand, PatternPlan, Variables, has};
use crate::batch::DeltaBatch;
use crate::chain::{ChainCx, FusedChain};
use crate::error::Result;
use crate::rank::slots::overflow;
use crate::rank::{batch_of, take_rows};
use crate::state::RowFormat;
use crate::{OpCx, Output, PORT_MAIN, RowAccounts, SLICE_BYTES, SLICE_ROWS};

/// Successive rows of a match, and their variable.
pub(super) type Span = (usize, Range<u64>);

/// The tests of one variable's condition.
struct Tests {
    filter: FusedChain,
    schema: SchemaRef,
    /// One for each operand of the plan that the condition reads.
    operands: Vec<Option<Accumulator>>,
    /// For each queued test, whether it repeats an earlier one, whose failure is already reported.
    are_repeats: Vec<bool>,
    /// The results of the last round.
    passed: Vec<bool>,
}

pub(super) struct Matcher {
    pub plan: PatternPlan,
    pub automaton: Automaton,
    pub format: RowFormat,
    /// The variables that a match can start with.
    pub starts: Variables,
    /// The steps taken in this call of the operator.
    pub work: usize,
    /// For each position, the operands whose state a later condition may read.
    live: Vec<u64>,
    operands: Vec<Accumulator>,
    tests: Vec<Option<Tests>>,
    /// The operands of the predicate that is being tested.
    ordinals: Vec<Option<i128>>,
    measures: Vec<Accumulator>,
    matches: usize,
    output: SchemaRef,
    state: Vec<u8>,
    context: Vec<u8>,
}

/// Whether the operand is a value of the row that is tested for `variable`.
fn is_of_current_row(operand: &Operand, variable: usize) -> bool {
    has(operand.variables, variable) && matches!(operand.function, Function::Last { offset: 0, .. })
}

impl Matcher {
    pub(super) fn new(plan: &PatternPlan) -> Result<Self> {
        let automaton = Automaton::new(&plan.pattern, plan.skip)?;
        let format = RowFormat::new(&plan.by.input)?;
        let accumulators = |all: &[Operand]| all.iter().map(|one| Accumulator::new(one, &format)).collect::<Result<Vec<_>>>();
        let tests = |Condition { operands: read, filter, .. }: &Condition| -> Result<Tests> {
            let operands = accumulators(&plan.operands)?.into_iter().enumerate();
            Ok(Tests {
                filter: filter.clone(),
                schema: Condition::schema(&plan.operands, read),
                operands: operands.map(|(at, operand)| read.contains(&at).then_some(operand)).collect(),
                are_repeats: Vec::new(),
                passed: Vec::new(),
            })
        };

        let needed_by = |variable: usize| {
            let read = plan.variables[variable].condition.iter().flat_map(|condition| &condition.operands);
            read.filter(move |at| !is_of_current_row(&plan.operands[**at], variable))
        };
        let live = |later: Variables| {
            (0..plan.variables.len()).filter(|at| has(later, *at)).flat_map(needed_by).fold(0, |all, at| all | 1 << at)
        };
        let batched = plan.variables.iter().map(|one| one.condition.as_ref().filter(|condition| condition.predicate.is_none()));

        Ok(Self {
            plan: plan.clone(),
            starts: automaton.variables(&automaton.starts),
            work: 0,
            live: automaton.later_variables().into_iter().map(live).collect(),
            operands: accumulators(&plan.operands)?,
            tests: batched.map(|condition| condition.map(tests).transpose()).collect::<Result<_>>()?,
            ordinals: vec![None; plan.operands.len()],
            measures: accumulators(&plan.measures)?,
            matches: 0,
            output: plan.output_schema(),
            state: Vec::new(),
            context: Vec::new(),
            automaton,
            format,
        })
    }

    /// Whether this call of the operator has done enough.
    pub(super) fn has_used_slice(&self) -> bool {
        self.work >= 8 * SLICE_ROWS
    }

    /// Queues a test of the variable's condition, if it needs a batch, and returns its number. Call [`Self::extend`] next.
    pub(super) fn queue_test(&mut self, variable: usize, is_repeat: bool) -> Option<u32> {
        let tests = self.tests[variable].as_mut()?;
        tests.are_repeats.push(is_repeat);
        Some(tests.are_repeats.len() as u32 - 1)
    }

    /// The context of a thread after it has taken `row`. With `is_tested`, also supplies the operands of the queued test,
    /// or returns `None` if the variable's predicate doesn't hold.
    pub(super) fn extend(&mut self, position: usize, mut context: &[u8], row: Row<'_>, is_tested: bool) -> Result<Option<&[u8]>> {
        let variable = self.automaton.positions[position].variable;
        let live = self.live[position];
        let mut tests = self.tests[variable].as_mut().filter(|_| is_tested);
        let condition = self.plan.variables[variable].condition.as_ref().filter(|_| is_tested);
        self.context.clear();

        for (at, accumulator) in self.operands.iter().enumerate() {
            let mut state = if context.is_empty() { &[] } else { take_sized(&mut context)? };
            let is_read = condition.is_some_and(|condition| condition.operands.contains(&at));
            if has(accumulator.operand.variables, variable) && (has(live, at) || is_read) {
                state.clone_into(&mut self.state);
                accumulator.update(&mut self.state, row)?;
                state = &self.state;
            }

            match tests.as_mut().and_then(|tests| tests.operands[at].as_mut()) {
                Some(column) => column.push(state)?,
                None if is_read => self.ordinals[at] = accumulator.result_ordinal(state)?,
                None => {}
            }
            push_sized(&mut self.context, if has(live, at) { state } else { &[] });
            self.work += state.len() / (SLICE_BYTES / SLICE_ROWS);
        }

        let predicate = condition.and_then(|condition| condition.predicate.as_ref());
        Ok(predicate.is_none_or(|predicate| predicate.holds(&self.ordinals)).then_some(&self.context[..]))
    }

    /// Computes the queued tests. One that fails goes to the row policy, and counts as false.
    pub(super) fn run_tests(&mut self, cx: &mut OpCx<'_>) -> Result<()> {
        /// What a batch costs by itself, in steps.
        const BATCH_WORK: usize = 32;

        let numbers = |batch: &DeltaBatch, at: usize| batch.rows.column(at).as_primitive::<UInt32Type>().values().clone();
        for tests in self.tests.iter_mut().flatten().filter(|tests| !tests.are_repeats.is_empty()) {
            let count = tests.are_repeats.len();
            let is_new = |test: usize| !tests.are_repeats[test];
            let numbered: ArrayRef = Arc::new(UInt32Array::from_iter_values(0..count as u32));
            let rows = finish(tests.operands.iter_mut().flatten(), Some(numbered), &tests.schema, count, &is_new, cx.rows)?;
            let last = tests.schema.fields().len() - 1;
            let cx = &mut ChainCx { time_us: cx.time_us, watermark: cx.watermark, rows: cx.rows };
            let passed = tests.filter.apply_or(DeltaBatch::append(rows), cx, &mut |row, bad, accounts| {
                if is_new(numbers(row, last)[0] as usize) { accounts.reject(bad) } else { Ok(()) }
            })?;
            tests.passed.clear();
            tests.passed.resize(count, false);

            for part in &passed {
                for test in &numbers(part, 0) {
                    tests.passed[*test as usize] = true;
                }
            }
            tests.are_repeats.clear();
            self.work += BATCH_WORK;
        }

        Ok(())
    }

    pub(super) fn has_passed(&self, variable: usize, test: u32) -> bool {
        self.tests[variable].as_ref().is_some_and(|tests| tests.passed[test as usize])
    }

    /// Computes the measures of a match.
    pub(super) fn add_match(&mut self, spans: &[Span], rows: &mut PartitionRows<'_>) -> Result<()> {
        for measure in &mut self.measures {
            let variables = measure.operand.variables;
            let bytes_before = measure.gathered_bytes();
            let mut numbers = spans.iter().filter(|(variable, _)| has(variables, *variable)).flat_map(|(_, rows)| rows.clone());
            match measure.operand.function {
                Function::First { offset, .. } => {
                    measure.push_row(numbers.nth(offset as usize).map(|number| rows.get(number)).transpose()?)?;
                }
                Function::Last { offset, .. } => {
                    measure.push_row(numbers.nth_back(offset as usize).map(|number| rows.get(number)).transpose()?)?;
                }
                Function::Aggregate(_) | Function::Deferred { .. } => {
                    self.state.clear();
                    for number in numbers {
                        measure.update(&mut self.state, rows.get(number)?)?;
                    }
                    measure.push(&self.state)?;
                }
            }

            self.work += 1 + 8 * (measure.gathered_bytes() - bytes_before) / (SLICE_BYTES / SLICE_ROWS);
        }

        self.matches += 1;
        Ok(())
    }

    pub(super) fn emit(&mut self, accounts: &mut RowAccounts, out: &mut Output) -> Result<()> {
        let count = std::mem::take(&mut self.matches);
        if count > 0 {
            let rows = finish(self.measures.iter_mut(), None, &self.output, count, &|_| true, accounts)?;
            out.emit(PORT_MAIN, DeltaBatch::append(rows));
        }
        Ok(())
    }
}

/// The gathered columns and `last`, without the rows in which one has failed. Those are rejected if they are new.
fn finish<'a>(
    accumulators: impl Iterator<Item = &'a mut Accumulator>,
    last: Option<ArrayRef>,
    schema: &SchemaRef,
    count: usize,
    is_new: &dyn Fn(usize) -> bool,
    accounts: &mut RowAccounts,
) -> Result<RecordBatch> {
    let mut columns = Vec::with_capacity(schema.fields().len());
    let mut failed = std::collections::BTreeMap::new();
    for (at, accumulator) in accumulators.enumerate() {
        let (column, failures) = accumulator.finish(accounts)?;
        columns.push(column);
        failed.extend(failures.into_iter().map(|(row, reason)| (row, (at, reason))));
    }
    columns.extend(last);

    let rows = batch_of(schema, columns, count)?;
    if failed.is_empty() {
        return Ok(rows);
    }

    for (row, (column, reason)) in failed.iter().filter(|(row, _)| is_new(**row)) {
        match reason {
            Some(bad) => accounts.reject(bad.clone())?,
            None => overflow(schema.field(*column), &rows, *row, accounts)?,
        }
    }

    take_rows(&rows, &Vec::from_iter((0..count as u32).filter(|row| !failed.contains_key(&(*row as usize)))))
}
