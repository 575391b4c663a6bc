//! URLs of the form `s3://bucket/key`.

use std::fmt;

/// Flink selects its Hadoop or Presto client by the last two.
const SCHEMES: [&str; 3] = ["s3", "s3a", "s3p"];

/// An object, or a prefix that acts as a folder.
#[derive(Clone, Debug)]
pub struct Location {
    pub bucket: String,
    /// Not percent-encoded, and without a slash at either end. Empty for the whole bucket.
    pub key: String,
}

/// Whether a path is on S3.
#[must_use]
pub fn is_url(path: &str) -> bool {
    without_scheme(path).is_some()
}

fn without_scheme(path: &str) -> Option<&str> {
    let (scheme, rest) = path.split_once("://")?;
    SCHEMES.iter().any(|known| scheme.eq_ignore_ascii_case(known)).then_some(rest)
}

impl Location {
    /// `None` if the path is not on S3. An error doesn't repeat the path, which may contain a password.
    pub fn parse(path: &str) -> Result<Option<Self>, &'static str> {
        let Some(rest) = without_scheme(path) else { return Ok(None) };
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if !bucket.starts_with(|c: char| c.is_ascii_alphanumeric()) || !bucket.chars().all(is_allowed) {
            return Err("must be s3://BUCKET/PATH, with a bucket name of letters, digits, '-', '.' and '_'");
        }
        match object_store::path::Path::parse(key) {
            Ok(parsed) if !key.starts_with('/') => Ok(Some(Self { bucket: bucket.to_owned(), key: parsed.into() })),
            _ => Err("cannot contain '//', a folder '.' or '..', or a control character after the bucket name"),
        }
    }

    /// The URL of any key in the bucket.
    pub fn url_of(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.bucket)
    }

    /// The key of a path below this folder.
    pub fn key_of(&self, path: &str) -> String {
        if self.key.is_empty() { path.to_owned() } else { format!("{}/{path}", self.key) }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url_of(&self.key))
    }
}
