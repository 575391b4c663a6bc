//! One core's writer for one statement.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, AsArray, BooleanArray};
use arrow::compute::{cast, filter_record_batch};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::ids::Epoch;
use tiderace_connect::connect::{Changes, Rejected, RowKind, SinkWriter};
use tiderace_connect::format::cells::row_json;

use super::convert::Converter;
use super::names::descriptor_folder;
use super::session::Session;
use crate::commit::{ChangedKeys, Descriptor};
use crate::table::{LENGTH_MAX, SnapshotRef};
use crate::write::DataWriter;

pub(super) struct Writer {
    session: Arc<Session>,
    input: SchemaRef,
    /// The next checkpoint.
    version: u64,
    /// `None` until that checkpoint has rows.
    piece: Option<Piece>,
    rejected: Vec<Rejected>,
}

/// A writer's output between two checkpoints.
struct Piece {
    name: String,
    snapshot: SnapshotRef,
    converter: Converter,
    data: DataWriter,
    /// The key's columns in the table.
    key: Vec<usize>,
    changed: Option<ChangedKeys>,
}

impl Writer {
    pub fn new(session: Arc<Session>, input: SchemaRef) -> Self {
        session.add_writer();
        Self { version: session.resumed + 1, session, input, piece: None, rejected: Vec::new() }
    }

    fn store_piece(&mut self) -> Result<Option<String>> {
        self.piece.take().map(|piece| piece.store(&self.session)).transpose().map_err(|error| self.session.explain(error))
    }

    fn add(&mut self, changes: &Changes) -> Result<()> {
        let piece = match &mut self.piece {
            _ if changes.rows.num_rows() == 0 => return Ok(()),
            Some(piece) => piece,
            None => self.piece.insert(Piece::new(&self.session, &self.input, self.version)?),
        };

        let mut refused = piece.without_partition(changes)?;
        refused.extend(piece.too_long(changes)?);
        if refused.is_empty() {
            return piece.write(changes);
        }

        let Changes { rows, kinds } = changes;
        let mut is_kept = vec![true; changes.rows.num_rows()];
        for (row, error) in refused {
            is_kept[row] = false;
            let raw =
                row_json(rows.schema_ref().fields().iter().map(AsRef::as_ref).zip(rows.columns()), row, Rejected::RAW_BYTES_MAX);
            let message = error.hint.iter().fold(error.message, |message, hint| format!("{message}; {hint}"));
            self.rejected.push(Rejected {
                code: error.code,
                message,
                origin: self.session.declared.table.name(),
                position: None,
                raw,
            });
        }

        let kinds = kinds
            .as_ref()
            .map(|kinds| kinds.iter().zip(&is_kept).filter(|(_, is_kept)| **is_kept).map(|(kind, _)| *kind).collect());
        let rows = filter_record_batch(rows, &is_kept.into()).map_err(|error| Diagnostic::internal(error.to_string()))?;
        if rows.num_rows() == 0 { Ok(()) } else { piece.write(&Changes { rows, kinds }) }
    }
}

impl SinkWriter for Writer {
    fn write(&mut self, _epoch: Epoch, changes: &Changes) -> Result<()> {
        self.add(changes).map_err(|error| self.session.explain(error))
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }

    fn prepare(&mut self) -> Result<Vec<String>> {
        self.version += 1;
        self.store_piece().map(Vec::from_iter)
    }

    fn finish(&mut self) -> Result<()> {
        let piece = self.store_piece()?;
        self.session.finish_writer(piece)
    }
}

impl Piece {
    fn new(session: &Session, input: &Schema, version: u64) -> Result<Self> {
        let snapshot = session.snapshot()?;
        let mut options = session.write_options();
        let layout = snapshot.layout().clone();
        let name = session.new_piece(&*snapshot, version);

        let key = session.declared.key_in(&layout);
        let mut changed = None;
        if !key.is_empty() {
            options.buffer_bytes /= 2;
            changed = Some(ChangedKeys::new(&layout, &key, options.buffer_bytes, &options.scratch)?);
        }

        let converter = Converter::new(input, layout.schema.clone());
        let data = DataWriter::new(session.declared.table.store().clone(), layout, options, name.clone())?;
        Ok(Self { name, snapshot, converter, data, key, changed })
    }

