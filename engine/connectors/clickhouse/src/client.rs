//! Statements over ClickHouse's HTTP interface.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{JobRun, refusals};
use tiderace_http::client::{Attempt, Fault, Reply, block_on};

use crate::options::Settings;
use crate::table::Table;

/// Broken connections, timeouts, overload (also "too many parts"), shutdowns, and the loss of Keeper or of a quorum.
const TRANSIENT_CODES: &[u32] = &[
    3, 32, 33, 159, 201, 202, 203, 209, 210, 225, 236, 241, 242, 243, 252, 285, 286, 289, 319, 394, 425, 439, 473, 499, 745, 999,
    1000,
];

/// Errors for a value: it can't be parsed or converted, is out of range, or breaks a constraint or `throwIf`.
const VALUE_CODES: &[u32] =
    &[6, 25, 26, 27, 36, 38, 41, 69, 70, 72, 117, 131, 153, 190, 321, 349, 376, 395, 407, 467, 469, 675, 676, 691];
/// A session is lost or still busy, as when a load balancer has chosen another server.
const SESSION_CODES: &[u32] = &[60, 372, 373];

/// They override the user's profile. Without the first, an error may follow the status 200.
const SETTINGS: &[(&str, &str)] = &[
    ("wait_end_of_query", "1"),
    ("default_format", "JSONEachRow"),
    ("output_format_json_quote_64bit_integers", "0"),
    ("select_sequential_consistency", "1"),
    ("async_insert", "0"),
    ("insert_deduplicate", "1"),
    ("deduplicate_blocks_in_dependent_materialized_views", "1"),
    ("input_format_null_as_default", "1"),
    ("input_format_arrow_allow_missing_columns", "0"),
];

pub(crate) struct Client {
    pub(crate) settings: Arc<Settings>,
    pub(crate) run: JobRun,
    /// Of the table with the sinks' progress, once that is known.
    pub(crate) has_replicated_record: OnceLock<bool>,
    http: reqwest::Client,
}

impl Client {
    pub(crate) fn new(settings: &Arc<Settings>, run: &JobRun) -> Result<Self> {
        let http = settings.tls.client(settings.timeout)?;
        Ok(Self { settings: settings.clone(), run: run.without_sinks(), has_replicated_record: OnceLock::new(), http })
    }

    pub(crate) fn query<T: DeserializeOwned>(&self, statement: String) -> Attempt<Vec<T>> {
        let body = self.post(&[], statement.into())?;
        serde_json::Deserializer::from_slice(&body)
            .into_iter()
            .collect::<Result<_, _>>()
            .map_err(|error| self.unexpected(&error.to_string()))
    }

    /// The result of a query for at most one text.
    pub(crate) fn text(&self, query: String) -> Attempt<Option<String>> {
        Ok(self.query::<HashMap<String, String>>(query)?.pop().and_then(|row| row.into_values().next()))
    }

    /// The value of an aggregate.
    pub(crate) fn number(&self, expression: &str, from: &str) -> Attempt<u64> {
        let rows: Vec<serde_json::Value> = self.query(format!("SELECT toUInt64({expression}) AS result FROM {from}"))?;
        rows.first().and_then(|row| row["result"].as_u64()).ok_or_else(|| self.unexpected("expected a number"))
    }

    /// A table with a deduplication window drops an insert whose `token` it knows. `appended` is that table.
    pub(crate) fn insert(&self, statement: &str, data: Bytes, token: &str, appended: Option<&Table>) -> Attempt<()> {
        // Each partition takes a place in the window, so more of them would push out the insert's own first parts.
        let partitions = appended.and_then(Table::window).map_or(0, |window| window.parts).to_string();
        let mut parameters =
            vec![("query", statement), ("insert_deduplication_token", token), ("max_partitions_per_insert_block", &partitions)];
        if appended.is_some_and(|table| table.needs_deduplicate_insert) {
            parameters.push(("deduplicate_insert", "enable"));
        }
        self.post(&parameters, data).map(drop)
    }

