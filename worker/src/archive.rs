//! `tiderace archive`: the image has no `tar`, which copying files out of a pod needs.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read as _, Write};
use std::path::Path;

use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_node::transfer::if_found;

/// Writes `path` under its own name. Links and special files are left out, and so are files that vanish meanwhile.
pub(crate) fn write(path: &Path, output: impl Write) -> Result<()> {
    let failed = |path: &Path, error: io::Error| {
        Diagnostic::new(Code::SourceUnavailable, format!("cannot archive {}: {error}", path.display()))
    };
    let root = path.canonicalize().map_err(|error| failed(path, error))?;
    let parent = root.parent().unwrap_or(&root);

    let mut pending = vec![root.clone()];
    let mut archive = tar::Builder::new(BufWriter::new(output));
    while let Some(next) = pending.pop() {
        let name = next.strip_prefix(parent).ok().filter(|name| !name.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let below = if_found(append(&mut archive, &next, name)).map_err(|error| failed(&next, error))?;
        pending.extend(below.into_iter().flatten().rev());
    }

    archive.into_inner().and_then(|mut output| output.flush()).map_err(|error| failed(path, error))
}

/// Returns the sorted entries of a folder.
fn append(archive: &mut tar::Builder<impl Write>, path: &Path, name: &Path) -> io::Result<Vec<std::path::PathBuf>> {
    let kind = path.symlink_metadata()?.file_type();
    let mut below = Vec::new();
    if kind.is_dir() {
        below = fs::read_dir(path)?.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<_>>()?;
        below.sort();
        archive.append_dir(name, path)?;
    } else if kind.is_file() {
        let file = File::open(path)?;
        let mut header = tar::Header::new_gnu();
        let found = file.metadata()?;
        header.set_metadata(&found);
        // The job may be writing to the file.
        let mut content = file.take(found.len());
        archive.append_data(&mut header, name, &mut content)?;
        if content.limit() > 0 {
            return Err(io::Error::other("the file was truncated while it was read"));
        }
    }

    Ok(below)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_folder_is_archived_under_its_name_without_links() {
        let folder = tempfile::tempdir().unwrap();
        let out = folder.path().join("out");
        fs::create_dir_all(out.join("day")).unwrap();
        fs::write(out.join("day/part.csv"), "1,2\n").unwrap();
        std::os::unix::fs::symlink("day", out.join("link")).unwrap();

        let mut bytes = Vec::new();
        write(&out, &mut bytes).unwrap();

        let mut archive = tar::Archive::new(&bytes[..]);
        let entries = archive.entries().unwrap().map(Result::unwrap);
        let found: Vec<_> =
            entries.map(|entry| (entry.path().unwrap().into_owned(), io::read_to_string(entry).unwrap())).collect();
        let expected = [("out", ""), ("out/day", ""), ("out/day/part.csv", "1,2\n")];
        assert_eq!(found, expected.map(|(path, text)| (path.into(), text.to_owned())));
        assert_eq!(write(&out.join("missing"), io::sink()).unwrap_err().code, Code::SourceUnavailable);
    }
}
