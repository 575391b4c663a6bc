//! Emits the instructions of an expression for one vector of rows. They neither branch nor trap.

use cranelift_codegen::ir::condcodes::{FloatCC, IntCC};
use cranelift_codegen::ir::types::{F64X2, I64, I64X2};
use cranelift_codegen::ir::{InstBuilder, Value};
use cranelift_frontend::FunctionBuilder;

use crate::expr::{Binary, Comparison, Expr, Kind, Unary};
use crate::lanes::{Lanes, Mask};
use crate::program::CompileError;

/// Adding 1.5 · 2⁵² to a double below [`ROUNDED_END`] rounds it half to even, and leaves that integer in the low bits.
const ROUNDER: f64 = (3u64 << 51) as f64;
const ROUNDED_END: f64 = (1u64 << 51) as f64;

/// Inclusive bounds on an integer, in the rows that need it and in which it isn't NULL. They save overflow checks.
pub(crate) type Bounds = (i128, i128);

pub(crate) const UNBOUNDED: Bounds = (i64::MIN as i128, i64::MAX as i128);

/// The sum of three such numbers fits 32 bits, and the sum of 31 of their products fits 64.
pub(crate) const SMALL_END: i64 = 1 << 29;

/// The value of an expression.
#[derive(Clone, Copy)]
pub(crate) struct Operand {
    pub kind: Kind,
    /// A mask for booleans. Arbitrary where it is not valid.
    pub vector: Value,
    pub valid: Mask,
    pub bounds: Bounds,
}

impl Operand {
    pub(crate) fn new(kind: Kind, vector: Value, valid: Mask) -> Self {
        Self { kind, vector, valid, bounds: UNBOUNDED }
    }

    fn integer(vector: Value, valid: Mask, (min, max): Bounds) -> Self {
        let clamped = |bound: i128| bound.clamp(UNBOUNDED.0, UNBOUNDED.1);
        Self { kind: Kind::Integer, vector, valid, bounds: (clamped(min), clamped(max)) }
    }
}

/// In all methods, `needed` is the mask of the rows that need the expression.
pub(crate) struct Emitter<'a, 'f> {
    pub builder: &'a mut FunctionBuilder<'f>,
    pub inputs: Vec<Operand>,
    /// The sign bit of a lane is set once the batch must be declined.
    pub declined: Value,
    /// Likewise for checks that are made lane by lane: a byte that isn't zero.
    pub declined_flag: Value,
}

impl Emitter<'_, '_> {
    /// Emits an expression whose value is returned.
    pub(crate) fn output(&mut self, expr: &Expr) -> Result<Operand, CompileError> {
        let value = self.emit(expr, None)?;
        if value.kind == Kind::Float {
            let is_nan = self.builder.ins().fcmp(FloatCC::Unordered, value.vector, value.vector);
            self.decline(is_nan, value.valid);
        }
        Ok(value)
    }

    /// Declines the batch if the sign bit of `failed` is set in one of `rows`.
    pub(crate) fn decline(&mut self, failed: Value, rows: Mask) {
        let failed = rows.map_or(failed, |rows| self.builder.ins().band(failed, rows));
        self.declined = self.builder.ins().bor(self.declined, failed);
    }

    /// Declines unless an integer input is within ±[`SMALL_END`]. This one check replaces most of the overflow checks.
    pub(crate) fn expect_small(&mut self, input: usize) {
        let b = &mut *self.builder;
        let Operand { vector, valid, .. } = self.inputs[input];
        let [least, most] = [-SMALL_END, SMALL_END].map(|bound| b.integers(bound));
        let above_least = b.ins().isub(vector, least);
        let below_most = b.ins().isub(most, vector);
        let is_outside = b.ins().bor(above_least, below_most);
        self.decline(is_outside, valid);
        self.inputs[input].bounds = ((-SMALL_END).into(), SMALL_END.into());
    }

    fn emit(&mut self, expr: &Expr, needed: Mask) -> Result<Operand, CompileError> {
        let b = &mut *self.builder;
        match expr {
            Expr::Input(at) => self.inputs.get(*at).copied().ok_or(CompileError::Invalid),
            Expr::Null(kind) => {
                let zero = b.integers(0);
                let vector = if *kind == Kind::Float { b.floats(0.0) } else { zero };
                Ok(Operand { kind: *kind, vector, valid: Some(zero), bounds: (0, 0) })
            }
            Expr::Boolean(value) => Ok(Operand::new(Kind::Boolean, b.integers(-i64::from(*value)), None)),
            Expr::Integer(value) => Ok(Operand::integer(b.integers(*value), None, ((*value).into(), (*value).into()))),
            Expr::Float(value) => Ok(Operand::new(Kind::Float, b.floats(*value), None)),
            Expr::Unary(op, operand) => {
                let operand = self.emit(operand, needed)?;
                self.unary(*op, operand, needed)
            }
            Expr::Binary(op @ (Binary::And | Binary::Or), left, right) => self.logic(*op == Binary::Or, left, right, needed),
            Expr::Binary(op, left, right) => {
                let (left, right) = (self.emit(left, needed)?, self.emit(right, needed)?);
                self.binary(*op, left, right, needed)
            }
            Expr::Case(branches, otherwise) => self.case(branches, otherwise, needed),
        }
    }

