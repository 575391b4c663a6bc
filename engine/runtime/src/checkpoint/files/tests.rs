//! The sources that are peers have the same cases in `runner/src/copies/tests.rs` and `node/src/transfer/source.rs`.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::fmt::Debug;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;
use tempfile::tempdir;
use tiderace_storage::ObjectCheckpointStore;

use super::local::PART_BYTES;
use super::*;
use crate::checkpoint::remote::bucket::Bucket;
use crate::error::Code;

const FILE: &str = "core-0/shard-1.data";
const BYTES: u64 = 2 * PART_BYTES + 7;

#[derive(Debug, PartialEq)]
enum Outcome {
    Fetched,
    Refused(Flaw),
    Cancelled,
}

struct Case {
    name: &'static str,
    /// What the source has as [`FILE`].
    stored: Option<Vec<u8>>,
    path: &'static str,
    expected: Digest,
    /// How often the fetch may ask before it is cancelled.
    checks_max: usize,
    outcome: Outcome,
}

fn content() -> Vec<u8> {
    (0..BYTES).map(|at| (at % 251) as u8).collect()
}

/// `if_longer` depends on the source, which need not read beyond the expected length.
fn cases(if_longer: Outcome) -> Vec<Case> {
    let content = content();
    let expected = Digest::of(&content);
    let case =
        |name, outcome| Case { name, stored: Some(content.clone()), path: FILE, expected, checks_max: usize::MAX, outcome };
    let refused = |name, flaw| case(name, Outcome::Refused(flaw));

    let short = Flaw::Short { bytes: 5, expected_bytes: BYTES };
    let length = Digest::of_length(BYTES);
    let mut flipped = content.clone();
    flipped[PART_BYTES as usize] ^= 1;
    vec![
        case("intact", Outcome::Fetched),
        Case { expected: length, ..case("intact, without a hash", Outcome::Fetched) },
        Case { stored: Some(Vec::new()), expected: Digest::of(&[]), ..case("empty", Outcome::Fetched) },
        Case { stored: Some(content[..5].to_vec()), ..refused("short", short) },
        Case { stored: Some(content[..5].to_vec()), expected: length, ..refused("short, without a hash", short) },
        Case { stored: Some([&content[..], b"more"].concat()), ..case("longer", if_longer) },
        Case { stored: Some(flipped), ..refused("a flipped bit", Flaw::Checksum) },
        Case { stored: None, ..refused("missing", Flaw::Missing) },
        Case { path: "../outside", ..refused("a path outside the folder", Flaw::InvalidPath) },
        Case { path: "core-0/.hidden", ..refused("a hidden name", Flaw::InvalidPath) },
        Case { checks_max: 0, ..case("cancelled before the file", Outcome::Cancelled) },
        Case { checks_max: 1, ..case("cancelled within the file", Outcome::Cancelled) },
    ]
}

/// Fetches over an older file. Returns the outcome, and all that is then in and beside the folder.
fn fetch_case(source: &(impl Source<Error: Debug + Send> + Sync), case: &Case) -> (Outcome, FileSet) {
    let parent = tempdir().unwrap();
    let folder = parent.path().join("folder");
    put(&folder, FILE, b"older");

    let checks = AtomicUsize::new(0);
    let is_cancelled = || checks.fetch_add(1, Ordering::Relaxed) >= case.checks_max;
    let files = FileSet::from_iter([(case.path.to_owned(), case.expected)]);
    let outcome = match fetch(source, &files, &folder, &Progress::silent().cancelled_by(&is_cancelled)) {
        Ok(_) => Outcome::Fetched,
        Err(FetchError { failure: Failure::Flawed(flaw), .. }) => Outcome::Refused(flaw),
        Err(FetchError { failure: Failure::Cancelled, .. }) => Outcome::Cancelled,
        Err(error) => panic!("{}: {error:?}", case.name),
    };
    (outcome, everything_in(parent.path()))
}

/// The older file stays unless the fetch succeeds, and nothing else is left.
fn expected_files(case: &Case) -> FileSet {
    let stored = case.stored.as_deref().filter(|_| case.outcome == Outcome::Fetched);
    let digest = stored.map_or(Digest::of(b"older"), |stored| Digest::of(&stored[..case.expected.bytes as usize]));
    FileSet::from_iter([(format!("folder/{FILE}"), digest)])
}

fn put(folder: &Path, path: &str, content: &[u8]) {
    let file = folder.join(path);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, content).unwrap();
}

fn everything_in(folder: &Path) -> FileSet {
    let mut files = FileSet::default();
    let mut read = |path, entry: &fs::DirEntry| fs::read(entry.path()).map(|content| files.insert(path, Digest::of(&content)));
    walk(folder, "", &|_| true, &mut read).unwrap();
    files
}

fn set_of(files: &[(&str, &str)]) -> FileSet {
    files.iter().map(|(path, content)| ((*path).to_owned(), Digest::of(content.as_bytes()))).collect()
}

