//! Which folders of a worker's pod outlive it, according to the manifest.

use std::path::{Component, Path, PathBuf};

use tiderace_crds::admin::WORK_DIRECTORY;
use tiderace_crds::v1alpha1::StreamingJobSpec;
use tiderace_engine::error::{Code, Diagnostic};

/// The pod's writable folders, and whether their contents outlive it.
#[derive(Clone, Debug)]
pub(crate) struct PodFolders {
    mounts: Vec<(PathBuf, bool)>,
    has_storage: bool,
}

impl PodFolders {
    /// The mounts from the operator and from the job's own pod template.
    pub fn of(spec: &StreamingJobSpec) -> Self {
        let has_storage = spec.storage.is_some();
        let mut mounts = vec![(PathBuf::from(WORK_DIRECTORY), has_storage), (PathBuf::from("/tmp"), false)];
        let list = |path: &str| {
            let found = spec.template.as_ref().and_then(|template| template.pointer(path));
            found.and_then(serde_json::Value::as_array).cloned().unwrap_or_default()
        };
        let volumes = list("/spec/volumes");
        let is_scratch =
            |name: &serde_json::Value| volumes.iter().any(|one| one["name"] == *name && one.get("emptyDir").is_some());
        for container in list("/spec/containers").iter().filter(|container| container["name"] == "worker") {
            for mount in container["volumeMounts"].as_array().into_iter().flatten() {
                if let Some(path) = mount["mountPath"].as_str() {
                    mounts.push((PathBuf::from(path), !is_scratch(&mount["name"])));
                }
            }
        }
        Self { mounts, has_storage }
    }

    /// Whether a folder, relative to the working directory, may be on a persistent volume of the job's own template.
    pub fn may_outlive_job(&self, folder: &Path) -> bool {
        let folder = Path::new(WORK_DIRECTORY).join(folder);
        let goes_up = folder.components().any(|part| part == Component::ParentDir);
        // The first is the job's own volume.
        self.mounts.iter().skip(1).any(|(path, lasts)| *lasts && (goes_up || folder.starts_with(path)))
    }

    /// The warning, if any, for a table written to `folder`.
    pub fn warning(&self, table: &str, folder: &Path) -> Option<Diagnostic> {
        // The innermost mount wins; at the same path, the job's own does.
        let mount =
            self.mounts.iter().filter(|(path, _)| folder.starts_with(path)).max_by_key(|(path, _)| path.components().count());
        let what = match mount {
            Some((_, true)) => return None,
            Some((_, false)) => "which is deleted with the worker's pod",
            None => "which is not writable in a worker's pod",
        };
        let message = format!("table `{table}` is written to '{}', {what}", folder.display());
        Some(Diagnostic::new(Code::OutputNotKept, message).hint(if self.has_storage {
            format!("write under {WORK_DIRECTORY} (the job's volume), or mount another volume with spec.template")
        } else {
            format!("set spec.storage and write under {WORK_DIRECTORY}, or mount a volume with spec.template")
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_volumes_of_the_template_outlive_a_job() {
        let mounts = [(WORK_DIRECTORY, true), ("/tmp", false), ("/data", true)].map(|(path, lasts)| (PathBuf::from(path), lasts));
        let folders = PodFolders { mounts: mounts.into(), has_storage: true };
        let outlive = ["checkpoints", "/tmp/c", "/data/c", "../../../data"].map(|path| folders.may_outlive_job(Path::new(path)));
        assert_eq!(outlive, [false, false, true, true]);
    }
}
