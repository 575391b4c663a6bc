//! A lookup table's checked options.

use std::sync::Arc;
use std::time::Duration;

use arrow::datatypes::{Fields, Schema, SchemaRef};
use tiderace_base::error::Result;
use tiderace_connect::connect::jdbc::check_refused;
use tiderace_connect::connect::lookup::KEYS_MAX;
use tiderace_connect::connect::{Options, TableSpec};
use tiderace_connect::format::records::{Decoders, RecordTable};
use tiderace_connect::format::scalar::TimestampStandard;

use super::misses::Misses;
use crate::client::PAUSE_MAX;
use crate::codes::Codes;
use crate::endpoint::{Endpoint, Ignored};
use crate::options::{
    self, BODY_FIELDS, BODY_TEMPLATE, CONCURRENCY_MAX, DELAY_FACTOR, FIRST_DELAY, FIXED_DELAY, IS_ASYNC, LONGEST_DELAY,
    LOOKUP_BATCH, LOOKUP_CONCURRENCY, LOOKUP_METHOD, LOOKUP_METHODS, LOOKUP_PREFIX, NO_ROW_CODES, QUERY_FIELDS, RESULT_TYPE,
    RESULT_TYPES, RETRY_STRATEGIES, RETRY_STRATEGY,
};
use crate::template::Template;

pub(super) struct Settings {
    pub(super) name: String,
    pub(super) schema: SchemaRef,
    pub(super) endpoint: Arc<Endpoint>,
    /// The endpoint's, with the query parameters that the options name.
    pub(super) url: Template,
    pub(super) body: Option<Template>,
    pub(super) standard: TimestampStandard,
    /// They allow NULL in every column, as a response may omit what the request has.
    pub(super) decoders: Decoders,
    pub(super) is_array: bool,
    pub(super) batch_keys: Option<usize>,
    pub(super) concurrency: usize,
    pub(super) may_retry: bool,
    pub(super) backoff: Backoff,
    pub(super) misses: Misses,
}

impl std::fmt::Debug for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.endpoint.origin)
    }
}

impl Settings {
    pub(super) fn read(table: &TableSpec<'_>) -> Result<Self> {
        let options = table.options;
        check_refused(options, &options::ALL)?;
        options::pass_over(options, options::SINK);

        for (key, value, why) in [
            ("lookup.cache", "FULL", "an endpoint cannot list its rows"),
            ("json.ignore-parse-errors", "true", "a failed lookup would look like a missing row"),
        ] {
            if options.iter().any(|(given, text)| given == key && text.eq_ignore_ascii_case(value)) {
                return Err(options.invalid(key, format!("cannot be {value}: {why}")));
            }
        }

        let method = options.choice(LOOKUP_METHOD, LOOKUP_METHODS)?.unwrap_or("GET");
        if let Some(key) =
            [BODY_TEMPLATE, BODY_FIELDS, LOOKUP_BATCH].into_iter().find(|key| method == "GET" && options.contains(key))
        {
            return Err(options.invalid(key, format!("requires '{LOOKUP_METHOD}' = 'POST' or 'PUT'")));
        }

        let batch_keys = options::count(options, LOOKUP_BATCH, KEYS_MAX)?;
        let ignored = match batch_keys {
            // The status of a batch says nothing about one key.
            Some(_) => Ignored::Statuses(Codes::default()),
            None if options.contains(NO_ROW_CODES) => Ignored::Statuses(Codes::read(options, NO_ROW_CODES, "")?),
            None => Ignored::OwnNotFound,
        };

        let endpoint = Endpoint::read(table, LOOKUP_PREFIX, method, ignored)?;
        let fields = |key| options.text(key).map(|text| text.split(';').map(|name| name.trim().to_owned()).collect::<Vec<_>>());
        let mut url = endpoint.url.clone();
        for column in fields(QUERY_FIELDS).iter().flatten() {
            url.add_parameter(column);
        }

        url.check(options, QUERY_FIELDS, &table.physical)?;
        if batch_keys.is_some() && url.columns().chain(endpoint.columns()).next().is_some() {
            return Err(options.invalid(LOOKUP_BATCH, "cannot be used with columns in the URL or in headers"));
        }

        let body = Template::read_body(options, &table.physical)?.or_else(|| Some(Template::object(&fields(BODY_FIELDS)?)));
        if let Some(body) = &body {
            body.check(options, BODY_FIELDS, &table.physical)?;
        }

        let format = options::format(options, &["json"])?;
        let schema = nullable(&table.schema);
        let declared = nullable(&table.physical);
        let is_async = options.bool(IS_ASYNC)?.unwrap_or(true);

        Ok(Self {
            name: table.name.to_owned(),
            schema: table.schema.clone(),
            endpoint,
            url,
            body,
            standard: options::timestamp_standard(options, format)?,
            decoders: (format.decoders)(&RecordTable {
                schema,
                declared,
                metadata: Vec::new(),
                is_key: false,
                topic: None,
                options,
            })?,
            is_array: options.choice(RESULT_TYPE, RESULT_TYPES)? == Some("array"),
            batch_keys,
            concurrency: if is_async { options::count(options, LOOKUP_CONCURRENCY, CONCURRENCY_MAX)?.unwrap_or(8) } else { 1 },
            may_retry: options.integer("lookup.max-retries")? != Some(0),
            backoff: Backoff::read(options)?,
            misses: Misses::default(),
        })
    }
}

fn nullable(schema: &Schema) -> SchemaRef {
    Arc::new(Schema::new(schema.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect::<Fields>()))
}

pub(super) struct Backoff {
    first: Duration,
    longest: Duration,
    factor: f64,
}

impl Backoff {
    fn read(options: &Options) -> Result<Self> {
        let duration = |key, default_ms| options.duration(key).map(|given| given.unwrap_or(Duration::from_millis(default_ms)));
        if options.choice(RETRY_STRATEGY, RETRY_STRATEGIES)? != Some("exponential-delay") {
            return Ok(Self { first: duration(FIXED_DELAY, 100)?, longest: PAUSE_MAX, factor: 1.0 });
        }

        let factor = options.parsed(DELAY_FACTOR, "at least 1", |text| text.parse().ok().filter(|factor| *factor >= 1.0))?;
        Ok(Self {
            first: duration(FIRST_DELAY, 1000)?,
            longest: duration(LONGEST_DELAY, 60_000)?.min(PAUSE_MAX),
            factor: factor.unwrap_or(1.5),
        })
    }

    pub(super) fn pause(&self, retries: i32) -> Duration {
        Duration::try_from_secs_f64(self.first.as_secs_f64() * self.factor.powi(retries))
            .unwrap_or(Duration::MAX)
            .min(self.longest)
    }
}
