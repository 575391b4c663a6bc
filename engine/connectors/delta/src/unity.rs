//! A Delta table whose folder and storage keys come from Unity Catalog. Commits go to the table's log, as without a catalog.

use std::fmt;
use std::sync::{Arc, Mutex};

use arrow::datatypes::DataType;
use serde::Deserialize;
use serde_json::{Value as Json, json};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::OptionType::{Choice, Text};
use tiderace_connect::connect::{OptionSpec, Options};
use tiderace_lake::catalog::auth::Auth;
use tiderace_lake::catalog::escape;
use tiderace_lake::catalog::http::{Http, Protocol, parse_url};
use tiderace_lake::catalog::vended::Vended;
use tiderace_lake::store::{Access, Store, VendedOptions};
use tiderace_lake::table::{At, Definition, SnapshotRef, Table};

use crate::log::Log;
use crate::metadata::properties::Properties;
use crate::metadata::schema;
use crate::table::DeltaTable;

pub(crate) const TYPE: &str = "catalog-type";
pub(crate) const TABLE: &str = "catalog-table";
const URI: &str = "uri";
const SCOPE: &str = "all-apis";
const SCHEMA_EVOLUTION: &str = "sink.schema-evolution";

pub(crate) const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new(TYPE, Choice(&["unity"])).doc("Take the table's folder and storage keys from Unity Catalog."),
    OptionSpec::new(TABLE, Text).doc("The table's name in the catalog: `catalog.schema.table`."),
];
/// These may change while a job keeps its state.
pub(crate) const CONNECTION: &[OptionSpec] = &[
    OptionSpec::new(URI, Text).doc("The URL of the catalog's server or workspace, without `/api`."),
    OptionSpec::new("token", Text).doc("A fixed bearer token."),
    OptionSpec::new("credential", Text).doc("`client-id:secret`, to get and renew OAuth tokens."),
    OptionSpec::new("oauth2-server-uri", Text).doc("The OAuth token endpoint. Default: `oidc/v1/token` below `uri`."),
    OptionSpec::new("scope", Text).default(SCOPE).doc("The scope of OAuth tokens."),
];

/// Only a 404 with an error code is the catalog's own.
const PROTOCOL: Protocol =
    Protocol { options: "'uri'", is_transient: |_, response| response.status == 404 && !response.is_error(&["error_code"]) };
/// The parts of temporary credentials, and the storage options that they become.
const VENDED: [(&str, &str); 5] = [
    ("/aws_temp_credentials/access_key_id", "s3.access-key"),
    ("/aws_temp_credentials/secret_access_key", "s3.secret-key"),
    ("/aws_temp_credentials/session_token", "s3.session-token"),
    ("/azure_user_delegation_sas/sas_token", "adls.sas-token"),
    ("/gcp_oauth_token/oauth_token", "gcs.oauth2.token"),
];

pub(crate) struct UnityTable {
    http: Http,
    auth: Auth,
    api: String,
    name: String,
    access: Access,
    declared: Properties,
    resolved: Mutex<Option<Resolved>>,
}

/// The catalog's record of a table.
#[derive(Deserialize, PartialEq)]
struct Entry {
    table_id: String,
    table_type: String,
    data_source_format: Option<String>,
    storage_location: Option<String>,
}

struct Resolved {
    entry: Entry,
    table: Arc<DeltaTable>,
    vended: Option<Vended>,
}

impl UnityTable {
    pub fn new(options: &Options, name: &str, store: Store, access: Access, declared: Properties) -> Result<Arc<Self>> {
        if name.split('.').count() != 3 || name.split('.').any(str::is_empty) {
            return Err(options.invalid(TABLE, "must be 'catalog.schema.table'"));
        }

        if options.bool(SCHEMA_EVOLUTION)? == Some(true) {
            return Err(
                options.invalid(SCHEMA_EVOLUTION, "is not supported with Unity Catalog, which would keep the old columns")
            );
        }

        let server = parse_url(options, URI, options.required(URI)?)?.trim_end_matches('/').to_owned();
        let table = Arc::new(Self {
            http: Http::new(store, &PROTOCOL),
            auth: Auth::read(options, &format!("{server}/oidc/v1/token"), SCOPE)?,
            api: format!("{server}/api/2.1/unity-catalog"),
            name: name.to_owned(),
            access,
            declared,
            resolved: Mutex::default(),
        });

        let weak = Arc::downgrade(&table);
        let closed = || Diagnostic::internal("a file was accessed after its table was closed");
        table.store().set_credential_source(Arc::new(move || weak.upgrade().ok_or_else(closed)?.vended_options()));
        Ok(table)
    }

