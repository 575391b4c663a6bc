//! Builds the function of a program: a loop over blocks of rows around a loop over the vectors of a block.
//!
//! Its signature is [`Entry`]. The table has two addresses for each input and then for each output: values and validity. The
//! function touches exactly the given number of blocks at each address that it uses, and writes all of them for an output.

use cranelift_codegen::ir::condcodes::IntCC;
use cranelift_codegen::ir::types::{I8, I64, I64X2};
use cranelift_codegen::ir::{AbiParam, Function, InstBuilder, MemFlagsData, Value};
use cranelift_codegen::isa::TargetFrontendConfig;
use cranelift_frontend::{FunctionBuilder, FunctionBuilderContext, Variable};

use crate::columns::{BLOCK_ROWS, Layout};
use crate::emit::{Emitter, Operand};
use crate::expr::Expr;
use crate::lanes::{LANES, Lanes};
use crate::program::CompileError;

/// Takes the table of addresses and a positive number of blocks. Returns 0 unless it declines.
pub(crate) type Entry = unsafe extern "C" fn(*const *const u8, usize) -> u8;

/// What a function computes.
#[derive(Clone, Copy)]
pub(crate) struct Definition<'a> {
    pub inputs: &'a [Layout],
    pub outputs: &'a [(&'a Expr, Layout)],
    /// Without it, a NULL input counts as the value that lies under it.
    pub reads_validity: bool,
    /// Integer inputs that it [expects to be small](Emitter::expect_small).
    pub small_inputs: &'a [usize],
}

/// The addresses of a column.
#[derive(Clone, Copy)]
struct Column {
    values: Value,
    validity: Value,
}

/// Fills the empty `function`. Returns for each output whether the function writes its validity.
pub(crate) fn build(
    function: &mut Function,
    target: TargetFrontendConfig,
    definition: Definition<'_>,
) -> Result<Vec<bool>, CompileError> {
    function.signature.params.extend([AbiParam::new(I64); 2]);
    function.signature.returns.push(AbiParam::new(I8).uext());

    let mut context = FunctionBuilderContext::new();
    let mut b = FunctionBuilder::new(function, &mut context);
    let [entry, block_start, exit] = [(); 3].map(|()| b.create_block());

    b.append_block_params_for_function_params(entry);
    b.switch_to_block(entry);
    let table = b.block_params(entry)[0];
    let blocks = b.block_params(entry)[1];

    let columns: Vec<Column> = (0..definition.inputs.len() + definition.outputs.len())
        .map(|at| {
            let [values, validity] =
                [0, 8].map(|offset| b.ins().load(I64, MemFlagsData::trusted(), table, at as i32 * 16 + offset));
            Column { values, validity }
        })
        .collect();

    let first_row = b.ins().iconst(I64, 0);
    let no_lanes = b.integers(0);
    let no_flag = b.ins().iconst(I8, 0);
    let rows = b.ins().imul_imm_s(blocks, BLOCK_ROWS as i64);
    let [row, declined, declined_flag] = [first_row, no_lanes, no_flag].map(|initial| variable(&mut b, initial));
    b.ins().jump(block_start, &[]);

    b.switch_to_block(block_start);
    let writes_validity = block(&mut b, definition, &columns, row, [declined, declined_flag])?;
    let next = b.use_var(row);
    let has_more = b.ins().icmp(IntCC::UnsignedLessThan, next, rows);
    b.ins().brif(has_more, block_start, &[], exit, &[]);

    b.switch_to_block(exit);
    let lanes = b.use_var(declined);
    let flag = b.use_var(declined_flag);

    let signs = b.is_negative(lanes);
    let any = b.ins().vany_true(signs);
    let result = b.ins().bor(any, flag);
    b.ins().return_(&[result]);
    b.seal_all_blocks();
    b.finalize(target);
    Ok(writes_validity)
}