#[test]
fn only_a_verified_file_from_a_folder_gets_its_name() {
    for case in cases(Outcome::Refused(Flaw::Long { expected_bytes: BYTES })) {
        let source = tempdir().unwrap();
        if let Some(stored) = &case.stored {
            put(source.path(), FILE, stored);
        }

        let (outcome, files) = fetch_case(&Folder::new(source.path()), &case);
        assert_eq!(outcome, case.outcome, "{}", case.name);
        assert_eq!(files, expected_files(&case), "{}", case.name);
    }
}

#[test]
fn only_a_verified_file_from_a_bucket_gets_its_name() {
    for case in cases(Outcome::Fetched) {
        let bucket = Bucket::of_store("s3://bucket", ObjectCheckpointStore::in_memory(), Code::SavepointFailed, &|_| {});
        if let Some(stored) = &case.stored {
            bucket.below("core-0").create("shard-1.data", stored.clone()).unwrap();
        }

        let (outcome, files) = fetch_case(&bucket, &case);
        assert_eq!(outcome, case.outcome, "{}", case.name);
        assert_eq!(files, expected_files(&case), "{}", case.name);
    }
}

#[test]
fn the_other_files_are_fetched_although_some_are_missing() {
    let source = tempdir().unwrap();
    let target = tempdir().unwrap();
    put(source.path(), "last", b"x");
    let files = set_of(&["a", "b", "c", "d", "e", "last"].map(|path| (path, "x")));

    let error = fetch(&Folder::new(source.path()), &files, target.path(), &Progress::silent()).unwrap_err();
    assert!(matches!(error.failure, Failure::Flawed(Flaw::Missing)), "{error:?}");
    assert_eq!(everything_in(target.path()), set_of(&[("last", "x")]));
}

#[test]
fn only_files_that_never_change_are_linked_and_a_repeated_fetch_harms_none() {
    let source = tempdir().unwrap();
    let target = tempdir().unwrap();
    put(source.path(), FILE, b"tables");
    put(source.path(), "job.json", b"job");
    let files = list(source.path(), &|_| true).unwrap();
    let links = |path: &str| fs::metadata(source.path().join(path)).unwrap().nlink();

    Folder::new(source.path()).copy_to(&files, target.path(), &Progress::silent()).unwrap();
    assert_eq!([links(FILE), links("job.json")], [2, 1]);
    Folder::immutable(source.path()).copy_to(&files, target.path(), &Progress::silent()).unwrap();
    assert_eq!([links(FILE), links("job.json")], [2, 2]);

    // As a crash leaves it.
    fs::hard_link(source.path().join("job.json"), target.path().join(".job.json.part")).unwrap();
    Folder::new(source.path()).copy_to(&files, target.path(), &Progress::silent()).unwrap();
    for folder in [source, target] {
        assert_eq!(everything_in(folder.path()), set_of(&[(FILE, "tables"), ("job.json", "job")]));
    }
}

#[test]
fn a_held_file_is_fetched_as_it_was() {
    let source = tempdir().unwrap();
    let target = tempdir().unwrap();
    put(source.path(), FILE, b"first");
    let mut folder = Folder::new(source.path());
    let files = FileSet::from_iter([(FILE.to_owned(), folder.hold(FILE).unwrap())]);

    fs::remove_file(source.path().join(FILE)).unwrap();
    put(source.path(), FILE, b"later");
    assert_eq!(folder.copy_to(&files, target.path(), &Progress::silent()).unwrap(), set_of(&[(FILE, "first")]));
    assert_eq!(everything_in(target.path()), set_of(&[(FILE, "first")]));
}

#[test]
fn a_listing_has_no_links_hidden_files_or_unwanted_folders() {
    let folder = tempdir().unwrap();
    for path in ["job.json", ".lock", "undo/deep/log", "undo/.log.part", "core-0/manifest", ".start/start.json"] {
        put(folder.path(), path, b"abc");
    }
    std::os::unix::fs::symlink("job.json", folder.path().join("link")).unwrap();

    let listed = list(folder.path(), &|name| name != "core-0").unwrap();
    assert_eq!(json!(listed), json!({".start/start.json": 3, "job.json": 3, "undo/deep/log": 3}));
    assert_eq!(list(&folder.path().join("missing"), &|_| true).unwrap(), FileSet::default());
}

#[test]
fn a_set_is_encoded_as_routes_copies_and_savepoints_expect() {
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Index(#[serde(with = "hexadecimal::set")] FileSet);

    let set = |xxh3| FileSet::from_iter([("a".to_owned(), Digest { bytes: 3, xxh3 })]);
    for (xxh3, text) in [(None, r#"{"a":3}"#), (Some(u64::MAX), r#"{"a":{"bytes":3,"xxh3":18446744073709551615}}"#)] {
        assert_eq!(serde_json::to_string(&set(xxh3)).unwrap(), text);
        assert_eq!(serde_json::from_str::<FileSet>(text).unwrap(), set(xxh3));
    }

    let text = r#"{"a":{"bytes":3,"xxh3":"00000000000000ff"}}"#;
    assert_eq!(serde_json::to_string(&Index(set(Some(255)))).unwrap(), text);
    assert_eq!(serde_json::from_str::<Index>(text).unwrap(), Index(set(Some(255))));
    assert!(serde_json::to_string(&Index(set(None))).is_err());
}