    /// Asks each time: dropping an external table leaves its files, and its name may go to another folder.
    fn resolve(&self) -> Result<Option<Arc<DeltaTable>>> {
        let url = format!("{}/tables/{}", self.api, escape(&self.name));
        let response = self.auth.send(&self.http, "load the table", |client| client.get(&url))?;
        if response.status == 404 {
            return Ok(None);
        }

        let entry = response.json::<Entry>()?;
        let mut resolved = lock(&self.resolved);
        if resolved.as_ref().is_none_or(|known| known.entry != entry) {
            *resolved = Some(Resolved { table: Arc::new(self.open(&entry)?), entry, vended: None });
        }

        Ok(resolved.as_ref().map(|known| known.table.clone()))
    }

    fn open(&self, entry: &Entry) -> Result<DeltaTable> {
        let refused = |why: &str| Diagnostic::new(Code::TableUnsupported, why).hint("name an external Delta table");
        let path = entry.storage_location.as_ref().filter(|_| entry.data_source_format.as_deref() == Some("DELTA"));
        let path = path.ok_or_else(|| refused("it is a view, or has another format"))?;
        if self.access == Access::Write && entry.table_type != "EXTERNAL" {
            return Err(refused("writing a managed table of Unity Catalog is not supported"));
        }
        let log = Log::new(self.store().clone(), path).map_err(|reason| refused(&format!("its location {reason}")))?;
        Ok(DeltaTable::new(log, self.declared.clone()))
    }

    fn vended_options(&self) -> Result<VendedOptions> {
        let mut resolved = lock(&self.resolved);
        let Some(Resolved { entry, vended, .. }) = &mut *resolved else { return Ok(VendedOptions::default()) };
        if let Some(current) = vended.as_ref().filter(|current| !current.is_due()) {
            return Ok(current.options.clone());
        }

        let operation = if self.access == Access::Write { "READ_WRITE" } else { "READ" };
        let response = self.auth.send(&self.http, "get storage keys from the catalog", |client| {
            let request = client.post(format!("{}/temporary-table-credentials", self.api));
            request
                .header("content-type", "application/json")
                .body(json!({"table_id": entry.table_id, "operation": operation}).to_string())
        })?;

        let keys: Json = response.json()?;
        let options =
            VENDED.into_iter().filter_map(|(part, option)| Some((option.to_owned(), keys.pointer(part)?.as_str()?.to_owned())));
        Ok(vended.insert(Vended::until(options.collect(), keys["expiration_time"].as_u64())).options.clone())
    }
}

impl Table for UnityTable {
    fn name(&self) -> String {
        format!("Delta table '{}'", self.name)
    }

    fn store(&self) -> &Store {
        &self.http.store
    }

    fn stored_type(&self, declared: &DataType) -> Result<DataType, String> {
        schema::stored_type(declared)
    }

    fn load(&self, at: At) -> Result<Option<SnapshotRef>> {
        let named = |error: Diagnostic| Diagnostic { message: format!("{}: {}", self.name(), error.message), ..error };
        self.resolve().map_err(named)?.map_or(Ok(None), |table| table.load(at))
    }

    fn create(&self, _: &Definition) -> Result<()> {
        let message = format!("{} does not exist, and creating a table in Unity Catalog is not supported", self.name());
        Err(Diagnostic::new(Code::TableUnsupported, message).hint("check 'catalog-table', or create an external table first"))
    }
}

impl fmt::Debug for UnityTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name())
    }
}
