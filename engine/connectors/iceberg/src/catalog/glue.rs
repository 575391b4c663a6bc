//! AWS Glue's own API. A table's entry points to its metadata file, and an update is conditional on the entry's version.

use std::sync::{Arc, Mutex};

use iceberg::spec::{NestedFieldRef, PrimitiveType, Type};
use iceberg::{TableRequirement, TableUpdate};
use serde_json::{Value as Json, json};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::OptionType::Text;
use tiderace_connect::connect::{OptionSpec, Options};
use tiderace_lake::catalog::auth::{Auth, aws_name};
use tiderace_lake::catalog::http::{Http, Protocol, Response, parse_url};
use tiderace_lake::store::{Store, is_below};
use tiderace_lake::table::Outcome;
use uuid::Uuid;

use super::files::{self, SUFFIX};
use super::{Catalog, LOCATION, NewTable, Snapshots, WAREHOUSE, folder};
use crate::error::{corrupt, unsupported};
use crate::metadata::{Metadata, location_of};

const ID: &str = "glue.id";
pub(crate) const ENDPOINT: &str = "glue.endpoint";
const REGION: &str = "glue.region";

pub(crate) const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new(ID, Text).doc("The AWS account of the Glue catalog. Default: that of the credentials."),
    OptionSpec::new(REGION, Text).doc("Glue's region. Default: `client.region`, or AWS_REGION."),
    OptionSpec::new(ENDPOINT, Text).doc("Glue's URL. Default: that of the region."),
];

const PROTOCOL: Protocol = Protocol {
    options: "'glue.region' and 'glue.endpoint'",
    is_transient: |_, response| {
        response.is_error(&["ThrottlingException", "OperationTimeoutException", "InternalServiceException"])
    },
};
const NOT_FOUND: &str = "EntityNotFoundException";
const EXISTS: &str = "AlreadyExistsException";
const CURRENT: &str = "metadata_location";
const PREVIOUS: &str = "previous_metadata_location";
/// An update replaces the whole entry, but takes only some of its fields.
const KEPT_FIELDS: [&str; 8] =
    ["Name", "Description", "Owner", "Retention", "StorageDescriptor", "PartitionKeys", "TableType", "Parameters"];

pub(super) struct Glue {
    http: Http,
    account: Option<String>,
    endpoint: Option<String>,
    /// A job is checked without its environment, so only a request needs it.
    region: Option<String>,
    warehouse: Option<String>,
    database: String,
    table: String,
    /// The metadata that was last read or written, with its path.
    known: Mutex<Option<(String, Arc<Metadata>)>>,
}

impl Glue {
    pub fn new(options: &Options, store: &Store, database: &str, table: &str) -> Result<Self> {
        let region = [REGION, "client.region", "s3.region"].iter().find_map(|key| options.text(key)).map(str::to_owned);
        let region = region.or_else(|| options.settings().get("s3.region").cloned());
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let region = region.or_else(|| ["AWS_REGION", "AWS_DEFAULT_REGION"].into_iter().find_map(variable));

        Ok(Self {
            http: Http::new(store.clone(), &PROTOCOL),
            account: options.text(ID).map(str::to_owned),
            endpoint: options.text(ENDPOINT).map(|url| parse_url(options, ENDPOINT, url)).transpose()?,
            region: region.map(|region| aws_name(options, REGION, region.trim())).transpose()?,
            warehouse: folder(options, WAREHOUSE)?,
            // As Glue stores them.
            database: database.to_lowercase(),
            table: table.to_lowercase(),
            known: Mutex::default(),
        })
    }

    /// All our requests are safe to repeat.
    fn call(&self, action: &'static str, operation: &str, mut body: Json) -> Result<Response> {
        let missing = || Diagnostic::new(Code::MissingOption, "Glue needs a region").hint("set 'client.region' or AWS_REGION");
        let region = self.region.clone().ok_or_else(missing)?;
        let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
        let url = self.endpoint.clone().unwrap_or_else(|| format!("https://glue.{region}.{domain}"));

        if let Some(account) = &self.account {
            body["CatalogId"] = json!(account);
        }

        Auth::SigV4 { service: "glue".to_owned(), region }.send(&self.http, action, |client| {
            let request = client.post(&url).header("x-amz-target", format!("AWSGlue.{operation}"));
            request.header("content-type", "application/x-amz-json-1.1").body(body.to_string())
        })
    }

