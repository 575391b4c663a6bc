//! Rewrites stored rows for the columns of an edited query.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, new_null_array};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};

use super::edit::{Verdict, require};
use super::{ColumnMap, Fit, RowFormat, Rows};
use crate::batch::{DeltaBatch, Weights};
use crate::chain::{ChainCx, FusedChain};
use crate::error::{Diagnostic, Result};
use crate::rank::batch_of;
use crate::types::data_type_name;
use crate::{RowAccounts, Watermark};

/// How the type of a column has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TypeChange {
    /// Its values are stored as the same bytes.
    None,
    /// It has a greater range.
    Wider,
    /// It has a greater precision, so a value that is read again may differ from the stored one.
    Finer,
}

impl TypeChange {
    /// `None` if the new type doesn't hold all values of the old one.
    pub(crate) fn of(old: &DataType, new: &DataType) -> Option<Self> {
        use DataType as T;

        let finer_if = |is_finer: bool| Some(if is_finer { Self::Finer } else { Self::Wider });
        match (old, new) {
            _ if old == new => Some(Self::None),
            (T::Dictionary(_, old), new) => Self::of(old, new),
            (T::Utf8 | T::LargeUtf8 | T::Utf8View, T::Utf8 | T::LargeUtf8 | T::Utf8View)
            | (T::Binary | T::LargeBinary | T::BinaryView, T::Binary | T::LargeBinary | T::BinaryView) => Some(Self::None),
            (T::Timestamp(old, Some(_)), T::Timestamp(new, Some(_))) if old == new => Some(Self::None),
            (T::Float32 | T::Int8 | T::Int16 | T::Int32, T::Float64) => Some(Self::Finer),
            (_, T::Int16 | T::Int32 | T::Int64) if old.is_integer() && old.primitive_width() < new.primitive_width() => {
                Some(Self::Wider)
            }
            (_, T::Decimal128(precision, scale)) => {
                let (old_digits, old_scale) = match old {
                    T::Int8 => (3, 0),
                    T::Int16 => (5, 0),
                    T::Int32 => (10, 0),
                    T::Int64 => (19, 0),
                    T::Decimal128(precision, scale) => (i16::from(*precision) - i16::from(*scale), *scale),
                    _ => return None,
                };
                finer_if(*scale > old_scale)
                    .filter(|_| *scale >= old_scale && i16::from(*precision) - i16::from(*scale) >= old_digits)
            }
            _ => None,
        }
    }
}

impl ColumnMap {
    /// The old column with the values of a new one.
    pub(crate) fn source(&self, column: usize) -> Option<usize> {
        self.sources.get(column).copied().flatten()
    }

    /// Whether the columns `new` have the values of the columns `old`, in that order.
    pub(crate) fn pairs(&self, old: &[usize], new: &[usize]) -> bool {
        new.iter().map(|column| self.source(*column)).eq(old.iter().copied().map(Some))
    }

    /// Refuses unless the key `new` has the same bytes, and so the same hash, as the key `old`.
    pub(crate) fn require_key(&self, old: &[usize], new: &[usize]) -> Verdict<()> {
        require(self.pairs(old, new), "its key has other columns, or has them in another order")?;
        let change =
            |(old, new): (&usize, &usize)| TypeChange::of(self.old.field(*old).data_type(), self.new.field(*new).data_type());
        require(old.iter().zip(new).all(|pair| change(pair) == Some(TypeChange::None)), "the type of its key has changed")
    }

    /// [`reshape`](Self::reshape) for an operator that stores all columns.
    pub(crate) fn reshape_all(&self, allows_new_values: bool) -> Verdict<Reshape> {
        self.reshape(&Vec::from_iter(0..self.old.fields().len()), &Vec::from_iter(0..self.new.fields().len()), allows_new_values)
    }

