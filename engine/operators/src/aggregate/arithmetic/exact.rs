//! Exact sums of numbers and of their squares: retractions leave no residue, and the order doesn't matter.
//!
//! Each double is an integer times a power of two, so a sum is an integer, too, with the power of two that its terms share. A
//! *window* has 128 bits for the sum and 192 for the squares, which holds usual numbers whose magnitudes differ by up to 10¹⁰ or
//! more. Anything that doesn't fit (1e20 beside 20.5, infinite values, NaN) goes to [`Overflow`], and returns when the window can hold
//! the rest. Results are rounded once, to the nearest double, so they depend on the present rows alone.
//!
//! ```text
//! slot: sum i128 ‖ squares 192 bits ‖ count 40 bits ‖ exponent 16 bits ‖ form 8 bits
//!       handle of the Far in the table of values ‖ 0 … ‖ form
//!       layout 1 (form 0 or 255): see `doubled`
//! ```

use tiderace_storage::PointTable;

use super::digits::{Digits, parts};
use super::doubled::{DoubledMoments, DoubledSum};
use super::numeric::{I192, array};
use super::rounding::Magnitude;
use crate::aggregate::state::HANDLE_BYTES;
use crate::aggregate::value::Values;

/// Bytes of a state in a slot.
pub(crate) const EXACT_BYTES: usize = 48;
const FORM_AT: usize = EXACT_BYTES - 1;
/// The state is a window.
const WINDOW: u8 = 1;
/// The state is stored in the value table.
const FAR: u8 = 2;
/// The state started from a sum of layout 1, which was rounded: its last digits may be noise until no row is left.
const ROUNDED: u8 = 4;
/// The state started from a sum of layout 1 that was out of range: its value is unknown until no row is left.
const LOST: u8 = 8;

/// The maximum shift of a value in a window. A value has 53 or 106 bits, and the sum of a few thousand must fit too.
const SHIFT_MAX: i32 = 72;
const SQUARES_SHIFT_MAX: i32 = 40;
/// The limit on weights, other than 1 and −1, that a window accepts directly.
const WEIGHT_MAX: u64 = 1 << 32;

/// The input type of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Numeric {
    /// Doubles.
    Float,
    /// Integers of up to 64 bits.
    Whole,
    /// Unscaled decimals with the given scale.
    Decimal(u32),
}

/// The sum of numbers, and if `SQUARES` of their squares. See the module.
#[derive(Clone, Debug, Default)]
pub struct Exact<const SQUARES: bool> {
    sum: i128,
    squares_low: u128,
    squares_high: i64,
    /// Weights of finite values.
    count: i64,
    /// The power of two that the sum is multiplied by; the squares, by its square.
    exponent: i32,
    form: u8,
    far: Option<Box<Overflow>>,
}

/// Overflow storage for terms that don't fit in the window.
#[derive(Clone, Debug, Default)]
struct Overflow {
    sum: Digits,
    squares: Digits,
    nan: i64,
    positive: i64,
    negative: i64,
}

impl<const SQUARES: bool> Exact<SQUARES> {
    #[inline]
    pub fn add_double(&mut self, value: f64, weight: i64) {
        let (digits, exponent) = parts(value);
        let mut shift = exponent - self.exponent;
        let shift_max = if SQUARES { SQUARES_SHIFT_MAX } else { SHIFT_MAX };
        if (shift < 0 || shift > shift_max) && self.is_blank() && digits != 0 {
            self.exponent = Self::exponent_for(exponent);
            shift = exponent - self.exponent;
        }

        if shift < 0 || shift > shift_max || !value.is_finite() || !self.add_near(digits, shift as u32, value < 0.0, weight) {
            self.add_far_double(value, weight);
        }
    }

    /// The window exponent for a first value with this exponent. It leaves spare low bits and is the same for values of similar
    /// size.
    #[inline]
    fn exponent_for(exponent: i32) -> i32 {
        if SQUARES { (exponent - 8) & !15 } else { (exponent - 16) & !31 }
    }

    #[inline]
    pub fn add_integer(&mut self, value: i128, weight: i64) {
        let digits = value.unsigned_abs();
        if self.exponent != 0 || digits > 1 << 63 || !self.add_near(digits as u64, 0, value < 0, weight) {
            self.add_number(digits, 0, value < 0, weight);
        }
    }

