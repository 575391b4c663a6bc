//! Quantities as Kubernetes writes them. An API server returns them in canonical form: `1024Ti` as `1Pi`, `1.5` as `1500m`.

/// A quantity in bytes, rounded up; `None` if it is malformed or too large.
#[must_use]
pub fn bytes(text: &str) -> Option<u64> {
    let (amount, parts) = fraction(text)?;
    u64::try_from(amount.div_ceil(parts)).ok()
}

/// A quantity in thousandths, as cores are counted, rounded up.
#[must_use]
pub fn thousandths(text: &str) -> Option<u64> {
    let (amount, parts) = fraction(text)?;
    u64::try_from(amount.checked_mul(1000)?.div_ceil(parts)).ok()
}

/// Every way to write a number of bytes in a manifest, with up to three decimal places.
#[must_use]
pub fn texts(bytes: u64) -> Vec<String> {
    let units = [("", 0), ("Ki", 10), ("Mi", 20), ("Gi", 30), ("Ti", 40)].map(|(unit, power)| (unit, 1_u128 << power));
    let thousands = [("k", 3), ("M", 6), ("G", 9), ("T", 12)].map(|(unit, power)| (unit, 10_u128.pow(power)));
    let text = |(unit, factor): (&str, u128)| {
        let thousandths = u128::from(bytes) * 1000;
        let whole = thousandths / factor / 1000;
        let rest = thousandths / factor % 1000;
        let is_exact = thousandths % factor == 0 && (whole > 0 || rest > 0);
        let fraction = format!("{rest:03}");
        let fraction = fraction.trim_end_matches('0');
        is_exact.then(|| if fraction.is_empty() { format!("{whole}{unit}") } else { format!("{whole}.{fraction}{unit}") })
    };
    units.into_iter().chain(thousands).filter_map(text).collect()
}

/// A quantity as a fraction.
pub(crate) fn fraction(text: &str) -> Option<(u128, u128)> {
    let (unsigned, suffix) = text.split_at(text.find(|c: char| !(c.is_ascii_digit() || c == '.')).unwrap_or(text.len()));
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    if whole.len() + fraction.len() > 24 || (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }

    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let (factor, tens): (u128, i32) = match suffix {
        "Ki" => (1 << 10, 0),
        "Mi" => (1 << 20, 0),
        "Gi" => (1 << 30, 0),
        "Ti" => (1 << 40, 0),
        "Pi" => (1 << 50, 0),
        "Ei" => (1 << 60, 0),
        "n" => (1, -9),
        "u" => (1, -6),
        "m" => (1, -3),
        "" => (1, 0),
        "k" => (1, 3),
        "M" => (1, 6),
        "G" => (1, 9),
        "T" => (1, 12),
        "P" => (1, 15),
        "E" => (1, 18),
        _ => (1, suffix.strip_prefix(['e', 'E'])?.parse::<i32>().ok().filter(|tens| tens.abs() <= 30)?),
    };

    let tens = tens - i32::try_from(fraction.len()).ok()?;
    let power = 10_u128.checked_pow(tens.unsigned_abs())?;
    let whole = digits.checked_mul(factor)?;
    if tens < 0 { Some((whole, power)) } else { Some((whole.checked_mul(power)?, 1)) }
}

#[cfg(test)]
mod tests {
    use super::{bytes, texts, thousandths};

    #[test]
    fn every_form_of_a_quantity_is_read() {
        for (text, expected) in [
            ("1", 1),
            ("1500m", 2),
            ("1.5", 2),
            ("1025024m", 1026),
            ("1Ki", 1024),
            ("0.5Gi", 1 << 29),
            ("1Pi", 1 << 50),
            ("3Ei", 3 << 60),
            ("2P", 2_000_000_000_000_000),
            ("12e6", 12_000_000),
            ("1E3", 1000),
            ("5E", 5_000_000_000_000_000_000),
            ("129e-1", 13),
            (".5k", 500),
            ("0", 0),
        ] {
            assert_eq!(bytes(text), Some(expected), "{text}");
        }

        for text in ["", "Gi", "-1", "1.2.3", "1gi", "1e", "1e99", "99999999999999999999E", "one", "1 Gi"] {
            assert_eq!(bytes(text), None, "{text}");
        }

        assert_eq!(texts(1536 << 20)[2..4], ["1536Mi", "1.5Gi"]);
        assert!(texts(123).contains(&"0.123k".to_owned()) && !texts(1 << 30).contains(&"1G".to_owned()));
        assert_eq!((thousandths("250m"), thousandths("1.5"), thousandths("2Ki")), (Some(250), Some(1500), Some(2_048_000)));
    }
}