    /// How rows of the old columns `old` become rows of the new columns `new`. Pass `allows_new_values` only if no retraction has
    /// to equal a stored row: it would have a value where the stored row has NULL, or a more precise one.
    pub(crate) fn reshape(&self, old: &[usize], new: &[usize], allows_new_values: bool) -> Verdict<Reshape> {
        let mut sources = Vec::new();
        let mut fields = Vec::new();
        let mut is_retyped = false;
        for column in new {
            let field = self.new.fields().get(*column).ok_or("its input has other columns")?;
            fields.push(Field::new(field.name(), field.data_type().clone(), true));
            let Some(source) = self.source(*column) else {
                require(allows_new_values, "it stores one more column, so retractions would not match its stored rows")?;
                require(field.is_nullable(), "it stores one more column, which cannot be NULL in its stored rows")?;
                sources.push(None);
                continue;
            };

            sources.push(Some(old.iter().position(|at| *at == source).ok_or("it needs a column that it has not stored")?));
            let before = self.old.fields().get(source).ok_or("its input has other columns")?;
            require(field.is_nullable() || !before.is_nullable(), "a stored column may no longer be NULL")?;

            let change = TypeChange::of(before.data_type(), field.data_type());
            let Some(change) = change.filter(|change| allows_new_values || *change != TypeChange::Finer) else {
                let [from, to] = [before, field].map(|field| data_type_name(field.data_type()));
                return Err(format!("a stored column has changed from {from} to {to}"));
            };

            is_retyped |= change != TypeChange::None;
        }

        let format = |format: Result<RowFormat>| format.map_err(|error| error.message);
        let schema: SchemaRef = Arc::new(Schema::new(fields));
        Ok(Reshape {
            old: format(RowFormat::of_columns(&self.old, old))?,
            new: format(RowFormat::new(&schema))?,
            sources,
            is_retyped,
        })
    }

    /// Refuses a filter that might read more than the first `stored` columns of a stored row.
    pub(crate) fn require_filter_within(&self, stored: usize) -> Verdict<()> {
        let is_known = stored == self.sources.len() && self.sources.iter().all(Option::is_some);
        let can_run = self.filter.as_ref().is_none_or(|filter| is_known && !filter.uses_time());
        require(can_run, "the new filter cannot be run on its stored rows")
    }
}

/// Turns rows of an operator's old stored columns into rows of its new ones.
#[derive(Debug)]
pub(crate) struct Reshape {
    old: RowFormat,
    new: RowFormat,
    /// For each new stored column, its position among the old ones.
    sources: Vec<Option<usize>>,
    is_retyped: bool,
}

impl Reshape {
    pub(crate) fn fit(&self) -> Fit {
        if self.adds_columns() {
            Fit::Forward("it stores one more column, which is NULL in its stored rows".to_owned())
        } else if self.drops_columns() {
            Fit::Convert("it stores fewer columns".to_owned())
        } else if self.is_retyped {
            Fit::Convert("a stored column has a wider type".to_owned())
        } else if self.sources.iter().copied().eq((0..self.old.schema().fields().len()).map(Some)) {
            Fit::Same
        } else {
            Fit::Convert("it stores its columns in another order".to_owned())
        }
    }

    pub(crate) fn adds_columns(&self) -> bool {
        self.sources.contains(&None)
    }

    /// Whether rows that differed may become equal.
    pub(crate) fn drops_columns(&self) -> bool {
        (0..self.old.schema().fields().len()).any(|column| !self.sources.contains(&Some(column)))
    }

    /// Whether encoded rows that are equal in the old columns `equal` stay in their order, or become equal.
    pub(crate) fn keeps_order(&self, equal: &[usize]) -> bool {
        let (old, new) = (self.old.schema(), self.new.schema());
        // Equal keys may hold different floats: −0.0 and 0.0.
        let mut known: Vec<usize> = equal.iter().copied().filter(|at| is_exact_key(old.field(*at).data_type())).collect();
        for (field, source) in new.fields().iter().zip(&self.sources) {
            let Some(source) = source.filter(|source| !known.contains(source)) else { continue };
            let (before, after) = (old.field(source).data_type(), field.data_type());
            let has_same_bytes = TypeChange::of(before, after) == Some(TypeChange::None)
                || before.is_signed_integer() && after.is_signed_integer();
            if !has_same_bytes || (0..source).any(|earlier| !known.contains(&earlier)) {
                return false;
            }
            known.push(source);
        }

        true
    }

    /// The new stored columns, all nullable, of `rows` rows with these old ones.
    pub(crate) fn apply(&self, old: &[ArrayRef], rows: usize) -> Result<RecordBatch> {
        let options = CastOptions { safe: false, ..CastOptions::default() };
        let columns = self.new.schema().fields().iter().zip(&self.sources).map(|(field, source)| match source {
            Some(source) => cast_with_options(&old[*source], field.data_type(), &options).map_err(Diagnostic::internal),
            None => Ok(new_null_array(field.data_type(), rows)),
        });
        batch_of(self.new.schema(), columns.collect::<Result<_>>()?, rows)
    }

