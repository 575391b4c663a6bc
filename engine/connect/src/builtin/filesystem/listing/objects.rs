//! Lists the objects that a path on S3 matches, by the rules for local folders.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use regex::Regex;
use twox_hash::XxHash3_64;

use super::{FileInfo, Found, GLOB_CHARACTERS, Pattern, is_hidden, matches_name, parse_glob};
use crate::error::Result;
use crate::s3::{Client, Kind, Object};

impl Pattern {
    /// The pattern of a client's location. `is_watched`: it need not exist yet.
    pub fn on_s3(client: Arc<Client>, is_recursive: bool, is_watched: bool) -> Result<Self, String> {
        let (base, parts) = parse_glob(&client.location.key)?;
        Ok(Self {
            text: client.location.to_string(),
            is_recursive,
            parts,
            base,
            may_be_missing: is_watched,
            client: Some(client),
        })
    }

    /// The matching objects with these paths, even if they are empty.
    pub fn objects_among(&self, client: &Arc<Client>, is_wanted: &dyn Fn(&Path) -> bool) -> Result<Vec<FileInfo>> {
        let mut found = Found { files: Vec::new(), skips: &mut |path| !is_wanted(path) };
        self.visit_objects(client, &mut |object| self.add_object(object, &mut found))?;
        Ok(found.sorted())
    }

    /// Leaves out empty objects: they have no rows, and most are folder markers.
    pub(super) fn objects(&self, client: &Arc<Client>, found: &mut Found<'_>) -> Result<()> {
        let exists =
            self.visit_objects(client, &mut |object| if object.size() > 0 { self.add_object(object, found) } else { Ok(()) })?;
        if exists || self.may_be_missing { Ok(()) } else { Err(self.not_found()) }
    }

    /// Visits the matching objects. `false`: the path names neither a folder nor an object.
    fn visit_objects(&self, client: &Arc<Client>, visit: &mut dyn FnMut(Object) -> Result<()>) -> Result<bool> {
        let key = &client.location.key;
        let prefix = key.split_once(GLOB_CHARACTERS).map_or_else(|| client.location.key_of(""), |(start, _)| start.to_owned());
        let folder = &prefix[..prefix.rfind('/').map_or(0, |slash| slash + 1)];
        let mut is_folder = self.is_glob() || key.is_empty();
        let listed = client.list(&prefix, &mut |object| {
            is_folder = true;
            let is_match = |below: &str| self.matches(&self.parts, &Vec::from_iter(below.split('/')));
            if object.key().strip_prefix(folder).is_some_and(is_match) { visit(object) } else { Ok(()) }
        });

        if is_folder || listed.as_ref().is_err_and(|failure| failure.kind != Kind::Denied) {
            return Ok(listed.map(|()| true)?);
        }

        // A policy may allow only the one object, or only what is below the prefix.
        match client.head(key) {
            Ok(Some(object)) => visit(object).map(|()| true),
            Err(failure) if listed.is_ok() && (failure.kind != Kind::Denied || !self.may_be_missing) => Err(failure.error),
            Ok(None) | Err(_) => Ok(listed.map(|()| false)?),
        }
    }

    /// Whether the rest of a key, split at slashes, matches the rest of the glob or is in a folder that does.
    pub(super) fn matches(&self, parts: &[Option<Regex>], names: &[&str]) -> bool {
        match (parts, names) {
            (_, []) => parts.is_empty(),
            ([] | [None], _) => {
                (self.is_recursive || names.len() == 1)
                    && !(1..).zip(names).any(|(nth, name)| is_hidden(name, || nth < names.len()))
            }
            ([None, rest @ ..], [name, below @ ..]) => {
                self.matches(rest, names) || !is_hidden(name, || true) && self.matches(parts, below)
            }
            ([Some(part), rest @ ..], [name, below @ ..]) => {
                matches_name(part, name, || !below.is_empty()) && self.matches(rest, below)
            }
        }
    }

    fn add_object(&self, object: Object, found: &mut Found<'_>) -> Result<()> {
        self.add(PathBuf::from(object.url()), found, |path| {
            let size = object.size();
            let modified_us = object.modified_us();
            // With the key, as objects of equal content have one ETag and would look like a renamed file.
            let version = format!("{}\n{}", object.key(), object.etag().map_or_else(|| modified_us.to_string(), str::to_owned));
            let identity = Some(XxHash3_64::oneshot_with_seed(size, version.as_bytes()));
            FileInfo { path, size, modified_us, changed_us: modified_us, identity, object: Some(Arc::new(object)) }
        })
    }
}
