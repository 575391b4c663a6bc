//! Finds the server, directly or through Sentinel, and logs in.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use redis::Value;
use rustls::StreamOwned;
use tiderace_base::error::Result;
use tiderace_connect::connect::{Options, Secrets};
use tiderace_connect::connection::{Monitor, Socket};

use super::tls::Tls;
use super::url::{Address, Login, Url};
use super::{Attempt, Connection, Fault, array, text};
use crate::options::{PASSWORD, SENTINEL_MASTER, SENTINEL_PASSWORD, SENTINEL_USERNAME, TIMEOUT, URL, USERNAME};

/// Connecting can't be cancelled, so it gets a shorter timeout.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(5);

const DEFAULT_PORT: u16 = 6379;
const DEFAULT_SENTINEL_PORT: u16 = 26379;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
const TIMEOUT_MIN: Duration = Duration::from_millis(100);

#[derive(Clone)]
struct Sentinel {
    master: String,
    login: Login,
}

#[derive(Clone)]
pub(crate) struct Server {
    url: Url,
    tls: Option<Tls>,
    sentinel: Option<Sentinel>,
    pub(crate) timeout: Duration,
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = self.url.addresses.iter().map(Address::to_string).collect::<Vec<_>>().join(",");
        match &self.sentinel {
            Some(Sentinel { master, .. }) => write!(f, "Redis '{master}' of the Sentinels at {addresses}"),
            None => write!(f, "Redis at {addresses}"),
        }
    }
}

/// Leaves out passwords and keys.
impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Server {
    pub(crate) fn read(options: &Options) -> Result<Self> {
        let sentinel = options.text(SENTINEL_MASTER).map(|master| {
            let login = read_login(options, [SENTINEL_USERNAME, SENTINEL_PASSWORD], Login::default());
            login.map(|login| Sentinel { master: master.to_owned(), login })
        });
        let sentinel = sentinel.transpose()?;
        let mut url = match options.required(URL)? {
            // The job is only validated, so any TLS option may apply.
            Secrets::UNKNOWN => Url { has_tls: true, ..Url::default() },
            text => Url::parse(text, if sentinel.is_some() { DEFAULT_SENTINEL_PORT } else { DEFAULT_PORT })
                .map_err(|reason| options.invalid(URL, reason))?,
        };

        if url.addresses.len() > 1 && sentinel.is_none() {
            let error = options.invalid(URL, "has several hosts, but Redis Cluster is not supported");
            return Err(error.hint(format!("name one server; if these are Sentinels, set '{SENTINEL_MASTER}'")));
        }

        url.login = read_login(options, [USERNAME, PASSWORD], url.login)?;
        let timeout = options.duration(TIMEOUT)?.unwrap_or(DEFAULT_TIMEOUT);
        if timeout < TIMEOUT_MIN {
            return Err(options.invalid(TIMEOUT, format!("must be at least {} ms", TIMEOUT_MIN.as_millis())));
        }

        Ok(Self { tls: Tls::read(options, url.has_tls)?, url, sentinel, timeout })
    }

    /// Resolves the address again each time, so that a retry follows a failover.
    pub(crate) fn connect(&self, monitor: &Arc<Monitor>, needs_primary: bool) -> Attempt<Connection> {
        let mut failure = None;
        for address in &self.url.addresses {
            let opened = match &self.sentinel {
                Some(sentinel) => {
                    self.find_primary(address, sentinel, monitor).and_then(|found| self.open(&found, monitor, true))
                }
                None => self.open(address, monitor, needs_primary),
            };
            match opened {
                Ok(connection) => return Ok(connection),
                // One misconfigured Sentinel must not end the job while another may recover.
                Err(_) if matches!(failure, Some(Fault::Unavailable(_))) => {}
                Err(fault) => failure = Some(fault),
            }
        }

        Err(failure.unwrap_or_else(|| Fault::refused("the URL is unknown", "provide its secret")))
    }

    fn find_primary(&self, address: &Address, sentinel: &Sentinel, monitor: &Arc<Monitor>) -> Attempt<Address> {
        let mut connection = self.log_in(address, &sentinel.login, monitor)?;
        let reply = connection.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", &sentinel.master])?;
        if reply == Value::Nil {
            return Err(Fault::Unavailable(format!("the Sentinel at {address} does not monitor that name")));
        }
        let parse =
            |parts: &[Value]| Some(Address { host: text(parts.first()?)?.to_owned(), port: text(parts.get(1)?)?.parse().ok()? });
        parse(&array(reply)?).ok_or_else(Fault::protocol)
    }

    fn open(&self, address: &Address, monitor: &Arc<Monitor>, needs_primary: bool) -> Attempt<Connection> {
        let mut connection = self.log_in(address, &self.url.login, monitor)?;
        // Unlike INFO and ROLE, HELLO needs no permission.
        let hello = connection.call_optional(&["HELLO", "2"])?.map(array).transpose()?.unwrap_or_default();

        let property =
            |name| hello.as_chunks::<2>().0.iter().find(|[key, _]| text(key) == Some(name)).and_then(|[_, value]| text(value));
        match (property("mode"), property("role")) {
            (Some("cluster"), _) => return Err(Fault::cluster()),
            (Some("sentinel"), _) => return Err(Fault::refused("it is a Sentinel", "set 'sentinel.master'")),
            (_, Some("replica")) if needs_primary => return Err(Fault::Unavailable(format!("{address} is a replica"))),
            _ => {}
        }

        if self.url.database != 0 {
            connection.call(&["SELECT", &self.url.database.to_string()])?;
        }

        Ok(connection)
    }

    fn log_in(&self, address: &Address, login: &Login, monitor: &Arc<Monitor>) -> Attempt<Connection> {
        let socket = Socket::open((&address.host, address.port), self.timeout.min(CONNECT_TIMEOUT_MAX), self.timeout, monitor)?;
        let socket = socket.awaiting(format!("a response of Redis at {address}"));
        let mut connection = match &self.tls {
            Some(tls) => Connection::new(Box::new(StreamOwned::new(tls.session(&address.host)?, socket))),
            None => Connection::new(Box::new(socket)),
        };
        match (login.username.as_deref(), login.password.as_deref()) {
            (Some(username), password) => connection.call(&["AUTH", username, password.unwrap_or_default()])?,
            (None, Some(password)) => connection.call(&["AUTH", password])?,
            (None, None) => return Ok(connection),
        };

        Ok(connection)
    }
}

fn read_login(options: &Options, [username, password]: [&str; 2], of_url: Login) -> Result<Login> {
    let merge = |key: &str, of_url: Option<String>| match options.text(key).filter(|text| !text.is_empty()) {
        Some(_) if of_url.is_some() => Err(options.invalid(key, "is also set in the URL").hint("remove one of them")),
        given => Ok(given.map(str::to_owned).or(of_url)),
    };
    Ok(Login { username: merge(username, of_url.username)?, password: merge(password, of_url.password)? })
}
