//! The connector's options. Most names are those of Apache Flink's HTTP connector.

use std::time::Duration;

use tiderace_base::error::Result;
use tiderace_connect::connect::OptionType::{self, Bool, Bytes, Choice, Integer, Number, Text};
use tiderace_connect::connect::jdbc::refused;
use tiderace_connect::connect::{OptionSpec, Options, parse_duration};
use tiderace_connect::format::records::RecordFormat;
use tiderace_connect::format::scalar::TimestampStandard;

pub(crate) const URL: &str = "url";
pub(crate) const FORMAT: &str = "format";
pub(crate) const BODY_TEMPLATE: &str = "http.request.body-template";
pub(crate) const URL_MAP: &str = "http.request.url-map";
pub(crate) const TLS: [&str; 3] = ["http.security.cert.server", "http.security.cert.client", "http.security.key.client"];
pub(crate) const TOKEN_URL: &str = "http.security.oidc.token.endpoint.url";
pub(crate) const TOKEN_REQUEST: &str = "http.security.oidc.token.request";
pub(crate) const TOKEN_MARGIN: &str = "http.security.oidc.token.expiry.reduction";

pub(crate) const LOOKUP_PREFIX: &str = "http.source.lookup.";
pub(crate) const LOOKUP_METHOD: &str = "lookup-method";
pub(crate) const IS_ASYNC: &str = "asyncPolling";
pub(crate) const QUERY_FIELDS: &str = "http.request.query-param-fields";
pub(crate) const BODY_FIELDS: &str = "http.request.body-fields";
pub(crate) const LOOKUP_CONCURRENCY: &str = "http.source.lookup.request.thread-pool.size";
pub(crate) const LOOKUP_BATCH: &str = "http.source.lookup.request.batch.size";
pub(crate) const RESULT_TYPE: &str = "http.source.lookup.result-type";
pub(crate) const NO_ROW_CODES: &str = "http.source.lookup.ignored-response-codes";
pub(crate) const RETRY_STRATEGY: &str = "http.source.lookup.retry-strategy.type";
pub(crate) const FIXED_DELAY: &str = "http.source.lookup.retry-strategy.fixed-delay.delay";
pub(crate) const FIRST_DELAY: &str = "http.source.lookup.retry-strategy.exponential-delay.initial-backoff";
pub(crate) const LONGEST_DELAY: &str = "http.source.lookup.retry-strategy.exponential-delay.max-backoff";
pub(crate) const DELAY_FACTOR: &str = "http.source.lookup.retry-strategy.exponential-delay.backoff-multiplier";

pub(crate) const SINK_PREFIX: &str = "http.sink.";
pub(crate) const INSERT_METHOD: &str = "insert-method";
pub(crate) const MODE: &str = "http.sink.writer.request.mode";
pub(crate) const BATCH_ROWS: &str = "http.sink.request.batch.size";
pub(crate) const BATCH_ROWS_MAX: &str = "sink.batch.max-size";
pub(crate) const BATCH_BYTES: &str = "sink.flush-buffer.size";
pub(crate) const SINK_CONCURRENCY: &str = "sink.requests.max-inflight";
pub(crate) const DROP_CODES: &str = "http.sink.error.code.exclude";
pub(crate) const WAITS: &str = "sink.wait-for-checkpoint";
pub(crate) const RETRIES: &str = "sink.max-retries";
pub(crate) const FENCING: &str = "sink.fencing";

pub(crate) const FORMATS: &[&str] = &["json", "csv", "raw", "debezium-json", "changelog-json"];
pub(crate) const LOOKUP_METHODS: &[&str] = &["GET", "POST", "PUT"];
pub(crate) const INSERT_METHODS: &[&str] = &["POST", "PUT"];
pub(crate) const RESULT_TYPES: &[&str] = &["single-value", "array"];
pub(crate) const RETRY_STRATEGIES: &[&str] = &["fixed-delay", "exponential-delay"];
pub(crate) const MODES: &[&str] = &["batch", "single"];
/// A server answers 409 while it still works on a request with the same idempotency key.
pub(crate) const SINK_RETRY_CODES: &str = "http.sink.retry-codes";
pub(crate) const RETRY_CODES: &str = "408,409,425,429,5XX,!501,!505";
pub(crate) const CONCURRENCY_MAX: usize = 1024;

