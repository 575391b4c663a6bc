//! The binary format of `numeric`: groups of four decimal digits, aligned at the point.

use bytes::{Buf, BufMut};

const NEGATIVE: u16 = 0x4000;
/// More than the widest DECIMAL needs.
const GROUPS_MAX: i16 = 40;

/// Encodes text such as `-12.50`.
pub(super) fn encode(text: &str, out: &mut Vec<u8>) {
    let unsigned = text.trim_start_matches('-');
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let number = |digits: &[u8]| digits.iter().fold(0, |sum, digit| sum * 10 + u16::from(digit & 0xf));
    let padded = |digits: &[u8]| number(digits) * 10_u16.pow(4 - digits.len() as u32);
    let groups = whole.as_bytes().rchunks(4).rev().map(number).chain(fraction.as_bytes().chunks(4).map(padded));
    let leading = groups.clone().take_while(|group| *group == 0).count();
    let count = groups.clone().rev().skip_while(|group| *group == 0).count().saturating_sub(leading);

    out.put_u16(count as u16);
    out.put_i16(if count == 0 { 0 } else { whole.len().div_ceil(4) as i16 - 1 - leading as i16 });
    out.put_u16(if text.starts_with('-') { NEGATIVE } else { 0 });
    out.put_u16(fraction.len() as u16);

    for group in groups.skip(leading).take(count) {
        out.put_u16(group);
    }
}

/// `None` for malformed input, NaN and the infinities.
pub(super) fn decode(bytes: &[u8]) -> Option<String> {
    let (mut head, body) = bytes.split_at_checked(8)?;
    let count = head.get_u16();
    let weight = head.get_i16();
    let sign = head.get_u16();
    let scale = head.get_i16();
    let is_in_range = (-GROUPS_MAX..GROUPS_MAX).contains(&weight) && (0..4 * GROUPS_MAX).contains(&scale);
    if body.len() != 2 * usize::from(count) || sign & !NEGATIVE != 0 || !is_in_range {
        return None;
    }

    let digits = |power: i16| {
        let group = usize::try_from(weight - power).ok().and_then(|index| body.chunks(2).nth(index));
        Some(format!("{:04}", group.map_or(0, |mut group| group.get_u16()))).filter(|digits| digits.len() == 4)
    };
    let whole: String = (0..=weight.max(0)).rev().map(digits).collect::<Option<_>>()?;
    let fraction: String = (1..=(scale + 3) / 4).map(|place| digits(-place)).collect::<Option<_>>()?;
    let text = format!("{}{whole}.{}", if sign == NEGATIVE { "-" } else { "" }, &fraction[..scale as usize]);
    Some(text.trim_end_matches('.').to_owned())
}

/// The number of digits before and after the point that a number such as `1.5e3` needs.
pub(super) fn digits(text: &str) -> Option<(usize, usize)> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let exponent = isize::from(exponent.parse::<i16>().ok()?);
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let whole = whole.trim_start_matches(['-', '+', '0']);
    Some((whole.len().saturating_add_signed(exponent), fraction.len().saturating_add_signed(-exponent)))
}
