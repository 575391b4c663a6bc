//! Decides which manifests a commit keeps, and writes the others anew.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use iceberg::spec::{ManifestContentType, ManifestStatus};
use tiderace_base::error::{Diagnostic, Result};
use uuid::Uuid;

use super::draft::Draft;
use crate::manifest::{Entry, List, Listed, Manifest, ManifestBuilder};
use crate::metadata::properties::MERGE_MANIFESTS;

/// So many manifests of one size class are merged into one of the next, so merging rewrites an entry once per class.
const FAN_IN: u32 = 8;
/// Larger manifests are not merged.
const CLASSES: u32 = 3;
const ENTRIES_MAX: usize = FAN_IN.pow(CLASSES + 1) as usize;

/// The files of one content and partition spec.
#[derive(Default)]
struct Group {
    kept: Vec<Arc<Manifest>>,
    rewritten: Vec<Arc<Manifest>>,
    added: Vec<Listed>,
}

impl Group {
    fn merge_small_manifests(&mut self) {
        for class in 0..CLASSES {
            let is_in_class = |manifest: &Manifest| size_class(manifest) == Some(class);
            if self.kept.iter().filter(|manifest| is_in_class(manifest)).count() >= FAN_IN as usize {
                self.rewritten.extend(self.kept.extract_if(.., |manifest| is_in_class(manifest)));
            }
        }
    }
}

fn size_class(manifest: &Manifest) -> Option<u32> {
    manifest.file.added_files_count?.checked_add(manifest.file.existing_files_count?)?.checked_ilog(FAN_IN)
}

pub(super) fn write(draft: &Draft<'_>, added: &[Listed], removed: &[&Entry]) -> Result<List> {
    let metadata = &*draft.base.metadata;
    let mut list = Vec::new();
    let mut unseen = removed.iter().map(|entry| entry.name()).collect::<HashSet<_>>();
    let removed: HashSet<_> = removed.iter().map(|entry| entry.key()).collect();
    let groups = groups(draft, added, &removed)?;

    let in_use = shared_files_in_use(draft, &removed)?;
    for ((content, spec), mut group) in groups {
        if metadata.parsed(MERGE_MANIFESTS)?.unwrap_or(true) {
            group.merge_small_manifests();
        }

        let mut files: Vec<_> = group.added.into_iter().map(|listed| (ManifestStatus::Added, listed)).collect();
        for listed in draft.base.live(&group.rewritten)? {
            let key = listed.entry.key();
            unseen.remove(&listed.entry.name());
            if !removed.contains(&key) {
                files.push((ManifestStatus::Existing, listed.clone()));
            } else if !in_use.contains(listed.entry.file.file_path()) {
                files.push((ManifestStatus::Deleted, listed.clone()));
            }
        }

        let spec = metadata.spec(spec)?;
        let builder = ManifestBuilder { metadata, spec, content, snapshot_id: draft.id, sequence_number: draft.sequence_number };
        for files in files.chunks(ENTRIES_MAX) {
            let location = format!("{}/{}-m0.avro", metadata.folder()?, Uuid::new_v4());
            let (manifest, bytes) = builder.build(metadata.path_of(&location), files)?;
            draft.put(location, &bytes)?;
            list.push(manifest);
        }

        list.extend(group.kept);
    }

    match unseen.iter().next() {
        Some(path) => Err(Diagnostic::internal(format!("a commit removes '{path}', which is not in the table"))),
        None => Ok(list.into()),
    }
}

/// The paths of the delete files that lose some of their vectors, but keep others. Such a vector gets no DELETED entry, since any
/// engine may remove that entry's whole file when the snapshot expires.
fn shared_files_in_use(draft: &Draft<'_>, removed: &HashSet<(&str, i64)>) -> Result<HashSet<String>> {
    if removed.is_empty() {
        return Ok(HashSet::new());
    }
    let paths = HashSet::<&str>::from_iter(removed.iter().map(|(path, _)| *path));

    let mut manifests = draft.base.list(draft.base.record.as_ref())?.to_vec();
    manifests.retain(|manifest| manifest.file.content == ManifestContentType::Deletes);
    let keys = draft.base.live(&manifests)?.into_iter().map(|listed| listed.entry.key());
    let kept = keys.filter(|key| paths.contains(key.0) && !removed.contains(key));
    Ok(kept.map(|(path, _)| path.to_owned()).collect())
}

/// Gives a range of row IDs to each data manifest that has none: the new ones, and all after an upgrade. Returns their number.
pub(super) fn assign_row_ids(draft: &Draft<'_>, list: &mut List, first: u64) -> Result<u64> {
    let mut next = first;
    for manifest in Arc::make_mut(list) {
        if manifest.file.content == ManifestContentType::Data && manifest.file.first_row_id.is_none() {
            *manifest = Arc::new(manifest.with_first_row_id(next, &draft.base.metadata)?);
            next = [manifest.file.added_rows_count, manifest.file.existing_rows_count]
                .into_iter()
                .flatten()
                .fold(next, u64::saturating_add);
        }
    }

    Ok(next - first)
}

fn groups(
    draft: &Draft<'_>,
    added: &[Listed],
    removed: &HashSet<(&str, i64)>,
) -> Result<HashMap<(ManifestContentType, i32), Group>> {
    let base = draft.base;
    let mut groups = HashMap::<_, Group>::new();
    for listed in added {
        let content = if listed.entry.is_data() { ManifestContentType::Data } else { ManifestContentType::Deletes };
        groups.entry((content, listed.entry.partition.spec)).or_default().added.push(listed.clone());
    }

    let is_removed = |listed: &Listed| removed.contains(&listed.entry.key());
    for manifest in base.list(base.record.as_ref())?.iter().filter(|it| it.file.has_added_files() || it.file.has_existing_files())
    {
        let group = groups.entry((manifest.file.content, manifest.file.partition_spec_id)).or_default();
        if !manifest.has_counts()
            || !removed.is_empty() && manifest.live(&base.shared.store, &base.metadata)?.iter().any(is_removed)
        {
            group.rewritten.push(manifest.clone());
        } else {
            group.kept.push(manifest.clone());
        }
    }

    Ok(groups)
}
