//! Sets damaged checkpoints aside on request, so that an older one opens.

use serde::Serialize;

use super::{InspectError, inspect_checkpoint, inspect_pages};
use crate::checkpoint::describe;
use crate::device::{Device, DeviceError, DeviceOp, Done, FileName};
use crate::framed_file::FrameError;
use crate::shard::manifest as pages;

/// Maximum number of backup copies of one file.
const COPIES_MAX: usize = 1000;

/// What a repair of checkpoints did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SetAsideReport {
    /// The newest intact checkpoint, which will now be opened.
    pub kept: u64,
    /// Newer ones that are damaged, newest first, and what is wrong with them.
    pub set_aside: Vec<(u64, String)>,
    /// The new names of their manifests.
    pub copies: Vec<String>,
}

/// Renames the manifests of the newest checkpoints of a directory, up to the first intact one; each is read in full. Fails
/// without changes if none is intact. Nothing is removed, but the next commit removes data that no manifest references: copy the
/// directory first if it may be needed.
pub fn set_damaged_checkpoints_aside(device: &mut (impl Device + ?Sized)) -> Result<SetAsideReport, InspectError> {
    let versions = versions(device, describe::manifest_version)?;
    let mut damaged = Vec::new();
    let mut whole = None;
    for version in versions.iter().rev() {
        if let Err(FrameError::Unsupported(because)) = describe::manifest(device, *version)? {
            return Err(unsupported(&describe::manifest_file(*version), because));
        }

        let report = inspect_checkpoint(device, Some(*version), true)?;
        match report.problems.first() {
            None => {
                whole = Some(*version);
                break;
            }
            Some(problem) => damaged.push((*version, format!("{}: {}", problem.file, problem.what))),
        }
    }

    set_aside(device, whole, damaged, describe::manifest_file, "checkpoint")
}

/// The same for checkpoints made of a shard's own pages.
pub fn set_damaged_pages_aside(device: &mut (impl Device + ?Sized)) -> Result<SetAsideReport, InspectError> {
    let versions = versions(device, pages::manifest_version)?;
    let report = inspect_pages(device, true)?;
    let mut damaged = Vec::new();
    let mut whole = None;
    for version in versions.iter().rev() {
        let file = pages::manifest_name(*version);
        let read = DeviceOp::Read { file: file.clone(), offset: 0, len: pages::MANIFEST_BYTES_MAX };
        if let Done::Data(bytes) = device.execute(read)?
            && let Err(FrameError::Unsupported(because)) = pages::PagesManifest::decode(&bytes)
        {
            return Err(unsupported(&file, because));
        }

        let used = report.manifests.iter().find(|m| m.version == *version).map(|m| m.file.clone());
        let problem = match used {
            None => report.problems.iter().find(|p| p.file == file.as_str()).map(|p| p.what.clone()),
            Some(_) => damage_of(device, *version, &report)?,
        };
        match problem {
            None => {
                whole = Some(*version);
                break;
            }
            Some(what) => damaged.push((*version, what)),
        }
    }

    set_aside(device, whole, damaged, pages::manifest_name, "page manifest")
}

/// A newer format isn't damage.
fn unsupported(file: &FileName, because: String) -> InspectError {
    InspectError::Unsupported { file: file.as_str().to_owned(), because }
}

/// Whether a manifest references anything that is damaged.
fn damage_of(
    device: &mut (impl Device + ?Sized),
    version: u64,
    report: &super::PagesReport,
) -> Result<Option<String>, InspectError> {
    let read = DeviceOp::Read { file: pages::manifest_name(version), offset: 0, len: pages::MANIFEST_BYTES_MAX };
    let Done::Data(bytes) = device.execute(read)? else { return Ok(None) };
    let Ok(manifest) = pages::PagesManifest::decode(&bytes) else { return Ok(Some("read failed".to_owned())) };

    let named = |problem: &super::Problem| {
        manifest.tables.iter().flat_map(|t| &t.pages).any(|page| {
            let file = crate::page_store::segment_name(page.location.segment);
            problem.file == file.as_str() && problem.offset.is_none_or(|offset| offset == page.location.offset())
        })
    };
    Ok(report.problems.iter().find(|p| named(p)).map(|p| format!("{}: {}", p.file, p.what)))
}

fn versions(
    device: &mut (impl Device + ?Sized),
    version_of: impl Fn(&FileName) -> Option<u64>,
) -> Result<Vec<u64>, InspectError> {
    let Done::Files(files) = device.execute(DeviceOp::List)? else { return Ok(Vec::new()) };
    let mut versions: Vec<u64> = files.iter().filter_map(|(name, _)| version_of(name)).collect();
    versions.sort_unstable();
    Ok(versions)
}

fn set_aside(
    device: &mut (impl Device + ?Sized),
    whole: Option<u64>,
    damaged: Vec<(u64, String)>,
    manifest_file: impl Fn(u64) -> FileName,
    what: &str,
) -> Result<SetAsideReport, InspectError> {
    let Some(kept) = whole else { return Err(InspectError::Nothing { what: format!("intact {what}") }) };
    let mut copies = Vec::new();

    // The newest first: if this is interrupted, the newest manifest is still one that existed before.
    for (version, _) in &damaged {
        let from = manifest_file(*version);
        let to = free_name(device, &from)?;
        device.execute(DeviceOp::Rename { from, to: to.clone() })?;
        device.execute(DeviceOp::SyncDir)?;
        copies.push(to.as_str().to_owned());
    }

    Ok(SetAsideReport { kept, set_aside: damaged, copies })
}

/// A free name for the copy of a file.
fn free_name(device: &mut (impl Device + ?Sized), file: &FileName) -> Result<FileName, InspectError> {
    let Done::Files(files) = device.execute(DeviceOp::List)? else { return Err(taken(file)) };
    (1..=COPIES_MAX)
        .filter_map(|n| FileName::new(&format!("before-repair-{n}-{file}")))
        .find(|name| !files.iter().any(|(other, _)| other == name))
        .ok_or_else(|| taken(file))
}

fn taken(file: &FileName) -> InspectError {
    let message = format!("{COPIES_MAX} backup copies already exist, or the name is too long");
    DeviceError::Io { what: format!("copy {file}"), message }.into()
}