    fn condition(&mut self, expr: &Expr, needed: Mask) -> Result<Operand, CompileError> {
        Some(self.emit(expr, needed)?).filter(|value| value.kind == Kind::Boolean).ok_or(CompileError::Invalid)
    }

    /// The mask of the rows in which a boolean is `wanted`, and so not NULL.
    fn is(&mut self, value: Operand, wanted: bool) -> Value {
        let matches = if wanted { value.vector } else { self.builder.ins().bnot(value.vector) };
        value.valid.map_or(matches, |valid| self.builder.ins().band(matches, valid))
    }

    fn except(&mut self, rows: Mask, excluded: Value) -> Mask {
        let others = self.builder.ins().bnot(excluded);
        self.builder.both(rows, Some(others))
    }

    /// OR if one true side decides, AND if a false one does.
    fn logic(&mut self, decisive: bool, left: &Expr, right: &Expr, needed: Mask) -> Result<Operand, CompileError> {
        let left = self.condition(left, needed)?;
        let left_decides = self.is(left, decisive);
        let undecided = self.except(needed, left_decides);
        let right = self.condition(right, undecided)?;
        let right_decides = self.is(right, decisive);

        let b = &mut *self.builder;
        let decided = b.ins().bor(left_decides, right_decides);
        let valid = b.both(left.valid, right.valid).map(|valid| b.ins().bor(valid, decided));
        Ok(Operand::new(Kind::Boolean, if decisive { decided } else { b.ins().bnot(decided) }, valid))
    }

    fn case(&mut self, branches: &[(Expr, Expr)], otherwise: &Expr, needed: Mask) -> Result<Operand, CompileError> {
        let mut remaining = needed;
        let mut values = Vec::with_capacity(branches.len());
        for (when, then) in branches {
            let when = self.condition(when, remaining)?;
            let holds = self.is(when, true);
            let taken = self.builder.both(remaining, Some(holds));
            values.push((holds, self.emit(then, taken)?));
            remaining = self.except(remaining, holds);
        }

        let mut result = self.emit(otherwise, remaining)?;
        let b = &mut *self.builder;
        for (holds, then) in values.into_iter().rev() {
            if then.kind != result.kind {
                return Err(CompileError::Invalid);
            }
            result.vector = b.choose(holds, then.vector, result.vector);
            if then.valid != result.valid {
                let then = b.explicit(then.valid);
                let otherwise = b.explicit(result.valid);
                result.valid = Some(b.choose(holds, then, otherwise));
            }
            result.bounds = (result.bounds.0.min(then.bounds.0), result.bounds.1.max(then.bounds.1));
        }

        Ok(result)
    }

