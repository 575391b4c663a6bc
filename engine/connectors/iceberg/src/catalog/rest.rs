//! A client of Iceberg's REST catalog protocol.

use std::sync::{Arc, Mutex, OnceLock};

use iceberg::{TableRequirement, TableUpdate};
use reqwest::StatusCode;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};
use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::OptionType::Text;
use tiderace_connect::connect::{OptionSpec, Options};
use tiderace_lake::catalog::auth::Auth;
use tiderace_lake::catalog::escape;
use tiderace_lake::catalog::http::{Http, Protocol, Response, parse_url};
use tiderace_lake::catalog::vended::{Credential, Properties, Vended};
use tiderace_lake::store::{Store, VendedOptions};
use tiderace_lake::table::Outcome;

use super::{Catalog, NewTable, Snapshots, WAREHOUSE};
use crate::metadata::Metadata;

const URI: &str = "uri";
const PREFIX: &str = "prefix";
const HEADER: &str = "header.";

const PROTOCOL: Protocol = Protocol { options: "'uri' and 'warehouse'", is_transient: is_from_gateway };

pub(crate) const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new(URI, Text).doc("The URL of a REST catalog, without `/v1`."),
    OptionSpec::new(PREFIX, Text).doc("The path between `/v1` and `/namespaces`, unless the catalog sets one."),
    OptionSpec::new("header.*", Text).doc("An HTTP header for requests to the catalog. An empty value removes the header."),
];

pub(super) struct Rest {
    http: Http,
    auth: Auth,
    headers: HeaderMap,
    /// The URL up to the protocol's version.
    api: String,
    warehouse: Option<String>,
    prefix: Option<String>,
    namespace: Vec<String>,
    table: String,
    config: OnceLock<Properties>,
    vended: Mutex<Option<Vended>>,
    /// Held so that only one thread renews the keys.
    renewal: Mutex<()>,
}

#[derive(Deserialize)]
struct Config {
    defaults: Option<Properties>,
    overrides: Option<Properties>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Loaded<'a> {
    metadata_location: Option<String>,
    #[serde(borrow)]
    metadata: &'a RawValue,
    config: Option<Properties>,
    storage_credentials: Option<Vec<Credential>>,
}

impl Rest {
    pub fn new(options: &Options, store: &Store, namespace: Vec<String>, table: String) -> Result<Arc<Self>> {
        let api = format!("{}/v1", parse_url(options, URI, options.required(URI)?)?.trim_end_matches('/'));
        let rest = Arc::new(Self {
            http: Http::new(store.clone(), &PROTOCOL),
            auth: Auth::read(options, &format!("{api}/oauth/tokens"), "catalog")?,
            headers: read_headers(options)?,
            api,
            warehouse: options.text(WAREHOUSE).map(str::to_owned),
            prefix: options.text(PREFIX).map(str::to_owned),
            namespace,
            table,
            config: OnceLock::new(),
            vended: Mutex::default(),
            renewal: Mutex::default(),
        });

        let weak = Arc::downgrade(&rest);
        let closed = || Diagnostic::internal("a file was accessed after its table was closed");
        store.set_credential_source(Arc::new(move || weak.upgrade().ok_or_else(closed)?.vended_options()));
        Ok(rest)
    }

    fn vended_options(&self) -> Result<VendedOptions> {
        let _renewal = lock(&self.renewal);
        if lock(&self.vended).as_ref().is_none_or(Vended::is_due) {
            self.load(Snapshots::Refs)?;
        }
        Ok(lock(&self.vended).as_ref().map(|vended| vended.options.clone()).unwrap_or_default())
    }

    /// Gets, or posts a body. All our requests are safe to repeat.
    fn call(&self, action: &'static str, url: &str, body: Option<&Json>) -> Result<Response> {
        self.auth.send(&self.http, action, |client| {
            let post = |body: &Json| client.post(url).header(CONTENT_TYPE, "application/json").body(body.to_string());
            body.map_or_else(|| client.get(url), post).headers(self.headers.clone())
        })
    }

    fn config(&self) -> Result<&Properties> {
        if let Some(config) = self.config.get() {
            return Ok(config);
        }

        let query = self.warehouse.as_ref().map(|name| format!("?warehouse={}", escape(name))).unwrap_or_default();
        let config: Config =
            self.call("read the catalog's configuration", &format!("{}/config{query}", self.api), None)?.json()?;
        let mut merged = config.defaults.unwrap_or_default();
        merged.extend(self.prefix.clone().map(|prefix| (PREFIX.to_owned(), prefix)));
        merged.extend(config.overrides.unwrap_or_default());
        Ok(self.config.get_or_init(|| merged))
    }

    /// The prefix comes escaped, and may have several segments.
    fn namespaces_url(&self) -> Result<String> {
        Ok(match self.config()?.get(PREFIX).map(|prefix| prefix.trim_matches('/')) {
            None | Some("") => format!("{}/namespaces", self.api),
            Some(prefix) => format!("{}/{prefix}/namespaces", self.api),
        })
    }

