//! Converts between the URIs in the log and store locations.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tiderace_lake::store;
use url::Url;

const ESCAPED_IN_NAMES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
const ESCAPED_IN_PATHS: &AsciiSet = &ESCAPED_IN_NAMES.remove(b'/').remove(b'=');

/// The kernel resolves `file:` URLs in the file system, and fails if the folder does not exist yet.
const LOCAL_SCHEME: &str = "local:";

/// Makes any text a part of a folder name.
pub(crate) fn escape_name(name: &str) -> String {
    utf8_percent_encode(name, ESCAPED_IN_NAMES).to_string()
}

/// The URL of a table for the kernel.
pub(super) fn root_url(root: &str) -> Result<Url, url::ParseError> {
    let (scheme, path) = root.split_once("//").filter(|_| !store::is_local(root)).unwrap_or((LOCAL_SCHEME, root));
    let (host, path) = path.split_at(path.find('/').unwrap_or(path.len()));
    let mut url = Url::parse(&format!("{scheme}//{host}/"))?;
    url.set_path(&format!("{path}/"));
    Ok(url)
}

/// The relative URI of a file below `root`.
pub(crate) fn relative_uri(root: &str, location: &str) -> Option<String> {
    Some(utf8_percent_encode(location.strip_prefix(root)?.strip_prefix('/')?, ESCAPED_IN_PATHS).to_string())
}

/// The location of a relative or absolute URI. The error completes "the path …".
pub(super) fn location(root: &str, uri: &str) -> Result<String, &'static str> {
    let path = percent_decode_str(uri).decode_utf8().map_err(|_| "must be valid UTF-8")?;
    if let Some(local) = path.strip_prefix(LOCAL_SCHEME) {
        return store::normalize(&format!("file:{local}"));
    }

    let has_scheme = uri.split_once(":/").is_some_and(|(scheme, _)| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    match has_scheme {
        true if path.starts_with("file:") || path.contains("://") => store::normalize(&path),
        true => Err("must be local or in an object store"),
        false if path.starts_with('/') => Ok(format!("{}{path}", bucket(root))),
        false => Ok(format!("{root}/{path}")),
    }
}

/// Such as `s3://bucket`; empty for a local path.
pub(super) fn bucket(location: &str) -> &str {
    if store::is_local(location) { "" } else { location.match_indices('/').nth(2).map_or(location, |(end, _)| &location[..end]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uris_are_decoded_once() {
        for (uri, expected) in [
            ("p=a%2520b+c/f", "s3://b/t/p=a%20b+c/f"),
            ("p=12:/f", "s3://b/t/p=12:/f"),
            ("/u/f", "s3://b/u/f"),
            ("s3a://c/a%20b", "s3://c/a b"),
            ("file:/u/f", "/u/f"),
        ] {
            assert_eq!(location("s3://b/t", uri).as_deref(), Ok(expected));
        }

        assert!(location("/t", "dbfs:/f").is_err());
    }
}
