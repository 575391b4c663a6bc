//! Asks a source that ends for the rows of some keys only. Not a stable interface.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::compute::{cast, concat};
use arrow::datatypes::{DataType, Int64Type, TimeUnit};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::{Expr, ident, lit};

/// The days since 1970 of the years 1 to 9999, which all servers can parse.
const CALENDAR_DAYS: std::ops::RangeInclusive<i64> = -719_162..=2_932_896;
const DAY_US: i64 = 86_400_000_000;

/// Which stored values a value of a key stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spelling {
    /// Only itself.
    Exact,
    /// Itself with any trailing blanks, or zero bytes.
    Padded,
    /// Any text of the same UUID.
    Uuid,
}

/// One column of the keys.
#[derive(Clone, Debug)]
pub struct KeyColumn {
    /// As the table declares it.
    pub name: String,
    /// One for each key.
    pub values: ArrayRef,
    /// Which stored values they stand for.
    pub spelling: Spelling,
    /// Stored times count as truncated to so many fractional digits.
    pub time_digits: u8,
}

impl KeyColumn {
    /// Whether a condition can name each value. A copy puts NULL and U+FFFD for values that its target can't hold.
    fn is_plain(&self) -> bool {
        let is_in_calendar = |per_day: i64| {
            cast(&self.values, &DataType::Int64).is_ok_and(|numbers| {
                numbers.as_primitive::<Int64Type>().values().iter().all(|n| CALENDAR_DAYS.contains(&n.div_euclid(per_day)))
            })
        };

        match self.values.data_type() {
            _ if self.values.null_count() > 0 => false,
            DataType::Date32 => is_in_calendar(1),
            DataType::Timestamp(TimeUnit::Microsecond, _) => is_in_calendar(DAY_US),
            DataType::Time64(TimeUnit::Microsecond) | DataType::Decimal128(_, 0..) => true,
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => true,
            kind if kind.is_string() => self.all_texts(|text| !text.contains(['\0', char::REPLACEMENT_CHARACTER])),
            kind => kind.is_signed_integer(),
        }
    }

    /// Whether the values are texts that all pass `test`.
    pub fn all_texts(&self, test: impl Fn(&str) -> bool) -> bool {
        self.values.data_type().is_string()
            && cast(&self.values, &DataType::Utf8View).is_ok_and(|texts| texts.as_string_view().iter().flatten().all(test))
    }
}

/// A source must deliver all rows that have one of these keys, and may deliver others. So it ignores any column for which it is
/// unsure what its server takes for equal.
#[derive(Clone, Debug)]
pub struct KeySelection {
    columns: Vec<KeyColumn>,
}

impl KeySelection {
    /// The columns have the same length, which isn't 0. `None` if a condition can name none of them.
    #[must_use]
    pub fn new(mut columns: Vec<KeyColumn>) -> Option<Self> {
        columns.retain(KeyColumn::is_plain);
        (!columns.is_empty()).then_some(Self { columns })
    }

    /// At least one. They have no NULL.
    #[must_use]
    pub fn columns(&self) -> &[KeyColumn] {
        &self.columns
    }

    /// The keys of both; `None` if they have no column in common.
    #[must_use]
    pub fn union(&self, other: &Self) -> Option<Self> {
        let joined = |own: &KeyColumn| {
            let same = other.columns.iter().find(|column| column.name == own.name && column.spelling == own.spelling)?;
            let values = concat(&[own.values.as_ref(), same.values.as_ref()]).ok()?;
            Some(KeyColumn { values, ..own.clone() })
        };
        Self::new(self.columns.iter().filter_map(joined).collect())
    }

    /// For [`ScanHints::filter`](crate::connect::ScanHints::filter).
    #[must_use]
    pub fn filter(&self) -> Option<Expr> {
        let among = |column: &KeyColumn| {
            let values = (0..column.values.len()).map(|row| ScalarValue::try_from_array(&column.values, row).ok().map(lit));
            Some(ident(&column.name).in_list(values.collect::<Option<_>>()?, false))
        };
        self.columns.iter().filter(|column| column.spelling == Spelling::Exact).filter_map(among).reduce(Expr::and)
    }
}