const COMMON: &[OptionSpec] = &[
    OptionSpec::new(URL, Text).required().doc("The endpoint. `{{column}}` in its path or query stands for a row's value."),
    OptionSpec::new(FORMAT, Choice(FORMATS)).required().doc("The format of rows. Lookups need `json`."),
    OptionSpec::new(BODY_TEMPLATE, Text).doc("The JSON to send for a row, with `{{column}}` as a value or inside a string."),
    OptionSpec::new(URL_MAP, Text).doc("Other names for columns in the URL: `column:placeholder,…`."),
    OptionSpec::new(TLS[0], Text).doc("CA certificates to trust besides the system's: PEM text, or files separated by commas."),
    OptionSpec::new(TLS[1], Text).doc("The client's certificate chain: a PEM file or PEM text."),
    OptionSpec::new(TLS[2], Text).doc("The client's private key: a PEM file or PEM text."),
    OptionSpec::new(TOKEN_URL, Text).doc("The OAuth 2 endpoint that issues bearer tokens."),
    OptionSpec::new(TOKEN_REQUEST, Text).doc("The form that asks for a token, such as `grant_type=client_credentials&…`."),
    OptionSpec::new(TOKEN_MARGIN, OptionType::Duration).default("1 s").doc("How long before its expiry a token is renewed."),
    refused("http.security.cert.server.allowSelfSigned", "Not supported: name the certificate in `http.security.cert.server`."),
];

pub(crate) const LOOKUP: &[OptionSpec] = &[
    OptionSpec::new(LOOKUP_METHOD, Choice(LOOKUP_METHODS)).default("GET").doc("The method of a lookup."),
    OptionSpec::new(QUERY_FIELDS, Text).doc("The columns to send as query parameters, separated by `;`."),
    OptionSpec::new(BODY_FIELDS, Text).doc("The columns to send in a JSON object, separated by `;`."),
    OptionSpec::new("http.source.lookup.header.*", Text).doc("A header of each lookup. It may contain `{{column}}`."),
    OptionSpec::new("http.source.lookup.use-raw-authorization-header", Bool)
        .default("false")
        .doc("Don't turn an `Authorization` of `user:password` into a basic login."),
    OptionSpec::new("http.source.lookup.request.timeout", OptionType::Duration)
        .default("30 s")
        .doc("The time limit of a request. A bare number is seconds."),
    OptionSpec::new(LOOKUP_CONCURRENCY, Integer).default("8").doc("Maximum concurrent requests of each core."),
    OptionSpec::new(IS_ASYNC, Bool).default("true").doc("With `false`, each core sends one request at a time."),
    OptionSpec::new(LOOKUP_BATCH, Integer)
        .doc("Send up to this many keys as a JSON array. The response has an element for each."),
    OptionSpec::new(RESULT_TYPE, Choice(RESULT_TYPES))
        .default("single-value")
        .doc("Whether a key's result is one row or an array of rows."),
    OptionSpec::new("http.source.lookup.success-codes", Text).default("2XX").doc("The statuses of a response with a result."),
    OptionSpec::new("http.source.lookup.retry-codes", Text)
        .default(RETRY_CODES)
        .doc("The statuses after which a lookup is retried."),
    OptionSpec::new(NO_ROW_CODES, Text)
        .default("404")
        .doc("The statuses that mean that a key has no row. Unless this is set, a gateway's 404 is retried."),
    OptionSpec::new(RETRY_STRATEGY, Choice(RETRY_STRATEGIES))
        .default("fixed-delay")
        .doc("How the shortest pause before a retry is chosen."),
    OptionSpec::new(FIXED_DELAY, OptionType::Duration).default("100 ms").doc("The pause of `fixed-delay`."),
    OptionSpec::new(FIRST_DELAY, OptionType::Duration).default("1 s").doc("The first pause of `exponential-delay`."),
    OptionSpec::new(LONGEST_DELAY, OptionType::Duration).default("1 min").doc("The longest pause of `exponential-delay`."),
    OptionSpec::new(DELAY_FACTOR, Number).default("1.5").doc("The factor between the pauses of `exponential-delay`."),
    refused("http.source.lookup.continue-on-error", "Not supported: a failed lookup would look like a missing row."),
    refused("http.source.lookup.proxy.*", "Not supported: set `HTTPS_PROXY` or `HTTP_PROXY` in the environment."),
    refused("http.source.lookup.response.thread-pool.size", "Not supported: each core decodes its own responses."),
    refused("http.source.lookup.connection.timeout", "Not supported: the request's timeout includes connecting."),
    refused("http.source.lookup.http-version", "Not supported: HTTP/2 is used only if the server offers it with TLS."),
];