    /// Runs a statement that makes or reads a temporary table.
    pub(crate) fn run_in_session(&self, session: &str, statement: &str) -> Attempt<()> {
        self.body(self.send_in_session(&[("session_id", session)], statement.to_owned().into())?).map(drop)
    }

    /// Inserts into a temporary table. Returns the server's words if it refuses a value.
    pub(crate) fn try_in_session(&self, session: &str, statement: &str, data: Bytes) -> Attempt<Option<String>> {
        let reply = self.send_in_session(&[("session_id", session), ("query", statement)], data)?;
        match exception_code(&reply) {
            Some(code) if VALUE_CODES.contains(&code) => Ok(Some(reply.excerpt())),
            _ => self.body(reply).map(|_| None),
        }
    }

    fn send_in_session(&self, parameters: &[(&str, &str)], body: Bytes) -> Attempt<Reply> {
        let reply = self.send(parameters, body)?;
        match exception_code(&reply) {
            Some(code) if SESSION_CODES.contains(&code) => Err(Fault::Unavailable(reply.excerpt(), reply.retry_after())),
            _ => Ok(reply),
        }
    }

    fn post(&self, parameters: &[(&str, &str)], body: Bytes) -> Attempt<Vec<u8>> {
        self.body(self.send(parameters, body)?)
    }

    fn send(&self, parameters: &[(&str, &str)], body: Bytes) -> Attempt<Reply> {
        let Settings { url, username, password, .. } = &*self.settings;
        let request =
            self.http.post(url.clone()).basic_auth(username, Some(password)).query(SETTINGS).query(parameters).body(body);
        block_on(&self.run, Reply::of(request))?
    }

    fn body(&self, reply: Reply) -> Attempt<Vec<u8>> {
        let code = exception_code(&reply);
        if reply.status.is_success() && code.is_none() {
            return reply.body.ok_or_else(|| self.unexpected("it is too large"));
        }

        let message = if code.is_some() { reply.excerpt() } else { format!("status {} {}", reply.status, reply.excerpt()) };
        let is_transient = match code {
            Some(code) => TRANSIENT_CODES.contains(&code),
            None => reply.status.is_server_error() || [408, 429].contains(&reply.status.as_u16()),
        };
        let is_of_value = code.is_some_and(|code| VALUE_CODES.contains(&code));

        // It shares its code with "too many parts".
        let hint = if message.contains("Too many partitions") {
            "the deduplication window must hold a part for each partition of an insert: enlarge it with ALTER TABLE … MODIFY SETTING"
        } else if is_transient {
            return Err(Fault::Unavailable(message, reply.retry_after()));
        } else if is_of_value && (self.settings.refusals.policy.is_lenient() || message.contains("while pushing to view")) {
            "alter the table or its materialized view so that it accepts the row"
        } else if is_of_value {
            &format!("alter the table so that it accepts the row; {}", refusals::HINT)
        } else {
            "check the URL, the login, its privileges and the table"
        };

        let message = format!("ClickHouse at {} returned an error: {message}", self.settings.url.authority());
        Err(Diagnostic::new(Code::DatabaseRefused, message).hint(hint).into())
    }

    fn unexpected(&self, why: &str) -> Fault {
        Diagnostic::new(Code::DatabaseRefused, format!("unexpected response from {}: {why}", self.settings.url.authority()))
            .hint("check that 'url' names ClickHouse's HTTP port")
            .into()
    }

    /// Retries until the server has confirmed the work.
    pub(crate) fn persist<T>(&self, work: impl FnMut() -> Attempt<T>) -> Result<T> {
        self.settings.progress.persist(&self.run, work)
    }
}

fn exception_code(reply: &Reply) -> Option<u32> {
    reply.headers.get("x-clickhouse-exception-code")?.to_str().ok()?.parse().ok()
}