    /// The rows whose partition cannot be named, as it is an empty string in a format that takes that for NULL.
    fn without_partition(&self, Changes { rows, kinds }: &Changes) -> Result<BTreeMap<usize, Diagnostic>> {
        let layout = self.snapshot.layout();
        let mut refused = BTreeMap::new();
        for column in layout.unstored_columns.iter().filter(|at| layout.schema.field(**at).data_type().is_string()) {
            let Some(texts) = self.converter.origin(rows, *column).and_then(|values| values.as_string_view_opt()) else {
                continue;
            };
            let is_written = |row: &usize| kinds.as_ref().is_none_or(|kinds| kinds[*row] != RowKind::Delete);
            for row in (0..texts.len()).filter(|row| texts.is_valid(*row) && texts.value(*row).is_empty()).filter(is_written) {
                let values = layout.partitioner.values(&self.converter.rows(&rows.slice(row, 1))?)?;
                refused.extend(layout.partitioner.partition(&values, 0).err().map(|error| (row, error)));
            }
        }

        Ok(refused)
    }

    /// The rows that exceed a length which the table has, whatever the job declares.
    fn too_long(&self, Changes { rows, kinds }: &Changes) -> Result<BTreeMap<usize, Diagnostic>> {
        let mut refused = BTreeMap::new();
        for (at, field) in self.snapshot.layout().schema.fields().iter().enumerate() {
            let limit = field.metadata().get(LENGTH_MAX).and_then(|text| text.parse::<usize>().ok());
            let Some((limit, values)) = limit.zip(self.converter.origin(rows, at)) else { continue };
            for (row, text) in
                cast(values, &DataType::Utf8View).map_err(Diagnostic::internal)?.as_string_view().iter().enumerate()
            {
                if text.is_some_and(|text| text.len() > limit && text.chars().count() > limit)
                    && kinds.as_ref().is_none_or(|kinds| kinds[row] != RowKind::Delete)
                {
                    let message = format!("value too long for column `{}`, which is VARCHAR({limit}) in the table", field.name());
                    refused.insert(row, Diagnostic::new(Code::ValueTooLong, message));
                }
            }
        }

        Ok(refused)
    }

    fn write(&mut self, Changes { rows, kinds }: &Changes) -> Result<()> {
        let Some(changed) = &mut self.changed else { return self.data.write(&self.converter.rows(rows)?) };
        let Some(kinds) = kinds.as_ref().filter(|kinds| kinds.contains(&RowKind::Delete)) else {
            let rows = self.converter.rows(rows)?;
            let keys = Vec::from_iter(self.key.iter().map(|at| rows.column(*at).clone()));
            return changed.record(&keys, self.data.write_tracked(&rows)?.into_iter().map(Some));
        };

        // A delete may have only its key, so the rest of it isn't converted.
        let is_kept = BooleanArray::from(Vec::from_iter(kinds.iter().map(|kind| *kind != RowKind::Delete)));
        let kept = filter_record_batch(rows, &is_kept).map_err(|error| Diagnostic::internal(error.to_string()))?;
        let mut addresses = self.data.write_tracked(&self.converter.rows(&kept)?)?.into_iter();
        let keys: Vec<_> = self.key.iter().map(|at| self.converter.column(rows, *at)).collect::<Result<_>>()?;
        changed.record(&keys, is_kept.values().iter().map(|is_kept| if is_kept { addresses.next() } else { None }))
    }

    /// Makes the data files durable, and then their descriptor.
    fn store(self, session: &Session) -> Result<String> {
        let location = format!("{}/{}", descriptor_folder(&*self.snapshot), self.name);
        Descriptor::new(&*self.snapshot, self.data.finish()?, self.changed).store(
            session.declared.table.store(),
            &location,
            &session.write_options().scratch,
        )?;
        Ok(self.name)
    }
}
