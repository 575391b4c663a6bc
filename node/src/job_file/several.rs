//! The jobs of a file that may have several.

use std::path::Path;

use tiderace_crds::{JobName, ManifestFile};

use super::{JobFile, SourceText, Unusable, invalid_manifest, read_text};

/// The text of a job's path. It is read once, as it may be stdin.
#[derive(Debug)]
pub struct JobText<'a> {
    path: &'a Path,
    /// With whether it is a manifest; `None` for a folder.
    text: Option<(SourceText, bool)>,
}

/// The jobs of a manifest.
#[derive(Debug)]
pub struct Jobs<'a> {
    source: &'a SourceText,
    folder: Option<&'a Path>,
    file: ManifestFile<'a>,
    /// In the order of the file.
    pub names: Vec<JobName>,
}

impl<'a> JobText<'a> {
    pub fn read(path: &'a Path) -> Result<Self, Unusable> {
        let text = (!path.is_dir()).then(|| read_text(path)).transpose()?;
        Ok(Self { path, text })
    }

    /// Its only job.
    pub fn job(&self) -> Result<JobFile, Unusable> {
        match &self.text {
            Some((source, true)) => JobFile::parse(source.clone(), None, self.path.parent()),
            Some((source, false)) => Ok(JobFile::of_sql_file(self.path, source)),
            None => JobFile::read_folder(self.path),
        }
    }

    /// Its jobs, which an empty text has none of; `None` for a folder and for bare SQL.
    pub fn jobs(&self) -> Result<Option<Jobs<'_>>, Unusable> {
        let manifests = self.text.as_ref().filter(|(source, is_manifest)| *is_manifest || source.text.trim().is_empty());
        let Some((source, _)) = manifests else { return Ok(None) };
        let file = ManifestFile::parse(&source.text).map_err(|error| invalid_manifest(source, error))?;
        Ok(Some(Jobs { source, folder: self.path.parent(), names: file.names(), file }))
    }
}

impl Jobs<'_> {
    /// The job at an index of [`Self::names`].
    pub fn job(&self, index: usize) -> Result<JobFile, Unusable> {
        let manifest = self.file.job(index).map_err(|error| invalid_manifest(self.source, error))?;
        JobFile::of_manifest(manifest, self.source.clone(), None, self.folder)
    }
}