/// Emits the code for one block, which advances `row` past it.
fn block(
    b: &mut FunctionBuilder<'_>,
    definition: Definition<'_>,
    columns: &[Column],
    row: Variable,
    [declined, declined_flag]: [Variable; 2],
) -> Result<Vec<bool>, CompileError> {
    let (inputs, outputs) = columns.split_at(definition.inputs.len());
    let [vector_start, block_end] = [(); 2].map(|()| b.create_block());
    let first_row = b.use_var(row);
    let word_offset = b.ins().ushr_imm_u(first_row, 3);
    let end_row = b.ins().iadd_imm_s(first_row, BLOCK_ROWS as i64);

    let mut word = |bitmap: Value| {
        let address = b.ins().iadd(bitmap, word_offset);
        let word = b.ins().load(I64, MemFlagsData::trusted(), address, 0);
        b.ins().splat(I64X2, word)
    };

    let words: Vec<[Option<Value>; 2]> = (inputs.iter().zip(definition.inputs))
        .map(|(column, layout)| {
            [(*layout == Layout::Bitmap).then(|| word(column.values)), definition.reads_validity.then(|| word(column.validity))]
        })
        .collect();

    // Each lane has the bit of its row in the words of this block.
    let first_bits = b.constant([1, 2]);
    let no_bits = b.integers(0);
    let row_bits = variable(b, first_bits);
    let collected: Vec<[Variable; 2]> = outputs.iter().map(|_| [(); 2].map(|()| variable(b, no_bits))).collect();
    b.ins().jump(vector_start, &[]);

    b.switch_to_block(vector_start);
    let at = b.use_var(row);
    let bits = b.use_var(row_bits);

    let mut emitter =
        Emitter { declined: b.use_var(declined), declined_flag: b.use_var(declined_flag), inputs: Vec::new(), builder: b };
    for ((column, layout), words) in inputs.iter().zip(definition.inputs).zip(words) {
        let [value, valid] = words.map(|word| word.map(|word| is_set(emitter.builder, word, bits)));
        let vector = value.unwrap_or_else(|| {
            let address = address(emitter.builder, *column, *layout, at);
            let (vector, too_long) = emitter.builder.load_lanes(*layout, address);
            if let Some(too_long) = too_long {
                emitter.decline(too_long, valid);
            }
            vector
        });

        let mut input = Operand::new(layout.kind(), vector, valid);
        if let Layout::Integer(bytes @ ..8) = layout {
            let end = 1 << (8 * bytes - 1);
            input.bounds = (-end, end - 1);
        }
        emitter.inputs.push(input);
    }

    for input in definition.small_inputs {
        emitter.expect_small(*input);
    }

    let mut bitmaps: Vec<(Value, Variable)> = Vec::new();
    let mut writes_validity = Vec::with_capacity(outputs.len());
    for (((expr, layout), column), [values, validity]) in definition.outputs.iter().zip(outputs).zip(collected) {
        let result = emitter.output(expr)?;
        if result.kind != layout.kind() {
            return Err(CompileError::Invalid);
        }

        let b = &mut *emitter.builder;
        if *layout == Layout::Bitmap {
            collect(b, values, result.vector, bits);
            bitmaps.push((column.values, values));
        } else {
            let address = address(b, *column, *layout, at);
            b.store_lanes(*layout, address, result.vector);
        }

        if let Some(valid) = result.valid {
            collect(b, validity, valid, bits);
            bitmaps.push((column.validity, validity));
        }
        writes_validity.push(result.valid.is_some());
    }

    let lanes = emitter.declined;
    let flag = emitter.declined_flag;
    let next = b.ins().iadd_imm_s(at, LANES as i64);
    let next_bits = b.ins().ishl_imm_u(bits, LANES as i64);
    for (variable, value) in [(declined, lanes), (declined_flag, flag), (row, next), (row_bits, next_bits)] {
        b.def_var(variable, value);
    }

    let has_more = b.ins().icmp(IntCC::UnsignedLessThan, next, end_row);
    b.ins().brif(has_more, vector_start, &[], block_end, &[]);

    b.switch_to_block(block_end);
    for (bitmap, collected) in bitmaps {
        let collected = b.use_var(collected);
        let [even, odd] = b.split(collected);
        let word = b.ins().bor(even, odd);
        let address = b.ins().iadd(bitmap, word_offset);
        b.ins().store(MemFlagsData::trusted(), word, address, 0);
    }

    Ok(writes_validity)
}

fn variable(b: &mut FunctionBuilder<'_>, initial: Value) -> Variable {
    let variable = b.declare_var(b.func.dfg.value_type(initial));
    b.def_var(variable, initial);
    variable
}

fn address(b: &mut FunctionBuilder<'_>, column: Column, layout: Layout, row: Value) -> Value {
    let offset = b.ins().imul_imm_s(row, layout.value_bytes() as i64);
    b.ins().iadd(column.values, offset)
}

/// The mask of the lanes whose bit is set in `word`.
fn is_set(b: &mut FunctionBuilder<'_>, word: Value, bits: Value) -> Value {
    let own = b.ins().band(word, bits);
    b.ins().icmp(IntCC::Equal, own, bits)
}

/// Sets the bits of the lanes in `mask`.
fn collect(b: &mut FunctionBuilder<'_>, word: Variable, mask: Value, bits: Value) {
    let before = b.use_var(word);
    let own = b.ins().band(mask, bits);
    let after = b.ins().bor(before, own);
    b.def_var(word, after);
}
