//! Rewrites canonical keys and rows for columns that an edit has moved or widened.

use arrow::compute::{CastOptions, SortOptions, cast_with_options};
use arrow::datatypes::{DataType, SchemaRef};

use crate::aggregate::call::plain;
use crate::error::{Diagnostic, Result};
use crate::key::{Keys, RowCodec};
use crate::state::ColumnMap;
use crate::state::edit::{Verdict, require};
use crate::state::reshape::TypeChange;

pub(super) const ASCENDING: SortOptions = SortOptions { descending: false, nulls_first: true };

/// `map` for the inputs `old` and `new`, without the columns whose stored values can't be carried over. With retractions that
/// includes a finer type, as a retraction could be more precise than the value that it has to remove.
pub(super) fn carried(map: &ColumnMap, old: &SchemaRef, new: &SchemaRef, append_only: bool) -> Verdict<ColumnMap> {
    require(
        map.sources.len() == new.fields().len() && map.old.fields().len() == old.fields().len(),
        "its input has other columns",
    )?;

    let sources = new.fields().iter().zip(&map.sources).map(|(after, source)| {
        let before = old.fields().get((*source)?)?;
        let change = TypeChange::of(plain(before.data_type()), plain(after.data_type()))?;
        source.filter(|_| (append_only || change != TypeChange::Finer) && (after.is_nullable() || !before.is_nullable()))
    });
    Ok(ColumnMap::new(old.clone(), new.clone(), sources.collect()))
}

/// The old and the new type of a carried column.
pub(super) fn types(map: &ColumnMap, column: usize) -> Option<[&DataType; 2]> {
    Some([plain(map.old.field(map.source(column)?).data_type()), plain(map.new.field(column).data_type())])
}

/// Whether the values of a carried column keep their canonical bytes.
pub(super) fn keeps_bytes(map: &ColumnMap, column: usize) -> bool {
    types(map, column).is_some_and(|[old, new]| match (old, new) {
        (DataType::Decimal128(_, old), DataType::Decimal128(_, new)) => old == new,
        _ => TypeChange::of(old, new) == Some(TypeChange::None) || old.is_floating() && new.is_floating(),
    })
}

pub(super) fn codec(schema: &SchemaRef, columns: &[(usize, SortOptions)]) -> Result<RowCodec> {
    RowCodec::new(columns.iter().map(|(at, order)| (plain(schema.field(*at).data_type()).clone(), *order)).collect())
}

pub(super) fn ascending(columns: &[usize]) -> Vec<(usize, SortOptions)> {
    columns.iter().map(|column| (*column, ASCENDING)).collect()
}

/// Turns canonical rows of old columns into those of new ones.
#[derive(Debug)]
pub(crate) struct Recode {
    old: RowCodec,
    /// For each new column, its position among the old ones, and its type.
    picks: Vec<(usize, DataType)>,
    new: RowCodec,
}

impl Recode {
    /// For these key columns of these inputs; `None` if keys keep their bytes.
    pub(crate) fn of_keys(
        map: &ColumnMap,
        old_input: &SchemaRef,
        old_keys: &[usize],
        new_input: &SchemaRef,
        new_keys: &[usize],
    ) -> Verdict<Option<Self>> {
        const OTHER_COLUMNS: &str = "its key has other columns";

        require(old_keys.len() == new_keys.len(), OTHER_COLUMNS)?;
        let mut picks = Vec::new();
        let mut sources = vec![None; new_input.fields().len()];
        for column in new_keys {
            let is_source = |at: &usize| map.source(*column) == Some(old_keys[*at]) && !picks.contains(at);
            let pick = (0..old_keys.len()).find(is_source).ok_or(OTHER_COLUMNS)?;
            sources[*column] = Some(old_keys[pick]);
            picks.push(pick);
        }

        // A key that is read again with more digits would start a second group.
        let map = carried(&ColumnMap::new(old_input.clone(), new_input.clone(), sources), old_input, new_input, false)?;
        require(new_keys.iter().all(|column| map.source(*column).is_some()), "the type of its key has changed")?;
        Self::new(&map, &ascending(old_keys), &ascending(new_keys), picks)
    }

    /// For carried columns in the same positions.
    pub(super) fn of_rows(map: &ColumnMap, old: &[(usize, SortOptions)], new: &[(usize, SortOptions)]) -> Verdict<Option<Self>> {
        Self::new(map, old, new, (0..new.len()).collect())
    }

    fn new(
        map: &ColumnMap,
        old: &[(usize, SortOptions)],
        new: &[(usize, SortOptions)],
        picks: Vec<usize>,
    ) -> Verdict<Option<Self>> {
        if picks.is_sorted() && new.iter().all(|(column, _)| keeps_bytes(map, *column)) {
            return Ok(None);
        }

        let kinds = new.iter().map(|(column, _)| plain(map.new.field(*column).data_type()).clone());
        Ok(Some(Self {
            old: codec(&map.old, old).map_err(|error| error.message)?,
            picks: picks.into_iter().zip(kinds).collect(),
            new: codec(&map.new, new).map_err(|error| error.message)?,
        }))
    }

    /// Rewrites rows, with their hashes; `out` is emptied first.
    pub(crate) fn apply<'r>(&self, rows: impl ExactSizeIterator<Item = &'r [u8]>, out: &mut Keys) -> Result<()> {
        let count = rows.len();
        let old = self.old.decode(rows)?;
        let options = CastOptions { safe: false, ..CastOptions::default() };
        let columns = self.picks.iter().map(|(at, kind)| cast_with_options(&old[*at], kind, &options));
        self.new.encode(&columns.collect::<Result<Vec<_>, _>>().map_err(Diagnostic::internal)?, count, None, out)
    }

    /// `keys`, rewritten into `buffer` if there is a `recode`.
    pub(crate) fn keys<'k>(recode: Option<&Self>, keys: &'k Keys, buffer: &'k mut Keys) -> Result<&'k Keys> {
        let Some(recode) = recode.filter(|_| !keys.hashes.is_empty()) else { return Ok(keys) };
        recode.apply((0..keys.hashes.len()).map(|at| keys.key(at)), buffer)?;
        Ok(buffer)
    }
}
