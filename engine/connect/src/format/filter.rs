//! The conditions that a plan gives to decoders, so that they needn't build the texts of rows that it will drop.

use std::ops::RangeInclusive;

use arrow::datatypes::Schema;

/// A row that fails `condition` may have empty strings in the columns `texts`. It is still checked and delivered.
/// `C` identifies a column.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct RowFilter<C = String> {
    pub condition: Condition<C>,
    pub texts: Vec<C>,
}

/// No comparison holds for NULL.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Condition<C = String> {
    All(Vec<Self>),
    Any(Vec<Self>),
    /// For integers, the days of dates, unscaled decimals, and booleans as 0 and 1.
    Within(C, RangeInclusive<i64>),
    Equals(C, String),
}

impl RowFilter {
    #[must_use]
    pub fn new(condition: Condition, texts: Vec<String>) -> Self {
        Self { condition, texts }
    }

    /// With indexes into `schema`. A comparison of another column, such as metadata, holds for all rows.
    pub(super) fn resolve(&self, schema: &Schema) -> RowFilter<usize> {
        let texts = self.texts.iter().filter_map(|name| schema.index_of(name).ok()).collect();
        RowFilter { condition: self.condition.resolve(schema), texts }
    }
}

impl Condition {
    fn resolve(&self, schema: &Schema) -> Condition<usize> {
        let each = |parts: &[Self]| parts.iter().map(|part| part.resolve(schema)).collect();
        let resolved = match self {
            Self::All(parts) => Ok(Condition::All(each(parts))),
            Self::Any(parts) => Ok(Condition::Any(each(parts))),
            Self::Within(name, range) => schema.index_of(name).map(|at| Condition::Within(at, range.clone())),
            Self::Equals(name, text) => schema.index_of(name).map(|at| Condition::Equals(at, text.clone())),
        };
        resolved.unwrap_or(Condition::All(Vec::new()))
    }
}
