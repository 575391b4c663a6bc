//! Server address and credentials.

use std::fmt;
use std::time::Duration;

use tiderace_base::error::Result;
use tiderace_connect::connect::Options;

use crate::connection::{list, literal};
use crate::tls::{BINDINGS, Binding, MODES, Mode, Tls};

pub const PORT: u16 = 5432;
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq)]
pub struct Server {
    pub host: String,
    pub port: u16,
    /// Further hosts and ports, tried in order.
    pub fallbacks: Vec<(String, u16)>,
    pub preference: Preference,
    pub database: String,
    pub user: String,
    pub password: String,
    pub tls: Tls,
    /// For connecting and logging in.
    pub connect_timeout: Duration,
    /// A server that shows no sign of life for this long counts as unavailable.
    pub silence_max: Duration,
    pub application: String,
    pub search_path: Option<String>,
    /// Other settings, by validated names.
    pub settings: Vec<(String, String)>,
    /// Whether the address comes from a `SECRET`.
    pub is_secret: bool,
}

/// Which of several hosts to use. The flag says whether that is a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preference {
    Any,
    Prefer(bool),
    Require(bool),
}

impl Default for Server {
    fn default() -> Self {
        Self {
            host: String::new(),
            port: PORT,
            fallbacks: Vec::new(),
            preference: Preference::Any,
            database: String::new(),
            user: String::new(),
            password: String::new(),
            tls: Tls::default(),
            connect_timeout: CONNECT_TIMEOUT,
            silence_max: Duration::from_secs(300),
            application: "tiderace".to_owned(),
            search_path: None,
            settings: Vec::new(),
            is_secret: false,
        }
    }
}

impl Server {
    /// Reads the options of `postgres-cdc`.
    pub fn of_capture(options: &Options) -> Result<Self> {
        let pem = |name: &str| options.text(&format!("debezium.database.{name}")).map(str::to_owned);
        let mode = options.choice("debezium.database.sslmode", MODES)?.and_then(Mode::named).unwrap_or_default();
        let binding = options.choice("debezium.database.channelBinding", BINDINGS)?.and_then(Binding::named).unwrap_or_default();

        Ok(Self {
            host: options.required("hostname")?.to_owned(),
            port: options.parsed("port", "a port", |text| text.parse().ok())?.unwrap_or(PORT),
            database: options.required("database-name")?.to_owned(),
            user: options.required("username")?.to_owned(),
            password: options.text("password").unwrap_or_default().to_owned(),
            tls: Tls { mode, binding, roots: pem("sslrootcert"), certificate: pem("sslcert"), key: pem("sslkey") },
            connect_timeout: options.duration("connect.timeout")?.unwrap_or(CONNECT_TIMEOUT),
            // Back-pressure can prolong a snapshot query indefinitely.
            settings: vec![("statement_timeout".to_owned(), "0".to_owned())],
            is_secret: options.secret_name("hostname").is_some(),
            ..Self::default()
        })
    }

    pub fn is_same_database(&self, other: &Self) -> bool {
        (&self.host, self.port, &self.database) == (&other.host, other.port, &other.database)
    }

    /// Whether a session of one can do the work of the other, given [`Self::set_search_path`].
    pub fn is_same_login(&self, other: &Self) -> bool {
        self.is_same_database(other) && (&self.user, &self.settings) == (&other.user, &other.settings)
    }

    /// The statement that sets the search path for the current transaction.
    pub fn set_search_path(&self) -> String {
        format!("SET LOCAL search_path TO {}", self.search_path.as_deref().map_or_else(|| "DEFAULT".to_owned(), schema_list))
    }
}

/// A search path as `SET` takes it. `set_config` would take the text as it is, but returns a row and takes a snapshot.
pub fn schema_list(path: &str) -> String {
    list(names(path, ',').iter().map(|name| literal(name)))
}

/// The names in a list of identifiers, as the server reads them in a search path or a `regclass`.
pub fn names(text: &str, separator: char) -> Vec<String> {
    let mut is_quoted = false;
    let names = text.split(|letter| {
        is_quoted ^= letter == '"';
        letter == separator && !is_quoted
    });

    Vec::from_iter(names.map(str::trim).map(|name| match name.strip_prefix('"').and_then(|name| name.strip_suffix('"')) {
        Some(name) => name.replace("\"\"", "\""),
        None => name.to_ascii_lowercase(),
    }))
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_secret { f.write_str("PostgreSQL") } else { write!(f, "PostgreSQL at {}:{}", self.host, self.port) }
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
