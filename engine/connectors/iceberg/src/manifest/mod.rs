//! Manifests and manifest lists.

mod avro;
mod decode;
mod encode;
mod entry;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use iceberg::spec::{FormatVersion, ManifestFile, ManifestList};
use tiderace_base::error::Result;
use tiderace_lake::store::{Store, in_parallel};

pub(crate) use self::encode::{ManifestBuilder, encode_list};
pub(crate) use self::entry::{Entry, FILE_PATH_ID, Handle, Listed, POSITION_ID};
use crate::error::{corrupt_file, unsupported};
use crate::metadata::history::SnapshotRecord;
use crate::metadata::{Metadata, location_of};
use crate::recent::Recent;

/// How many files are read, written or deleted at a time.
pub(crate) const REQUESTS_MAX: usize = 8;

/// The manifests of a snapshot.
pub(crate) type List = Arc<[Arc<Manifest>]>;

pub(crate) struct Manifest {
    pub file: ManifestFile,
    live: OnceLock<Vec<Listed>>,
}

impl Manifest {
    /// Whether it has the counts that a list of version 2 needs.
    pub fn has_counts(&self) -> bool {
        let file = &self.file;
        [file.added_files_count, file.existing_files_count, file.deleted_files_count].iter().all(Option::is_some)
            && [file.added_rows_count, file.existing_rows_count, file.deleted_rows_count].iter().all(Option::is_some)
    }

    /// Its files that are not marked as deleted. They are read at the first call.
    pub fn live(&self, store: &Store, metadata: &Metadata) -> Result<&[Listed]> {
        if let Some(live) = self.live.get() {
            return Ok(live);
        }
        let location = location_of(&self.file.manifest_path)?;
        let entries =
            decode::entries(&store.get(&location)?, &self.file, metadata).map_err(|why| corrupt_file(&location, why))?;
        let live = inherit_row_ids(entries.into_iter(), self.file.first_row_id, metadata)?;
        Ok(self.live.get_or_init(|| live))
    }

    /// The same manifest in a list that gives IDs to its rows.
    pub fn with_first_row_id(&self, id: u64, metadata: &Metadata) -> Result<Self> {
        let entries = self.live.get().map(|live| live.iter().map(|listed| Entry::clone(&listed.entry)));
        let live = entries.map(|entries| inherit_row_ids(entries, Some(id), metadata)).transpose()?;
        Ok(Self {
            file: ManifestFile { first_row_id: Some(id), ..self.file.clone() },
            live: live.map(OnceLock::from).unwrap_or_default(),
        })
    }
}

/// Numbers the rows of the live data files that have no IDs of their own, in the manifest's order.
fn inherit_row_ids(entries: impl Iterator<Item = Entry>, mut next: Option<u64>, metadata: &Metadata) -> Result<Vec<Listed>> {
    let inherit = |mut entry: Entry| {
        if entry.is_data() && entry.first_row_id.is_none() {
            entry.first_row_id = next.map(u64::cast_signed);
            next = next.map(|id| id.saturating_add(entry.file.record_count()));
        }
        Listed::new(entry, metadata)
    };
    entries.map(inherit).collect()
}

/// The live files of several manifests.
pub(crate) fn live_files<'a>(manifests: &'a [Arc<Manifest>], store: &Store, metadata: &Metadata) -> Result<Vec<&'a Listed>> {
    let unread: Vec<_> = manifests.iter().filter(|manifest| manifest.live.get().is_none()).collect();
    in_parallel(&unread, REQUESTS_MAX, |manifest| manifest.live(store, metadata).map(drop))?;
    Ok(manifests.iter().filter_map(|manifest| manifest.live.get()).flatten().collect())
}

pub(crate) fn list_path(snapshot: &SnapshotRecord) -> Result<&str> {
    snapshot.manifest_list.as_deref().ok_or_else(|| unsupported("a snapshot without a manifest list"))
}

/// A snapshot's list, which shares its manifests with the recent lists.
pub(crate) fn read_list(snapshot: &SnapshotRecord, recent: &Recent<List>, store: &Store, metadata: &Metadata) -> Result<List> {
    let path = list_path(snapshot)?;
    if let Some(list) = recent.get(path) {
        return Ok(list);
    }

    let location = location_of(path)?;
    let list =
        parse_list(&store.get(&location)?, metadata.table.format_version()).map_err(|error| corrupt_file(&location, error))?;
    check_complete(&list, snapshot).map_err(|why| corrupt_file(&location, why))?;

    let lists = recent.values();
    let known: HashMap<_, _> = lists.iter().flat_map(|list| list.iter()).map(|manifest| (&manifest.file, manifest)).collect();
    let manifest = |file: &ManifestFile| match known.get(file) {
        Some(manifest) => Ok(Arc::clone(manifest)),
        None if file.key_metadata.as_ref().is_some_and(|key| !key.is_empty()) => Err(unsupported("encryption")),
        None => Ok(Arc::new(Manifest { file: file.clone(), live: OnceLock::new() })),
    };
    list.entries().iter().map(manifest).collect()
}

/// An upgraded table keeps its lists of version 1, which may lack the counts that later versions require.
fn parse_list(content: &[u8], version: FormatVersion) -> iceberg::Result<ManifestList> {
    let has_sequence_numbers = |schema: &[u8]| String::from_utf8_lossy(schema).contains("sequence_number");
    ManifestList::parse_with_version(content, version).or_else(|error| match avro::split_header(content) {
        Some((header, _)) if header.get(avro::SCHEMA).is_some_and(|schema| !has_sequence_numbers(schema)) => {
            ManifestList::parse_with_version(content, FormatVersion::V1)
        }
        _ => Err(error),
    })
}

/// An Avro file that ends after its header still parses. Only that is checked, as some writers get the totals wrong.
fn check_complete(list: &ManifestList, snapshot: &SnapshotRecord) -> Result<(), &'static str> {
    let has_files = || snapshot.summary()["added-data-files"].as_str().is_some_and(|count| count != "0");
    if list.entries().is_empty() && has_files() { Err("it lists no manifests") } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::avro::Encoder;
    use super::*;

    #[test]
    fn an_upgraded_table_reads_a_list_without_counts() {
        let fields = [
            ("manifest_path", json!("string")),
            ("manifest_length", json!("long")),
            ("partition_spec_id", json!("int")),
            ("added_snapshot_id", json!(["null", "long"])),
            ("added_data_files_count", json!(["null", "int"])),
        ];

        let fields = fields.map(|(name, kind)| json!({"name": name, "type": kind}));
        let schema = json!({"type": "record", "name": "manifest_file", "fields": fields});
        let mut block = Encoder::default();
        block.bytes("memory:/m0.avro");
        block.long(100);
        block.long(0);
        block.optional(Some(7), Encoder::long);
        block.optional(None::<i32>, Encoder::long);

        let mut file = Encoder::with_header(&[(avro::SCHEMA.to_owned(), schema.to_string().into_bytes())].into());
        file.0.extend([0; 16]);
        file.long(1);
        file.bytes(block.0);
        file.0.extend([0; 16]);

        for version in [FormatVersion::V1, FormatVersion::V2] {
            let list = parse_list(&file.0, version).expect("a valid list");
            let manifest = Manifest { file: list.entries()[0].clone(), live: OnceLock::new() };
            assert_eq!((manifest.file.added_snapshot_id, manifest.has_counts()), (7, false));
        }
    }
}