    fn unary(&mut self, op: Unary, operand: Operand, needed: Mask) -> Result<Operand, CompileError> {
        let Operand { kind, vector, valid, bounds: (min, max) } = operand;
        let b = &mut *self.builder;
        let checked = b.both(needed, valid);

        Ok(match (op, kind) {
            (Unary::Not, Kind::Boolean) => Operand::new(kind, b.ins().bnot(vector), valid),
            (Unary::IsNull, _) => {
                let valid = b.explicit(valid);
                Operand::new(Kind::Boolean, b.ins().bnot(valid), None)
            }
            (Unary::Negate, Kind::Float) => Operand::new(kind, b.ins().fneg(vector), valid),
            (Unary::Abs, Kind::Float) => Operand::new(kind, b.ins().fabs(vector), valid),
            (Unary::Negate, Kind::Integer) => {
                let zero = self.emit(&Expr::Integer(0), None)?;
                self.sum(true, zero, operand, needed)
            }
            (Unary::Abs, Kind::Integer) => {
                let magnitude = b.ins().iabs(vector);
                self.decline(magnitude, checked);
                Operand::integer(magnitude, valid, (0, max.max(-min)))
            }
            (Unary::Within(least, most), Kind::Integer) => {
                for (limit, beyond, is_possible) in
                    [(least, IntCC::SignedLessThan, min < least.into()), (most, IntCC::SignedGreaterThan, max > most.into())]
                {
                    if is_possible {
                        let limit = self.builder.integers(limit);
                        let is_beyond = self.builder.ins().icmp(beyond, vector, limit);
                        self.decline(is_beyond, checked);
                    }
                }

                let limited = |bound: i128| bound.max(least.into()).min(most.into());
                Operand::integer(vector, valid, (limited(min), limited(max)))
            }
            (Unary::Finite, Kind::Float) => {
                self.decline_from(f64::INFINITY, vector, checked);
                operand
            }
            (Unary::RoundedQuotient(divisor @ 1..), Kind::Integer) => {
                let is_negative = b.is_negative(vector);
                let down = b.integers(-(divisor / 2));
                let up = b.integers(divisor / 2);
                let half = i128::from(divisor / 2);
                let half = Operand::integer(b.choose(is_negative, down, up), None, (-half, half));
                let dividend = self.sum(false, operand, half, needed);
                let divisor = self.emit(&Expr::Integer(divisor), None)?;
                self.quotient(false, dividend, divisor, needed)
            }
            (Unary::ToFloat, Kind::Integer) => Operand::new(Kind::Float, b.ins().fcvt_from_sint(F64X2, vector), valid),
            (Unary::ToFloat32, Kind::Float) => {
                let narrow = b.ins().fvdemote(vector);
                Operand::new(kind, b.ins().fvpromote_low(narrow), valid)
            }
            (Unary::ToInteger, Kind::Boolean) => Operand::integer(b.ins().ineg(vector), valid, (0, 1)),
            (Unary::ToInteger, Kind::Float) => {
                let rounder = b.floats(ROUNDER);
                let sum = b.ins().fadd(vector, rounder);
                let [sum, rounder] = [sum, rounder].map(|float| b.reinterpret(I64X2, float));
                let rounded = b.ins().isub(sum, rounder);
                self.decline_from(ROUNDED_END, vector, checked);
                Operand::integer(rounded, valid, (-ROUNDED_END as i128, ROUNDED_END as i128))
            }
            _ => return Err(CompileError::Invalid),
        })
    }

    /// Declines for NaN, and for a magnitude of `end` or more.
    fn decline_from(&mut self, end: f64, floats: Value, rows: Mask) {
        let b = &mut *self.builder;
        let magnitude = b.ins().fabs(floats);
        let end = b.floats(end);
        let is_below = b.ins().fcmp(FloatCC::LessThan, magnitude, end);
        let is_beyond = b.ins().bnot(is_below);
        self.decline(is_beyond, rows);
    }

    fn binary(&mut self, op: Binary, left: Operand, right: Operand, needed: Mask) -> Result<Operand, CompileError> {
        if left.kind != right.kind {
            return Err(CompileError::Invalid);
        }

        let b = &mut *self.builder;
        let x = left.vector;
        let y = right.vector;
        let valid = b.both(left.valid, right.valid);

        Ok(match (op, left.kind) {
            (Binary::Add, Kind::Float) => Operand::new(Kind::Float, b.ins().fadd(x, y), valid),
            (Binary::Subtract, Kind::Float) => Operand::new(Kind::Float, b.ins().fsub(x, y), valid),
            (Binary::Multiply, Kind::Float) => Operand::new(Kind::Float, b.ins().fmul(x, y), valid),
            (Binary::Divide, Kind::Float) => Operand::new(Kind::Float, b.ins().fdiv(x, y), valid),
            (Binary::Add | Binary::Subtract, Kind::Integer) => self.sum(op == Binary::Subtract, left, right, needed),
            (Binary::Multiply, Kind::Integer) => self.product(left, right, needed),
            (Binary::Divide | Binary::Remainder, Kind::Integer) => self.quotient(op == Binary::Remainder, left, right, needed),
            (Binary::Compare(comparison), Kind::Integer | Kind::Float) => self.compare(comparison, left, right, needed),
            (Binary::Distinct, Kind::Integer | Kind::Float) => {
                let differ = self.compare(Comparison::NotEqual, left, right, needed);
                let differ = self.is(differ, true);
                let b = &mut *self.builder;
                let (left, right) = (b.explicit(left.valid), b.explicit(right.valid));
                let one_is_null = b.ins().bxor(left, right);
                Operand::new(Kind::Boolean, b.ins().bor(differ, one_is_null), None)
            }
            _ => return Err(CompileError::Invalid),
        })
    }

