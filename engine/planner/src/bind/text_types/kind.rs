//! What a text stands for.

use datafusion::common::{Result, ScalarValue, plan_err};
use tiderace_functions::postgres::document::validate;

/// Of a value, or of the elements of an array. Where several meet, the last in this order wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// NULL, a parameter or a literal, which takes the type of what it meets.
    Unknown,
    /// A literal that is a JSON array or object.
    Document,
    /// The type JSON of a job or a batch query. Documents embed it, but it is compared as text.
    Declared,
    Json,
    /// A view's JSON, to a client. It is sent as `jsonb`, but keeps its text as `json` does.
    Stored,
    /// A literal that is no JSON.
    Word,
    Jsonb,
    Uuid,
    /// What its Arrow type says.
    Other,
    /// A ROW that holds JSON, as text.
    Row,
}

impl Kind {
    pub(super) fn of_literal(value: &ScalarValue) -> Self {
        match value.try_as_str().flatten().map(validate) {
            Some(Ok(text)) if text.starts_with(['[', '{']) => Self::Document,
            Some(Err(_)) => Self::Word,
            None if !value.is_null() => Self::Other,
            _ => Self::Unknown,
        }
    }

    pub(super) fn common(kinds: impl IntoIterator<Item = Self>) -> Self {
        kinds.into_iter().max().unwrap_or(Self::Unknown)
    }

    pub(super) fn is_json(self) -> bool {
        matches!(self, Self::Json | Self::Stored | Self::Jsonb)
    }

    pub(super) fn is_open(self) -> bool {
        matches!(self, Self::Unknown | Self::Document | Self::Word)
    }

    /// Once a constant has become a column or a result, it is text.
    pub(super) fn settled(self) -> Self {
        if self.is_open() { Self::Other } else { self }
    }

    /// A ROW doesn't tell which of its fields are JSON, so these would count as texts.
    pub(super) fn check_by_value(kinds: &[Self]) -> Result<()> {
        if kinds.contains(&Self::Row) {
            return plan_err!("a ROW that holds JSON cannot be compared or converted; use its fields, or json_build_object");
        }
        Ok(())
    }

    pub(super) fn or(self, other: Self) -> Self {
        if self == Self::Other { other } else { self }
    }

    /// The function that converts it, if one is needed.
    pub(super) fn conversion(self, to: Self) -> Option<&'static str> {
        match to {
            Self::Uuid if self.is_open() => Some("uuid_in"),
            Self::Jsonb if self < to => Some("jsonb_in"),
            _ => None,
        }
    }
}
