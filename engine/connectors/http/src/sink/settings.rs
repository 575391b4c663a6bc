//! The sink's checked options, and the counters that its threads share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use arrow::datatypes::{DataType, SchemaRef};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::jdbc::check_refused;
use tiderace_connect::connect::refusals::{Policy, Refusals};
use tiderace_connect::connect::{Options, TableSpec, parse_bytes};
use tiderace_connect::format::records::{Encoders, RecordTable};
use tiderace_connect::format::scalar::TimestampStandard;

use crate::codes::Codes;
use crate::delivery::Progress;
use crate::endpoint::{Endpoint, Ignored};
use crate::options::{
    self, BATCH_BYTES, BATCH_ROWS, BATCH_ROWS_MAX, BODY_TEMPLATE, CONCURRENCY_MAX, DROP_CODES, FENCING, FORMATS, INSERT_METHOD,
    INSERT_METHODS, MODE, MODES, RETRIES, SINK_CONCURRENCY, SINK_PREFIX, SINK_RETRY_CODES, WAITS,
};
use crate::template::Template;

pub(super) const BODY_BYTES_MAX: usize = 32 << 20;
const ROWS_MAX: usize = 1_000_000;
pub(super) const JSON: &str = "application/json";

pub(super) struct Settings {
    pub(super) schema: SchemaRef,
    /// Writes the primary key, if there is one.
    pub(super) key: Option<Template>,
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) encoders: Encoders,
    /// Replaces the encoders.
    pub(super) body: Option<Template>,
    pub(super) standard: TimestampStandard,
    pub(super) media_type: &'static str,
    /// `None`: each row is a request.
    pub(super) batching: Option<Batching>,
    pub(super) concurrency: usize,
    pub(super) is_changelog: bool,
    pub(super) is_fenced: bool,
    pub(super) waits_for_checkpoint: bool,
    /// Whether a 409 that doesn't pass is a refusal.
    pub(super) limits_conflicts: bool,
    pub(super) refusals: Refusals,
    pub(super) progress: Progress,
    pub(super) dropped_rows: AtomicU64,
}

#[derive(Clone, Copy)]
pub(super) struct Batching {
    pub(super) rows_max: u64,
    pub(super) bytes_max: usize,
    /// The text before, between and after the rows.
    pub(super) punctuation: [&'static str; 3],
}

impl Settings {
    pub(super) fn read(table: &TableSpec<'_>) -> Result<Self> {
        let options = table.options;
        let schema = table.schema.clone();
        check_refused(options, &options::ALL)?;
        options::pass_over(options, options::LOOKUP);

        let method = options.choice(INSERT_METHOD, INSERT_METHODS)?.unwrap_or("POST");
        let endpoint = Endpoint::read(table, SINK_PREFIX, method, Ignored::Statuses(Codes::read(options, DROP_CODES, "")?))?;
        let format = options::format(options, FORMATS)?;
        let body = Template::read_body(options, &schema)?;
        if body.is_some() && format.spec.name != "json" {
            return Err(options.invalid(BODY_TEMPLATE, "requires 'format' = 'json'"));
        }

        let is_single = options.choice(MODE, MODES)? == Some("single");
        if !is_single && (format.spec.name == "raw" || endpoint.columns().next().is_some()) {
            let message = "a batch of rows cannot have the format 'raw', or placeholders in its URL or headers";
            return Err(Diagnostic::new(Code::InvalidOption, message).hint(format!("set '{MODE}' = 'single'")));
        }

        let is_changelog = !format.spec.is_append_only;
        let waits_for_checkpoint = options.bool(WAITS)?.unwrap_or(true);
        if is_changelog && !waits_for_checkpoint {
            return Err(options.invalid(WAITS, "must be true for a changelog: after a crash the job may compute other changes"));
        }

        if is_changelog && endpoint.has_row_keys() {
            let message =
                "a changelog cannot set the header Idempotency-Key: a row's insert and its delete would have the same key";
            return Err(Diagnostic::new(Code::InvalidOption, message).hint("remove the header; the sink sets it"));
        }

        let media_type = match format.spec.name {
            "csv" => "text/csv; charset=utf-8",
            "raw" if schema.fields().iter().any(|field| *field.data_type() == DataType::Binary) => "application/octet-stream",
            "raw" => "text/plain; charset=utf-8",
            _ => JSON,
        };

        let key: Vec<_> = table.primary_key.iter().map(|at| schema.field(*at).name().clone()).collect();
        let records = RecordTable {
            schema: schema.clone(),
            declared: schema.clone(),
            metadata: Vec::new(),
            is_key: false,
            topic: None,
            options,
        };

        Ok(Self {
            schema,
            key: (!key.is_empty()).then(|| Template::object(&key)),
            encoders: (format.encoders)(&records)?,
            body,
            standard: options::timestamp_standard(options, format)?,
            media_type,
            batching: (!is_single).then(|| Batching::read(options, media_type == JSON)).transpose()?,
            concurrency: options::count(options, SINK_CONCURRENCY, CONCURRENCY_MAX)?.unwrap_or(50),
            is_changelog,
            is_fenced: is_changelog && options.bool(FENCING)?.unwrap_or(true),
            waits_for_checkpoint,
            limits_conflicts: !options.contains(SINK_RETRY_CODES),
            refusals: Refusals::new(Policy::of(options)),
            progress: Progress::new(endpoint.origin.clone(), options.integer(RETRIES)?),
            dropped_rows: AtomicU64::new(0),
            endpoint,
        })
    }

    /// Whether some requests must wait for earlier ones.
    pub(super) fn is_ordered(&self) -> bool {
        self.key.is_some() || self.is_changelog
    }
}

impl Batching {
    fn read(options: &Options, is_json: bool) -> Result<Self> {
        let rows = [options::count(options, BATCH_ROWS, ROWS_MAX)?, options::count(options, BATCH_ROWS_MAX, ROWS_MAX)?];
        let size = |text: &str| text.parse().ok().or_else(|| parse_bytes(text)).filter(|bytes| *bytes <= BODY_BYTES_MAX as u64);
        let bytes = options.parsed(BATCH_BYTES, &format!("a size of at most {} MiB", BODY_BYTES_MAX >> 20), size)?;
        Ok(Self {
            rows_max: rows.into_iter().flatten().min().unwrap_or(500) as u64,
            bytes_max: bytes.unwrap_or(1 << 20) as usize,
            punctuation: if is_json { ["[", ",", "]"] } else { ["", "\n", "\n"] },
        })
    }
}
