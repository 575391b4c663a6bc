//! Recognizes Delta and Iceberg tables. Their folders also hold deleted and uncommitted rows, so only their connectors may read them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{FoundTable, Given, describe, literal};
use crate::connect::filesystem::listing::{FileInfo, Pattern};
use crate::connect::table_options::ON_ERROR;
use crate::connect::{Connectors, Options};
use crate::error::{Code, Diagnostic, Result};
use crate::s3::{self, Client};

/// How many folders on S3 are checked at once.
const LISTINGS_MAX: usize = 32;

#[derive(Clone, Copy)]
enum Layout {
    Delta,
    /// Iceberg, with the current version in the folder itself.
    Hadoop,
    /// Iceberg, where only a catalog knows which version is committed.
    InCatalog,
}

/// For each layout: its metadata folder, and the start and end of a file name in it.
const MARKS: [(Layout, &str, &str, &str); 3] = [
    (Layout::Delta, "_delta_log", "0", ""),
    (Layout::Hadoop, "metadata", "v", ".metadata.json"),
    (Layout::InCatalog, "metadata", "", ".metadata.json"),
];

/// The lake table whose folder is `pattern`, if any.
pub(super) fn find(path: &str, pattern: &Pattern, given: &Given, connectors: &Connectors) -> Result<Option<FoundTable>> {
    if pattern.is_glob() || pattern.client().map_or(Ok(false), is_file_on_azure)? {
        return Ok(None);
    }

    let folder = pattern.client().map_or(pattern.base(), |client| Path::new(&client.location.key));
    let mut located = match layout_of(pattern, folder)? {
        None => return Ok(None),
        Some(Layout::Delta) => vec![("connector", "delta".to_owned()), ("table-path", shown(pattern, folder))],
        Some(Layout::Hadoop) => hadoop_options(pattern, folder).ok_or_else(|| needs_catalog(path))?,
        Some(Layout::InCatalog) => return Err(needs_catalog(path)),
    };

    let is_for_files = |option: (&str, &str)| option != ("format", "parquet") && option.0 != ON_ERROR;
    if given.has_file_name || !given.types.is_empty() || given.iter().any(is_for_files) {
        return Err(Diagnostic::new(
            Code::InvalidArgument,
            format!("'{path}' is a lake table, so options for files do not apply"),
        )
        .hint(format!("write FROM {}", literal(path))));
    }

    located.extend(given.get(ON_ERROR).map(|policy| (ON_ERROR, policy.to_owned())));
    let mut options = located.iter().fold(Options::default(), |all, (key, value)| all.with(key, value));
    options.set_connectors(connectors);
    options.set_settings(&given.settings);

    let table = describe(path, &options)?;
    Ok(Some(FoundTable { options: located.into_iter().map(|(key, value)| (key.to_owned(), value)).collect(), ..table }))
}

/// With a hierarchical namespace, Azure refuses to list what is below a file. A directory there is an empty object.
fn is_file_on_azure(client: &Arc<Client>) -> Result<bool> {
    let key = &client.location.key;
    if client.location.service != s3::Service::Azure || key.is_empty() || key.ends_with('/') {
        return Ok(false);
    }
    Ok(client.head(key).map_err(|failure| failure.error)?.is_some_and(|object| object.size() > 0))
}

/// Refuses a glob or a folder that matches data files of a lake table. A single file may be read by its name.
pub(super) fn refuse_data_files(path: &str, pattern: &Pattern, files: &[FileInfo]) -> Result<()> {
    let own_path = |file: &FileInfo| file.object.as_ref().map_or_else(|| file.path.clone(), |object| object.key().into());
    let files = Vec::from_iter(files.iter().filter(|file| file.path.extension().is_some_and(|end| end == "parquet")));
    if matches!(files[..], [only] if own_path(only) == pattern.base()) {
        return Ok(());
    }

    let parents: BTreeSet<PathBuf> = files.iter().filter_map(|file| Some(own_path(file).parent()?.to_owned())).collect();
    let parents = Vec::from_iter(parents.iter().map(|parent| absolute(pattern, parent)));
    let folders = Vec::from_iter(BTreeSet::from_iter(parents.iter().flat_map(|parent| parent.ancestors())));

    let check = |folder: &&Path| {
        if layout_of(pattern, folder)?.is_none() {
            return Ok(());
        }
        let table = literal(&shown(pattern, folder));
        let message = format!("'{path}' matches data files of the lake table {table}, which may hold deleted rows");
        Err(Diagnostic::new(Code::InvalidArgument, message).hint(format!("read the table itself: FROM {table}")))
    };
    s3::in_parallel(&folders, pattern.client().map_or(1, |_| LISTINGS_MAX), check).map(drop)
}

/// `folder` is a local path, or a key in the pattern's bucket.
fn layout_of(pattern: &Pattern, folder: &Path) -> Result<Option<Layout>> {
    for (layout, metadata, start, end) in MARKS {
        let metadata = folder.join(metadata);
        let is_found = match pattern.client() {
            Some(client) => has_object(client, &format!("{}/{start}", metadata.display()), end)?,
            None => {
                let mut names = metadata.read_dir().into_iter().flatten().flatten().map(|entry| entry.file_name());
                names.any(|name| name.to_str().is_some_and(|name| name.starts_with(start) && name.ends_with(end)))
            }
        };
        if is_found {
            return Ok(Some(layout));
        }
    }

    Ok(None)
}

fn has_object(client: &Arc<Client>, prefix: &str, end: &str) -> Result<bool> {
    let mut is_found = false;
    let listed = client.list(prefix, &mut |object| {
        is_found = object.key().ends_with(end);
        // Only an error ends a listing early.
        if is_found { Err(Diagnostic::new(Code::Internal, "the listing was cancelled")) } else { Ok(()) }
    });

    match listed {
        // A policy may allow only the files themselves.
        Err(failure) if !is_found && failure.kind != s3::Kind::Denied => Err(failure.error),
        _ => Ok(is_found),
    }
}

/// The options for the folder `warehouse/database/table`.
fn hadoop_options(pattern: &Pattern, folder: &Path) -> Option<Vec<(&'static str, String)>> {
    let table = absolute(pattern, folder);
    let database = table.parent()?;
    let name = |folder: &Path| Some(folder.file_name()?.to_str()?.to_owned());

    // A dot would be taken for a nested namespace, so such a folder becomes the warehouse.
    let (warehouse, database) =
        database.parent().zip(name(database).filter(|name| !name.contains('.'))).unwrap_or((database, String::new()));

    Some(vec![
        ("connector", "iceberg".to_owned()),
        ("catalog-type", "hadoop".to_owned()),
        ("warehouse", shown(pattern, warehouse)),
        ("catalog-database", database),
        ("catalog-table", name(&table)?),
    ])
}

fn absolute(pattern: &Pattern, folder: &Path) -> PathBuf {
    let local = pattern.client().is_none().then(|| folder.canonicalize().ok());
    local.flatten().unwrap_or_else(|| folder.to_owned())
}

fn shown(pattern: &Pattern, folder: &Path) -> String {
    let folder = folder.to_string_lossy();
    pattern.client().map_or_else(|| folder.to_string(), |client| client.location.url_of(&folder))
}

fn needs_catalog(path: &str) -> Diagnostic {
    Diagnostic::new(Code::InvalidArgument, format!("'{path}' is an Iceberg table that can only be read through its catalog"))
        .hint("put its CREATE CATALOG in a file, and run: tiderace schema CATALOG.DATABASE.TABLE --job FILE")
}
