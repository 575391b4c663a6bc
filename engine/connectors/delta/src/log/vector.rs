//! Reads and writes deletion vectors.

use bytes::Bytes;
use delta_kernel::KernelResult;
use delta_kernel::actions::deletion_vector::DeletionVectorDescriptor;
use delta_kernel::actions::deletion_vector_writer::{DeletionVector, StreamingDeletionVectorWriter};
use roaring::RoaringTreemap;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_lake::store::in_parallel;
use uuid::Uuid;

use super::action::Vector;
use super::{Log, REQUESTS_MAX, path};

/// Vectors share a file up to this size. Readers fetch the whole file for each of them.
const FILE_BYTES_TARGET: usize = 128 << 10;

impl Log {
    pub fn read_vector(&self, vector: &Vector) -> Result<RoaringTreemap> {
        if let Some(rows) = self.written_deletes.get(&vector.id()) {
            return Ok(rows);
        }
        if self.vector_location(vector)?.is_some_and(|location| path::bucket(&location) != path::bucket(&self.root)) {
            return Err(self.unreadable("deletion vectors in another bucket are not supported"));
        }

        let rows = self.checked(descriptor(vector).and_then(|stored| stored.read(self.engine().storage_handler(), &self.url)))?;
        if rows.len() != vector.cardinality {
            return Err(self.corrupt(format!("a deletion vector has {} rows instead of {}", rows.len(), vector.cardinality)));
        }

        Ok(rows)
    }

    /// `None` for a vector that is stored in the log.
    pub fn vector_location(&self, vector: &Vector) -> Result<Option<String>> {
        let url = self.checked(descriptor(vector).and_then(|stored| stored.absolute_path(&self.url)))?;
        url.map(|url| self.location(url.as_str())).transpose()
    }

    /// Stores vectors durably, and describes them in the same order.
    pub fn write_vectors(&self, mut vectors: &[&RoaringTreemap]) -> Result<Vec<Vector>> {
        let mut files = Vec::new();
        while !vectors.is_empty() {
            let mut bytes = 0;
            let fitting = vectors.iter().take_while(|rows| {
                bytes += rows.serialized_size();
                bytes <= FILE_BYTES_TARGET
            });
            let (file, rest) = vectors.split_at(fitting.count().max(1));
            files.push(file);
            vectors = rest;
        }

        Ok(in_parallel(&files, REQUESTS_MAX.get(), |file| self.write_vector_file(file))?.concat())
    }

    fn write_vector_file(&self, vectors: &[&RoaringTreemap]) -> Result<Vec<Vector>> {
        let id = Uuid::new_v4();
        let mut content = Vec::new();

        let mut described = Vec::new();
        let mut writer = StreamingDeletionVectorWriter::new(&mut content);
        for rows in vectors {
            let written = writer.write_deletion_vector(Positions(rows)).map_err(Diagnostic::internal)?;
            described.push(Vector {
                storage_type: "u".to_owned(),
                path_or_inline_dv: z85(id),
                offset: Some(written.offset),
                size_in_bytes: written.size_in_bytes,
                cardinality: rows.len(),
            });
        }

        writer.finalize().map_err(Diagnostic::internal)?;
        self.store.put(&format!("{}/deletion_vector_{id}.bin", self.root), &content.into())?;
        for (vector, rows) in described.iter().zip(vectors) {
            self.written_deletes.put(vector.id(), rows);
        }

        Ok(described)
    }
}

fn descriptor(vector: &Vector) -> KernelResult<DeletionVectorDescriptor> {
    let Vector { storage_type, path_or_inline_dv, offset, size_in_bytes, cardinality } = vector;
    DeletionVectorDescriptor::try_new(storage_type.parse()?, path_or_inline_dv, *offset, *size_in_bytes, *cardinality as i64)
}

/// The kernel's own vector can only be filled row by row.
struct Positions<'a>(&'a RoaringTreemap);

impl<'a> DeletionVector for Positions<'a> {
    type IndexIterator = roaring::treemap::Iter<'a>;

    fn into_iter(self) -> Self::IndexIterator {
        self.0.iter()
    }

    fn cardinality(&self) -> u64 {
        self.0.len()
    }

    fn serialize(self) -> KernelResult<Bytes> {
        let mut content = Vec::with_capacity(self.0.serialized_size());
        self.0.serialize_into(&mut content)?;
        Ok(content.into())
    }
}

/// The kernel names vector files only inside its own transactions.
fn z85(id: Uuid) -> String {
    const DIGITS: &[u8; 85] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#";
    let digits = |word: u32| (0..5).rev().map(move |power| char::from(DIGITS[(word / 85_u32.pow(power) % 85) as usize]));
    id.as_bytes().as_chunks().0.iter().flat_map(|word| digits(u32::from_be_bytes(*word))).collect()
}
