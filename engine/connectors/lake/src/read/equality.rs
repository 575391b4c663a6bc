//! Iceberg's deletes by value, as Flink writes them.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, PoisonError};

use arrow::array::{BooleanBufferBuilder, RecordBatch};
use arrow::datatypes::{Schema, SchemaRef};
use arrow::row::{Row, RowConverter, Rows, SortField};
use foldhash::fast::FixedState;
use hashbrown::HashTable;
use tiderace_base::error::{Code, Diagnostic, Result};

use super::conform::field_id;
use super::parquet_file::{ParquetFile, Wanted};
use crate::store::Store;
use crate::table::{DataFile, EqualityDeletes};

/// The memory for the deletes of one data file, and for the cache.
const BYTES_MAX: usize = 256 << 20;

/// The rows of one delete file.
#[derive(Debug)]
struct Keys {
    schema: SchemaRef,
    rows: Rows,
    index: HashTable<usize>,
}

impl Keys {
    fn read(store: &Store, deletes: &EqualityDeletes, schema: &SchemaRef) -> Result<Self> {
        let wanted = std::iter::repeat_with(|| Wanted { is_stored: true, default: None });
        let mut file = ParquetFile::open(store, &deletes.location, deletes.bytes, schema.clone(), wanted)?;
        if !file.has_all_columns() {
            return Err(file.mismatch(&"it lacks a column that it deletes by"));
        }

        let converter = converter(schema)?;
        let mut rows = converter.empty_rows(0, 0);
        for group in Vec::from_iter(file.groups()) {
            let mut reader = file.start(&group, group.rows.start)?;
            while let Some(batch) = file.read(&mut reader)? {
                converter.append(&mut rows, batch.columns()).map_err(Diagnostic::internal)?;
                check_size(&deletes.location, rows.size())?;
            }
        }

        let mut index = HashTable::with_capacity(rows.num_rows());
        for (at, row) in rows.iter().enumerate() {
            index.entry(hash(row), |other| rows.row(*other) == row, |other| hash(rows.row(*other))).or_insert(at);
        }

        Ok(Self { schema: schema.clone(), rows, index })
    }

    fn bytes(&self) -> usize {
        self.rows.size() + self.index.allocation_size()
    }
}

/// Delete files by location. Each usually applies to many data files.
#[derive(Debug, Default)]
pub struct EqualityCache(Mutex<HashMap<String, Arc<Keys>>>);

impl EqualityCache {
    fn get(&self, store: &Store, deletes: &EqualityDeletes, schema: &SchemaRef) -> Result<Arc<Keys>> {
        let mut files = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(keys) = files.get(&deletes.location).filter(|keys| keys.schema == *schema) {
            return Ok(keys.clone());
        }

        let keys = Arc::new(Keys::read(store, deletes, schema)?);
        if files.values().chain([&keys]).map(|keys| keys.bytes()).sum::<usize>() > BYTES_MAX {
            files.clear();
        }
        files.insert(deletes.location.clone(), keys.clone());
        Ok(keys)
    }
}

/// The deletes of one data file, by the indexes of their columns in its batches.
#[derive(Default)]
pub struct EqualityFilter(BTreeMap<Vec<usize>, Vec<Arc<Keys>>>);

impl EqualityFilter {
    /// Appends the columns that it needs to `read`, which has indexes in `schema`.
    pub fn load(store: &Store, schema: &Schema, file: &DataFile, read: &mut Vec<usize>, cache: &EqualityCache) -> Result<Self> {
        let mut filter = Self::default();
        let mut bytes = 0;
        for deletes in &file.equality_deletes {
            let column = |id: &i32| schema.fields().iter().position(|field| field_id(field) == Some(*id));
            let Some(columns) = deletes.field_ids.iter().map(column).collect::<Option<Vec<_>>>().filter(|all| !all.is_empty())
            else {
                return Err(unsupported(&deletes.location, "compare a nested or dropped column"));
            };
            let keys = cache.get(store, deletes, &Arc::new(schema.project(&columns).map_err(Diagnostic::internal)?))?;
            bytes += keys.bytes();
            check_size(&file.location, bytes)?;
            filter.0.entry(columns.into_iter().map(|column| find_or_add(read, column)).collect()).or_default().push(keys);
        }

        Ok(filter)
    }