    /// A `Table` or a `Database`, if it exists.
    fn get(&self, action: &'static str, kind: &str, body: Json) -> Result<Option<Json>> {
        let response = self.call(action, &format!("Get{kind}"), body)?;
        if response.is_error(&[NOT_FOUND]) { Ok(None) } else { Ok(Some(response.json::<Json>()?[kind].clone())) }
    }

    fn entry(&self) -> Result<Option<Json>> {
        self.get("load the table", "Table", json!({"DatabaseName": self.database, "Name": self.table}))
    }

    fn create_if_absent(&self, action: &'static str, operation: &str, body: Json) -> Result<()> {
        let response = self.call(action, operation, body)?;
        if response.is_error(&[EXISTS]) { Ok(()) } else { response.success() }
    }

    fn default_folder(&self, database: Option<&Json>) -> Result<String> {
        match (database.and_then(|it| it["LocationUri"].as_str()).filter(|uri| !uri.is_empty()), &self.warehouse) {
            (Some(uri), _) => Ok(format!("{}/{}", location_of(uri)?, self.table)),
            (None, Some(warehouse)) => Ok(format!("{warehouse}/{}.db/{}", self.database, self.table)),
            (None, None) => Err(Diagnostic::new(Code::MissingOption, "cannot create the table: its database has no location")
                .hint(format!("set '{WAREHOUSE}' or '{LOCATION}'"))),
        }
    }

    /// Returns the new file's path.
    fn write(&self, metadata: &Metadata, previous: &str) -> Result<String> {
        let number = previous.rsplit('/').next().and_then(|name| name.split('-').next()?.parse::<u32>().ok()?.checked_add(1));
        let location = format!("{}/{:05}-{}{SUFFIX}", metadata.folder()?, number.unwrap_or(0), Uuid::new_v4());
        self.http.store.put(&location, &metadata.to_json()?.into())?;
        Ok(metadata.path_of(&location))
    }

    /// Whether a conflict was with our own first attempt. If another file has surely followed `previous`, ours is deleted.
    fn has_won(&self, ours: &str, previous: &str) -> Result<bool> {
        let pointers = &self.entry()?.unwrap_or_default()["Parameters"];
        if pointers[CURRENT] != ours && pointers[PREVIOUS] == previous {
            self.http.store.delete(&location_of(ours)?)?;
        }
        Ok(pointers[CURRENT] == ours)
    }
}

impl Catalog for Glue {
    fn table_name(&self) -> String {
        format!("{}.{}", self.database, self.table)
    }

    fn load(&self, _: Snapshots) -> Result<Option<Arc<Metadata>>> {
        let mut known = lock(&self.known);
        let Some(entry) = self.entry()? else { return Ok(None) };
        let is_iceberg = entry["Parameters"]["table_type"].as_str().is_some_and(|kind| kind.eq_ignore_ascii_case("iceberg"));

        let path = entry["Parameters"][CURRENT].as_str().filter(|_| is_iceberg);
        let path =
            path.ok_or_else(|| unsupported("a Glue table in another format").hint("name an Iceberg table, or a new one"))?;
        if known.as_ref().is_none_or(|(known, _)| known != path) {
            let location = location_of(path)?;
            *known = Some((path.to_owned(), Arc::new(files::parse(&self.http.store.get(&location)?, &location)?)));
        }

        Ok(known.as_ref().map(|(_, metadata)| metadata.clone()))
    }

    fn create(&self, table: NewTable) -> Result<()> {
        let database = self.get("load the database", "Database", json!({"Name": self.database}))?;
        let root = table.location.clone().map_or_else(|| self.default_folder(database.as_ref()), Ok)?;
        let metadata = files::first(table, &root)?;
        if database.is_none() {
            self.create_if_absent("create the database", "CreateDatabase", json!({"DatabaseInput": {"Name": self.database}}))?;
        }

        let input = json!({
            "Name": self.table,
            "TableType": "EXTERNAL_TABLE",
            "Parameters": {"table_type": "ICEBERG", CURRENT: self.write(&metadata, "")?},
            "StorageDescriptor": storage_descriptor(&metadata, &Json::Null),
        });
        self.create_if_absent("create the table", "CreateTable", json!({"DatabaseName": self.database, "TableInput": input}))
    }

