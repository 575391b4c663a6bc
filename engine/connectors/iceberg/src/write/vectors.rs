//! Writes deletion vectors, many to a Puffin file.

use std::io;
use std::sync::Arc;

use iceberg::spec::{DataContentType, DataFileBuilder, DataFileFormat};
use roaring::RoaringTreemap;
use serde_json::json;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_lake::store::in_parallel;
use uuid::Uuid;

use super::draft::Draft;
use super::files::added;
use crate::manifest::{Entry, Listed, REQUESTS_MAX};
use crate::read::deletes::VECTOR_MAGIC;

const PUFFIN_MAGIC: &[u8] = b"PFA1";
/// The field ID of `_pos`.
const ROW_POSITION_ID: i32 = 2_147_483_645;
/// A file stays until all its vectors are replaced.
const FILE_VECTORS_MAX: usize = 256;

/// Returns an entry for each data file, in their order.
pub(super) fn write(draft: &Draft<'_>, deletes: &[(Arc<Entry>, &RoaringTreemap)]) -> Result<Vec<Listed>> {
    Ok(in_parallel(&Vec::from_iter(deletes.chunks(FILE_VECTORS_MAX)), REQUESTS_MAX, |chunk| write_file(draft, chunk))?.concat())
}

fn write_file(draft: &Draft<'_>, deletes: &[(Arc<Entry>, &RoaringTreemap)]) -> Result<Vec<Listed>> {
    let metadata = &draft.base.metadata;
    let mut content = PUFFIN_MAGIC.to_vec();
    let mut blobs = Vec::new();
    for (data, positions) in deletes {
        let blob = encode(positions).map_err(Diagnostic::internal)?;
        blobs.push(json!({
            "type": "deletion-vector-v1", "fields": [ROW_POSITION_ID], "snapshot-id": -1, "sequence-number": -1,
            "offset": content.len(), "length": blob.len(),
            "properties": {"referenced-data-file": data.file.file_path(), "cardinality": positions.len().to_string()},
        }));
        content.extend(blob);
    }

    let footer = json!({"blobs": blobs}).to_string();
    let flags = [0; 4];
    content.extend([PUFFIN_MAGIC, footer.as_bytes(), &(footer.len() as u32).to_le_bytes(), &flags, PUFFIN_MAGIC].concat());

    let location = format!("{}/{}-deletes.puffin", metadata.layout.data_folder, Uuid::new_v4());
    let mut file = DataFileBuilder::default();
    file.content(DataContentType::PositionDeletes)
        .file_format(DataFileFormat::Puffin)
        .file_path(metadata.path_of(&location))
        .file_size_in_bytes(content.len() as u64);
    draft.put(location, &content.into())?;

    let entries = deletes.iter().zip(blobs).map(|((data, positions), blob)| {
        file.record_count(positions.len())
            .referenced_data_file(Some(data.file.file_path().to_owned()))
            .content_offset(blob["offset"].as_i64())
            .content_size_in_bytes(blob["length"].as_i64());
        added(draft, &file, data.partition.clone())
    });
    entries.collect()
}

fn encode(positions: &RoaringTreemap) -> io::Result<Vec<u8>> {
    let mut body = VECTOR_MAGIC.to_vec();
    let mut crc = flate2::Crc::new();
    positions.serialize_into(&mut body)?;
    crc.update(&body);
    Ok([&(body.len() as u32).to_be_bytes(), &body[..], &crc.sum().to_be_bytes()].concat())
}
