//! The connector `tiderace`: another job's view as a source. One core reads it.

mod client;
mod reader;

use std::sync::{Arc, Mutex};

use arrow::datatypes::{Schema, SchemaRef};
use reqwest::Url;
use serde::Deserialize;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::sync::lock;
use tiderace_connect::connect::reload::RELOAD_STEP;
use tiderace_connect::connect::{
    CheckpointListener, Connector, ConnectorSpec, ConnectorStatus, Connectors, CoreInit, EditRules, NoRows, OptionSpec,
    OptionType, PlannedSource, Position, Resumable, SourceCapabilities, SourceReader, SourceRef, TableSpec,
};
use tiderace_views::Delivered;

use self::reader::Reader;

const CHANGELOG_MODES: &[&str] = &["all", "append"];

const OPTIONS: &[OptionSpec] = &[
    OptionSpec::new("url", OptionType::Text)
        .doc("The SQL port of the other job or its readers: `grpc+tls://HOST:PORT`, or `grpc://` without TLS."),
    OptionSpec::new("view", OptionType::Text).doc("The name of its materialized view."),
    OptionSpec::new("username", OptionType::Text).default("tiderace").doc("A role that may select the view."),
    OptionSpec::new("password", OptionType::Text).doc("The role's password."),
    OptionSpec::new("ssl.ca", OptionType::Text)
        .doc("The CA of the server's certificate, as a path or PEM text. By default the system's."),
    OptionSpec::new("changelog-mode", OptionType::Choice(CHANGELOG_MODES)).default("all").doc(
        "`append` declares that the view only gains rows, for sinks and queries that need that. A delete then stops the job.",
    ),
];

const SPEC: ConnectorSpec = ConnectorSpec {
    name: "tiderace",
    doc: "Reads the rows of another job's materialized view, and then its changes.",
    options: OPTIONS,
    takes_format: false,
    takes_partitions: false,
    source: Some(plan),
    sink: None,
    metadata: &[],
};

/// The key of [`Delivered`] in the position of core 0.
const POSITION: u64 = 0;
/// The key that is set while the view is loaded again. The job has the rows of [`POSITION`] until that ends.
const RELOADING: u64 = 1;

/// Adds the connector `tiderace`.
#[must_use]
pub fn register(connectors: Connectors) -> Connectors {
    // A token names the rows themselves, so the view may move.
    let connector = Connector::new(&SPEC).of_running(&["url", "username", "password", "ssl.*"]);
    connectors.with_connector(connector.with_edit_rules(EditRules::new(&[])).reloads())
}

struct Table {
    /// With the scheme `http` or `https`.
    url: Url,
    view: String,
    username: String,
    password: String,
    ca: Option<String>,
    /// The columns that are read from the view.
    columns: SchemaRef,
    /// These, and the steps of a reload if the job keeps the rows.
    schema: SchemaRef,
    reloads: bool,
    is_append_only: bool,
    waits_for: Mutex<Option<String>>,
}

struct Source(Arc<Table>);

fn plan(table: &TableSpec<'_>) -> Result<SourceRef> {
    let options = table.options;
    let text = table.options.required("url")?;
    let schemes = [("grpc://", "http"), ("grpc+tcp://", "http"), ("grpc+tls://", "https")];
    let url = schemes.iter().find_map(|(prefix, scheme)| Url::parse(&format!("{scheme}://{}", text.strip_prefix(prefix)?)).ok());
    let url = url.filter(|url| url.as_str() == url.origin().ascii_serialization() + "/");
    let url = url.ok_or_else(|| options.invalid("url", "must be grpc+tls://HOST:PORT or grpc://HOST:PORT"))?;

    let reloads = table.metadata.iter().any(|(_, key)| key == RELOAD_STEP);
    let fields = table.schema.fields();
    Ok(Arc::new(Source(Arc::new(Table {
        view: options.required("view")?.to_owned(),
        username: options.text("username").unwrap_or("tiderace").to_owned(),
        password: options.required("password")?.to_owned(),
        ca: (url.scheme() == "https").then(|| options.text("ssl.ca")).flatten().map(str::to_owned),
        url,
        columns: Arc::new(Schema::new(&fields[..fields.len() - usize::from(reloads)])),
        schema: table.schema.clone(),
        reloads,
        is_append_only: options.choice("changelog-mode", CHANGELOG_MODES)? == Some("append"),
        waits_for: Mutex::default(),
    }))))
}

fn delivered(position: &Position) -> Result<Delivered> {
    let stored = position.get(&POSITION).map(Delivered::deserialize).transpose();
    stored
        .map(Option::unwrap_or_default)
        .map_err(|error| Diagnostic::new(Code::CheckpointDamaged, format!("invalid position in the view: {error}")))
}

impl std::fmt::Debug for Source {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ViewSource").field("view", &self.0.view).finish_non_exhaustive()
    }
}

impl PlannedSource for Source {
    fn schema(&self) -> SchemaRef {
        self.0.schema.clone()
    }

    fn declare<'a>(&'a self, capabilities: &mut SourceCapabilities<'a>) {
        capabilities.is_append_only = self.0.is_append_only;
        capabilities.reloads = self.0.reloads;
        capabilities.supports_workers = true;
        capabilities.has_transactions = true;
        capabilities.begins_with_snapshot = true;
        capabilities.resumable = Some(self);
        capabilities.checkpoint_listener = Some(self);
    }

    fn open(&self, init: CoreInit) -> Result<Box<dyn SourceReader>> {
        self.reopen(init, &Position::new())
    }

    fn reopen(&self, init: CoreInit, position: &Position) -> Result<Box<dyn SourceReader>> {
        if init.core.0 != 0 {
            return Ok(Box::new(NoRows));
        }
        let is_reloading = self.0.reloads && position.contains_key(&RELOADING);
        Ok(Box::new(Reader::start(self.0.clone(), delivered(position)?, is_reloading)?))
    }

    fn status(&self) -> ConnectorStatus {
        ConnectorStatus { waits_for: lock(&self.0.waits_for).clone(), ..ConnectorStatus::default() }
    }
}

impl Resumable for Source {
    fn redistribute(&self, positions: &[Position], cores: usize, _workers: usize) -> Result<Vec<Position>> {
        Ok((0..cores).map(|core| positions.get(core).cloned().unwrap_or_default()).collect())
    }
}

impl CheckpointListener for Source {
    fn is_consistent(&self, positions: &[Position]) -> bool {
        positions.first().and_then(|position| delivered(position).ok()).is_some_and(|at| at.after.is_some() && at.part.is_none())
    }
}