    fn tables_url(&self) -> Result<String> {
        let separator = self.config()?.get("namespace-separator").map_or("%1F", String::as_str);
        let levels: Vec<_> = self.namespace.iter().map(|level| escape(level)).collect();
        Ok(format!("{}/{}/tables", self.namespaces_url()?, levels.join(separator)))
    }

    fn table_url(&self) -> Result<String> {
        Ok(format!("{}/{}", self.tables_url()?, escape(&self.table)))
    }

    /// Creates what is missing of a namespace and its parents.
    fn create_namespace(&self, levels: &[String]) -> Result<()> {
        let body = json!({"namespace": levels, "properties": {}});
        self.create_in(&levels[..levels.len() - 1], "create the namespace", &self.namespaces_url()?, &body)
    }

    /// Tries first, because a user may be allowed to create tables but not namespaces.
    fn create_in(&self, namespace: &[String], action: &'static str, url: &str, body: &Json) -> Result<()> {
        let mut response = self.call(action, url, Some(body))?;
        if response.status == StatusCode::NOT_FOUND && !namespace.is_empty() {
            self.create_namespace(namespace)?;
            response = self.call(action, url, Some(body))?;
        }
        if response.status == StatusCode::CONFLICT { Ok(()) } else { response.success() }
    }
}

impl Catalog for Rest {
    fn table_name(&self) -> String {
        format!("{}.{}", self.namespace.join("."), self.table)
    }

    fn load(&self, snapshots: Snapshots) -> Result<Option<Arc<Metadata>>> {
        let wanted = match snapshots {
            Snapshots::All => "all",
            Snapshots::Refs => "refs",
        };
        let response = self.call("load the table", &format!("{}?snapshots={wanted}", self.table_url()?), None)?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }

        let loaded: Loaded<'_> = response.json()?;
        let metadata =
            Metadata::parse(loaded.metadata.get().as_bytes(), loaded.metadata_location.as_deref().unwrap_or("metadata"))?;
        let mut options = self.config()?.clone();
        options.extend(loaded.config.unwrap_or_default());
        if options.get("scan-planning-mode").is_some_and(|mode| mode == "server") {
            return Err(crate::error::unsupported("scan planning by the catalog"));
        }

        // New keys mean new connections, so good ones are kept.
        let mut vended = lock(&self.vended);
        if vended.as_ref().is_none_or(Vended::is_due) {
            *vended = Some(Vended::new(options, loaded.storage_credentials.unwrap_or_default(), &metadata.layout.root));
        }

        Ok(Some(Arc::new(metadata)))
    }

    fn create(&self, NewTable { schema, spec, mut properties, location, version }: NewTable) -> Result<()> {
        properties.insert("format-version".to_owned(), (version as u8).to_string());
        let mut body = json!({
            "name": self.table, "schema": schema, "partition-spec": spec, "properties": properties, "stage-create": false,
        });
        if let Some(location) = location {
            body["location"] = location.into();
        }
        self.create_in(&self.namespace, "create the table", &self.tables_url()?, &body)
    }

    fn commit(&self, _: &Arc<Metadata>, requirements: Vec<TableRequirement>, updates: Vec<TableUpdate>) -> Result<Outcome> {
        let identifier = json!({"namespace": self.namespace, "name": self.table});
        let body = json!({"identifier": identifier, "requirements": requirements, "updates": updates});
        let response = self.call("commit", &self.table_url()?, Some(&body))?;
        match response.status {
            StatusCode::CONFLICT | StatusCode::NOT_FOUND => Ok(Outcome::Unconfirmed),
            // A commit to another branch took the number, which no requirement can rule out.
            StatusCode::BAD_REQUEST if response.reason().contains("sequence number") => Ok(Outcome::Unconfirmed),
            _ => response.success().map(|()| Outcome::Committed),
        }
    }
}

/// A 404 without a catalog's own exception. These paths follow a request that the catalog has answered; elsewhere, 'uri' is wrong.
fn is_from_gateway(path: &str, response: &Response) -> bool {
    response.status == StatusCode::NOT_FOUND
        && path.contains("/namespaces")
        && !response.is_error(&["NoSuch", "NotFoundException", "does not exist"])
}

fn read_headers(options: &Options) -> Result<HeaderMap> {
    let mut headers = HeaderMap::new();
    headers.insert("x-iceberg-access-delegation", HeaderValue::from_static("vended-credentials"));

    for (key, text) in options.with_prefix(HEADER) {
        let (Ok(name), Ok(mut value)) = (key[HEADER.len()..].parse::<HeaderName>(), text.trim().parse::<HeaderValue>()) else {
            return Err(options.invalid(&key, "is not a valid HTTP header"));
        };
        value.set_sensitive(true);
        if value.is_empty() {
            headers.remove(name);
        } else {
            headers.insert(name, value);
        }
    }

    Ok(headers)
}