    /// Adds `digits · 2^shift` to the window; returns `false` if this fast path doesn't apply.
    #[inline]
    fn add_near(&mut self, digits: u64, shift: u32, is_negative: bool, weight: i64) -> bool {
        if weight != 1 && weight != -1 {
            return false;
        }

        let term = i128::from(digits) << shift;
        let Some(sum) = self.sum.checked_add(if is_negative == (weight > 0) { -term } else { term }) else { return false };

        if SQUARES {
            let square = u128::from(digits) * u128::from(digits);
            let low = square << (2 * shift);
            let high = (square >> 1 >> (127 - 2 * shift)) as i64;

            // Both are below 2⁶² before, so nothing wraps.
            let (low, high) = if weight > 0 {
                let (low, over) = self.squares_low.overflowing_add(low);
                (low, self.squares_high + high + i64::from(over))
            } else {
                let (low, under) = self.squares_low.overflowing_sub(low);
                (low, self.squares_high - high - i64::from(under))
            };
            if high.unsigned_abs() >= I192::ROOM {
                return false;
            }

            self.squares_low = low;
            self.squares_high = high;
        }

        self.sum = sum;
        self.count = self.count.wrapping_add(weight);
        true
    }

    #[cold]
    fn add_far_double(&mut self, value: f64, weight: i64) {
        let far = if value.is_nan() {
            &mut self.far.get_or_insert_default().nan
        } else if value == f64::INFINITY {
            &mut self.far.get_or_insert_default().positive
        } else if value == f64::NEG_INFINITY {
            &mut self.far.get_or_insert_default().negative
        } else {
            let (digits, exponent) = parts(value);
            return self.add_number(digits.into(), exponent, value < 0.0, weight);
        };
        *far = far.wrapping_add(weight);
    }

    /// Adds `digits · 2^exponent` by moving the window, or to the overflow storage.
    #[cold]
    fn add_number(&mut self, digits: u128, exponent: i32, is_negative: bool, weight: i64) {
        let factor = weight.unsigned_abs();
        let is_taken = is_negative == (weight > 0);
        if digits == 0 || factor == 0 {
            self.count = self.count.wrapping_add(weight);
            return;
        }

        if digits <= 1 << 63 && factor <= WEIGHT_MAX {
            // Integers stay at 2^0.
            let below = if exponent == 0 { 0 } else { exponent - Self::exponent_for(exponent) };
            let term = ((digits * u128::from(factor)) as i128) << below;
            let sum = if is_taken { -term } else { term };
            let mut one = Self { sum, count: weight, exponent: exponent - below, ..Self::default() };
            if SQUARES && let Some(square) = I192::product((digits * digits) as i128, weight).shifted_left(2 * below as u32) {
                one.set_squares(square);
            }
            self.add_window(one);
            return;
        }

        self.count = self.count.wrapping_add(weight);
        let far = self.far.get_or_insert_default();
        far.sum.add_product(digits, factor, exponent, is_taken);

        if SQUARES {
            let (low, high) = (digits & u128::from(u64::MAX), digits >> 64);
            far.squares.add_product(low * low, factor, 2 * exponent, weight < 0);
            far.squares.add_product(low * high, factor, 2 * exponent + 65, weight < 0);
            far.squares.add_product(high * high, factor, 2 * exponent + 128, weight < 0);
        }
    }

    fn squares(&self) -> I192 {
        I192 { low: self.squares_low, high: self.squares_high }
    }

    fn set_squares(&mut self, squares: I192) {
        self.squares_low = squares.low;
        self.squares_high = squares.high;
    }

    /// Whether the window holds nothing but a count.
    fn is_blank(&self) -> bool {
        self.sum == 0 && (!SQUARES || self.squares_low == 0 && self.squares_high == 0)
    }

    /// Whether nothing was added.
    pub(crate) fn is_identity(&self) -> bool {
        self.count == 0 && self.is_blank() && self.far.is_none()
    }

