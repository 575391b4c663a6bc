//! The small JSON files in which a worker keeps what it can learn again. They share one rule: a damaged file is set aside as
//! `NAME.damaged`, and counts as missing.
//!
//! The checksum is the last field of the object, so a release that doesn't know it reads the file, and its files are read unchecked.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use tiderace_storage::replace_file;

const FILE_BYTES_MAX: u64 = 64 << 20;
const CHECKSUM_FIELD: &str = r#","checksum":""#;
/// The length of that field with its 16 digits, to the end of the file.
const ENDING_BYTES: usize = CHECKSUM_FIELD.len() + 16 + r#""}"#.len();

/// `None` if the file is missing or damaged.
pub fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let mut bytes = Vec::new();
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?,
    };

    let reason = match decode(&bytes) {
        Ok(value) => return Ok(Some(value)),
        Err(reason) => reason,
    };

    tracing::warn!(path = %path.display(), "setting a damaged file aside: {reason}");
    if let Err(error) = fs::rename(path, damaged(path)) {
        tracing::warn!(path = %path.display(), %error, "cannot rename the damaged file; it is ignored");
    }
    Ok(None)
}

/// Replaces the file atomically and durably. `value` must be a struct with at least one field.
pub fn write(folder: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    let mut bytes = serde_json::to_vec(value)?;
    let closing = bytes.pop();
    debug_assert_eq!(closing, Some(b'}'));

    let ending = ending(&bytes);
    bytes.extend_from_slice(ending.as_bytes());
    replace_file(folder, name, &bytes)
}

/// Where a damaged file is set aside.
pub(crate) fn damaged(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".damaged");
    name.into()
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let (fields, found) = bytes.split_at(bytes.len().saturating_sub(ENDING_BYTES));
    if found.starts_with(CHECKSUM_FIELD.as_bytes()) && found != ending(fields).as_bytes() {
        return Err("it does not match its checksum".to_owned());
    }
    serde_json::from_slice(bytes).map_err(|error| error.to_string())
}

fn ending(fields: &[u8]) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, fields);
    let digits: String = hash.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{CHECKSUM_FIELD}{digits}\"}}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
    struct Token {
        number: u64,
    }

    #[test]
    fn no_flipped_bit_changes_what_is_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token.json");
        write(folder.path(), "token.json", &Token { number: 3 }).unwrap();
        let intact = fs::read(&path).unwrap();
        assert_eq!(serde_json::from_slice::<Token>(&intact).unwrap().number, 3, "an earlier release reads it");

        for bit in 0..8 * intact.len() {
            let mut flipped = intact.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode::<Token>(&flipped).ok().is_none_or(|token| token.number == 3), "bit {bit}");
        }
    }

    #[test]
    fn a_file_without_a_checksum_is_read_and_a_damaged_one_is_set_aside() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token.json");
        fs::write(&path, r#"{"number":3}"#).unwrap();
        assert_eq!(read(&path).unwrap(), Some(Token { number: 3 }));

        fs::write(&path, "").unwrap();
        assert_eq!(read::<Token>(&path).unwrap(), None);
        assert!(!path.exists() && damaged(&path).exists());
    }
}
