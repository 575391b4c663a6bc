//! One join's lookups: turns keys into requests.

use std::cell::RefCell;
use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use reqwest::Method;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Rejected;
use tiderace_connect::connect::lookup::{KEYS_MAX, LookupClient, LookupTable};
use tiderace_connect::format::cells::check_type;
use tiderace_connect::format::records::RecordDecoder;
use uuid::Uuid;

use super::decode;
use super::fetch::{Call, Fetch};
use super::settings::Settings;
use crate::delivery::renamed;
use crate::template::{Columns, Template};

/// The slots run empty at the end of each `find`, so each should have this many requests to send.
const REQUESTS_PER_SLOT: usize = 64;
/// The responses of one `find` are in memory together.
const KEYS_PER_FIND_MAX: usize = 8192;

thread_local! {
    /// After an outage the join asks a new client for the same keys, on the same thread. That one continues here, so answers are
    /// not requested twice, and the other requests keep their idempotency keys.
    static INTERRUPTED: RefCell<Option<(RecordBatch, Fetch)>> = const { RefCell::new(None) };
}

#[derive(Clone)]
pub(super) struct Lookup {
    settings: Arc<Settings>,
    url: Template,
    body: Option<Template>,
    /// The columns that the join compares.
    compared: SchemaRef,
    /// Those of them that a request has.
    sent: Vec<usize>,
}

impl std::fmt::Debug for Lookup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.settings.fmt(f)
    }
}

impl Lookup {
    pub(super) fn new(settings: &Arc<Settings>, columns: &[usize]) -> Result<Self> {
        let compared = Arc::new(settings.schema.project(columns).map_err(Diagnostic::internal)?);
        let fields = settings.schema.fields().iter().enumerate().filter(|(at, _)| columns.contains(at));
        let names: Vec<_> = fields.map(|(_, field)| field.name().clone()).collect();

        let mut url = settings.url.clone();
        let mut body = settings.body.clone();
        if settings.endpoint.method != Method::GET {
            body.get_or_insert_with(|| Template::object(&names));
        } else if url.prefix().is_none() {
            for field in compared.fields() {
                check_type(field, false)?;
            }
            for name in &names {
                url.add_parameter(name);
            }
        }

        let position = |name: &str| {
            compared.index_of(name).map_err(|_| {
                let message =
                    format!("requests to table `{}` need column '{name}', but the join has no value for it", settings.name);
                Diagnostic::new(Code::Unsupported, message).hint("in ON, compare it with = to a column of the other table")
            })
        };

        let sent = url.columns().chain(settings.endpoint.columns()).chain(body.iter().flat_map(Template::columns));
        let sent = sent.map(position).collect::<Result<_>>()?;
        Ok(Self { settings: settings.clone(), url, body, compared, sent })
    }

    fn fetch(&self, keys: &RecordBatch) -> Result<Fetch> {
        let Settings { endpoint, standard, batch_keys, .. } = &*self.settings;
        let in_head = Columns::new(keys, self.url.columns().chain(endpoint.columns()), *standard)?;
        let in_body = Columns::new(keys, self.body.iter().flat_map(Template::columns), *standard)?;
        let parts = (0..keys.num_rows()).map(|row| {
            let mut body = String::new();
            if let Some(template) = &self.body {
                template.write_json(&in_body, row, &mut body);
            }
            (row, in_head.values(row), body)
        });

        // Keys may differ only in a column that is not sent.
        let mut seen = HashSet::new();
        let parts: Vec<_> = parts.filter(|(_, values, body)| seen.insert((values.clone(), body.clone()))).collect();
        let mut calls = Vec::new();
        let mut rejected = Vec::new();
        for group in parts.chunks(batch_keys.unwrap_or(1)) {
            let (first, values, _) = &group[0];
            match endpoint.request(&self.url, values, &Uuid::new_v4().to_string(), self.body.as_ref().map(|_| "application/json"))
            {
                Ok(mut request) => {
                    let body = group.iter().map(|(.., body)| body.as_str()).collect::<Vec<_>>().join(",");
                    request.body = if batch_keys.is_some() { format!("[{body}]") } else { body }.into();
                    calls.push(Call { request, keys: group.iter().map(|(row, ..)| *row as u32).collect() });
                }
                Err(why) => rejected.push(endpoint.rejected(keys, *first, why)),
            }
        }

        Ok(Fetch::new(&self.settings, calls, rejected))
    }
}

impl LookupTable for Lookup {
    fn needs_whole_key(&self) -> bool {
        true
    }

    fn keys_max(&self) -> usize {
        (self.settings.concurrency * self.settings.batch_keys.unwrap_or(1) * REQUESTS_PER_SLOT).clamp(KEYS_MAX, KEYS_PER_FIND_MAX)
    }

    fn connect(&self) -> Result<Box<dyn LookupClient>> {
        let http = self.settings.endpoint.connect()?;
        let decoder = (self.settings.decoders)()?;
        Ok(Box::new(Client { lookup: self.clone(), http, decoder, rejected: Vec::new() }))
    }
}

struct Client {
    lookup: Lookup,
    http: reqwest::Client,
    decoder: Box<dyn RecordDecoder>,
    rejected: Vec<Rejected>,
}

impl LookupClient for Client {
    fn find(&mut self, keys: &RecordBatch) -> Result<RecordBatch> {
        let settings = &self.lookup.settings;
        let keys = renamed(keys, &self.lookup.compared)?;
        let interrupted = INTERRUPTED.take().filter(|(asked, fetch)| Arc::ptr_eq(&fetch.settings, settings) && *asked == keys);
        let fetch = interrupted.map_or_else(|| self.lookup.fetch(&keys), |(_, fetch)| Ok(fetch))?;
        let (fetch, outage) = fetch.run(&self.http)?;
        if let Some(why) = outage {
            INTERRUPTED.set(Some((keys, fetch)));
            return Err(Diagnostic::new(Code::SourceUnavailable, format!("{} is unavailable: {why}", settings.endpoint.origin))
                .hint("check the option 'url' and the server; raise 'lookup.max-retries' to wait longer")
                .of_outage());
        }

        if settings.misses.add(fetch.answers.len(), fetch.misses) {
            let origin = &settings.endpoint.origin;
            tracing::warn!(table = settings.name, "no lookup at {origin} has found a row so far; check the path in 'url'");
        }
        self.rejected = fetch.rejected;

        let sent = keys.project(&self.lookup.sent).map_err(Diagnostic::internal)?;
        let compared = keys.schema_ref().fields().iter().map(|field| field.name().as_str());
        let unsent = Vec::from_iter(compared.filter(|name| sent.column_by_name(name).is_none()));
        decode::rows(settings, self.decoder.as_mut(), &sent, &unsent, &fetch.answers)
    }

    fn take_rejected(&mut self) -> Vec<Rejected> {
        std::mem::take(&mut self.rejected)
    }
}
