//! Catalogs, which hold a table's current metadata and replace it atomically.

mod files;
pub(crate) mod glue;
mod hadoop;
pub(crate) mod rest;

use std::collections::HashMap;
use std::sync::Arc;

use iceberg::spec::{FormatVersion, PartitionSpec, Schema};
use iceberg::{TableRequirement, TableUpdate};
use tiderace_base::error::Result;
use tiderace_connect::connect::OptionType::{Choice, Text};
use tiderace_connect::connect::{OptionSpec, Options};
use tiderace_lake::store::{self, Access, Store};
use tiderace_lake::table::Outcome;

use self::glue::Glue;
use self::hadoop::Hadoop;
use self::rest::Rest;
use crate::metadata::Metadata;

const TYPE: &str = "catalog-type";
const CLASS: &str = "catalog-impl";
pub(crate) const NAME: &str = "catalog-name";
const DATABASE: &str = "catalog-database";
pub(crate) const TABLE: &str = "catalog-table";
const WAREHOUSE: &str = "warehouse";
pub(crate) const LOCATION: &str = "location";
const IO_CLASS: &str = "io-impl";

const TYPES: &[&str] = &["rest", "glue", "hadoop"];
/// In the order of [`TYPES`].
const CLASSES: &[&str] = &["org.apache.iceberg.rest.RESTCatalog", "org.apache.iceberg.aws.glue.GlueCatalog"];
const IO_CLASSES: &[&str] = &[
    "org.apache.iceberg.aws.s3.S3FileIO",
    "org.apache.iceberg.gcp.gcs.GCSFileIO",
    "org.apache.iceberg.azure.adlsv2.ADLSFileIO",
    "org.apache.iceberg.io.ResolvingFileIO",
];
const DEFAULT_DATABASE: &str = "default_database";

pub(crate) const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new(TYPE, Choice(TYPES)).doc("A REST catalog, AWS Glue, or a folder of tables. Required without `catalog-impl`."),
    OptionSpec::new(CLASS, Choice(CLASSES)).doc("Same as `catalog-type` = `rest` or `glue`."),
    OptionSpec::new(NAME, Text).doc("A label for the catalog, which Flink requires."),
    OptionSpec::new(DATABASE, Text).default(DEFAULT_DATABASE).doc("The namespace, with dots between its levels."),
    OptionSpec::new(TABLE, Text).doc("The table's name in the catalog. Default: its name in SQL."),
    OptionSpec::new(WAREHOUSE, Text)
        .doc("For `hadoop` and `glue`, a local path or an object store's URL; for `rest`, the warehouse to ask for."),
    OptionSpec::new(LOCATION, Text).doc("For `rest` and `glue`, the folder of a new table. Default: the catalog's choice."),
    OptionSpec::new(IO_CLASS, Choice(IO_CLASSES)).doc("Flink's way to enable an object store; all are enabled here."),
];

/// Which snapshots loaded metadata must have.
#[derive(Clone, Copy)]
pub(crate) enum Snapshots {
    All,
    /// Those that branches and tags point to.
    Refs,
}

pub(crate) struct NewTable {
    pub schema: Schema,
    pub spec: PartitionSpec,
    pub properties: HashMap<String, String>,
    pub location: Option<String>,
    pub version: FormatVersion,
}

/// One table's place in a catalog.
pub(crate) trait Catalog: Send + Sync {
    /// Its qualified name, or its folder.
    fn table_name(&self) -> String;
    fn load(&self, snapshots: Snapshots) -> Result<Option<Arc<Metadata>>>;
    /// Does nothing if the table exists.
    fn create(&self, table: NewTable) -> Result<()>;
    /// `base` meets the requirements, so a catalog may instead require that nothing has changed since.
    fn commit(&self, base: &Arc<Metadata>, requirements: Vec<TableRequirement>, updates: Vec<TableUpdate>) -> Result<Outcome>;
    fn check_writable(&self, _metadata: &Metadata) -> Result<()> {
        Ok(())
    }
}

/// Does no I/O.
pub(crate) fn open(options: &Options, sql_name: &str, store: &Store, access: Access) -> Result<Arc<dyn Catalog>> {
    options.pass_over(NAME);
    options.choice(IO_CLASS, IO_CLASSES)?;

    let levels = public(options, DATABASE)?.unwrap_or(DEFAULT_DATABASE).split_terminator('.');
    let namespace = levels.map(|level| name(options, DATABASE, level)).collect::<Result<Vec<_>>>()?;
    let table = name(options, TABLE, public(options, TABLE)?.unwrap_or(sql_name))?;
    let kind = read_type(options)?;
    if kind == "hadoop" {
        if options.contains(LOCATION) {
            return Err(options.invalid(LOCATION, "cannot be set in a 'hadoop' catalog, where a table's name decides its folder"));
        }
        options.required(WAREHOUSE)?;
        let path = Vec::from_iter(folder(options, WAREHOUSE)?.into_iter().chain(namespace).chain([table]));
        return Ok(Arc::new(Hadoop::new(store.clone(), path.join("/"), access)));
    }

    let database = name(options, DATABASE, &namespace.join("."))?;
    match kind {
        "glue" if namespace.len() > 1 => Err(options.invalid(DATABASE, "cannot have several levels in Glue")),
        "glue" => Ok(Arc::new(Glue::new(options, store, &database, &table)?)),
        _ => Ok(Rest::new(options, store, namespace, table)?),
    }
}

fn read_type(options: &Options) -> Result<&str> {
    let class = options.choice(CLASS, CLASSES)?;
    let implied = CLASSES.iter().position(|known| Some(*known) == class).map(|at| TYPES[at]);
    match (options.choice(TYPE, TYPES)?, implied) {
        (Some(kind), Some(implied)) if kind != implied => Err(options.invalid(CLASS, format!("contradicts '{TYPE}'"))),
        (Some(kind), _) | (_, Some(kind)) => Ok(kind),
        (None, None) => options.required(TYPE).map_err(|error| error.hint("set it to 'rest', 'glue' or 'hadoop'")),
    }
}

/// An option as a location of the store.
pub(crate) fn folder(options: &Options, key: &str) -> Result<Option<String>> {
    public(options, key)?.map(|path| store::normalize(path).map_err(|reason| options.invalid(key, reason))).transpose()
}

fn public<'a>(options: &'a Options, key: &str) -> Result<Option<&'a str>> {
    match options.secret_name(key) {
        Some(_) => Err(options.invalid(key, "cannot be a SECRET, because messages and checkpoints name the table by it")),
        None => Ok(options.text(key)),
    }
}

/// A name becomes one segment of a path or URL.
fn name(options: &Options, key: &str, name: &str) -> Result<String> {
    if matches!(name, "" | "." | "..") || name.contains(|c: char| c == '/' || c.is_control()) {
        return Err(options.invalid(key, "must be a name, not empty and not a path"));
    }
    Ok(name.to_owned())
}
