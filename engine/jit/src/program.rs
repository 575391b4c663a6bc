//! Compiled expressions as a safe function of Arrow arrays.
#![expect(unsafe_code, reason = "calls generated code")]

use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use arrow::array::{Array, ArrayRef};
use arrow::buffer::MutableBuffer;
use arrow::datatypes::DataType;

use crate::code::Code;
use crate::columns::{self, BLOCK_ROWS, InputBuffer, Layout};
use crate::expr::Expr;
use crate::function::Definition;

/// After a loop has declined a batch, so many go straight to the next loop.
const SKIPPED_BATCHES: u32 = 64;

/// Why there is no program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CompileError {
    /// A column has an unsupported type, or an operand has the wrong kind.
    Invalid,
    /// This machine cannot run generated code, for example because a policy forbids executable memory.
    Unavailable,
}

/// Several expressions over the same columns, computed in one pass.
pub struct Program {
    inputs: Vec<(DataType, Layout)>,
    outputs: Vec<(DataType, Layout)>,
    /// The inputs of each output, if all outputs are [strict](Expr::is_strict). Their NULLs then follow from the bitmaps alone.
    strict_inputs: Option<Vec<Vec<usize>>>,
    /// The fastest first. Later ones assume less about the values.
    loops: Vec<Loop>,
}

struct Loop {
    code: Code,
    reads_validity: bool,
    batches_to_skip: AtomicU32,
}

impl Program {
    /// Compiles `outputs` over columns of the types `inputs`. An integer that doesn't fit the type of its output is truncated.
    pub fn compile(inputs: &[DataType], outputs: &[(Expr, DataType)]) -> Result<Self, CompileError> {
        let layout = |data_type| Layout::of(data_type).ok_or(CompileError::Invalid);
        let read: Vec<Layout> = inputs.iter().map(layout).collect::<Result<_, _>>()?;
        let written: Vec<(&Expr, Layout)> =
            outputs.iter().map(|(expr, data_type)| Ok((expr, layout(data_type)?))).collect::<Result<_, _>>()?;
        let is_factor =
            |at: &usize| matches!(read[*at], Layout::Integer(8..)) && outputs.iter().any(|(expr, _)| expr.multiplies(*at));
        let factors = Vec::from_iter((0..read.len()).filter(is_factor));
        let mut loops = Vec::new();

        // Checking a product for overflow takes it out of its vector, so there are loops for small factors too.
        for small_inputs in (!factors.is_empty()).then_some(&factors[..]).into_iter().chain([&[][..]]) {
            for reads_validity in [false, true] {
                let code = Code::compile(Definition { inputs: &read, outputs: &written, reads_validity, small_inputs })?;
                loops.push(Loop { code, reads_validity, batches_to_skip: AtomicU32::new(0) });
            }
        }

        let inputs_of = |expr: &Expr| Vec::from_iter((0..read.len()).filter(|at| expr.reads(*at)));
        let strict_inputs = outputs.iter().map(|(expr, _)| expr.is_strict().then(|| inputs_of(expr))).collect();
        Ok(Self {
            strict_inputs,
            loops,
            inputs: inputs.iter().cloned().zip(read).collect(),
            outputs: outputs.iter().zip(written).map(|((_, data_type), (_, layout))| (data_type.clone(), layout)).collect(),
        })
    }

    /// One array per output. `None` if the code declines the batch, or if `inputs` aren't `rows` values of the compiled types.
    #[must_use]
    pub fn run(&self, inputs: &[ArrayRef], rows: usize) -> Option<Vec<ArrayRef>> {
        let is_expected =
            |(array, (data_type, _)): (&ArrayRef, &(DataType, _))| array.len() == rows && array.data_type() == data_type;
        if inputs.len() != self.inputs.len() || !inputs.iter().zip(&self.inputs).all(is_expected) {
            return None;
        }

        let has_nulls = inputs.iter().any(|array| array.null_count() > 0);
        let applies = |one: &&Loop| one.reads_validity == has_nulls || (has_nulls && self.strict_inputs.is_some());
        let mut loops = self.loops.iter().filter(applies);
        let general = loops.next_back()?;

        for faster in loops {
            if faster.batches_to_skip.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_err() {
                match self.run_loop(faster, inputs, rows) {
                    None => faster.batches_to_skip.store(SKIPPED_BATCHES, Relaxed),
                    outputs => return outputs,
                }
            }
        }

        self.run_loop(general, inputs, rows)
    }

