//! Which folders of a worker's pod outlive it, according to the manifest.

use std::path::{Component, Path, PathBuf};

use tiderace_crds::admin::WORK_DIRECTORY;
use tiderace_crds::v1alpha1::StreamingJobSpec;
use tiderace_engine::error::{Code, Diagnostic};

/// The pod's writable folders, and whether their contents outlive it.
#[derive(Clone, Debug)]
pub struct PodFolders {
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

    pub fn has_storage(&self) -> bool {
        self.has_storage
    }

    /// The warning, if any, for a table written to `folder`.
    pub fn warning(&self, table: &str, folder: &Path) -> Option<Diagnostic> {
        let message = format!("table `{table}` is written to '{}', {}", folder.display(), self.fate(folder)?);
        Some(Diagnostic::new(Code::OutputNotKept, message).hint(if self.has_storage {
            format!("write under {WORK_DIRECTORY} (the job's volume), or mount another volume with spec.template")
        } else {
            format!("set spec.storage and write under {WORK_DIRECTORY}, or mount a volume with spec.template")
        }))
    }

    /// The warning, if any, for checkpoints in `directory`, which is relative to the working directory.
    pub fn checkpoint_warning(&self, directory: &Path) -> Option<Diagnostic> {
        let folder = Path::new(WORK_DIRECTORY).join(directory);
        let message = format!("checkpoints are written to '{}', {}", folder.display(), self.fate(&folder)?);
        Some(Diagnostic::new(Code::OutputNotKept, message).hint(if self.has_storage {
            "the job loses its state with each pod; remove 'checkpoint.directory' to use the job's volume"
        } else {
            "the job loses its state with each pod; set spec.storage, or an s3:// URL as 'checkpoint.directory'"
        }))
    }

    /// What happens to the files in `folder`, unless they outlive the pod.
    fn fate(&self, folder: &Path) -> Option<&'static str> {
        // The innermost mount wins; at the same path, the job's own does.
        let mount =
            self.mounts.iter().filter(|(path, _)| folder.starts_with(path)).max_by_key(|(path, _)| path.components().count());
        match mount {
            Some((_, true)) => None,
            Some((_, false)) => Some("which is deleted with the worker's pod"),
            None => Some("which is not writable in a worker's pod"),
        }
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
