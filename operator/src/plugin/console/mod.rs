//! `console`: opens a job's web console.
//!
//! ```text
//! browser ─ HTTP on loopback ─▶ this process ─ TLS ─▶ kubectl port-forward ─▶ worker 0
//! ```
//! The plugin checks the job's certificate itself, so the browser shows no warning. The browser gets a random token instead of the
//! role's password, which therefore stays out of the terminal and the browser's history.

#[cfg(test)]
mod tests;
mod trust;
mod tunnel;

use std::io::Write;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::Context as _;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use sha2::{Digest, Sha256};
use tiderace_crds::v1alpha1::{ServingRole, ServingSpec};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use self::trust::read_secret;
use self::tunnel::Tunnel;
use super::cli::ConsoleArgs;
use super::{Outcome, Session};

/// The user name that goes with the token.
const TOKEN_USER: &str = "kubectl";

struct Proxy {
    tunnel: Tunnel,
    login: Option<Login>,
}

struct Login {
    token: String,
    /// The header that logs in as the role.
    authorization: HeaderValue,
}

/// Runs until it is interrupted.
pub(crate) async fn run(session: &Session, arguments: &ConsoleArgs, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let (address, server) = start(session, arguments, out).await?;
    // Returning, unlike dying of the signal, also ends kubectl.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    writeln!(out, "console of {}: {address}\npress Ctrl-C to stop", arguments.job)?;

    if !arguments.no_open && open_browser(&address).is_err() {
        writeln!(out, "cannot start a browser: open the address yourself")?;
    }

    tokio::select! {
        served = server => served?,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }

    Ok(Outcome::Done)
}

/// Connects to the job. Returns the address for the browser, and the server behind it.
async fn start(
    session: &Session,
    arguments: &ConsoleArgs,
    out: &mut dyn Write,
) -> anyhow::Result<(String, impl Future<Output = std::io::Result<()>> + use<>)> {
    let job = session.job(&arguments.job).await?;
    let role = monitor_role(job.spec.serving.as_ref(), arguments)?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, arguments.port.unwrap_or(0))).await;
    let listener = listener.context("cannot listen on the local port: choose another with --port")?;
    let tunnel = Tunnel::open(session.clone(), &arguments.job).await?;
    let login = Login::new(session, role).await;
    let fragment = match &login {
        Ok(login) => format!("#user={TOKEN_USER}&password={}", login.token),
        Err(error) => {
            writeln!(out, "{error:#}\nsign in as `{}` in the browser", role.name)?;
            String::new()
        }
    };

    let address = format!("http://{}/{fragment}", listener.local_addr()?);
    let router = Router::new().route("/", any(forward)).route("/console/{*path}", any(forward));
    Ok((address, axum::serve(listener, router.with_state(Arc::new(Proxy { tunnel, login: login.ok() }))).into_future()))
}

fn monitor_role<'a>(serving: Option<&'a ServingSpec>, arguments: &ConsoleArgs) -> anyhow::Result<&'a ServingRole> {
    let ConsoleArgs { job, role: name, .. } = arguments;
    let mut roles = serving.into_iter().flat_map(|serving| &serving.roles);
    roles.find(|role| role.monitor && name.as_ref().is_none_or(|name| *name == role.name)).with_context(|| {
        let name = name.as_ref().map(|name| format!(" `{name}`")).unwrap_or_default();
        format!("the job {job} has no role{name} with `monitor: true`: add one to spec.serving.roles")
    })
}

impl Login {
    async fn new(session: &Session, role: &ServingRole) -> anyhow::Result<Self> {
        let password = read_secret(session, &role.password_secret_ref.name, &role.password_secret_ref.key).await?;
        let mut random = [0; 18];
        let filled = tiderace_tls::provider().secure_random.fill(&mut random);
        anyhow::ensure!(filled.is_ok(), "cannot get random numbers from the operating system");
        let authorization = basic(&role.name, password.trim_end_matches(['\r', '\n'])).try_into()?;
        Ok(Self { token: URL_SAFE_NO_PAD.encode(random), authorization })
    }

    /// Compares digests, so that timing reveals nothing about the token.
    fn has_token(&self, header: &HeaderValue) -> bool {
        Sha256::digest(header) == Sha256::digest(basic(TOKEN_USER, &self.token))
    }
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

async fn forward(State(proxy): State<Arc<Proxy>>, mut request: Request) -> Response {
    if let (Some(login), Some(header)) = (&proxy.login, request.headers_mut().get_mut(AUTHORIZATION))
        && login.has_token(header)
    {
        header.clone_from(&login.authorization);
    }
    proxy.tunnel.send(request).await.unwrap_or_else(|error| (StatusCode::BAD_GATEWAY, format!("{error:#}")).into_response())
}

fn open_browser(address: &str) -> std::io::Result<()> {
    let program =
        std::env::var_os("BROWSER").unwrap_or_else(|| if cfg!(target_os = "macos") { "open" } else { "xdg-open" }.into());
    let mut browser =
        Command::new(program).arg(address).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    std::thread::spawn(move || browser.wait());
    Ok(())
}