    /// The sums rescaled to another exponent, if they fit.
    fn at(&self, exponent: i32) -> Option<(i128, I192)> {
        let by = self.exponent - exponent;
        if by == 0 {
            return Some((self.sum, self.squares()));
        }

        if by < 0 {
            let by = by.unsigned_abs();
            let fits = by < 64 && self.sum.trailing_zeros() >= by && (!SQUARES || self.squares().trailing_zeros() >= 2 * by);
            return fits.then(|| (self.sum >> by, self.squares().shifted_right(2 * by)));
        }

        let by = by.unsigned_abs();
        let sum = if self.sum == 0 { 0 } else { self.sum.checked_shl(by).filter(|sum| sum >> by == self.sum)? };
        Some((sum, if SQUARES { self.squares().shifted_left(2 * by)? } else { I192::default() }))
    }

    /// The greatest exponent at which the sums are integers.
    fn exponent_max(&self) -> i32 {
        let zeros =
            if SQUARES { self.sum.trailing_zeros().min(self.squares().trailing_zeros() / 2) } else { self.sum.trailing_zeros() };
        self.exponent + zeros as i32
    }

    /// The sum of two windows; `None` if no window can hold both.
    #[inline]
    fn joined(&self, other: &Self) -> Option<Self> {
        let near = self.exponent.min(other.exponent);
        let (exponent, (sum, squares), (more, more_squares)) = if self.exponent == other.exponent {
            (near, (self.sum, self.squares()), (other.sum, other.squares()))
        } else if other.is_blank() {
            (self.exponent, (self.sum, self.squares()), (0, I192::default()))
        } else if self.is_blank() {
            (other.exponent, (0, I192::default()), (other.sum, other.squares()))
        } else if let (Some(a), Some(b)) = (self.at(near), other.at(near)) {
            (near, a, b)
        } else {
            let far = self.exponent_max().min(other.exponent_max());
            (far, self.at(far)?, other.at(far)?)
        };

        let mut joined = Self {
            sum: sum.checked_add(more)?,
            count: self.count.wrapping_add(other.count),
            exponent,
            form: self.form | other.form,
            ..Self::default()
        };

        if SQUARES {
            let squares = squares.add(more_squares);
            if squares.high.unsigned_abs() >= I192::ROOM {
                return None;
            }
            joined.set_squares(squares);
        }

        Some(joined)
    }

    /// Adds another window, shifting this one or moving its contents to the overflow storage.
    fn add_window(&mut self, other: Self) {
        let joined = self.joined(&other);
        let far = self.far.take();
        if let Some(joined) = joined {
            *self = joined;
            self.far = far;
        } else {
            self.far = far;
            self.spill();
            *self =
                Self { far: self.far.take(), count: self.count.wrapping_add(other.count), form: self.form | other.form, ..other };
        }
    }

    /// Moves the window's sums to the overflow storage; keeps the count.
    fn spill(&mut self) {
        if self.is_blank() {
            return;
        }

        let far = self.far.get_or_insert_default();
        far.sum.add(self.sum.unsigned_abs(), self.exponent, self.sum < 0);

        if SQUARES {
            let squares = I192 { low: self.squares_low, high: self.squares_high };
            let is_negative = squares.high < 0;
            let size = if squares.high < 0 { squares.negated() } else { squares };
            far.squares.add(size.low, 2 * self.exponent, is_negative);
            far.squares.add(size.high as u128, 2 * self.exponent + 128, is_negative);
        }

        self.sum = 0;
        self.squares_low = 0;
        self.squares_high = 0;
    }

    pub fn merge(&mut self, other: &Self) {
        if let Some(more) = &other.far {
            let far = self.far.get_or_insert_default();
            far.sum.merge(&more.sum);
            far.squares.merge(&more.squares);
            far.nan = far.nan.wrapping_add(more.nan);
            far.positive = far.positive.wrapping_add(more.positive);
            far.negative = far.negative.wrapping_add(more.negative);
        }

        self.add_window(Self {
            sum: other.sum,
            squares_low: other.squares_low,
            squares_high: other.squares_high,
            count: other.count,
            exponent: other.exponent,
            form: other.form,
            far: None,
        });
    }

