//! Copies the live rows of data files to new ones, and records where each went.

use hashbrown::HashMap;
use roaring::RoaringTreemap;
use tiderace_base::error::{Code, Diagnostic, Result};
use uuid::Uuid;

use super::lineage;
use super::target::Target;
use crate::read::{EqualityCache, FileReader};
use crate::table::{DataFile, FileRef, NewFile, Snapshot};
use crate::write::{DataWriter, RowAddress, WriteOptions, is_unreadable};

/// Durable files that are not committed yet.
pub(super) struct Rewrite {
    pub inputs: Vec<Input>,
    pub outputs: Vec<NewFile>,
}

pub(super) struct Input {
    pub file: FileRef,
    /// The positions that were left out.
    pub deleted: RoaringTreemap,
    /// By the output's number. There are several if the file was split, by size or by a newer partitioning.
    moves: HashMap<u32, Move>,
}

/// Rows that follow each other in an output.
struct Move {
    start: u64,
    sources: RoaringTreemap,
}

impl Rewrite {
    pub fn run(target: &Target, snapshot: &dyn Snapshot, mut inputs: Vec<Input>, buffer_bytes: usize) -> Result<Self> {
        check_possible(target, snapshot)?;
        let layout = lineage::layout_of_copies(snapshot);
        let equality_deletes = EqualityCache::default();
        let columns: Vec<_> = (0..layout.schema.fields().len()).collect();
        let options = WriteOptions { buffer_bytes, ..target.write.clone() };
        let name = format!("rewritten-{}", Uuid::new_v4());

        let mut writer = DataWriter::new(target.store().clone(), layout.clone(), options, name)?;
        for input in &mut inputs {
            let reader =
                FileReader::open_with(target.store(), snapshot, &layout.schema, &input.file, &columns, &equality_deletes)?;
            let inherited = snapshot.lineage_columns().and_then(|_| snapshot.lineage(&input.file));
            for batch in reader.without(input.deleted.clone()) {
                target.check_running()?;
                let batch = lineage::fill_in(batch?, inherited)?;
                input.record(batch.positions.values(), &writer.write_tracked(&batch.rows)?);
            }
        }

        Ok(Self { inputs, outputs: writer.finish()? })
    }
}

impl Input {
    pub fn new(file: FileRef, deleted: RoaringTreemap) -> Self {
        Self { file, deleted, moves: HashMap::new() }
    }

    /// Whether deletes by value have removed the same rows from the copy as from the file as it is now.
    pub fn has_equality_deletes_of(&self, now: &DataFile) -> bool {
        let before = &self.file.equality_deletes;
        before.len() == now.equality_deletes.len() && before.iter().all(|deletes| now.equality_deletes.contains(deletes))
    }

    /// Adds the copies of some rows to the deletes of each output.
    pub fn delete_copies(&self, positions: &RoaringTreemap, outputs: &mut [RoaringTreemap]) {
        for (output, Move { start, sources }) in &self.moves {
            outputs[*output as usize].extend((positions & sources).iter().map(|position| start + sources.rank(position) - 1));
        }
    }

    pub fn delete_all_copies(&self, outputs: &mut [RoaringTreemap]) {
        for (output, Move { start, sources }) in &self.moves {
            outputs[*output as usize].insert_range(*start..start + sources.len());
        }
    }

    fn record(&mut self, positions: &[u64], addresses: &[RowAddress]) {
        let mut positions = positions.iter().copied();
        for rows in addresses.chunk_by(|a, b| a.file == b.file) {
            let RowAddress { file, position } = rows[0];
            let moved = self.moves.entry(file).or_insert_with(|| Move { start: position, sources: RoaringTreemap::new() });
            assert_eq!(moved.start + moved.sources.len(), position, "the rows of a partition keep their order");
            moved.sources.extend(positions.by_ref().take(rows.len()));
        }
    }
}

/// A copy would lose the values of a column that can't be read.
fn check_possible(target: &Target, snapshot: &dyn Snapshot) -> Result<()> {
    let Some(field) = snapshot.layout().schema.fields().iter().find(|field| is_unreadable(field.data_type())) else {
        return Ok(());
    };
    let message = format!("cannot rewrite files of {}: column `{}` has an unsupported type", target.table.name(), field.name());
    Err(Diagnostic::new(Code::TableUnsupported, message)
        .hint("set 'auto-compaction' = 'false'; for upserts into a Delta table, also enable its deletion vectors"))
}