pub(crate) const SINK: &[OptionSpec] = &[
    OptionSpec::new(INSERT_METHOD, Choice(INSERT_METHODS)).default("POST").doc("The method of the sink's requests."),
    OptionSpec::new(MODE, Choice(MODES)).default("batch").doc("Whether a request has a JSON array or lines of rows, or one row."),
    OptionSpec::new(BATCH_ROWS, Integer).default("500").doc("Maximum rows in a batch."),
    OptionSpec::new(BATCH_ROWS_MAX, Integer).doc("Another limit of the rows in a batch. The lower one applies."),
    OptionSpec::new(BATCH_BYTES, Bytes).default("1 MiB").doc("Maximum size of a batch of several rows."),
    OptionSpec::new(SINK_CONCURRENCY, Integer).default("50").doc("Maximum concurrent requests of each worker."),
    OptionSpec::new("http.sink.header.*", Text).doc("A header of each request. In mode `single` it may contain `{{column}}`."),
    OptionSpec::new("http.sink.use-raw-authorization-header", Bool)
        .default("false")
        .doc("Don't turn an `Authorization` of `user:password` into a basic login."),
    OptionSpec::new("http.sink.request.timeout", OptionType::Duration)
        .default("30 s")
        .doc("The time limit of a request. A bare number is seconds."),
    OptionSpec::new("http.sink.success-codes", Text).default("2XX").doc("The statuses that confirm a request."),
    OptionSpec::new(SINK_RETRY_CODES, Text)
        .default(RETRY_CODES)
        .doc("The statuses after which a request is retried. Unless this is set, a lasting 409 is a refusal."),
    OptionSpec::new(DROP_CODES, Text).doc("The statuses after which a request's rows are dropped and counted."),
    OptionSpec::new(WAITS, Bool).default("true").doc("With `false`, rows are sent at once, and again after a crash."),
    OptionSpec::new(RETRIES, Integer).doc("Maximum retries of a request. Unlimited by default."),
    OptionSpec::new(FENCING, Bool).default("true").doc("Refuse to send updates from a state that is known to be outdated."),
    refused("http.sink.error.code", "Not supported: every status outside `http.sink.success-codes` is an error."),
    refused("http.sink.writer.thread-pool.size", "Not supported: `sink.requests.max-inflight` limits concurrent requests."),
    refused("sink.requests.max-buffered", "Not supported: rows wait on disk, beside the checkpoint."),
    refused("sink.flush-buffer.timeout", "Not supported: rows are sent with each checkpoint, or at once."),
];

pub(crate) const ALL: [OptionSpec; COMMON.len() + LOOKUP.len() + SINK.len()] = OptionSpec::concat(&[COMMON, LOOKUP, SINK]);
pub(crate) const OF_SINK: [OptionSpec; COMMON.len() + SINK.len()] = OptionSpec::concat(&[COMMON, SINK]);

/// Anything that a server may reject must be correctable. A lookup join stores the answers that its retractions need.
pub(crate) const RUNTIME_OPTIONS: &[&str] = &[URL, LOOKUP_METHOD, INSERT_METHOD, IS_ASYNC, "http.*", "sink.*"];

/// Accepts the options of the other use of a table that is both looked up and written.
pub(crate) fn pass_over(options: &Options, specs: &[OptionSpec]) {
    for (key, _) in options.iter().filter(|(key, _)| specs.iter().any(|spec| spec.covers(key))) {
        options.pass_over(key);
    }
}

pub(crate) fn count(options: &Options, key: &str, max: usize) -> Result<Option<usize>> {
    options.parsed(key, &format!("between 1 and {max}"), |text| text.parse().ok().filter(|count| (1..=max).contains(count)))
}

pub(crate) fn timeout(options: &Options, key: &str) -> Result<Duration> {
    let parse = |text: &str| text.parse().ok().map(Duration::from_secs).or_else(|| parse_duration(text));
    let timeout =
        options.parsed(key, "a duration above zero, such as '30 s'", |text| parse(text).filter(|time| !time.is_zero()))?;
    Ok(timeout.unwrap_or(Duration::from_secs(30)))
}

pub(crate) fn format(options: &Options, choices: &[&str]) -> Result<&'static RecordFormat> {
    options.required(FORMAT)?;
    let format = options.choice(FORMAT, choices)?.and_then(|name| options.connectors().format(name));
    format.ok_or_else(|| options.invalid(FORMAT, "is not available"))
}

/// Templates write timestamps as the format does.
pub(crate) fn timestamp_standard(options: &Options, format: &RecordFormat) -> Result<TimestampStandard> {
    let standard = options.choice(&format!("{}.timestamp-format.standard", format.spec.name), &["SQL", "ISO-8601"])?;
    Ok(if standard == Some("ISO-8601") { TimestampStandard::Iso8601 } else { TimestampStandard::Sql })
}
