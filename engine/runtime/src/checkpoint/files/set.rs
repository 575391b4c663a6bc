//! A set of files, with what is known of their content.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::hash::Hasher as _;
use std::io;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use super::local::{PART_BYTES, read_part};

/// Files by their relative paths, whose names are separated by slashes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FileSet(BTreeMap<String, Digest>);

/// The length of a file, and its hash if that is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
pub struct Digest {
    pub bytes: u64,
    pub xxh3: Option<u64>,
}

/// A [`Digest`] in JSON. The admin routes list lengths, and copies have hashes.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Encoded {
    Length(u64),
    Hashed { bytes: u64, xxh3: u64 },
}

/// Why a file is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    InvalidPath,
    Missing,
    Short { bytes: u64, expected_bytes: u64 },
    Long { expected_bytes: u64 },
    Checksum,
}

/// Computes a [`Digest`] part by part.
pub(crate) struct Hasher {
    bytes: u64,
    xxh3: Option<XxHash3_64>,
}

impl FileSet {
    pub fn of_lengths(lengths: &BTreeMap<String, u64>) -> Self {
        lengths.iter().map(|(path, bytes)| (path.clone(), Digest::of_length(*bytes))).collect()
    }

    pub fn lengths(&self) -> BTreeMap<String, u64> {
        self.iter().map(|(path, digest)| (path.clone(), digest.bytes)).collect()
    }

    /// The size of all files.
    pub fn bytes(&self) -> u64 {
        self.0.values().fold(0, |sum, digest| sum.saturating_add(digest.bytes))
    }

    /// Sorted by path.
    pub fn iter(&self) -> impl Iterator<Item = (&String, Digest)> {
        self.0.iter().map(|(path, digest)| (path, *digest))
    }

    /// Sorted.
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub fn get(&self, path: &str) -> Option<Digest> {
        self.0.get(path).copied()
    }

    pub fn insert(&mut self, path: String, digest: Digest) {
        self.0.insert(path, digest);
    }

    pub fn retain(&mut self, mut is_kept: impl FnMut(&str, Digest) -> bool) {
        self.0.retain(|path, digest| is_kept(path, *digest));
    }

    /// Adds the files of `other`, which replace those of the same path.
    pub fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

impl FromIterator<(String, Digest)> for FileSet {
    fn from_iter<I: IntoIterator<Item = (String, Digest)>>(files: I) -> Self {
        Self(files.into_iter().collect())
    }
}

impl Digest {
    pub fn of(content: &[u8]) -> Self {
        Self { bytes: content.len() as u64, xxh3: Some(XxHash3_64::oneshot(content)) }
    }

    pub fn of_length(bytes: u64) -> Self {
        Self { bytes, xxh3: None }
    }

    /// Reads a file from its start. Calls `pace` with the size of each part, and stops if that fails.
    pub fn of_file(file: &File, pace: &dyn Fn(u64) -> io::Result<()>) -> io::Result<Self> {
        let mut hasher = Hasher::new(true);
        loop {
            let part = read_part(file, hasher.bytes, PART_BYTES)?;
            hasher.write(&part);
            pace(part.len() as u64)?;
            if (part.len() as u64) < PART_BYTES {
                return Ok(hasher.digest());
            }
        }
    }

    /// Compares a file with this digest to the `expected` one.
    pub(super) fn check(self, expected: Self) -> Result<Self, Flaw> {
        let expected_bytes = expected.bytes;
        if self.bytes < expected_bytes {
            Err(Flaw::Short { bytes: self.bytes, expected_bytes })
        } else if self.bytes > expected_bytes {
            Err(Flaw::Long { expected_bytes })
        } else if expected.xxh3.is_some() && self.xxh3 != expected.xxh3 {
            Err(Flaw::Checksum)
        } else {
            Ok(self)
        }
    }
}

impl From<Encoded> for Digest {
    fn from(encoded: Encoded) -> Self {
        match encoded {
            Encoded::Length(bytes) => Self::of_length(bytes),
            Encoded::Hashed { bytes, xxh3 } => Self { bytes, xxh3: Some(xxh3) },
        }
    }
}

impl From<Digest> for Encoded {
    fn from(Digest { bytes, xxh3 }: Digest) -> Self {
        xxh3.map_or(Self::Length(bytes), |xxh3| Self::Hashed { bytes, xxh3 })
    }
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidPath => f.write_str("invalid path"),
            Self::Missing => f.write_str("the file is missing"),
            Self::Short { bytes, expected_bytes } => write!(f, "it has {bytes} bytes instead of {expected_bytes}"),
            Self::Long { expected_bytes } => write!(f, "it has more than {expected_bytes} bytes"),
            Self::Checksum => f.write_str("checksum mismatch"),
        }
    }
}

impl Hasher {
    /// Without `computes_hash` it only counts the bytes.
    pub(crate) fn new(computes_hash: bool) -> Self {
        Self { bytes: 0, xxh3: computes_hash.then(XxHash3_64::new) }
    }

    pub(crate) fn write(&mut self, part: &[u8]) {
        self.bytes += part.len() as u64;
        if let Some(xxh3) = &mut self.xxh3 {
            xxh3.write(part);
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn digest(&self) -> Digest {
        Digest { bytes: self.bytes, xxh3: self.xxh3.as_ref().map(XxHash3_64::finish) }
    }
}