    fn compare(&mut self, comparison: Comparison, left: Operand, right: Operand, needed: Mask) -> Operand {
        let (of_integers, of_floats) = match comparison {
            Comparison::Equal => (IntCC::Equal, FloatCC::Equal),
            Comparison::NotEqual => (IntCC::NotEqual, FloatCC::NotEqual),
            Comparison::Less => (IntCC::SignedLessThan, FloatCC::LessThan),
            Comparison::LessOrEqual => (IntCC::SignedLessThanOrEqual, FloatCC::LessThanOrEqual),
            Comparison::Greater => (IntCC::SignedGreaterThan, FloatCC::GreaterThan),
            Comparison::GreaterOrEqual => (IntCC::SignedGreaterThanOrEqual, FloatCC::GreaterThanOrEqual),
        };

        let b = &mut *self.builder;
        let x = left.vector;
        let y = right.vector;
        let valid = b.both(left.valid, right.valid);
        if left.kind == Kind::Integer {
            return Operand::new(Kind::Boolean, b.ins().icmp(of_integers, x, y), valid);
        }

        let holds = b.ins().fcmp(of_floats, x, y);
        let has_nan = b.ins().fcmp(FloatCC::Unordered, x, y);
        let checked = b.both(needed, valid);
        self.decline(has_nan, checked);
        Operand::new(Kind::Boolean, holds, valid)
    }

    fn sum(&mut self, subtracts: bool, left: Operand, right: Operand, needed: Mask) -> Operand {
        let b = &mut *self.builder;
        let x = left.vector;
        let y = right.vector;
        let valid = b.both(left.valid, right.valid);
        let result = if subtracts { b.ins().isub(x, y) } else { b.ins().iadd(x, y) };
        let added = if subtracts { (-right.bounds.1, -right.bounds.0) } else { right.bounds };

        let bounds = (left.bounds.0 + added.0, left.bounds.1 + added.1);
        if may_overflow(bounds) {
            // A sum overflows if its sign differs from that of both terms. In a difference, `x` is the sum.
            let (sum, term) = if subtracts { (x, result) } else { (result, x) };
            let from_term = b.ins().bxor(sum, term);
            let from_y = b.ins().bxor(sum, y);
            let overflows = b.ins().band(from_term, from_y);
            let checked = b.both(needed, valid);
            self.decline(overflows, checked);
        }

        Operand::integer(result, valid, bounds)
    }

    fn product(&mut self, left: Operand, right: Operand, needed: Mask) -> Operand {
        let b = &mut *self.builder;
        let valid = b.both(left.valid, right.valid);
        let (x_min, x_max) = left.bounds;
        let (y_min, y_max) = right.bounds;
        let mut corners = [x_min * y_min, x_min * y_max, x_max * y_min, x_max * y_max];
        corners.sort_unstable();

        let bounds = (corners[0], corners[3]);
        if [x_min, x_max, y_min, y_max].into_iter().all(|bound| i32::try_from(bound).is_ok()) {
            return Operand::integer(b.multiply_low_halves(left.vector, right.vector), valid, bounds);
        }
        if !may_overflow(bounds) {
            return Operand::integer(b.ins().imul(left.vector, right.vector), valid, bounds);
        }

        // No vector instruction detects the overflow. A factor of zero keeps other rows from having one.
        let x = b.both(needed, valid).map_or(left.vector, |checked| b.ins().band(left.vector, checked));
        let (x, y) = (b.split(x), b.split(right.vector));
        let products = [0, 1].map(|lane| {
            let (product, overflows) = b.ins().smul_overflow(x[lane], y[lane]);
            self.declined_flag = b.ins().bor(self.declined_flag, overflows);
            product
        });
        Operand::integer(b.join(products), valid, bounds)
    }

    fn quotient(&mut self, is_remainder: bool, left: Operand, right: Operand, needed: Mask) -> Operand {
        let b = &mut *self.builder;
        let valid = b.both(left.valid, right.valid);
        let divisors = match right.bounds {
            // Cranelift divides by a constant with a multiplication.
            (divisor @ 1.., max) if divisor == max => [b.ins().iconst(I64, divisor as i64); 2],
            _ => {
                let [zero, one, minus_one, least] = [0, 1, -1, i64::MIN].map(|value| b.integers(value));
                let [by_zero, by_minus_one, of_least] = [(right.vector, zero), (right.vector, minus_one), (left.vector, least)]
                    .map(|(operand, value)| b.ins().icmp(IntCC::Equal, operand, value));
                let overflows = b.ins().band(by_minus_one, of_least);
                let traps = b.ins().bor(by_zero, overflows);
                let divisors = b.choose(traps, one, right.vector);
                let checked = b.both(needed, valid);
                self.decline(traps, checked);
                self.builder.split(divisors)
            }
        };

        let b = &mut *self.builder;
        let x = b.split(left.vector);
        let results =
            [0, 1].map(|at| if is_remainder { b.ins().srem(x[at], divisors[at]) } else { b.ins().sdiv(x[at], divisors[at]) });
        let (min, max) = if is_remainder { right.bounds } else { left.bounds };
        let magnitude = max.max(-min);
        Operand::integer(b.join(results), valid, (-magnitude, magnitude))
    }
}

fn may_overflow((min, max): Bounds) -> bool {
    min < UNBOUNDED.0 || max > UNBOUNDED.1
}