    fn commit(&self, base: &Arc<Metadata>, _: Vec<TableRequirement>, updates: Vec<TableUpdate>) -> Result<Outcome> {
        let mut known = lock(&self.known);
        let Some((previous, _)) = known.clone().filter(|(_, old)| Arc::ptr_eq(old, base)) else {
            return Ok(Outcome::Unconfirmed);
        };

        let mut metadata = base.updated(updates)?;
        let obsolete = files::log_previous(&mut metadata, base, &location_of(&previous)?)?;
        let path = self.write(&metadata, &previous)?;

        // Read as late as possible, since a table that is created again counts its versions from the start.
        let Some(entry) = self.entry()?.filter(|entry| entry["Parameters"][CURRENT] == previous) else {
            return self.http.store.delete(&location_of(&path)?).map(|()| Outcome::Unconfirmed);
        };

        let version = entry["VersionId"].as_str().ok_or_else(|| corrupt("its entry in Glue has no version"))?;
        let mut input = Json::from_iter(KEPT_FIELDS.into_iter().filter_map(|field| Some((field, entry.get(field)?.clone()))));
        input["Parameters"][CURRENT] = json!(path);
        input["Parameters"][PREVIOUS] = json!(previous);

        if metadata.table.current_schema_id() != base.table.current_schema_id() {
            input["StorageDescriptor"] = storage_descriptor(&metadata, &entry["StorageDescriptor"]);
        }

        // An account has a quota of archived versions.
        let body = json!({"DatabaseName": self.database, "TableInput": input, "VersionId": version, "SkipArchive": true});
        let response = self.call("commit", "UpdateTable", body)?;
        if !response.is_error(&["ConcurrentModificationException", NOT_FOUND]) {
            response.success()?;
        } else if !self.has_won(&path, &previous)? {
            return Ok(Outcome::Unconfirmed);
        }

        let folder = metadata.folder()?;
        *known = Some((path, Arc::new(metadata)));
        files::delete_old(&self.http.store, &obsolete, |location| is_below(location, &folder) && location.ends_with(SUFFIX));
        Ok(Outcome::Committed)
    }
}

/// What Glue shows of a table. It keeps the comments of `old`, which people edit there.
fn storage_descriptor(metadata: &Metadata, old: &Json) -> Json {
    let column = |field: &NestedFieldRef| {
        let name = field.name.to_lowercase();
        let known = old["Columns"].as_array().into_iter().flatten().find(|column| column["Name"] == name);
        let mut column = known.cloned().unwrap_or_else(|| json!({"Name": name}));
        column["Type"] = hive_type(&field.field_type).into();
        column["Parameters"] = json!({
            "iceberg.field.id": field.id.to_string(),
            "iceberg.field.optional": (!field.required).to_string(),
            "iceberg.field.current": "true",
        });
        column
    };

    let mut descriptor = Json::Object(old.as_object().cloned().unwrap_or_default());
    descriptor["Location"] = metadata.table.location().into();
    descriptor["Columns"] = metadata.table.current_schema().as_struct().fields().iter().map(column).collect();
    descriptor
}

fn hive_type(kind: &Type) -> String {
    let of = |field: &NestedFieldRef| hive_type(&field.field_type);
    match kind {
        Type::Struct(row) => {
            format!("struct<{}>", Vec::from_iter(row.fields().iter().map(|it| format!("{}:{}", it.name, of(it)))).join(","))
        }
        Type::List(list) => format!("array<{}>", of(&list.element_field)),
        Type::Map(map) => format!("map<{},{}>", of(&map.key_field), of(&map.value_field)),
        Type::Primitive(PrimitiveType::Long) => "bigint".to_owned(),
        Type::Primitive(PrimitiveType::Time | PrimitiveType::Uuid) => "string".to_owned(),
        Type::Primitive(PrimitiveType::Timestamptz) => "timestamp".to_owned(),
        Type::Primitive(PrimitiveType::Fixed(_)) => "binary".to_owned(),
        same_name => same_name.to_string().replace(' ', ""),
    }
}
