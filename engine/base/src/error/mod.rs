//! Errors as values: a code (`TR-nnnn`), a one-sentence message naming the object, a span in the SQL, and a hint.
//!
//! One type serves the planner, the rows at run time and the connectors, because a user reads all of them the same way: in the
//! terminal, in a condition of the custom resource, in a dead-letter row. Callers branch on the [`Code`]'s [`Class`], never on
//! message text.

mod code;
#[doc(hidden)]
pub mod library_messages;
#[doc(hidden)]
pub mod record;

use std::fmt;

pub use code::{Class, Code};
pub use record::RefusedRecord;

/// Ends the hint of an outage. Programs build a [`Diagnostic`], so it can't gain a field for that.
const OUTAGE_HINT: &str = "start the job again when the server can be reached";

/// A range in the SQL text of a job: byte offsets, `start <= end`, both on character boundaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Span {
    /// Offset of the first byte.
    pub start: usize,
    /// Offset past the last byte.
    pub end: usize,
}

impl Span {
    /// The smallest span that covers both.
    #[must_use]
    pub fn to(self, other: Self) -> Self {
        Self { start: self.start.min(other.start), end: self.end.max(other.end) }
    }
}

/// A user-facing description of one problem.
#[derive(Clone, Debug, PartialEq)]
pub struct Diagnostic {
    /// What kind of problem; has a page `docs/errors/TR-nnnn.md`.
    pub code: Code,
    /// One sentence that names the object ("table `orders`", "operator `GroupAggregate#3`", "file a.json, line 7").
    pub message: String,
    /// What to write or do instead.
    pub hint: Option<String>,
    /// Where in the SQL, if it comes from there.
    pub span: Option<Span>,
}

impl Diagnostic {
    /// A problem without span or hint.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None, span: None }
    }

    /// A bug in Tiderace (TR-9000). Fits `map_err` for errors that valid input cannot cause.
    #[cold]
    pub fn internal(what: impl fmt::Display) -> Self {
        Self::new(Code::Internal, what.to_string())
    }

    /// Sets the span in the SQL.
    #[must_use]
    pub fn at(mut self, span: impl Into<Option<Span>>) -> Self {
        self.span = span.into().or(self.span);
        self
    }

    /// Sets the hint. An [outage](Self::of_outage) stays one.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        let is_outage = |hint: &String| hint.ends_with(OUTAGE_HINT);
        let was_outage = self.hint.replace(hint.into()).as_ref().is_some_and(is_outage);
        if was_outage && !self.hint.as_ref().is_some_and(is_outage) { self.of_outage() } else { self }
    }

    /// Says that a server is away, so that the job may succeed unchanged when it is back.
    #[must_use]
    pub fn of_outage(mut self) -> Self {
        self.hint = Some(self.hint.map_or_else(|| OUTAGE_HINT.to_owned(), |hint| format!("{hint}; {OUTAGE_HINT}")));
        self
    }

    /// See [`Self::of_outage`].
    #[must_use]
    pub fn is_outage(&self) -> bool {
        self.code == Code::CheckpointStoreUnavailable || self.hint.as_ref().is_some_and(|hint| hint.ends_with(OUTAGE_HINT))
    }

    /// Who has to act.
    #[must_use]
    pub fn class(&self) -> Class {
        self.code.class()
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.message)?;
        if let Some(hint) = &self.hint {
            write!(f, " ({hint})")?;
        }
        Ok(())
    }
}

impl std::error::Error for Diagnostic {}

/// All problems found in a job; never empty.
#[derive(Clone, Debug, PartialEq)]
pub struct Diagnostics(pub Vec<Diagnostic>);

impl From<Diagnostic> for Diagnostics {
    fn from(one: Diagnostic) -> Self {
        Self(vec![one])
    }
}

impl fmt::Display for Diagnostics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, one) in self.0.iter().enumerate() {
            if i > 0 {
                writeln!(f)?;
            }
            one.fmt(f)?;
        }
        Ok(())
    }
}

impl std::error::Error for Diagnostics {}

/// The result of most functions of the engine.
pub type Result<T, E = Diagnostic> = std::result::Result<T, E>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_stays_one_with_another_hint_and_says_so_once() {
        let error = Diagnostic::new(Code::SinkUnavailable, "no answer");
        assert!(!error.clone().hint("wait").is_outage());
        let outage = error.of_outage().hint("check the address");
        assert!(outage.is_outage());
        let hint = format!("check the address; {OUTAGE_HINT}");
        assert_eq!(outage.hint(&hint).hint, Some(hint));
    }
}
