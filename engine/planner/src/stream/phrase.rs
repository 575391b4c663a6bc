//! A piece of EXPLAIN's text, which can be reworded without changing plan hashes.

use std::fmt;

use twox_hash::XxHash3_64;

/// Displays its current wording.
#[derive(Clone, Debug, Default)]
pub(crate) struct Phrase {
    printed: String,
    /// The wording of the release that introduced it, if that differs.
    released: Option<String>,
}

/// A phrase that was released with other words.
pub(crate) fn reworded(printed: impl Into<String>, released: impl Into<String>) -> Phrase {
    Phrase { printed: printed.into(), released: Some(released.into()) }
}

impl Phrase {
    /// The wording that plan hashes cover.
    pub(crate) fn released(&self) -> &str {
        self.released.as_deref().unwrap_or(&self.printed)
    }

    /// This phrase followed by `next`.
    pub(crate) fn then(self, next: impl Into<Self>) -> Self {
        let next = next.into();
        reworded(format!("{self}{next}"), [self.released(), next.released()].concat())
    }
}

impl From<String> for Phrase {
    fn from(printed: String) -> Self {
        Self { printed, released: None }
    }
}

impl From<&str> for Phrase {
    fn from(printed: &str) -> Self {
        printed.to_owned().into()
    }
}

impl fmt::Display for Phrase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.printed)
    }
}

/// A size in the largest binary unit that divides it: `256 MiB`.
pub(crate) fn size(bytes: usize) -> String {
    let unit = [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter().find(|(bits, _)| bytes > 0 && bytes.trailing_zeros() >= *bits);
    unit.map_or_else(|| format!("{bytes} bytes"), |(bits, unit)| format!("{} {unit}", bytes >> bits))
}

/// Stands for a text that is too long or too sensitive to be stored.
pub(crate) fn digest(text: &str) -> String {
    format!("{:016x}", XxHash3_64::oneshot(text.as_bytes()))
}