    /// Moves the overflow back into the window if it fits.
    fn return_near(&mut self) {
        if self.far.as_ref().is_none_or(|far| far.nan | far.positive | far.negative != 0) {
            return;
        }

        self.spill();
        let Some(far) = &self.far else { return };

        let (Some((sum, sum_high, sum_exponent)), Some((low, high, exponent))) = (far.sum.to_window(), far.squares.to_window())
        else {
            return;
        };

        let Some(sum) = (I192 { low: sum, high: sum_high }).to_i128() else { return };
        let most = sum_exponent.min(if exponent == i32::MAX { exponent } else { exponent.div_euclid(2) });
        if most == i32::MAX {
            self.exponent = 0;
            self.far = None;
            return;
        }

        let sums = Self { sum, exponent: sum_exponent, ..Self::default() };
        // Integers use exponent 0.
        for exponent_now in [most.min(0), most] {
            let sum = if sum == 0 { Some(0) } else { sums.at(exponent_now).map(|(sum, _)| sum) };
            let squares = I192 { low, high };
            let squares =
                if low == 0 && high == 0 { Some(squares) } else { squares.shifted_left((exponent - 2 * exponent_now) as u32) };
            if let (Some(sum), Some(squares)) = (sum, squares) {
                self.sum = sum;
                self.exponent = exponent_now;
                self.far = None;
                self.set_squares(squares);
                return;
            }
        }
    }

    /// The window as bytes of a slot; `None` if it doesn't fit.
    fn to_slot(&self) -> Option<[u8; EXACT_BYTES]> {
        const COUNT_BITS: u32 = 40;

        let fits = self.count << (64 - COUNT_BITS) >> (64 - COUNT_BITS) == self.count;
        if self.far.is_some() || !fits {
            return None;
        }

        let mut slot = [0; EXACT_BYTES];
        slot[..16].copy_from_slice(&self.sum.to_le_bytes());
        slot[16..32].copy_from_slice(&self.squares_low.to_le_bytes());
        slot[32..40].copy_from_slice(&self.squares_high.to_le_bytes());
        slot[40..].copy_from_slice(&self.count.to_le_bytes());
        slot[45..47].copy_from_slice(&(self.exponent as i16).to_le_bytes());
        slot[FORM_AT] = self.form & (ROUNDED | LOST) | WINDOW;
        Some(slot)
    }

    /// The window of a slot, if that is its form.
    #[inline]
    fn of_slot(slot: &[u8]) -> Option<Self> {
        let form = slot[FORM_AT];
        let last = u64::from_le_bytes(array(slot, 40));
        if !is_exact(form) {
            // A new group is all zeros, which is the empty state in every layout.
            return (last == 0 && slot[..40].iter().all(|byte| *byte == 0)).then(Self::default);
        }

        (form & WINDOW != 0).then(|| Self {
            sum: i128::from_le_bytes(array(slot, 0)),
            squares_low: u128::from_le_bytes(array(slot, 16)),
            squares_high: i64::from_le_bytes(array(slot, 32)),
            count: (last << 24) as i64 >> 24,
            exponent: i32::from((last >> 40) as i16),
            form: form & (ROUNDED | LOST),
            far: None,
        })
    }

    /// Adds `self` to the state in a slot. Returns `false` and changes nothing if either has or would need overflow storage: see
    /// [`merge_far`](Self::merge_far).
    #[inline]
    pub(crate) fn merge_into(&self, slot: &mut [u8]) -> bool {
        if self.is_identity() {
            // A state of layout 1 is rebuilt with the rest of its group's row.
            return is_exact(slot[FORM_AT]) || slot[..EXACT_BYTES].iter().all(|byte| *byte == 0);
        }

        if self.far.is_none() && slot[FORM_AT] == WINDOW && self.merge_near(slot) {
            return true;
        }

        let sum = if self.far.is_some() { None } else { Self::of_slot(slot) };
        let Some(bytes) = sum.and_then(|sum| sum.joined(self)).and_then(|sum| sum.to_slot()) else { return false };
        slot[..EXACT_BYTES].copy_from_slice(&bytes);
        true
    }

