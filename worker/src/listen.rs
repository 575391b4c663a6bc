//! `run --listen`: two ports on loopback, and one role that may do everything.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tiderace_access::{Access, Role, random_password};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::plan::JobPlan;
use tiderace_node::job::ingest;
use tiderace_node::job::machine;
use tiderace_node::serving::{Listeners, Resources, Server};

use crate::args::LogFormat;
use crate::args::serving::ListenArgs;
use crate::job::connectors::PROTOCOLS;

pub(crate) const ROLE: &str = "tiderace";
/// Not a flag, because other users can read a command line.
pub(crate) const PASSWORD_VARIABLE: &str = "TIDERACE_PASSWORD";
/// If the machine's memory is unknown.
pub(crate) const MEMORY_BYTES_DEFAULT: u64 = 1 << 30;
const URL_RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The addresses are printed once they work; or after this time, since the console shows what a start is waiting for.
pub(crate) const ANNOUNCE_AFTER: Duration = Duration::from_secs(5);
pub(crate) const FINISHED_NOTE: &str = "the job has finished; its views can be queried until you press Ctrl-C";

/// How a local job listens.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Listen {
    /// For SQL and for HTTP; 0 until a free one is chosen.
    pub ports: [u16; 2],
    password: String,
    pub resources: Resources,
}

impl Listen {
    /// `None` without `--listen`. `checkpoints` is the job's checkpoint directory, unless that is temporary.
    pub fn decide(arguments: &ListenArgs, plan: &JobPlan, checkpoints: Option<&Path>) -> Result<Option<Self>> {
        let ingest_folder = checkpoints.and_then(ingest::folder);
        ingest::check_start(plan, arguments.listen, ingest_folder.as_deref())?;
        if !arguments.listen {
            return Ok(None);
        }

        if plan.graph.nodes.is_empty() {
            return Err(Diagnostic::new(Code::NothingToRun, "--listen needs a job that runs")
                .hint("add a CREATE MATERIALIZED VIEW statement"));
        }

        let password = std::env::var(PASSWORD_VARIABLE).ok().filter(|text| !text.is_empty()).unwrap_or_else(random_password);
        let by_default = || machine::memory_available_bytes().map_or(MEMORY_BYTES_DEFAULT, |bytes| bytes / 4);
        let memory_bytes = arguments.serving_memory.as_ref().map_or_else(by_default, tiderace_crds::MemorySize::bytes);
        let directory = ingest_folder.as_deref().and_then(Path::parent).map(Path::to_owned);
        let resources = Resources { memory_bytes: usize::try_from(memory_bytes).unwrap_or(usize::MAX), ingest_folder, directory };
        Ok(Some(Self { ports: [arguments.sql_port, arguments.http_port].map(Option::unwrap_or_default), password, resources }))
    }

    /// Opens the ports, and records their numbers.
    pub fn open(&mut self, job: &str, workers: usize) -> Result<Server> {
        let [sql, http] = &mut self.ports;
        let listeners = Listeners { sql: Some(bind(sql, "--sql-port")?), http: bind(http, "--http-port")?, tls: None };
        Server::open(job, workers, listeners, Access::new([Role::new(ROLE, &self.password).everything()]), PROTOCOLS)
    }

    /// Tells the user how to connect.
    pub fn announcement(&self, job: &str, plan: &JobPlan, is_running: bool, format: LogFormat) -> String {
        let encoded = |text: &str| utf8_percent_encode(text, URL_RESERVED).to_string();
        let [sql_port, http_port] = self.ports;
        let login = format!("{ROLE}:{}@127.0.0.1", encoded(&self.password));
        let sql = format!("postgresql://{login}:{sql_port}/{}", encoded(job));
        let http = format!("http://127.0.0.1:{http_port}");
        let console = tiderace_console::address(&http, ROLE, &self.password);

        let mut tables = Vec::new();
        let mut commands = String::new();
        for name in ingest::tables(plan) {
            let signature_header = tiderace_webhook::signature_header(ingest::sources(plan), &name);
            let host = if signature_header.is_some() { "127.0.0.1" } else { &login };
            let url = format!("http://{host}:{http_port}/v1/tables/{}", encoded(&name));
            let has_check = tiderace_webhook::has_signature_check(ingest::sources(plan), &name);
            commands.extend(["send     ", &send_command(&url, signature_header, has_check), "\n"]);
            tables.push(url);
        }

        match format {
            LogFormat::Text => format!("query    psql {sql}\n{commands}console  {console}\n"),
            LogFormat::Json => {
                let line = json!({
                    "level": "info", "event": "listening", "sql": sql, "http": http, "console": console, "tables": tables,
                    "running": is_running,
                });
                format!("{line}\n")
            }
        }
    }
}

/// A signed body is read twice, so it comes from a file. The secret is never printed.
fn send_command(url: &str, signature_header: Option<&str>, has_check: bool) -> String {
    let Some(header) = signature_header else { return format!("curl {url} --data-binary @-") };
    let signature = if has_check { "$SIGNATURE" } else { r#"$(openssl dgst -sha256 -hmac "$SECRET" -binary "$FILE" | base64)"# };
    format!(r#"curl {url} --data-binary "@$FILE" -H "{header}: {signature}""#)
}

fn bind(port: &mut u16, flag: &str) -> Result<TcpListener> {
    let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (address, listener) = bound.map_err(|error| {
        Diagnostic::new(Code::PortUnavailable, format!("cannot listen on 127.0.0.1:{port}: {error}"))
            .hint(format!("choose another port with {flag}, or leave it out to get a free one"))
    })?;
    *port = address.port();
    Ok(listener)
}
