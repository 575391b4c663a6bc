//! Describes the files of a checkpoint, for `tiderace inspect`.

use std::collections::{BTreeMap, BTreeSet};

use super::MANIFEST_BYTES_MAX;
use super::format::{ManifestBody, Role, SectionKind, data_name, manifest_name, open_block, read_payload, role};
use super::image::Part;
use crate::device::{Device, DeviceError, DeviceOp, Done, FileName};
use crate::framed_file::FrameError;

/// The content of a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Described {
    pub(crate) vnodes: u32,
    pub(crate) records: u64,
    pub(crate) data_bytes: u64,
    pub(crate) note_bytes: u64,
    pub(crate) note: Vec<u8>,
    pub(crate) blocks: Vec<DescribedBlock>,
}

/// A block's location, and which vnode it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DescribedBlock {
    pub(crate) bytes: u64,
    /// `None` for blocks of ordered tables.
    pub(crate) vnode: Option<u32>,
}

pub(crate) fn manifest_file(version: u64) -> FileName {
    manifest_name(version)
}

pub(crate) fn data_file(version: u64) -> FileName {
    data_name(version)
}

/// The version of a manifest's file name.
pub(crate) fn manifest_version(name: &FileName) -> Option<u64> {
    match role(name) {
        Some(Role::Manifest(version)) => Some(version),
        _ => None,
    }
}

fn read(device: &mut (impl Device + ?Sized), file: FileName, offset: u64, len: usize) -> Result<Vec<u8>, DeviceError> {
    match device.execute(DeviceOp::Read { file, offset, len })? {
        Done::Data(bytes) => Ok(bytes),
        _ => Ok(Vec::new()),
    }
}

fn body(device: &mut (impl Device + ?Sized), version: u64) -> Result<Result<ManifestBody, FrameError>, DeviceError> {
    let bytes = read(device, manifest_name(version), 0, MANIFEST_BYTES_MAX as usize)?;
    Ok(ManifestBody::decode(&bytes).and_then(|body| match body.version == version {
        true => Ok(body),
        false => Err(FrameError::Damaged(format!("the file belongs to version {}", body.version))),
    }))
}

/// Reads a manifest; an error says what is wrong with it.
pub(crate) fn manifest(device: &mut (impl Device + ?Sized), version: u64) -> Result<Result<Described, FrameError>, DeviceError> {
    Ok(body(device, version)?.map(|body| Described {
        vnodes: body.vnode_count,
        records: body.records,
        data_bytes: body.data_bytes(),
        note_bytes: body.note.len() as u64,
        note: body.note,
        blocks: body
            .blocks
            .iter()
            .map(|b| DescribedBlock {
                bytes: u64::from(b.bytes),
                vnode: match b.part {
                    Part::Vnode(vnode) => Some(vnode),
                    Part::Ordered => None,
                },
            })
            .collect(),
    }))
}

/// A problem: file, offset, description.
pub(crate) type DataProblem = (FileName, u64, String);

/// Calls `f(table, is_point_table, key, value)` for each readable record of the checkpoint, and returns the problems found.
/// Memory use is proportional to the largest part of the state.
pub(crate) fn data(
    device: &mut (impl Device + ?Sized),
    version: u64,
    f: &mut dyn FnMut(u64, bool, &[u8], &[u8]),
) -> Result<Vec<DataProblem>, DeviceError> {
    let Ok(body) = body(device, version)? else { return Ok(Vec::new()) };
    let mut problems = Vec::new();
    let mut parts: BTreeMap<Part, Vec<_>> = BTreeMap::new();
    for location in &body.blocks {
        parts.entry(location.part).or_default().push(location);
    }

    // The log of ordered tables comes after their base.
    for locations in parts.values_mut() {
        locations.sort_by_key(|location| location.is_log);
    }

    let mut missing = BTreeSet::new();
    for locations in parts.values() {
        // Later blocks replace earlier ones.
        let mut held: BTreeMap<(u64, bool), BTreeMap<Vec<u8>, Vec<u8>>> = BTreeMap::new();
        for location in locations {
            let file = data_name(location.file);
            if missing.contains(&location.file) {
                continue;
            }

            let bytes = match read(device, file.clone(), location.offset, location.bytes as usize) {
                Err(e @ DeviceError::NotFound { .. }) => {
                    problems.push((file, 0, e.to_string()));
                    missing.insert(location.file);
                    continue;
                }
                other => other?,
            };

            let Some(payload) = open_block(&bytes, location) else {
                problems.push((file, location.offset, "a block has a checksum mismatch".to_owned()));
                continue;
            };

            let read = read_payload(payload, |r| {
                let records = held.entry((r.table.0, !r.kind.is_ordered())).or_default();
                match r.kind {
                    SectionKind::Cleared => records.clear(),
                    _ if r.is_removal => drop(records.remove(r.key)),
                    _ => drop(records.insert(r.key.to_vec(), r.value.to_vec())),
                }
            });
            if read.is_none() {
                problems.push((file, location.offset, "a block has invalid records".to_owned()));
            }
        }

        for ((table, is_point), records) in held {
            for (key, value) in &records {
                f(table, is_point, key, value);
            }
        }
    }

    Ok(problems)
}