    /// The usual case of [`merge_into`](Self::merge_into): both windows have the same exponent.
    #[inline]
    fn merge_near(&self, slot: &mut [u8]) -> bool {
        let last = u64::from_le_bytes(array(slot, 40));
        let count = ((last << 24) as i64 >> 24) + self.count;
        let Some(sum) = i128::from_le_bytes(array(slot, 0)).checked_add(self.sum) else { return false };
        if self.exponent != i32::from((last >> 40) as i16) || count << 24 >> 24 != count {
            return false;
        }

        if SQUARES {
            let (low, over) = u128::from_le_bytes(array(slot, 16)).overflowing_add(self.squares_low);
            let high = i64::from_le_bytes(array(slot, 32)) + self.squares_high + i64::from(over);
            if high.unsigned_abs() >= I192::ROOM {
                return false;
            }
            slot[16..32].copy_from_slice(&low.to_le_bytes());
            slot[32..40].copy_from_slice(&high.to_le_bytes());
        }

        slot[..16].copy_from_slice(&sum.to_le_bytes());
        slot[40..45].copy_from_slice(&count.to_le_bytes()[..5]);
        true
    }

    /// Adds `self` to the state in a slot, whatever their forms. `of` is the input type, needed for a state of layout 1.
    pub(crate) fn merge_far(&self, slot: &mut [u8], of: Numeric, values: &mut Values, table: &mut PointTable) {
        let mut sum = Self::read(slot, of, table);
        sum.merge(self);
        sum.write(slot, values, table);
    }

    /// Called at the end of an epoch for a state that [was rounded](is_rounded); resets it once its last row is gone.
    pub(crate) fn settle(slot: &mut [u8], of: Numeric, values: &mut Values, table: &mut PointTable) {
        let sum = Self::read(slot, of, table);
        if sum.count == 0 {
            let far = sum.far.map(|far| Box::new(Overflow { sum: Digits::default(), squares: Digits::default(), ..*far }));
            Self { far, ..Self::default() }.write(slot, values, table);
        }
    }

    pub(crate) fn read(slot: &[u8], of: Numeric, table: &PointTable) -> Self {
        if let Some(window) = Self::of_slot(slot) {
            window
        } else if is_exact(slot[FORM_AT]) {
            Self::decode(Values::bytes(table, &slot[..HANDLE_BYTES]))
        } else if SQUARES {
            Self::of_moments(&DoubledMoments::read(slot), of)
        } else {
            Self::of_sum(&DoubledSum::read(slot))
        }
    }

    /// Replaces the state in a slot.
    pub(crate) fn write(mut self, slot: &mut [u8], values: &mut Values, table: &mut PointTable) {
        if let Some(handle) = far_handle(slot) {
            values.retire(table, handle);
        }

        if self.far.is_some() {
            self.return_near();
        }

        let bytes = self.to_slot().unwrap_or_else(|| {
            let mut bytes = [0; EXACT_BYTES];
            let mut far = Vec::new();
            self.encode(&mut far);
            bytes[..HANDLE_BYTES].copy_from_slice(&values.store(table, &far));
            bytes[FORM_AT] = self.form & (ROUNDED | LOST) | FAR;
            bytes
        });
        slot[..EXACT_BYTES].copy_from_slice(&bytes);
    }

    /// Resumes from the rounded value of a sum stored as two doubles.
    fn of_sum(from: &DoubledSum) -> Self {
        let mut far = Overflow { nan: from.nan, positive: from.positive, negative: from.negative, ..Overflow::default() };
        let is_known = from.high.is_finite();
        if is_known {
            far.sum.add_double(from.high);
            far.sum.add_double(from.low);
        }
        Self { count: from.finite, form: if is_known { ROUNDED } else { LOST }, far: Some(Box::new(far)), ..Self::default() }
    }

