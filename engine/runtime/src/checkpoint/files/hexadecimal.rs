//! How buckets and savepoints store a digest: with its hash in hexadecimal digits. For `#[serde(with)]`.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use super::set::Digest;

#[derive(Serialize, Deserialize)]
struct Stored {
    bytes: u64,
    xxh3: String,
}

pub(crate) fn serialize<S: Serializer>(digest: &Digest, serializer: S) -> Result<S::Ok, S::Error> {
    let xxh3 = digest.xxh3.ok_or_else(|| ser::Error::custom("the hash of a file is unknown"))?;
    Stored { bytes: digest.bytes, xxh3: format!("{xxh3:016x}") }.serialize(serializer)
}

pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Digest, D::Error> {
    let Stored { bytes, xxh3 } = Stored::deserialize(deserializer)?;
    let xxh3 = u64::from_str_radix(&xxh3, 16).map_err(de::Error::custom)?;
    Ok(Digest { bytes, xxh3: Some(xxh3) })
}

/// The same for each file of a set.
pub(crate) mod set {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use crate::checkpoint::files::{Digest, FileSet};

    #[derive(Serialize, Deserialize)]
    struct Hexadecimal(#[serde(with = "super")] Digest);

    pub(crate) fn serialize<S: Serializer>(files: &FileSet, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(files.iter().map(|(path, digest)| (path, Hexadecimal(digest))))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<FileSet, D::Error> {
        let files = BTreeMap::<String, Hexadecimal>::deserialize(deserializer)?;
        Ok(files.into_iter().map(|(path, digest)| (path, digest.0)).collect())
    }
}
