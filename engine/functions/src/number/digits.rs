//! Java's notations for fractions. Java rounds a float's shortest decimal digits half up, where Rust rounds its exact value.

use std::fmt::Display;

use crate::rows::append;

/// A number as `0.digits × 10^point`. Its buffers are reused.
#[derive(Default)]
pub(crate) struct Digits {
    pub is_negative: bool,
    text: String,
    digits: Vec<u8>,
    point: isize,
}

impl Digits {
    /// Takes a number that is displayed without an exponent.
    pub(crate) fn set(&mut self, number: &dyn Display) {
        self.text.clear();
        append(&mut self.text, format_args!("{number}"));
        self.is_negative = self.text.starts_with('-');
        self.digits.clear();
        self.digits.extend(self.text.bytes().filter(u8::is_ascii_digit).skip_while(|digit| *digit == b'0'));
        let decimals = self.text.split_once('.').map_or(0, |(_, fraction)| fraction.len());
        self.point = if self.digits.is_empty() { 1 } else { self.digits.len() as isize - decimals as isize };
        while self.digits.pop_if(|digit| *digit == b'0').is_some() {}
    }

    /// Appends the magnitude as `%s`, `%f`, `%e` or `%g` does. `None` for another conversion.
    pub(crate) fn write(&mut self, conversion: char, precision: usize, out: &mut String) -> Option<()> {
        let precision = precision as isize;
        let count = self.digits.len() as isize;
        match conversion {
            's' | 'f' | 'e' | 'g' if self.text.ends_with(['N', 'f']) => {
                out.push_str(if self.text == "NaN" { "NaN" } else { "Infinity" })
            }
            's' if (-2..=7).contains(&self.point) => self.write_plain(self.point, (count - self.point).max(1), out),
            's' => {
                self.write_plain(1, (count - 1).max(1), out);
                append(out, format_args!("E{}", self.point - 1));
            }
            'f' => {
                self.round(self.point + precision);
                self.write_plain(self.point, precision, out);
            }
            'e' | 'g' => {
                let significant = if conversion == 'e' { precision + 1 } else { precision.max(1) };
                self.round(significant);
                if conversion == 'g' && (-3..=significant).contains(&self.point) {
                    self.write_plain(self.point, significant - self.point, out);
                } else {
                    self.write_plain(1, significant - 1, out);
                    append(out, format_args!("e{:+03}", self.point - 1));
                }
            }
            _ => return None,
        }

        Some(())
    }

    fn digit(&self, at: isize) -> char {
        usize::try_from(at).ok().and_then(|at| self.digits.get(at)).map_or('0', |digit| char::from(*digit))
    }

    fn round(&mut self, kept: isize) {
        let goes_up = self.digit(kept) >= '5';
        self.digits.truncate(kept.max(0).unsigned_abs());
        if !goes_up {
            return;
        }

        while self.digits.pop_if(|digit| *digit == b'9').is_some() {}
        if let Some(last) = self.digits.last_mut() {
            *last += 1;
        } else {
            self.digits.push(b'1');
            self.point += 1;
        }
    }

    fn write_plain(&self, point: isize, decimals: isize, out: &mut String) {
        for at in (point - 1).min(0)..point + decimals {
            out.extend((at == point).then_some('.'));
            out.push(self.digit(at));
        }
    }
}