    /// Like `of_sum`, for the sum and the squares. Sums of integers are rounded to integers, which removes the error unless they
    /// are huge.
    fn of_moments(from: &DoubledMoments, of: Numeric) -> Self {
        // Which kind of infinite value it was does not matter to a deviation.
        let mut far = Overflow { nan: from.infinite, ..Overflow::default() };
        let is_known = from.sum.0.is_finite() && from.squares.0.is_finite();
        let mut form = if is_known { ROUNDED } else { LOST };
        if is_known {
            for part in &[from.sum.0, from.sum.1] {
                far.sum.add_double(*part);
            }

            for part in &[from.squares.0, from.squares.1] {
                far.squares.add_double(*part);
            }

            if let Numeric::Whole | Numeric::Decimal(_) = of {
                let scale = of.scale();
                far.sum.scale_to_integer(scale);
                far.squares.scale_to_integer(2 * scale);
                // Two doubles hold integers of 106 bits; decimals were doubles before, and have 53.
                if from.squares.0 * 100_f64.powi(scale as i32) < if scale == 0 { 4e31 } else { 1e15 } {
                    form = 0;
                }
            }
        }

        Self { count: from.finite, form, far: Some(Box::new(far)), ..Self::default() }
    }

    /// Encodes the state either in slot format or as an odd number of bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if let Some(slot) = self.to_slot() {
            out.extend_from_slice(&slot);
            return;
        }

        let mut all = self.clone();
        all.spill();

        let far = all.far.unwrap_or_default();
        out.push(self.form);
        for count in [self.count, far.nan, far.positive, far.negative] {
            out.extend_from_slice(&count.to_le_bytes());
        }
        far.sum.write(out);
        far.squares.write(out);
    }

    /// Decodes the output of [`encode`](Self::encode).
    pub fn decode(bytes: &[u8]) -> Self {
        if bytes.len() == EXACT_BYTES {
            return Self::of_slot(bytes).unwrap_or_default();
        }

        // Bytes lost to a device failure decode as an empty state; the shard reports the loss.
        let Some((head, digits)) = bytes.split_at_checked(33) else { return Self::default() };
        let long = |at: usize| i64::from_le_bytes(array(head, at));
        let (sum, rest) = Digits::read(digits);
        let (squares, _) = Digits::read(rest);
        let far = Overflow { sum, squares, nan: long(9), positive: long(17), negative: long(25) };
        Self { count: long(1), form: head[0], far: Some(Box::new(far)), ..Self::default() }
    }

    /// The number of values and their sum; `None` unless all are finite.
    pub(in crate::aggregate) fn digits(&self) -> Option<(i64, Digits)> {
        let mut sum = match self.far.as_deref() {
            Some(far) if far.nan | far.positive | far.negative != 0 => return None,
            Some(far) => far.sum.clone(),
            None => Digits::default(),
        };
        sum.add(self.sum.unsigned_abs(), self.exponent, self.sum < 0);
        Some((self.count, sum))
    }

    /// The sum divided by a positive integer, as the nearest double.
    pub fn over(&self, divisor: i64) -> f64 {
        let far = self.far.as_deref();
        if let Some(far) = far {
            if far.nan != 0 || far.positive != 0 && far.negative != 0 {
                return f64::NAN;
            } else if far.positive != 0 {
                return f64::INFINITY;
            } else if far.negative != 0 {
                return f64::NEG_INFINITY;
            }
        }

        if self.form & LOST != 0 && self.count != 0 {
            return f64::NAN;
        }
        if far.is_none() {
            return near_over(self.sum, self.exponent, divisor);
        }

        let mut all = self.clone();
        all.spill();
        all.far.and_then(|far| far.sum.magnitude()).map_or(0.0, |(is_negative, sum)| signed(sum, is_negative, divisor))
    }

    /// The variance, or its root; `None` where it isn't defined.
    pub fn variance(&self, of: Numeric, sample: bool, root: bool) -> Option<f64> {
        let far = self.far.as_deref();
        let infinite = far.map_or(0, |far| far.nan + far.positive + far.negative);
        let count = self.count + infinite;
        let divisor = count - i64::from(sample);
        if divisor <= 0 {
            return None;
        }
        if infinite != 0 || self.form & LOST != 0 {
            return Some(f64::NAN);
        }

        let (spread, squares) = if far.is_none() {
            let squares = Magnitude::new(self.squares_high as u128, self.squares_low, 2 * self.exponent, false);
            (self.near_spread(), squares)
        } else {
            let mut all = self.clone();
            all.spill();
            let far = all.far.unwrap_or_default();
            (Digits::spread(count, &far.sum, &far.squares), far.squares.magnitude().map(|squares| squares.1))
        };

        // A negative value is rounding noise.
        let Some((false, spread)) = spread else { return Some(0.0) };
        let count = count.unsigned_abs();
        let divisor = divisor.unsigned_abs();
        if self.form & ROUNDED != 0
            && let Some(squares) = squares
            && spread.over([count]).to_double() <= squares.to_double() * 1e-28
        {
            return Some(0.0);
        }

        let scale = 10_u64.pow(of.scale().min(19));
        let more_scale = 10_u64.pow(of.scale().saturating_sub(19));
        let variance = spread.over([count, divisor, scale, scale, more_scale, more_scale]);
        Some(if root { variance.root() } else { variance.to_double() })
    }

    /// `count · squares − sum²` of a window: at most 232 and 254 bits.
    fn near_spread(&self) -> Option<(bool, Magnitude)> {
        if self.squares_high < 0 {
            return None;
        }

        let count = u128::from(self.count.unsigned_abs());
        let low = (self.squares_low & u128::from(u64::MAX)) * count;
        let middle = (self.squares_low >> 64) * count + (low >> 64);
        let squares = (self.squares_high as u128 * count + (middle >> 64), middle << 64 | low & u128::from(u64::MAX));

        let sum = self.sum.unsigned_abs();
        let (a, b) = (sum >> 64, sum & u128::from(u64::MAX));
        let (square_low, over) = (b * b).overflowing_add((a * b) << 65);
        let square = (a * a + ((a * b) >> 63) + u128::from(over), square_low);
        if squares <= square {
            return None;
        }

        let (low, under) = squares.1.overflowing_sub(square.1);
        let high = squares.0 - square.0 - u128::from(under);
        Magnitude::new(high, low, 2 * self.exponent, false).map(|spread| (false, spread))
    }
}

