//! Resolves a path to a list of files.

mod objects;

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use regex::Regex;
use twox_hash::XxHash3_64;

use crate::error::{Code, Diagnostic, Result};
use crate::s3::{Client, Object, RangeReader};

/// Larger listings are refused rather than kept in memory.
pub const FILES_MAX: usize = 1_000_000;
/// The maximum folder depth; anything deeper is probably a symlink loop.
const DEPTH_MAX: usize = 64;
const GLOB_CHARACTERS: [char; 4] = ['*', '?', '[', '{'];

/// A file of the input, as it was when it was found.
#[derive(Clone, Debug)]
pub struct FileInfo {
    /// The path, as found under the option's path.
    pub path: PathBuf,
    /// Bytes.
    pub size: u64,
    /// When its content was changed, µs since 1970; 0 if unavailable.
    pub modified_us: i64,
    /// The last change of name, owner, mode or content (ctime), which can't be backdated.
    pub changed_us: i64,
    /// Identifies the file across renames; `None` if the creation time is unavailable. On S3 it identifies one version.
    pub identity: Option<u64>,
    /// Set if it is on S3.
    pub object: Option<Arc<Object>>,
}

impl FileInfo {
    /// Its stored bytes. Reads of an object fail if it was replaced since it was found.
    pub fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(match &self.object {
            Some(object) => Box::new(RangeReader::new(object.clone(), 0..self.size)),
            None => Box::new(fs::File::open(&self.path)?),
        })
    }
}

/// What a listing has found so far.
struct Found<'a> {
    files: Vec<FileInfo>,
    /// Files that need not be looked at.
    skips: &'a mut dyn FnMut(&Path) -> bool,
}

impl Found<'_> {
    fn sorted(mut self) -> Vec<FileInfo> {
        self.files.sort_by(|a, b| a.path.cmp(&b.path));
        self.files.dedup_by(|a, b| a.path == b.path);
        self.files
    }
}

/// A path option: a file, a folder or a glob.
#[derive(Clone, Debug)]
pub struct Pattern {
    text: String,
    is_recursive: bool,
    /// A pattern for each part of the path after `base`; `None` in it stands for `**`. Empty: no glob.
    parts: Vec<Option<Regex>>,
    base: PathBuf,
    /// Set if the path is on S3.
    client: Option<Arc<Client>>,
    /// On S3 a folder only exists once it has an object.
    may_be_missing: bool,
}

impl Pattern {
    /// Parses a local path; `Err` explains why it is invalid.
    pub fn parse(text: &str, is_recursive: bool) -> std::result::Result<Self, String> {
        let plain = strip_scheme(text)?;
        if plain.is_empty() {
            return Err("is empty".into());
        }
        // An existing file with these characters in its name takes precedence over a glob.
        let is_glob = plain.contains(GLOB_CHARACTERS) && fs::symlink_metadata(plain).is_err();
        let (base, parts) = if is_glob { parse_glob(plain)? } else { (plain.into(), Vec::new()) };
        Ok(Self { text: text.to_owned(), is_recursive, parts, base, client: None, may_be_missing: false })
    }

    /// The client, if the path is on S3.
    pub fn client(&self) -> Option<&Arc<Client>> {
        self.client.as_ref()
    }

    /// Lists the matching files, sorted by path. Hidden files and folders, and those that start with `_`, are left out unless the
    /// path itself names them.
    pub fn list(&self) -> Result<Vec<FileInfo>> {
        self.list_unless(&mut |_| false)
    }

    /// Like `list`, but omits files for which `skips` returns true, without reading their metadata.
    pub fn list_unless(&self, skips: &mut dyn FnMut(&Path) -> bool) -> Result<Vec<FileInfo>> {
        let mut found = Found { files: Vec::new(), skips };
        if let Some(client) = &self.client {
            self.objects(client, &mut found)?;
        } else if self.parts.is_empty() {
            let metadata = fs::metadata(&self.base).map_err(|e| self.unreadable(&self.base, &e))?;
            if metadata.is_dir() {
                self.folder(&self.base, 0, &mut found)?;
            } else {
                self.add(self.base.clone(), &mut found, |path| info(path, &metadata))?;
            }
        } else {
            self.glob(&self.base, &self.parts, 0, &mut found)?;
        }

        Ok(found.sorted())
    }

