//! The canonical key of a row: the same hash, equality and order in every process and release.
//!
//! Keys place rows on cores and name records of state, so their bytes and hashes must not depend on a library's version: the hash is
//! xxh3-64 with seed 0 over the bytes written here. One NaN, −0 = +0; NULL equals NULL; bytes ascend as the values do, NULL first.
//!
//! A key is its columns, concatenated. Each is self-delimiting, so no key of the same columns is a prefix of another one:
//!
//! | column | bytes |
//! |---|---|
//! | any | `00` for NULL, `01` and the value otherwise; where NULL sorts last, `02` for NULL |
//! | integers, dates, times, BOOLEAN | 1, 2, 4 or 8 bytes, big endian, sign bit flipped; zeros for NULL |
//! | REAL, DOUBLE | 8 bytes: the bits of the double, all flipped if negative, else the sign bit; zeros for NULL |
//! | DECIMAL | 16 bytes as an integer; zeros for NULL |
//! | INTERVAL (months, days, ns) | the three concatenated, as integers; so `1 month` is more than `31 days`, as in Arrow |
//! | strings, binaries | the bytes, `00` as `01 01`, `01` as `01 02`, then `00` |
//! | ROW | its fields |
//! | ARRAY, MAP | `01` and the element for each, then `00` |
//!
//! A dictionary is written as its values, and the three string layouts of Arrow alike. A descending column has all bits of its
//! value inverted.

mod decode;
mod encode;
mod groups;
#[doc(hidden)]
pub mod ordinal;
mod views;
mod xxh3;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, SchemaRef};
#[doc(hidden)]
pub use groups::KeyGroups;
use tiderace_storage::KeyBatch;
pub use xxh3::hash;

use crate::error::{Code, Diagnostic, Result};
use crate::ids::{CoreId, VnodeId};

/// The vnode of a hash, out of `count`: equal ranges of the hash space, by its top bits.
#[must_use]
#[inline]
pub fn vnode(hash: u64, count: u32) -> VnodeId {
    VnodeId(((u128::from(hash) * u128::from(count)) >> 64) as u16)
}

/// The core that owns a vnode while `cores` cores share `count` vnodes evenly.
#[must_use]
pub fn owner(vnode: VnodeId, count: u32, cores: usize) -> CoreId {
    CoreId((u64::from(vnode.0) * cores as u64 / u64::from(count)) as u16)
}

/// Keys of one batch; see [`KeyBatch`].
#[derive(Debug, Default)]
pub struct Keys {
    /// All keys, concatenated.
    pub bytes: Vec<u8>,
    /// The start offset of each key, then the end of the last.
    pub offsets: Vec<u32>,
    /// xxh3-64 of each.
    pub hashes: Vec<u64>,
}

impl Keys {
    /// The keys as state tables take them.
    #[must_use]
    #[inline]
    pub fn as_batch(&self) -> KeyBatch<'_> {
        KeyBatch { bytes: &self.bytes, offsets: &self.offsets, hashes: &self.hashes }
    }

    /// Key `i`. Panics if out of range.
    #[must_use]
    #[inline]
    pub fn key(&self, i: usize) -> &[u8] {
        &self.bytes[self.offsets[i] as usize..self.offsets[i + 1] as usize]
    }

    /// Adds a key with its hash.
    #[inline]
    pub fn push(&mut self, key: &[u8], hash: u64) {
        if self.offsets.is_empty() {
            self.offsets.push(0);
        }
        self.bytes.extend_from_slice(key);
        self.offsets.push(self.bytes.len() as u32);
        self.hashes.push(hash);
    }

    /// Empties it, keeping its memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.offsets.clear();
        self.hashes.clear();
    }

    /// `width`: the length of every key, if their types fix it.
    fn hash_all(&mut self, width: Option<usize>) {
        self.hashes.clear();
        // A constant length removes the hash's branches. These are one to three BIGINTs or times.
        match width {
            Some(9) => self.hash_fixed::<9>(),
            Some(18) => self.hash_fixed::<18>(),
            Some(27) => self.hash_fixed::<27>(),
            _ => self.hashes.extend(self.offsets.windows(2).map(|o| hash(&self.bytes[o[0] as usize..o[1] as usize]))),
        }
    }

    fn hash_fixed<const WIDTH: usize>(&mut self) {
        self.hashes.extend(self.bytes.as_chunks::<WIDTH>().0.iter().map(|key| hash(key)));
    }
}

