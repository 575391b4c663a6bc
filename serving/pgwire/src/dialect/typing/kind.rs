//! What a text stands for.

use arrow::datatypes::{DataType, Field};
use datafusion::common::{Result, ScalarValue, plan_err};
use pgwire::api::Type;

use crate::dialect::json;
use crate::values::types;

/// Of a value, or of the elements of an array. Where several meet, the last in this order wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// NULL, a parameter or a literal, which takes the type of what it meets.
    Unknown,
    /// A literal that is a JSON array or object.
    Document,
    Json,
    /// A view's JSON. It is sent as `jsonb`, but keeps its text as `json` does.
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
    pub fn of(field: &Field) -> Self {
        match field.data_type() {
            DataType::List(item) if item.data_type().is_nested() => Self::Other,
            DataType::List(_) | DataType::Utf8View | DataType::Utf8 => match Self::of_type(&types::of_field(field)) {
                Self::Jsonb if types::marked(field).is_none() => Self::Stored,
                other => other,
            },
            _ => Self::Other,
        }
    }

    pub fn of_type(pg_type: &Type) -> Self {
        match *types::element(pg_type).unwrap_or(pg_type) {
            Type::JSON => Self::Json,
            Type::JSONB => Self::Jsonb,
            Type::UUID => Self::Uuid,
            _ => Self::Other,
        }
    }

    pub fn of_literal(value: &ScalarValue) -> Self {
        match value.try_as_str().flatten().map(json::validate) {
            Some(Ok(text)) if text.starts_with(['[', '{']) => Self::Document,
            Some(Err(_)) => Self::Word,
            None if !value.is_null() => Self::Other,
            _ => Self::Unknown,
        }
    }

    pub fn common(kinds: impl IntoIterator<Item = Self>) -> Self {
        kinds.into_iter().max().unwrap_or(Self::Unknown)
    }

    pub fn is_json(self) -> bool {
        matches!(self, Self::Json | Self::Stored | Self::Jsonb)
    }

    pub fn is_open(self) -> bool {
        matches!(self, Self::Unknown | Self::Document | Self::Word)
    }

    /// Once a constant has become a column or a result, it is text.
    pub fn settled(self) -> Self {
        if self.is_open() { Self::Other } else { self }
    }

    /// A ROW doesn't tell which of its fields are JSON, so these would count as texts.
    pub fn check_by_value(kinds: &[Self]) -> Result<()> {
        if kinds.contains(&Self::Row) {
            return plan_err!("a ROW that holds JSON cannot be compared or converted; use its fields, or json_build_object");
        }
        Ok(())
    }

    pub fn or(self, other: Self) -> Self {
        if self == Self::Other { other } else { self }
    }

    /// The function that converts it, if one is needed.
    pub fn conversion(self, to: Self) -> Option<&'static str> {
        match to {
            Self::Uuid if self.is_open() => Some("uuid_in"),
            Self::Jsonb if self < to => Some("jsonb_in"),
            _ => None,
        }
    }

    pub fn pg_type(self, data_type: &DataType) -> Type {
        let (scalar, array) = match self {
            Self::Json => (Type::JSON, Type::JSON_ARRAY),
            Self::Stored | Self::Jsonb => (Type::JSONB, Type::JSONB_ARRAY),
            Self::Uuid => (Type::UUID, Type::UUID_ARRAY),
            _ => return types::of_data_type(data_type),
        };

        match data_type {
            DataType::List(item) if item.data_type().is_string() => array,
            _ if data_type.is_string() => scalar,
            _ => types::of_data_type(data_type),
        }
    }
}