    /// Like `apply`, for encoded rows. Bytes after a row are ignored.
    pub(crate) fn decode<'r>(&self, rows: impl IntoIterator<Item = &'r [u8]>) -> Result<RecordBatch> {
        let rows: Vec<&[u8]> = rows.into_iter().collect();
        self.apply(&self.old.decode_columns(rows.iter().copied())?, rows.len())
    }

    /// Like `decode`, and also encodes the new rows; `out` is emptied first.
    pub(crate) fn rewrite<'r>(&self, rows: impl IntoIterator<Item = &'r [u8]>, out: &mut Rows) -> Result<RecordBatch> {
        let batch = self.decode(rows)?;
        self.new.encode(&batch, out)?;
        Ok(batch)
    }
}

/// Whether a value of this type can be recovered exactly from a key.
pub(crate) fn is_exact_key(data_type: &DataType) -> bool {
    match data_type {
        DataType::Dictionary(_, values) => is_exact_key(values),
        DataType::Struct(fields) => fields.iter().all(|field| is_exact_key(field.data_type())),
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) | DataType::Map(item, _) => {
            is_exact_key(item.data_type())
        }
        other => !other.is_floating(),
    }
}

/// For each row, whether it passes an edit's filter. Fails if the filter fails for a row.
pub(crate) fn passing(filter: &FusedChain, rows: RecordBatch) -> Result<Vec<bool>> {
    let mut passes = vec![false; rows.num_rows()];
    // A chain keeps weights with their rows, so they can carry the rows' numbers.
    let numbered = DeltaBatch::new(rows, Weights::Signed((1..=passes.len() as i64).collect()));
    let accounts = &mut RowAccounts { node: "the new filter on stored rows".to_owned(), ..RowAccounts::default() };
    for part in filter.apply(numbered, &mut ChainCx { time_us: 0, watermark: Watermark::MIN, rows: accounts })? {
        for row in 0..part.num_rows() {
            passes[part.weights.get(row) as usize - 1] = true;
        }
    }

    Ok(passes)
}

/// The reason for converting the rows of a join with a [`ColumnMap::filter`].
pub(crate) fn filtered(maps: &[ColumnMap]) -> Fit {
    match maps.iter().any(|map| map.filter.is_some()) {
        true => Fit::Convert("stored rows that fail the stricter filter are removed".to_owned()),
        false => Fit::Same,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use DataType::{Decimal128, Float32, Float64, Int32, Int64, Utf8, Utf8View};

    use super::*;

    fn map(old: &[DataType], new: &[(DataType, Option<usize>)]) -> ColumnMap {
        let schema = |types: Vec<&DataType>| {
            Arc::new(Schema::new(types.into_iter().map(|kind| Field::new("c", kind.clone(), true)).collect::<Vec<_>>()))
        };
        let sources = new.iter().map(|(_, source)| *source).collect();
        ColumnMap::new(schema(old.iter().collect()), schema(new.iter().map(|(kind, _)| kind).collect()), sources)
    }

    #[test]
    fn only_lossless_types_convert_and_finer_ones_only_without_retractions() {
        let converts = |old: DataType, new: DataType| {
            [true, false].map(|appends| map(std::slice::from_ref(&old), &[(new.clone(), Some(0))]).reshape_all(appends).is_ok())
        };
        assert_eq!(converts(Int32, Int64), [true, true]);
        assert_eq!(converts(Int64, Decimal128(19, 0)), [true, true]);
        assert_eq!(converts(Float32, Float64), [true, false]);
        assert_eq!(converts(Decimal128(10, 2), Decimal128(12, 4)), [true, false]);

        for (old, new) in [(Int64, Int32), (Int64, Float64), (Decimal128(10, 2), Decimal128(10, 4)), (Int64, Utf8)] {
            assert_eq!(converts(old, new), [false, false]);
        }
        assert_eq!(map(&[Utf8], &[(Utf8View, Some(0))]).reshape_all(false).unwrap().fit(), Fit::Same);
    }

    #[test]
    fn ties_keep_their_order_only_if_the_deciding_columns_stay_in_front() {
        let keeps = |sources: &[usize], equal: &[usize]| {
            let old = [Int64, Int64, Float64];
            let new: Vec<_> = sources.iter().map(|at| (old[*at].clone(), Some(*at))).collect();
            map(&old, &new).reshape_all(false).unwrap().keeps_order(equal)
        };

        assert!(keeps(&[0, 1], &[]));
        assert!(!keeps(&[1, 2], &[]));
        assert!(keeps(&[1, 2], &[0]));
        assert!(keeps(&[1, 0, 2], &[1]));
        assert!(!keeps(&[2, 0, 1], &[2]), "equal floats may have different bytes");
    }
}