    /// The file, or the folder that contains all matching files.
    pub fn base(&self) -> &Path {
        &self.base
    }

    /// The error for a path that matches no file.
    pub fn not_found(&self) -> Diagnostic {
        Diagnostic::new(Code::PathNotFound, format!("no file matches '{}'", self.text))
            .hint(match self.client {
Some(_) => "end the path with '*' to match the start of a name; empty objects and names that start with '.' or '_' are ignored",
None => "relative paths start at the job's working directory; files whose names start with '.' or '_' are ignored",
})
    }

    /// Whether an empty listing is an error: a glob that matches nothing is, an empty folder is not.
    pub fn is_glob(&self) -> bool {
        !self.parts.is_empty()
    }

    fn unreadable(&self, path: &Path, error: &io::Error) -> Diagnostic {
        match error.kind() {
            io::ErrorKind::NotFound => {
                Diagnostic::new(Code::PathNotFound, format!("no such file or folder '{}'", path.display()))
                    .hint("relative paths start at the job's working directory")
            }
            _ => Diagnostic::new(Code::SourceUnavailable, format!("cannot read '{}': {error}", path.display())),
        }
    }

    fn folder(&self, folder: &Path, depth: usize, found: &mut Found<'_>) -> Result<()> {
        for (path, name) in self.entries(folder, depth, found)? {
            if is_hidden(&name, || path.is_dir()) {
                continue;
            }
            let Some(metadata) = self.metadata(&path)? else { continue };

            if metadata.is_dir() {
                if self.is_recursive {
                    self.folder(&path, depth + 1, found)?;
                }
            } else {
                self.add(path, found, |path| info(path, &metadata))?;
            }
        }

        Ok(())
    }

    fn glob(&self, folder: &Path, parts: &[Option<Regex>], depth: usize, found: &mut Found<'_>) -> Result<()> {
        let Some((part, rest)) = parts.split_first() else { return Ok(()) };
        let Some(part) = part else {
            // `**`: no folder, or any number of them.
            self.glob(folder, rest, depth, found)?;
            if rest.is_empty() {
                return self.folder(folder, depth, found);
            }

            for (path, name) in self.entries(folder, depth, found)? {
                if !is_hidden(&name, || true) && self.metadata(&path)?.is_some_and(|m| m.is_dir()) {
                    self.glob(&path, parts, depth + 1, found)?;
                }
            }
            return Ok(());
        };

        for (path, name) in self.entries(folder, depth, found)? {
            if !matches_name(part, &name, || path.is_dir()) {
                continue;
            }
            let Some(metadata) = self.metadata(&path)? else { continue };
            match (metadata.is_dir(), rest.is_empty()) {
                (true, true) => self.folder(&path, depth + 1, found)?,
                (true, false) => self.glob(&path, rest, depth + 1, found)?,
                (false, true) => self.add(path, found, |path| info(path, &metadata))?,
                (false, false) => {}
            }
        }

        Ok(())
    }

    fn entries(&self, folder: &Path, depth: usize, found: &mut Found<'_>) -> Result<Vec<(PathBuf, String)>> {
        if depth > DEPTH_MAX {
            let message = format!("'{}' is nested more than {DEPTH_MAX} folders deep", folder.display());
            return Err(Diagnostic::new(Code::SourceUnavailable, message).hint("check for a symbolic link loop"));
        }

        let mut read = || -> io::Result<Vec<(PathBuf, String)>> {
            let mut entries = Vec::new();
            for entry in fs::read_dir(folder)? {
                let entry = entry?;
                let path = entry.path();
                // A link may lead to a folder, which is never skipped.
                let is_file = entry.file_type().is_ok_and(|kind| kind.is_file());
                if !is_file || !(found.skips)(&path) {
                    entries.push((path, entry.file_name().to_string_lossy().into_owned()));
                }
            }

            Ok(entries)
        };

        let mut entries = read().map_err(|e| self.unreadable(folder, &e))?;
        entries.sort();
        Ok(entries)
    }

