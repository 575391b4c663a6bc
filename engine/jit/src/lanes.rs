//! Instructions on vectors of two 64-bit lanes, one row in each. A mask has all or no bits of each lane set.

use cranelift_codegen::ir::condcodes::IntCC;
use cranelift_codegen::ir::types::{F32X4, F64X2, I8X16, I16, I16X8, I32, I32X4, I64, I64X2};
use cranelift_codegen::ir::{ConstantData, Endianness, InstBuilder, MemFlagsData, Type, Value};
use cranelift_frontend::FunctionBuilder;

use crate::columns::Layout;

/// The rows in one vector.
pub(crate) const LANES: usize = 2;
const VECTOR_BYTES: usize = 16;

/// A mask, or `None` if it is known to be set for all rows.
pub(crate) type Mask = Option<Value>;

/// Columns may have any alignment.
const UNALIGNED: MemFlagsData = MemFlagsData::new().with_notrap();

/// Vector operations that take more than one instruction.
pub(crate) trait Lanes {
    fn constant(&mut self, lanes: [i64; LANES]) -> Value;
    fn integers(&mut self, value: i64) -> Value;
    fn floats(&mut self, value: f64) -> Value;
    fn reinterpret(&mut self, to: Type, vector: Value) -> Value;
    fn both(&mut self, one: Mask, other: Mask) -> Mask;
    fn explicit(&mut self, mask: Mask) -> Value;
    fn choose(&mut self, mask: Value, then: Value, otherwise: Value) -> Value;
    fn is_negative(&mut self, vector: Value) -> Value;
    fn split(&mut self, vector: Value) -> [Value; LANES];
    fn join(&mut self, lanes: [Value; LANES]) -> Value;
    /// The bytes of `first` and then `second` at the positions that `source` gives.
    fn pick_bytes(&mut self, first: Value, second: Value, source: impl Fn(usize) -> usize) -> Value;
    /// The product of integers that fit 32 bits, for which CPUs have a vector instruction.
    fn multiply_low_halves(&mut self, left: Value, right: Value) -> Value;
    /// Loads and widens two values. For 128-bit integers, it also returns the mask of those that don't fit a lane.
    fn load_lanes(&mut self, layout: Layout, address: Value) -> (Value, Option<Value>);
    /// Narrows and stores two values.
    fn store_lanes(&mut self, layout: Layout, address: Value, vector: Value);
}

