//! The rows that were read and not yet delivered.

use mongodb::Namespace;
use mongodb::bson::{DateTime, RawBsonRef, RawDocument};
use tiderace_base::batch::Weights;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{Rejected, SourceBatch};
use tiderace_connect::connection::capture::ROWS;
use tiderace_connect::format::columns::{Decode, FieldSet, Flaw, Kind};
use tiderace_connect::format::rejected;

use super::id::{self, IdTypes};
use super::layout::{ID, Layout, Metadata};
use super::text::{Numbers, malformed, write_json};
use super::values::{append, append_fields, mark_json, missing};

/// A batch ends at this many rows, or bytes of input.
const BATCH_ROWS_MAX: usize = 4096;
const BATCH_BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Copy, PartialEq)]
enum Change {
    Insert,
    Upsert,
    Delete,
}

pub struct Rows<'a> {
    pub id_types: IdTypes,
    layout: &'a Layout,
    namespace: &'a Namespace,
    fields: FieldSet,
    weights: Vec<i64>,
    rejected: Vec<Rejected>,
    open_bytes: usize,
    sealed: Vec<SourceBatch>,
    sealed_bytes: usize,
    scratch: String,
}

impl<'a> Rows<'a> {
    pub fn new(layout: &'a Layout, namespace: &'a Namespace, id_types: IdTypes) -> Result<Self> {
        let mut fields = FieldSet::new(&layout.schema)?;
        for column in &mut fields.columns {
            mark_json(column);
        }

        Ok(Self {
            id_types,
            layout,
            namespace,
            fields,
            weights: Vec::new(),
            rejected: Vec::new(),
            open_bytes: 0,
            sealed: Vec::new(),
            sealed_bytes: 0,
            scratch: String::new(),
        })
    }

    pub fn insert(&mut self, document: &RawDocument, time_ms: i64) -> Result<()> {
        self.push(document, Change::Insert, time_ms).map(drop)
    }

    /// A document that has turned bad loses its previous row, as a new snapshot would not have it either.
    pub fn upsert(&mut self, document: &RawDocument, time_ms: i64) -> Result<()> {
        if self.push(document, Change::Upsert, time_ms)? { Ok(()) } else { self.delete(document, time_ms) }
    }

    /// Retracts a pre-image, or without images the row with the document's `_id`.
    pub fn delete(&mut self, document: &RawDocument, time_ms: i64) -> Result<()> {
        self.push(document, Change::Delete, time_ms).map(drop)
    }

    pub fn bytes(&self) -> usize {
        self.sealed_bytes + self.open_bytes
    }

    pub fn take(&mut self) -> Result<Vec<SourceBatch>> {
        self.seal()?;
        self.sealed_bytes = 0;
        Ok(std::mem::take(&mut self.sealed))
    }

    /// Returns whether the document fits the columns.
    fn push(&mut self, document: &RawDocument, change: Change, time_ms: i64) -> Result<bool> {
        let row = self.fields.rows();
        let decoded = self.append_id(document)?.and_then(|()| self.append_values(document, change, time_ms));
        let is_valid = decoded.is_ok();

        if let Err(flaw) = decoded {
            self.fields.kill_from(row);
            // A bad document was reported when it was written, and has no row to delete.
            if change != Change::Delete {
                self.reject(document, *flaw);
            }
        } else {
            self.fields.end_row();
            self.weights.push(if change == Change::Delete { -1 } else { 1 });
        }

        self.open_bytes += document.as_bytes().len();
        if self.fields.rows() >= BATCH_ROWS_MAX || self.open_bytes >= BATCH_BYTES_MAX {
            self.seal()?;
        }

        Ok(is_valid)
    }

    /// The outer error stops the job; the inner one rejects the document.
    fn append_id(&mut self, document: &RawDocument) -> Result<Decode<()>> {
        let (Some(at), Ok(Some(value))) = (self.layout.id, document.get(ID)) else { return Ok(Ok(())) };
        let column = &mut self.fields.columns[at];
        let appended = id::append(column, value, &mut self.scratch);
        let may_collide = appended.is_ok() && self.layout.is_id_in_key && matches!(column.kind, Kind::Text(_));
        if may_collide && let Some((known, new)) = self.id_types.add(value, &self.scratch) {
            let message = format!("collection '{}' has {known} and {new} as ids, which may be equal as STRING", self.namespace);
            return Err(
                Diagnostic::new(Code::UnsupportedSchema, message).hint("declare `_id` as JSON, which keeps each id's type")
            );
        }

        Ok(appended)
    }

    fn append_values(&mut self, document: &RawDocument, change: Change, time_ms: i64) -> Decode<()> {
        let row = self.fields.rows();
        let columns = &mut self.fields.columns;
        for (at, metadata) in &self.layout.metadata {
            let value = match (metadata, change) {
                (Metadata::Database, _) => self.namespace.db.as_str().into(),
                (Metadata::Collection, _) => self.namespace.coll.as_str().into(),
                (Metadata::Time, _) => DateTime::from_millis(time_ms).into(),
                (Metadata::RowKind, Change::Insert) => "+I".into(),
                (Metadata::RowKind, Change::Upsert) => "+U".into(),
                (Metadata::RowKind, Change::Delete) => "-D".into(),
            };
            append(&mut columns[*at], value, &mut self.scratch)?;
        }

        if change == Change::Delete && !self.layout.has_images {
            let mut others = columns.iter_mut().filter(|column| column.len() == row);
            return others.try_for_each(|column| append(column, RawBsonRef::Null, &mut self.scratch));
        }

        for name in &self.layout.required {
            if matches!(document.get(name).map_err(malformed)?, None | Some(RawBsonRef::Null | RawBsonRef::Undefined)) {
                return missing(name);
            }
        }

        append_fields(columns, row, document, &mut self.scratch)
    }

    fn reject(&mut self, document: &RawDocument, flaw: Flaw) {
        self.scratch.clear();
        // Of a malformed document, the part before the error is kept.
        drop(write_json(document.into(), Numbers::Typed, &mut self.scratch));
        self.rejected
            .push(Rejected { position: None, ..rejected(flaw, &self.namespace.to_string(), 0, self.scratch.as_bytes()) });
    }

    fn seal(&mut self) -> Result<()> {
        if self.open_bytes > 0 {
            let weights = Weights::from_vec(std::mem::take(&mut self.weights));
            let rejected = std::mem::take(&mut self.rejected);
            self.sealed.push(SourceBatch { split: ROWS, rows: self.fields.finish()?, weights, rejected });
            self.sealed_bytes += std::mem::take(&mut self.open_bytes);
        }
        Ok(())
    }
}