    /// `None` when the file went away since its folder was read.
    fn metadata(&self, path: &Path) -> Result<Option<fs::Metadata>> {
        match fs::metadata(path) {
            Ok(metadata) => Ok(Some(metadata)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(self.unreadable(path, &e)),
        }
    }

    fn add(&self, path: PathBuf, found: &mut Found<'_>, describe: impl FnOnce(PathBuf) -> FileInfo) -> Result<()> {
        if (found.skips)(&path) {
            return Ok(());
        }

        if found.files.len() >= FILES_MAX {
            return Err(Diagnostic::new(Code::SourceUnavailable, format!("'{}' matches more than {FILES_MAX} files", self.text))
                .hint("use a narrower path"));
        }

        found.files.push(describe(path));
        Ok(())
    }
}

/// A file's current metadata; `None` if it doesn't exist.
pub fn stat_file(path: &Path) -> io::Result<Option<FileInfo>> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(Some(info(path.to_owned(), &metadata))),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(e),
    }
}

/// µs since 1970, and 0 before.
pub fn since_1970_us(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as i64)
}

fn info(path: PathBuf, metadata: &fs::Metadata) -> FileInfo {
    let identity = metadata.created().ok().map(|made| {
        let made = made.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
        let facts = [metadata.ino(), made, metadata.mtime() as u64, metadata.mtime_nsec() as u64, metadata.len()];
        XxHash3_64::oneshot(facts.map(u64::to_le_bytes).as_flattened())
    });

    FileInfo {
        path,
        size: metadata.len(),
        modified_us: metadata.modified().map_or(0, since_1970_us),
        changed_us: metadata.ctime().saturating_mul(1_000_000).saturating_add(metadata.ctime_nsec() / 1000),
        identity,
        object: None,
    }
}

/// A path without `file:` in front; other schemes are refused.
pub fn strip_scheme(text: &str) -> std::result::Result<&str, String> {
    let Some((scheme, rest)) = text.split_once(':') else { return Ok(text) };
    if scheme.eq_ignore_ascii_case("file") {
        return Ok(match rest.strip_prefix("//") {
            Some(rest) => rest.strip_prefix("localhost").filter(|r| r.starts_with('/')).unwrap_or(rest),
            None => rest,
        });
    }

    if rest.starts_with("//") {
        Err(format!("has the unsupported scheme '{scheme}://'; only local files, s3://, gs:// and abfss:// are supported"))
    } else {
        Ok(text)
    }
}

/// A partition's folder, such as `_day=1`, is never hidden.
fn is_hidden(name: &str, is_folder: impl Fn() -> bool) -> bool {
    name.starts_with('.') || name.starts_with('_') && !(name.contains('=') && is_folder())
}

/// A hidden name matches only a part that starts like it.
fn matches_name(part: &Regex, name: &str, is_folder: impl Fn() -> bool) -> bool {
    part.is_match(name) && (!is_hidden(name, is_folder) || part.as_str().starts_with(r"^\.") || part.as_str().starts_with("^_"))
}

/// The folder before the first wildcard, and the patterns after it.
fn parse_glob(plain: &str) -> std::result::Result<(PathBuf, Vec<Option<Regex>>), String> {
    let mut base = PathBuf::new();
    let mut parts = Vec::new();
    if plain.starts_with('/') {
        base.push("/");
    }

    for part in plain.split('/').filter(|p| !p.is_empty()) {
        if parts.is_empty() && !part.contains(GLOB_CHARACTERS) {
            base.push(part);
        } else if part == "**" {
            parts.push(None);
        } else {
            parts.push(Some(glob_regex(part)?));
        }
    }

    if base.as_os_str().is_empty() {
        base.push(".");
    }

    Ok((base, parts))
}