    /// The loop is this program's, and [`Self::run`] has checked `inputs`.
    fn run_loop(&self, Loop { code, reads_validity, .. }: &Loop, inputs: &[ArrayRef], rows: usize) -> Option<Vec<ArrayRef>> {
        let full_blocks = rows / BLOCK_ROWS;
        let blocks = rows.div_ceil(BLOCK_ROWS);

        let mut read: Vec<Option<InputBuffer>> = Vec::with_capacity(2 * inputs.len());
        for (array, (_, layout)) in inputs.iter().zip(&self.inputs) {
            read.extend([Some(InputBuffer::values(array, *layout)), reads_validity.then(|| InputBuffer::validity(array))]);
        }

        let mut written: Vec<Option<(MutableBuffer, Layout)>> = Vec::with_capacity(2 * self.outputs.len());
        for ((_, layout), has_validity) in self.outputs.iter().zip(&code.writes_validity) {
            let buffer = |layout: Layout| (MutableBuffer::with_capacity(blocks * layout.block_bytes()), layout);
            written.extend([Some(buffer(*layout)), has_validity.then(|| buffer(Layout::Bitmap))]);
        }

        let mut table = Vec::with_capacity(read.len() + written.len());
        for (is_last, first_block, count) in [(false, 0, full_blocks), (true, full_blocks, blocks - full_blocks)] {
            let from = |input: &InputBuffer| if is_last { input.last.as_ptr() } else { input.full.as_ptr() };
            let to = |(buffer, layout): &mut (MutableBuffer, Layout)| {
                buffer.as_mut_ptr().wrapping_add(first_block * layout.block_bytes()).cast_const()
            };
            table.clear();
            table.extend(read.iter().map(|input| input.as_ref().map_or(std::ptr::null(), from)));
            table.extend(written.iter_mut().map(|output| output.as_mut().map_or(std::ptr::null(), to)));
            // SAFETY: the types and lengths of the inputs were checked, so `full` and `last` hold these blocks in the compiled
            // layouts. Outputs have room for all blocks. Bitmaps are aligned, and only those that `code` doesn't use are null.
            if !unsafe { code.call(&table, count) } {
                return None;
            }
        }

        let mut filled = written.into_iter().map(|output| {
            let (mut buffer, layout) = output?;
            // SAFETY: the two calls have written all blocks of every buffer.
            unsafe { buffer.set_len(blocks * layout.block_bytes()) };
            Some(buffer)
        });

        let of_inputs = |output: usize| columns::any_null(self.strict_inputs.as_ref()?[output].iter().map(|at| &inputs[*at]));
        let arrays = self.outputs.iter().enumerate().map(|(at, (data_type, _))| {
            let values = filled.next()??;
            let validity = filled.next()?;
            columns::array(data_type, rows, values, validity.map(|bits| columns::nulls(bits, rows)).or_else(|| of_inputs(at)))
        });
        arrays.collect()
    }
}

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Program").field("inputs", &self.inputs).field("outputs", &self.outputs).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use arrow::array::{Int32Array, Int64Array};

    use super::*;
    use crate::emit::SMALL_END;
    use crate::expr::{Binary, Comparison};

    fn integers(values: impl IntoIterator<Item = Option<i64>>) -> ArrayRef {
        Arc::new(values.into_iter().collect::<Int64Array>())
    }

    fn quotient() -> Expr {
        Expr::Integer(1000).binary(Binary::Divide, Expr::Input(0))
    }

    fn compile(expr: Expr) -> Result<Program, CompileError> {
        Program::compile(&[DataType::Int64], &[(expr, DataType::Int64)])
    }

    #[test]
    fn any_slice_is_computed_and_declined_only_for_its_own_rows() {
        let program = compile(quotient()).unwrap();
        let divisor = |at: i64| (at % 7 != 3).then_some(at % 200);
        let all = integers((0..=200).map(divisor));
        for (start, end) in [(1, 1), (1, 2), (1, 3), (1, 65), (5, 70), (9, 137), (2, 200)] {
            let expected = integers((start..end).map(|at| divisor(at as i64).map(|divisor| 1000 / divisor)));
            assert_eq!(program.run(&[all.slice(start, end - start)], end - start), Some(vec![expected]), "{start}..{end}");
        }
        assert_eq!(program.run(&[all.slice(0, 70)], 70), None);
        assert_eq!(program.run(&[all.slice(131, 70)], 70), None);
    }

    #[test]
    fn a_branch_that_is_not_taken_declines_nothing() {
        let is_zero = Expr::Input(0).binary(Binary::Compare(Comparison::Equal), Expr::Integer(0));
        let program = compile(Expr::Case(vec![(is_zero, Expr::Integer(-1))], Box::new(quotient()))).unwrap();
        assert_eq!(program.run(&[integers([Some(0), None, Some(8)])], 3), Some(vec![integers([Some(-1), None, Some(125)])]));
    }

    #[test]
    fn products_are_exact_on_both_sides_of_the_limit_for_small_factors() {
        let times = |factor| Expr::Input(0).binary(Binary::Multiply, Expr::Integer(factor));
        // Four times the limit no longer fits 32 bits.
        for factor in [3, 4, 32] {
            let program = compile(times(factor).binary(Binary::Multiply, times(-1))).unwrap();
            for value in [0, -7, SMALL_END, -SMALL_END, SMALL_END + 1, -SMALL_END - 1, 1 << 32, i64::MAX, i64::MIN] {
                let product = value.checked_mul(-factor).and_then(|left| left.checked_mul(value));
                for other in [None, Some(1)] {
                    for one in &program.loops {
                        one.batches_to_skip.store(0, Relaxed);
                    }
                    let expected = product.map(|product| vec![integers([other.map(|_| -factor), Some(product)])]);
                    assert_eq!(program.run(&[integers([other, Some(value)])], 2), expected, "{factor}, {value}");
                    assert_eq!(program.loops[0].batches_to_skip.load(Relaxed) == 0, (-SMALL_END..=SMALL_END).contains(&value));
                }
            }
        }
    }

    #[test]
    fn strict_outputs_get_the_nulls_of_their_own_inputs_whatever_lies_under_them() {
        let outputs = [quotient(), Expr::Input(0).binary(Binary::Add, Expr::Input(1))].map(|expr| (expr, DataType::Int64));
        let program = Program::compile(&[DataType::Int64, DataType::Int64], &outputs).unwrap();
        for (under_null, skipped) in [(5, 0), (0, SKIPPED_BATCHES), (5, SKIPPED_BATCHES - 1)] {
            let divisors = Arc::new(Int64Array::new(vec![under_null, 8, 10].into(), Some(vec![false, true, true].into())));
            let expected = vec![integers([None, Some(125), Some(100)]), integers([None, None, Some(12)])];
            assert_eq!(program.run(&[divisors, integers([Some(1), None, Some(2)])], 3), Some(expected));
            assert_eq!(program.loops[0].batches_to_skip.load(Relaxed), skipped);
        }
    }

    #[test]
    fn wrong_types_and_lengths_are_refused() {
        for expr in [Expr::Input(1), Expr::Float(1.0), Expr::Input(0).binary(Binary::Add, Expr::Float(1.0))] {
            assert_eq!(compile(expr).unwrap_err(), CompileError::Invalid);
        }
        let program = compile(quotient()).unwrap();
        assert_eq!(program.run(&[Arc::new(Int32Array::from(vec![1; 64]))], 64), None);
        assert_eq!(program.run(&[integers([Some(1)])], 64), None);
        assert_eq!(program.run(&[], 64), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn dropped_programs_leave_no_executable_memory() {
        const PROGRAMS: u64 = 16;

        let executable_pages = || -> u64 {
            let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
            let anonymous = maps.lines().filter(|line| line.contains(" r-xp ") && line.split_whitespace().count() == 5);
            let address = |text| u64::from_str_radix(text, 16).unwrap();
            let ranges = anonymous.map(|line| line.split_once(' ').unwrap().0.split_once('-').unwrap());
            ranges.map(|(start, end)| (address(end) - address(start)) / 4096).sum()
        };

        let programs: Vec<Program> = (0..PROGRAMS).map(|_| compile(Expr::Input(0)).unwrap()).collect();
        let before = executable_pages();
        drop(programs);

        // Each has two pages. The other tests of this process map a few meanwhile.
        assert!(executable_pages() + PROGRAMS <= before);
    }
}