impl Lanes for FunctionBuilder<'_> {
    fn constant(&mut self, lanes: [i64; LANES]) -> Value {
        let constant = self.func.dfg.constants.insert(ConstantData::from(lanes.map(i64::to_le_bytes).as_flattened()));
        self.ins().vconst(I64X2, constant)
    }

    fn integers(&mut self, value: i64) -> Value {
        self.constant([value; LANES])
    }

    fn floats(&mut self, value: f64) -> Value {
        let bits = self.integers(value.to_bits().cast_signed());
        self.reinterpret(F64X2, bits)
    }

    fn reinterpret(&mut self, to: Type, vector: Value) -> Value {
        if self.func.dfg.value_type(vector) == to {
            return vector;
        }
        self.ins().bitcast(to, MemFlagsData::new().with_endianness(Endianness::Little), vector)
    }

    fn both(&mut self, one: Mask, other: Mask) -> Mask {
        match (one, other) {
            (Some(one), Some(other)) if one != other => Some(self.ins().band(one, other)),
            _ => one.or(other),
        }
    }

    fn explicit(&mut self, mask: Mask) -> Value {
        mask.unwrap_or_else(|| self.integers(-1))
    }

    fn choose(&mut self, mask: Value, then: Value, otherwise: Value) -> Value {
        let mask = self.reinterpret(self.func.dfg.value_type(then), mask);
        self.ins().bitselect(mask, then, otherwise)
    }

    fn is_negative(&mut self, vector: Value) -> Value {
        let zero = self.integers(0);
        self.ins().icmp(IntCC::SignedGreaterThan, zero, vector)
    }

    fn split(&mut self, vector: Value) -> [Value; LANES] {
        [0, 1].map(|lane| self.ins().extractlane(vector, lane))
    }

    fn join(&mut self, [first, second]: [Value; LANES]) -> Value {
        let vector = self.ins().scalar_to_vector(I64X2, first);
        self.ins().insertlane(vector, second, 1)
    }

    fn pick_bytes(&mut self, first: Value, second: Value, source: impl Fn(usize) -> usize) -> Value {
        let [first, second] = [first, second].map(|vector| self.reinterpret(I8X16, vector));
        let positions = self.func.dfg.immediates.push((0..VECTOR_BYTES).map(|at| source(at) as u8).collect());
        let picked = self.ins().shuffle(first, second, positions);
        self.reinterpret(I64X2, picked)
    }

    fn multiply_low_halves(&mut self, left: Value, right: Value) -> Value {
        let [left, right] = [left, right].map(|vector| {
            let packed = self.pick_bytes(vector, vector, |at| at / 4 % LANES * 8 + at % 4);
            let packed = self.reinterpret(I32X4, packed);
            self.ins().swiden_low(packed)
        });
        self.ins().imul(left, right)
    }

    fn load_lanes(&mut self, layout: Layout, address: Value) -> (Value, Option<Value>) {
        let mut low_part = |scalar: Type, carrier: Type, lanes: Type| {
            let pair = self.ins().load(scalar, UNALIGNED, address, 0);
            let vector = self.ins().scalar_to_vector(carrier, pair);
            self.reinterpret(lanes, vector)
        };

        let mut vector = match layout {
            Layout::Integer(1) => low_part(I16, I16X8, I8X16),
            Layout::Integer(2) => low_part(I32, I32X4, I16X8),
            Layout::Integer(4) => self.ins().sload32x2(UNALIGNED, address, 0),
            Layout::Integer(16) => {
                let [first, second] = [0, 16].map(|offset| self.ins().load(I64X2, UNALIGNED, address, offset));
                let [low, high] = [0, 8].map(|half| self.pick_bytes(first, second, |at| at / 8 * 16 + half + at % 8));
                let sign = self.is_negative(low);
                return (low, Some(self.ins().icmp(IntCC::NotEqual, high, sign)));
            }
            Layout::Integer(_) => self.ins().load(I64X2, UNALIGNED, address, 0),
            Layout::Float32 => {
                let narrow = low_part(I64, I64X2, F32X4);
                self.ins().fvpromote_low(narrow)
            }
            Layout::Float64 => self.ins().load(F64X2, UNALIGNED, address, 0),
            Layout::Bitmap => unreachable!("bitmaps are loaded by block"),
        };

        while self.func.dfg.value_type(vector).lane_bits() < 64 {
            vector = self.ins().swiden_low(vector);
        }

        (vector, None)
    }

    fn store_lanes(&mut self, layout: Layout, address: Value, vector: Value) {
        let (packed, carrier) = match layout {
            Layout::Integer(bytes @ (1 | 2 | 4)) => {
                let packed = self.pick_bytes(vector, vector, |at| at / bytes % LANES * 8 + at % bytes);
                (packed, [I16X8, I32X4, I64X2][bytes.ilog2() as usize])
            }
            Layout::Float32 => (self.ins().fvdemote(vector), I64X2),
            Layout::Integer(16) => {
                let sign = self.is_negative(vector);
                for lane in 0..LANES {
                    let wide = self.pick_bytes(vector, sign, |at| at / 8 * 16 + lane * 8 + at % 8);
                    self.ins().store(UNALIGNED, wide, address, (lane * VECTOR_BYTES) as i32);
                }
                return;
            }
            Layout::Integer(_) | Layout::Float64 => {
                self.ins().store(UNALIGNED, vector, address, 0);
                return;
            }
            Layout::Bitmap => unreachable!("bitmaps are stored by block"),
        };

        let packed = self.reinterpret(carrier, packed);
        let pair = self.ins().extractlane(packed, 0);
        self.ins().store(UNALIGNED, pair, address, 0);
    }
}