impl Numeric {
    /// The number of fractional decimal digits.
    fn scale(self) -> u32 {
        if let Self::Decimal(scale) = self { scale } else { 0 }
    }
}

/// Whether a state is not of layout 1.
pub(crate) fn is_exact(form: u8) -> bool {
    form != 0 && form != u8::MAX
}

/// Whether a state was converted from layout 1.
pub(crate) fn is_rounded(slot: &[u8]) -> bool {
    is_exact(slot[FORM_AT]) && slot[FORM_AT] & (ROUNDED | LOST) != 0
}

/// The handle in a slot whose state is in the value table.
pub(crate) fn far_handle(slot: &[u8]) -> Option<&[u8]> {
    (is_exact(slot[FORM_AT]) && slot[FORM_AT] & FAR != 0).then(|| &slot[..HANDLE_BYTES])
}

/// `sum · 2^exponent / divisor`.
fn near_over(sum: i128, exponent: i32, divisor: i64) -> f64 {
    Magnitude::new(0, sum.unsigned_abs(), exponent, false).map_or(0.0, |size| signed(size, sum < 0, divisor))
}

fn signed(size: Magnitude, is_negative: bool, divisor: i64) -> f64 {
    let value = size.over([divisor.unsigned_abs()]).to_double();
    if is_negative { -value } else { value }
}

/// The result of a sum in a slot, divided by a positive integer.
pub(crate) fn sum_of(slot: &[u8], divisor: i64, table: &PointTable) -> f64 {
    if slot[FORM_AT] == WINDOW {
        near_over(i128::from_le_bytes(array(slot, 0)), i32::from(i16::from_le_bytes(array(slot, 45))), divisor)
    } else if is_exact(slot[FORM_AT]) {
        Exact::<false>::read(slot, Numeric::Float, table).over(divisor)
    } else {
        // A result emitted before a restart is retracted with the same digits.
        DoubledSum::read(slot).value() / divisor as f64
    }
}

/// The result of a variance in a slot, or its root.
pub(crate) fn variance_of(slot: &[u8], of: Numeric, sample: bool, root: bool, table: &PointTable) -> Option<f64> {
    if is_exact(slot[FORM_AT]) {
        return Exact::<true>::read(slot, of, table).variance(of, sample, root);
    }
    let variance = DoubledMoments::read(slot).variance(sample)?;
    Some(if root { variance.sqrt() } else { variance })
}
