//! The spellings of locations.

use std::path::Path;

use tiderace_connect::s3::Location;

/// Whether a location is in the file system.
#[must_use]
pub fn is_local(location: &str) -> bool {
    location.starts_with('/')
}

/// Whether a location is inside a folder. Check it before deleting a file that metadata names.
#[must_use]
pub fn is_below(location: &str, folder: &str) -> bool {
    location.strip_prefix(folder).is_some_and(|rest| rest.starts_with('/') && rest.split('/').all(|name| name != ".."))
}

/// The location of a relative or absolute path, or of a `file:` or object store URL, without a final slash. Nothing is
/// percent-decoded. The error completes "the path …".
pub fn normalize(path: &str) -> Result<String, &'static str> {
    let local = match path.strip_prefix("file:") {
        Some(rest) => Some(rest.strip_prefix("//localhost").or_else(|| rest.strip_prefix("//")).unwrap_or(rest))
            .filter(|rest| is_local(rest))
            .ok_or("must have an absolute path after 'file://'")?,
        None if !is_local(path) && path.contains("://") => {
            return Ok(in_bucket(path)?.to_string().trim_end_matches('/').to_owned());
        }
        None => path,
    };
    let mut absolute = std::path::absolute(local).map_err(|_| "cannot be empty")?;

    // Metadata stores locations as URLs, which resolve `..` without the file system.
    for name in &std::mem::take(&mut absolute) {
        if name == ".." {
            absolute.pop();
        } else {
            absolute.push(name);
        }
    }

    if absolute == Path::new("/") {
        return Err("cannot be the root folder");
    }

    absolute.into_os_string().into_string().map_err(|_| "must be valid UTF-8")
}

pub(super) fn in_bucket(location: &str) -> Result<Location, &'static str> {
    Location::parse(location)?
        .ok_or("must be a local path or start with s3://, gs:// or abfss://; other storage is not supported")
}

/// A partition's folder name that Azure keeps as it is. The table's metadata has the values, so several may share a name.
#[must_use]
pub fn without_final_dot(mut name: String) -> String {
    if name.ends_with('.') {
        name.pop();
        name.push('_');
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_place_give_one_location() {
        for path in ["/a/b%20", "/a/b%20/", "/a//c/.././b%20", "file:/a/b%20", "file:///a/b%20", "file://localhost/a/b%20"] {
            assert_eq!(normalize(path).as_deref(), Ok("/a/b%20"), "{path}");
        }
        assert_eq!(normalize("S3A://b/t/").as_deref(), Ok("s3://b/t"));
        assert_eq!(normalize("s3://b").as_deref(), Ok("s3://b"));
        for path in ["", "/", "hdfs://b/t", "abfss://c@a.dfs.localhost/t", "file://host/t", "s3://me:secret@b/t"] {
            assert!(normalize(path).is_err(), "{path}");
        }
    }

    #[test]
    fn neighbours_of_a_folder_are_not_below_it() {
        assert_eq!(["/t/a", "/t2/a", "/t/../a", "/t"].map(|file| is_below(file, "/t")), [true, false, false, false]);
    }
}