    /// Clears the bits of deleted rows. NULL equals NULL here.
    pub fn apply(&self, rows: &RecordBatch, kept: &mut BooleanBufferBuilder) -> Result<()> {
        for (columns, files) in &self.0 {
            let compared = rows.project(columns).map_err(Diagnostic::internal)?;
            let encoded = converter(&compared.schema())?.convert_columns(compared.columns()).map_err(Diagnostic::internal)?;
            for (at, row) in encoded.iter().enumerate() {
                let hash = hash(row);
                if files.iter().any(|keys| keys.index.find(hash, |other| keys.rows.row(*other) == row).is_some()) {
                    kept.set_bit(at, false);
                }
            }
        }

        Ok(())
    }
}

fn find_or_add(columns: &mut Vec<usize>, column: usize) -> usize {
    columns.iter().position(|other| *other == column).unwrap_or_else(|| {
        columns.push(column);
        columns.len() - 1
    })
}

fn converter(schema: &Schema) -> Result<RowConverter> {
    RowConverter::new(schema.fields().iter().map(|field| SortField::new(field.data_type().clone())).collect())
        .map_err(Diagnostic::internal)
}

fn hash(row: Row<'_>) -> u64 {
    FixedState::default().hash_one(row)
}

fn check_size(location: &str, bytes: usize) -> Result<()> {
    if bytes > BYTES_MAX {
        Err(unsupported(location, &format!("need more than {} MiB of memory", BYTES_MAX >> 20)))
    } else {
        Ok(())
    }
}

fn unsupported(location: &str, reason: &str) -> Diagnostic {
    Diagnostic::new(Code::TableUnsupported, format!("the equality deletes of '{location}' {reason}"))
        .hint("compact the table with another program, such as Spark's rewrite_data_files")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use arrow::array::{ArrayRef, Int32Array, Int64Array};
    use arrow::datatypes::{DataType, Field};
    use parquet::arrow::ArrowWriter;
    use tiderace_connect::connect::Options;

    use super::*;
    use crate::store::Access;
    use crate::table::FIELD_ID;

    #[test]
    fn deletes_match_nulls_and_a_renamed_and_widened_column_that_is_not_selected() {
        let field =
            |name: &str, kind, id: i32| Field::new(name, kind, true).with_metadata([(FIELD_ID.into(), id.to_string())].into());
        let stored = tempfile::NamedTempFile::new().unwrap();
        let former = Arc::new(Schema::new(vec![field("v", DataType::Int32, 1)]));
        let mut writer = ArrowWriter::try_new(stored.as_file(), former.clone(), None).unwrap();
        writer.write(&RecordBatch::try_new(former, vec![Arc::new(Int32Array::from(vec![Some(2), None]))]).unwrap()).unwrap();
        writer.close().unwrap();

        let location = stored.path().display().to_string();
        let bytes = stored.as_file().metadata().unwrap().len();
        let schema = Schema::new(vec![field("k", DataType::Int64, 1), field("v", DataType::Int64, 2)]);
        let store = Store::new(&Options::new([]), Access::Read).unwrap();
        let cache = EqualityCache::default();
        let mut read = vec![1];
        let mut load = |id| {
            let equality_deletes = vec![Arc::new(EqualityDeletes { location: location.clone(), bytes, field_ids: vec![id] })];
            let file = DataFile {
                location: Default::default(),
                bytes,
                rows: None,
                partition: Default::default(),
                stats: Default::default(),
                deletes: None,
                equality_deletes,
                entry: Arc::new(()),
            };
            EqualityFilter::load(&store, &schema, &file, &mut read, &cache)
        };

        let columns = [vec![Some(2); 4], vec![Some(1), Some(2), None, Some(0)]]
            .map(|values| ("c", Arc::new(Int64Array::from(values)) as ArrayRef));
        let mut kept = BooleanBufferBuilder::new(4);
        kept.append_n(4, true);
        load(1).unwrap().apply(&RecordBatch::try_from_iter(columns).unwrap(), &mut kept).unwrap();
        assert_eq!(Vec::from_iter(kept.finish().set_indices()), [0, 3]);
        assert_eq!([2, 3].map(|id| load(id).err().unwrap().code), [Code::TableCorrupt, Code::TableUnsupported]);
        assert_eq!(read, [1, 0]);
    }
}