/// Encodes chosen columns of batches of one schema, and decodes them again.
#[derive(Clone, Debug)]
pub struct KeyCodec {
    columns: Vec<usize>,
    codec: RowCodec,
}

impl KeyCodec {
    /// A codec for `columns` of `schema`; refuses types that can't be keys.
    pub fn new(schema: &SchemaRef, columns: &[usize]) -> Result<Self> {
        let ascending = SortOptions { descending: false, nulls_first: true };
        let fields = columns.iter().map(|c| (schema.field(*c).data_type().clone(), ascending)).collect();
        Ok(Self { columns: columns.to_vec(), codec: RowCodec::new(fields)? })
    }

    /// Encodes each row's key; `keys` is emptied first.
    pub fn encode(&mut self, batch: &RecordBatch, keys: &mut Keys) -> Result<()> {
        let columns: Vec<ArrayRef> = self.columns.iter().map(|c| batch.column(*c).clone()).collect();
        self.codec.encode(&columns, batch.num_rows(), None, keys)
    }

    /// Like [`encode`](Self::encode), but if all rows have the same key, encodes only the first and returns true.
    pub fn encode_once_if_equal(&mut self, batch: &RecordBatch, keys: &mut Keys) -> Result<bool> {
        let equal = batch.num_rows() > 1 && self.columns.iter().all(|c| encode::all_equal(batch.column(*c)));
        if equal {
            self.encode(&batch.slice(0, 1), keys)?;
        } else {
            self.encode(batch, keys)?;
        }
        Ok(equal)
    }

    /// Decodes keys into their columns. Dictionary columns keep their type.
    pub fn decode<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Result<Vec<ArrayRef>> {
        self.codec.decode(keys)
    }
}

/// An order-preserving byte encoding of rows; see the table in the module docs.
#[derive(Clone, Debug)]
pub struct RowCodec {
    fields: Vec<(DataType, SortOptions)>,
}

impl RowCodec {
    /// A codec for columns of these types, each ascending or descending, NULL first or last; refuses types without an order.
    pub fn new(fields: Vec<(DataType, SortOptions)>) -> Result<Self> {
        for (data_type, _) in &fields {
            if !encode::has_codec(data_type) {
                let what = format!("cannot group, compare or sort values of type {data_type}");
                return Err(Diagnostic::new(Code::TypeMismatch, what).hint("cast the column to another type"));
            }
        }
        Ok(Self { fields })
    }

    /// Encodes `rows` rows of `columns`, with their hashes; `keys` is emptied first. With `prefix`, each key begins with that number, big endian.
    pub fn encode(&self, columns: &[ArrayRef], rows: usize, prefix: Option<&[u64]>, keys: &mut Keys) -> Result<()> {
        self.encode_unhashed(columns, rows, prefix, keys)?;
        let width: Option<usize> = self.fields.iter().map(|(data_type, _)| Some(1 + encode::fixed_width(data_type)?.0)).sum();
        keys.hash_all(width.filter(|_| prefix.is_none()));
        Ok(())
    }

    /// Like `encode`, without hashes.
    pub fn encode_unhashed(&self, columns: &[ArrayRef], rows: usize, prefix: Option<&[u64]>, keys: &mut Keys) -> Result<()> {
        keys.clear();
        encode::rows(&self.fields, columns, rows, prefix, &mut keys.bytes, &mut keys.offsets)
    }

    /// The columns of rows that were encoded without a prefix.
    pub fn decode<'k>(&self, rows: impl Iterator<Item = &'k [u8]>) -> Result<Vec<ArrayRef>> {
        let mut rest: Vec<&[u8]> = rows.collect();
        self.fields.iter().map(|(data_type, options)| decode::column(data_type, *options, &mut rest)).collect()
    }
}

#[cfg(test)]
mod tests;
