//! Rewrites that depend on types. The syntax tree has none, so each is written as an internal operator, for `bind::types::by_type`.

use sqlparser::ast::{BinaryOperator, Expr, Value};

use crate::parse::marker::marker;

/// What to do with the left operand.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ByType {
    /// A call of `array_prepend` or `array_sort`: use Flink's if only that takes the arguments.
    ArrayOverload,
    /// Add an INTERVAL to the right operand.
    PeriodEnd,
    /// Drop a fraction.
    Whole,
    /// Write a float or a boolean as Flink does.
    Text,
    /// Parse a string as a time, or else give NULL.
    Time,
    /// Truncate to the type of the right operand, if that is an integer.
    IntegerResult,
    /// Count only the outer elements of an array.
    Cardinality,
    /// Give NULL for negative subscripts.
    Subscripts,
    /// Add leading zeros to the fields of a time in a string.
    Padded,
    /// Write an ARRAY, MAP or ROW as Flink does.
    NestedText,
    /// Give a time plus a multiple of an INTERVAL the type that it has with that INTERVAL alone.
    Moved,
    /// A call of `substring`: search for its second argument if that is text.
    PatternSubstring,
    /// A call such as `coalesce`: give its string literals the type of the other values, if they have no common type otherwise.
    Alternatives,
}

/// In the order of the enum.
const OPERATORS: [(ByType, &str); 13] = [
    (ByType::ArrayOverload, marker!("array overload")),
    (ByType::PeriodEnd, marker!("period end")),
    (ByType::Whole, marker!("whole")),
    (ByType::Text, marker!("text")),
    (ByType::Time, marker!("time")),
    (ByType::IntegerResult, marker!("integer result")),
    (ByType::Cardinality, marker!("cardinality")),
    (ByType::Subscripts, marker!("subscripts")),
    (ByType::Padded, marker!("padded")),
    (ByType::NestedText, marker!("nested text")),
    (ByType::Moved, marker!("moved")),
    (ByType::PatternSubstring, marker!("pattern substring")),
    (ByType::Alternatives, marker!("alternatives")),
];

impl ByType {
    pub(crate) fn from_operator(op: &BinaryOperator) -> Option<Self> {
        let BinaryOperator::Custom(name) = op else { return None };
        OPERATORS.iter().find(|(_, known)| known == name).map(|(rewrite, _)| *rewrite)
    }

    pub(in crate::normalize) fn of(self, value: &Expr) -> Expr {
        self.with(value, &Expr::value(Value::Null))
    }

    pub(super) fn with(self, value: &Expr, other: &Expr) -> Expr {
        let op = BinaryOperator::Custom(OPERATORS[self as usize].1.to_owned());
        Expr::BinaryOp { left: Box::new(value.clone()), op, right: Box::new(other.clone()) }
    }
}
