//! Manifests and manifest lists.

mod avro;
mod decode;
mod encode;
mod entry;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use iceberg::spec::{ManifestFile, ManifestList};
use tiderace_base::error::Result;
use tiderace_lake::store::{Store, in_parallel};

pub(crate) use self::encode::{ManifestBuilder, encode_list};
pub(crate) use self::entry::{Entry, FILE_PATH_ID, Handle, Listed, POSITION_ID};
use crate::error::{corrupt_file, unsupported};
use crate::metadata::history::Record;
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
    /// Its files that are not marked as deleted. They are read at the first call.
    pub fn live(&self, store: &Store, metadata: &Metadata) -> Result<&[Listed]> {
        if let Some(live) = self.live.get() {
            return Ok(live);
        }
        let location = location_of(&self.file.manifest_path)?;
        let entries =
            decode::entries(&store.get(&location)?, &self.file, metadata).map_err(|why| corrupt_file(&location, why))?;
        let live = entries.into_iter().map(|entry| Listed::new(entry, metadata)).collect::<Result<_>>()?;
        Ok(self.live.get_or_init(|| live))
    }
}

/// The live files of several manifests.
pub(crate) fn live_files<'a>(manifests: &'a [Arc<Manifest>], store: &Store, metadata: &Metadata) -> Result<Vec<&'a Listed>> {
    let unread: Vec<_> = manifests.iter().filter(|manifest| manifest.live.get().is_none()).collect();
    in_parallel(&unread, REQUESTS_MAX, |manifest| manifest.live(store, metadata).map(drop))?;
    Ok(manifests.iter().filter_map(|manifest| manifest.live.get()).flatten().collect())
}

pub(crate) fn list_path(snapshot: &Record) -> Result<&str> {
    snapshot.manifest_list.as_deref().ok_or_else(|| unsupported("a snapshot without a manifest list"))
}

/// A snapshot's list, which shares its manifests with the recent lists.
pub(crate) fn read_list(snapshot: &Record, recent: &Recent<List>, store: &Store, metadata: &Metadata) -> Result<List> {
    let path = list_path(snapshot)?;
    if let Some(list) = recent.get(path) {
        return Ok(list);
    }
    let location = location_of(path)?;
    let list = ManifestList::parse_with_version(&store.get(&location)?, metadata.table.format_version())
        .map_err(|error| corrupt_file(&location, error))?;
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

/// An Avro file that ends after its header still parses. Only that is checked, as some writers get the totals wrong.
fn check_complete(list: &ManifestList, snapshot: &Record) -> Result<(), &'static str> {
    let has_files = || snapshot.summary()["added-data-files"].as_str().is_some_and(|count| count != "0");
    if list.entries().is_empty() && has_files() { Err("it lists no manifests") } else { Ok(()) }
}
