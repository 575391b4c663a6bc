//! A table in a folder, without a server. Whoever creates `metadata/v<N>.metadata.json` has committed version N.

use std::fs;
use std::sync::{Arc, Mutex, OnceLock};

use iceberg::{TableRequirement, TableUpdate};
use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_lake::store::{Access, Entry, Store};
use tiderace_lake::table::Outcome;

use super::files::{self, SUFFIX, log_previous, parse};
use super::{Catalog, NewTable, Snapshots};
use crate::error::unsupported;
use crate::metadata::Metadata;
use crate::metadata::properties::{METADATA_CODEC, OLD_METADATA_MAX};

const HINT: &str = "version-hint.text";
/// How often a load starts again because newer commits have replaced what it found.
const LOADS_MAX: usize = 20;

pub(super) struct Hadoop {
    store: Store,
    root: String,
    access: Access,
    known: Mutex<Option<Version>>,
    has_conditional_writes: OnceLock<()>,
}

#[derive(Clone)]
struct Version {
    number: u64,
    file: Entry,
    metadata: Arc<Metadata>,
}

impl Hadoop {
    pub fn new(store: Store, root: String, access: Access) -> Self {
        Self { store, root, access, known: Mutex::default(), has_conditional_writes: OnceLock::new() }
    }

    fn location(&self, name: &str) -> String {
        format!("{}/metadata/{name}", self.root)
    }

    fn file(&self, number: u64) -> String {
        self.location(&format!("v{number}{SUFFIX}"))
    }

    fn number_of(&self, location: &str) -> Option<u64> {
        let name = location.strip_prefix(&self.location("v"))?.trim_end_matches(".gz");
        name.strip_suffix(SUFFIX)?.trim_end_matches(".gz").parse().ok().filter(|number| *number < u64::MAX)
    }

    /// The hint may be behind, missing or half written.
    fn hint(&self) -> Result<Option<u64>> {
        Ok(self.store.get_if_exists(&self.location(HINT))?.and_then(|text| str::from_utf8(&text).ok()?.trim().parse().ok()))
    }

    /// Some readers trust the hint, so a slow writer must not leave an old one.
    fn write_hint(&self, mut number: u64) -> Result<()> {
        loop {
            self.store.put(&self.location(HINT), &number.to_string().into())?;
            number += 1;
            if self.store.head(&self.file(number))?.is_none() {
                return Ok(());
            }
        }
    }

    fn still_exists(&self, version: &Version) -> Result<bool> {
        Ok(self.store.head(&version.file.location)?.as_ref() == Some(&version.file))
    }

    /// The next version may also be missing because it is old and was deleted, but then this one was deleted before it.
    fn is_newest(&self, version: &Version) -> Result<bool> {
        let Version { number, .. } = *version;
        Ok(self.store.head(&self.file(number + 1))?.is_none() && self.hint()? <= Some(number) && self.still_exists(version)?)
    }

    fn find_newest(&self) -> Result<Option<Version>> {
        for _ in 0..LOADS_MAX {
            let mut newest = None;
            self.store.list_after(&self.location(""), "v", &mut |file| {
                newest = newest.take().max(self.number_of(&file.location).map(|number| (number, file.location)));
                Ok(())
            })?;
            let Some((number, location)) = newest else { return self.check_not_in_catalog().map(|()| None) };
            if let (Some(file), Some(content)) = (self.store.head(&location)?, self.store.get_if_exists(&location)?) {
                return Ok(Some(Version { number, file, metadata: Arc::new(parse(&content, &location)?) }));
            }
        }

        Err(Diagnostic::new(self.access.unavailable(), "its metadata files are deleted before they can be read")
            .hint(format!("raise the table property '{OLD_METADATA_MAX}'")))
    }

    /// Only such a table's catalog knows which of its files was committed.
    fn check_not_in_catalog(&self) -> Result<()> {
        self.store.list(&self.location(""), &mut |file| {
            if file.location.ends_with(SUFFIX) && self.number_of(&file.location).is_none() {
                return Err(unsupported("opening a catalog's table by its folder").hint("use 'catalog-type' = 'rest'"));
            }
            Ok(())
        })
    }

    fn check_conditional_writes(&self) -> Result<()> {
        if self.has_conditional_writes.get().is_none() {
            if !self.store.has_conditional_writes(&self.location(".probe-"))? {
                return Err(unsupported("an S3 service without conditional writes").hint("use 'catalog-type' = 'rest'"));
            }
            self.has_conditional_writes.get_or_init(|| ());
        }

        Ok(())
    }
}

impl Catalog for Hadoop {
    fn table_name(&self) -> String {
        self.root.clone()
    }

    fn load(&self, _: Snapshots) -> Result<Option<Arc<Metadata>>> {
        let mut known = lock(&self.known);
        if !known.as_ref().map_or(Ok(false), |version| self.is_newest(version))? {
            *known = self.find_newest()?;
            // A writer may have been killed between its commit and its hint.
            if let (Some(version), Access::Write) = (&*known, self.access)
                && self.hint()? != Some(version.number)
            {
                self.write_hint(version.number)?;
            }
        }

        Ok(known.as_ref().map(|version| version.metadata.clone()))
    }

    fn create(&self, table: NewTable) -> Result<()> {
        self.check_conditional_writes()?;
        let metadata = files::first(table, &self.root)?;
        if self.find_newest()?.is_none() && self.store.put_if_absent(&self.file(1), &metadata.to_json()?.into())? {
            self.write_hint(1)?;
        }
        Ok(())
    }

    fn commit(&self, base: &Arc<Metadata>, _: Vec<TableRequirement>, updates: Vec<TableUpdate>) -> Result<Outcome> {
        let mut known = lock(&self.known);
        let Some(old) = known.clone().filter(|old| Arc::ptr_eq(&old.metadata, base)) else { return Ok(Outcome::Unconfirmed) };

        let number = old.number + 1;
        let mut metadata = base.updated(updates)?;
        let obsolete = log_previous(&mut metadata, base, &old.file.location)?;
        let location = self.file(number);
        let content = metadata.to_json()?.into();

        // After a long pause the name may be free again, because that version has been committed and deleted.
        if !(self.is_newest(&old)? && self.store.put_if_absent(&location, &content)? && self.still_exists(&old)?) {
            return Ok(Outcome::Unconfirmed);
        }

        self.write_hint(number)?;
        *known = self.store.head(&location)?.map(|file| Version { number, file, metadata: Arc::new(metadata) });
        files::delete_old(&self.store, &obsolete, |location| self.number_of(location).is_some());
        Ok(Outcome::Committed)
    }

    fn check_writable(&self, metadata: &Metadata) -> Result<()> {
        // Other writers would give the same version another name.
        if let Some(codec) = metadata.property(METADATA_CODEC).filter(|codec| !codec.eq_ignore_ascii_case("none")) {
            return Err(unsupported(format!("writing with '{METADATA_CODEC}' = '{codec}'")).hint("set the property to 'none'"));
        }

        let resolve = |folder: &str| fs::canonicalize(folder).unwrap_or_else(|_| folder.into());
        let root = &metadata.layout.root;
        if *root != self.root && resolve(root) != resolve(&self.root) {
            return Err(unsupported(format!("writing to a table that was moved or copied from '{root}'"))
                .hint("its metadata still names the old files: insert its rows into a new table"));
        }

        self.check_conditional_writes()
    }
}