/// One part of a glob as a regex.
fn glob_regex(part: &str) -> std::result::Result<Regex, String> {
    let mut out = String::from("^");
    let mut chars = part.chars().peekable();
    let mut in_braces = false;
    while let Some(c) = chars.next() {
        match c {
            '*' => out.push_str(".*"),
            '?' => out.push('.'),
            '{' if !in_braces => {
                in_braces = true;
                out.push_str("(?:");
            }
            '}' if in_braces => {
                in_braces = false;
                out.push(')');
            }
            ',' if in_braces => out.push('|'),
            '[' => {
                out.push('[');
                if chars.peek() == Some(&'!') {
                    chars.next();
                    out.push('^');
                }

                loop {
                    match chars.next() {
                        Some(']') => break,
                        Some('-') => out.push('-'),
                        Some(inner) => out.push_str(&regex::escape(&inner.to_string())),
                        None => return Err(format!("has an unclosed '[' in '{part}'")),
                    }
                }

                out.push(']');
            }
            other => out.push_str(&regex::escape(&other.to_string())),
        }
    }

    if in_braces {
        return Err(format!("has an unclosed '{{' in '{part}'; alternatives cannot contain '/'"));
    }

    out.push('$');
    Regex::new(&out).map_err(|e| format!("is not a valid glob: {e}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const FILES: [&str; 7] = ["a/1.json", "a/2.csv", "a/.hidden", "a/_SUCCESS", "a/b/3.json", "a/_tmp/4.json", "c/5.json"];

    fn folder() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for path in FILES {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        }
        dir
    }

    fn list(dir: &Path, pattern: &str, is_recursive: bool) -> Vec<String> {
        let pattern = Pattern::parse(&format!("{}/{pattern}", dir.display()), is_recursive).unwrap();
        let files = pattern.list().unwrap();
        files.iter().map(|f| f.path.strip_prefix(dir).unwrap().to_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn folders_files_and_globs_are_listed_in_order_without_hidden_ones() {
        let dir = folder();
        assert_eq!(list(dir.path(), "a", true), ["a/1.json", "a/2.csv", "a/b/3.json"]);
        assert_eq!(list(dir.path(), "a/", false), ["a/1.json", "a/2.csv"]);
        assert_eq!(list(dir.path(), "a/1.json", true), ["a/1.json"]);
        assert_eq!(list(dir.path(), "a/.hidden", true), ["a/.hidden"]);
        assert_eq!(list(dir.path(), "*/*.json", true), ["a/1.json", "c/5.json"]);
        assert_eq!(list(dir.path(), "**/*.json", true), ["a/1.json", "a/b/3.json", "c/5.json"]);
        assert_eq!(list(dir.path(), "a/?.{json,csv}", true), ["a/1.json", "a/2.csv"]);
        assert_eq!(list(dir.path(), "a/[!1].*", true), ["a/2.csv"]);
        assert_eq!(list(dir.path(), "[b-z]", true), ["c/5.json"]);
        assert_eq!(list(dir.path(), "a/_*", true), ["a/_SUCCESS", "a/_tmp/4.json"]);
    }

    #[test]
    fn a_glob_matches_the_same_keys_as_local_files() {
        let dir = folder();
        for glob in ["*", "**", "*/*", "*/**", "**/*.json", "**/b", "?/_*", "*/.h*", "{a,c}/**/[13-5].*", "*/*/*", "*/1.json/**"]
        {
            for is_recursive in [true, false] {
                let pattern = Pattern::parse(glob, is_recursive).unwrap();
                let mut keys = FILES.to_vec();
                keys.retain(|key| pattern.matches(&pattern.parts, &Vec::from_iter(key.split('/'))));
                assert_eq!(keys, list(dir.path(), glob, is_recursive), "{glob} {is_recursive}");
            }
        }
    }

    #[test]
    fn a_path_that_is_not_there_has_its_code() {
        let dir = folder();
        let pattern = Pattern::parse(&format!("{}/none", dir.path().display()), true).unwrap();
        assert_eq!(pattern.list().unwrap_err().code, Code::PathNotFound);
        assert!(Pattern::parse("hdfs://host/x", true).is_err());
        assert_eq!(strip_scheme("file:///tmp/x"), Ok("/tmp/x"));
        assert_eq!(strip_scheme("file:/tmp/x"), Ok("/tmp/x"));
    }

    #[test]
    fn a_loop_of_links_ends_with_an_error() {
        let dir = folder();
        std::os::unix::fs::symlink(dir.path(), dir.path().join("c/up")).unwrap();
        let pattern = Pattern::parse(&dir.path().display().to_string(), true).unwrap();
        assert!(pattern.list().is_err());
    }
}
