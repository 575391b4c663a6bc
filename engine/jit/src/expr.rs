//! The expressions that can be compiled.

use arrow::datatypes::DataType;

use crate::columns::Layout;

/// How a value is held while it is computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// True or false.
    Boolean,
    /// 64 signed bits: an integer, a date, a timestamp or an unscaled decimal. A longer decimal declines its batch.
    Integer,
    /// A double, which also holds every 32-bit float. A NaN that is compared or returned declines its batch, as its sign and
    /// payload depend on the order of operands.
    Float,
}

impl Kind {
    /// The kind of a column's values; `None` if compiled code cannot read or write the column.
    #[must_use]
    pub fn of(data_type: &DataType) -> Option<Self> {
        Layout::of(data_type).map(Layout::kind)
    }
}

/// An expression over one row, with SQL's rules for NULL.
///
/// All parts are computed for all rows, but a part declines a batch only for a row that needs it: one that takes its branch of a
/// CASE, or that the left side of its AND or OR doesn't decide.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Expr {
    /// An input column, by its index.
    Input(usize),
    /// NULL.
    Null(Kind),
    /// A boolean constant.
    Boolean(bool),
    /// An integer constant.
    Integer(i64),
    /// A float constant.
    Float(f64),
    /// An operation on one value.
    Unary(Unary, Box<Expr>),
    /// An operation on two values of one kind.
    Binary(Binary, Box<Expr>, Box<Expr>),
    /// The value paired with the first true condition, or else the last expression.
    Case(Vec<(Expr, Expr)>, Box<Expr>),
}

/// An operation on one value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unary {
    /// NOT.
    Not,
    /// IS NULL.
    IsNull,
    /// Minus. Declines on overflow.
    Negate,
    /// The absolute value. Declines on overflow.
    Abs,
    /// The integer itself. Declines if it is outside these inclusive bounds.
    Within(i64, i64),
    /// The float itself. Declines if it is infinite.
    Finite,
    /// An integer divided by this positive number, rounded half away from zero.
    RoundedQuotient(i64),
    /// The double nearest to an integer.
    ToFloat,
    /// The 32-bit float nearest to a double.
    ToFloat32,
    /// 0 or 1 for a boolean; a float rounded half to even. Declines from a magnitude of 2⁵¹.
    ToInteger,
}

/// An operation on two values. Integer arithmetic declines on overflow and on division by zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Binary {
    /// The sum.
    Add,
    /// The difference.
    Subtract,
    /// The product.
    Multiply,
    /// The quotient; truncated for integers.
    Divide,
    /// The remainder of integers, with the sign of the dividend.
    Remainder,
    /// A comparison of numbers, in which −0.0 equals 0.0.
    Compare(Comparison),
    /// IS DISTINCT FROM, for numbers.
    Distinct,
    /// AND.
    And,
    /// OR.
    Or,
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Comparison {
    /// `=`
    Equal,
    /// `<>`
    NotEqual,
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
}

impl Expr {
    /// `op` applied to this expression.
    #[must_use]
    pub fn unary(self, op: Unary) -> Self {
        Self::Unary(op, Box::new(self))
    }

    /// `self op right`.
    #[must_use]
    pub fn binary(self, op: Binary, right: Self) -> Self {
        Self::Binary(op, Box::new(self), Box::new(right))
    }

    /// Whether any part is an input.
    #[must_use]
    pub fn reads_input(&self) -> bool {
        matches!(self, Self::Input(_)) || self.operands().into_iter().any(Self::reads_input)
    }

    /// The number of nodes in the tree.
    #[must_use]
    pub fn nodes(&self) -> usize {
        1 + self.operands().into_iter().map(Self::nodes).sum::<usize>()
    }

    /// Whether an input is part of a factor of some product.
    pub(crate) fn multiplies(&self, input: usize) -> bool {
        match self {
            Self::Binary(Binary::Multiply, ..) => self.reads(input),
            _ => self.operands().into_iter().any(|operand| operand.multiplies(input)),
        }
    }

    /// Whether the value is NULL exactly where one of the inputs that it reads is.
    pub(crate) fn is_strict(&self) -> bool {
        match self {
            Self::Null(_) | Self::Case(..) | Self::Unary(Unary::IsNull, _) => false,
            Self::Binary(Binary::Distinct | Binary::And | Binary::Or, ..) => false,
            _ => self.operands().into_iter().all(Self::is_strict),
        }
    }

    pub(crate) fn reads(&self, input: usize) -> bool {
        *self == Self::Input(input) || self.operands().into_iter().any(|operand| operand.reads(input))
    }

    fn operands(&self) -> Vec<&Self> {
        match self {
            Self::Input(_) | Self::Null(_) | Self::Boolean(_) | Self::Integer(_) | Self::Float(_) => Vec::new(),
            Self::Unary(_, operand) => vec![operand],
            Self::Binary(_, left, right) => vec![left, right],
            Self::Case(branches, otherwise) => {
                branches.iter().flat_map(|(when, then)| [when, then]).chain([&**otherwise]).collect()
            }
        }
    }
}
