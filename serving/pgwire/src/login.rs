//! The start of a connection: TLS, SCRAM-SHA-256 and the client's settings.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use pgwire::api::auth::sasl::scram::{ScramSecret, ScramServerAuth};
use pgwire::messages::response::{GssEncResponse, SslResponse};
use pgwire::messages::startup::{Authentication, NegotiateProtocolVersion, PasswordMessageFamily, Startup};
use pgwire::messages::{PgWireFrontendMessage as Frontend, SslNegotiationMetaMessage as Negotiation};
use tiderace_access::{Login, ScramAttempt};
use tiderace_base::error::Code;
use tokio_rustls::rustls::ServerConfig;

use crate::catalog::Catalog;
use crate::error::{Error, Result};
use crate::reader::Reader;
use crate::server::Server;
use crate::slots::Slot;
use crate::wire::{Phase, Wire};

/// Gives the current TLS configuration. It is called for each connection, so certificates can be reloaded.
pub type Tls = Arc<dyn Fn() -> Arc<ServerConfig> + Send + Sync>;

pub(crate) type Admitted = (Reader, Slot);

const MECHANISM: &str = "SCRAM-SHA-256";
const PROTOCOL_3_0: i32 = 3 << 16;
const EXTENSION_PREFIX: &str = "_pq_.";

/// `None` if the client only came to cancel a statement.
pub(crate) async fn log_in(server: &Server, wire: &mut Wire, address: IpAddr, tls: Option<Tls>) -> Result<Option<Admitted>> {
    let is_encrypted = negotiate_tls(wire, tls.as_ref()).await?;
    let startup = match wire.receive(Phase::Startup).await? {
        Frontend::Startup(startup) => startup,
        // Most clients send it without TLS.
        Frontend::CancelRequest(request) => {
            server.backends.cancel((request.pid, request.secret_key.as_i32().unwrap_or_default()));
            return Ok(None);
        }
        _ => return Err(Error::protocol("expected a startup message")),
    };

    if tls.is_some() && !is_encrypted {
        return Err(Error::new(Code::LoginFailed, "TLS is required").state("28000").hint("connect with sslmode=verify-full"));
    }

    negotiate_version(wire, &startup)?;
    let role = startup.parameters.get("user").ok_or_else(|| Error::protocol("the startup message names no user"))?;
    let login = authenticate(wire, server.access.scram(address, role)?).await?;
    let (mut reader, slot) = server.admit(login)?;
    apply_parameters(&mut reader.catalog, &startup.parameters)?;
    Ok(Some((reader, slot)))
}

async fn negotiate_tls(wire: &mut Wire, tls: Option<&Tls>) -> Result<bool> {
    loop {
        match (wire.receive(Phase::Encryption).await?, tls) {
            (Frontend::SslNegotiation(Negotiation::PostgresSsl(_)), Some(tls)) => {
                wire.send(SslResponse::Accept)?;
                wire.flush().await?;
                return wire.start_tls(&tls()).await.map(|()| true);
            }
            (Frontend::SslNegotiation(Negotiation::PostgresSsl(_)), None) => wire.send(SslResponse::Refuse)?,
            (Frontend::SslNegotiation(Negotiation::PostgresGss(_)), _) => wire.send(GssEncResponse::Refuse)?,
            _ => return Ok(false),
        }

        wire.flush().await?;
    }
}

fn negotiate_version(wire: &mut Wire, startup: &Startup) -> Result<()> {
    let extensions: Vec<_> = startup.parameters.keys().filter(|name| name.starts_with(EXTENSION_PREFIX)).cloned().collect();
    if startup.protocol_number_minor > 0 || !extensions.is_empty() {
        wire.send(NegotiateProtocolVersion::new(PROTOCOL_3_0, extensions))?;
    }
    Ok(())
}

async fn authenticate(wire: &mut Wire, attempt: ScramAttempt) -> Result<Login> {
    let first = ask(wire, Authentication::SASL(vec![MECHANISM.to_owned()])).await?.into_sasl_initial_response()?;
    if first.auth_method != MECHANISM {
        return Err(Error::protocol(format!("the only login mechanism is {MECHANISM}")));
    }

    let secret = ScramSecret::SaltedPassword { salt: attempt.salt(), salted_password: attempt.salted_password() };
    let (challenge, exchange) =
        ScramServerAuth::new().on_client_first_message_with_secret(&first.data.unwrap_or_default(), secret)?;
    let proof = ask(wire, Authentication::SASLContinue(challenge.into())).await?.into_sasl_response()?;

    // SCRAM can also report a failure as a message, `e=…`.
    let signature = exchange.on_client_final_message(&proof.data).ok().filter(|answer| answer.starts_with("v="));
    let login = attempt.finish(signature.is_some())?;
    wire.send(Authentication::SASLFinal(signature.unwrap_or_default().into()))?;
    wire.send(Authentication::Ok)?;
    Ok(login)
}

async fn ask(wire: &mut Wire, request: Authentication) -> Result<PasswordMessageFamily> {
    wire.send(request)?;
    wire.flush().await?;
    match wire.receive(Phase::Password).await? {
        Frontend::PasswordMessageFamily(answer) => Ok(answer),
        _ => Err(Error::protocol("expected a SASL response")),
    }
}

fn apply_parameters(catalog: &mut Catalog, parameters: &BTreeMap<String, String>) -> Result<()> {
    for (name, value) in parameters.iter().filter(|(name, _)| *name != "user" && !name.starts_with(EXTENSION_PREFIX)) {
        match name.as_str() {
            // A client that is given no database asks for one of the last three.
            "database" if [catalog.run.name.as_str(), catalog.login.role(), "postgres", ""].contains(&value.as_str()) => {}
            "database" => {
                let error = Error::new(Code::LoginFailed, format!("database '{value}' does not exist")).state("3D000");
                return Err(error.hint(format!("this job's database is '{}'", catalog.run.name)));
            }
            "options" => options(value).iter().try_for_each(|(name, value)| catalog.settings.set(name, value, false))?,
            _ => catalog.settings.set(name, value, false)?,
        }
    }

    Ok(())
}

/// Splits `-c a=1 --b=two\ words`.
fn options(text: &str) -> Vec<(String, String)> {
    let option = |word: &str| {
        let (name, value) = word.split_once('=').unwrap_or((word, ""));
        (name.trim_start_matches("-c").trim_start_matches("--").replace('-', "_"), value.replace('\0', " "))
    };
    text.replace("\\ ", "\0").split_whitespace().filter(|word| *word != "-c").map(option).collect()
}
