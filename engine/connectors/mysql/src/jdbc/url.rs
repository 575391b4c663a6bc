//! Parses the URLs of Connector/J, and names of tables. Errors never quote a value, since it may be a password.

use std::fmt;
use std::time::Duration;

use arrow::array::timezone::Tz;
use tiderace_base::error::Result;
use tiderace_connect::connect::jdbc::{self, DRIVERS, MYSQL};
use tiderace_connect::connect::{Options, Secrets};

use crate::client::{Server, TLS_MODES, TlsMode, identifier, literal};

const PORT: u16 = 3306;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a statement may take beyond the timeout for connecting.
const SILENCE_MAX: Duration = Duration::from_secs(90);
const FORM: &str = "must have the form jdbc:mysql://host:port/database, with one host";
const MODES: [TlsMode; 5] =
    [TlsMode::Disabled, TlsMode::Preferred, TlsMode::Required, TlsMode::VerifyCa, TlsMode::VerifyIdentity];

/// What a table's URL and login say.
#[derive(Clone, Debug)]
pub struct Address {
    pub server: Server,
    /// Empty if the URL names none.
    pub database: String,
    /// The zone in which instants are local times, and the reverse; `None` is UTC.
    pub zone: Option<Tz>,
}

/// A table and its database, unquoted.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TableName {
    pub database: String,
    pub table: String,
}

/// Quoted, for statements and messages.
impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", identifier(&self.database), identifier(&self.table))
    }
}

impl TableName {
    /// Selects the table's rows of `information_schema`.
    pub fn condition(&self) -> String {
        format!("table_schema = {} AND table_name = {}", literal(&self.database), literal(&self.table))
    }

    /// Parses the option `key`, as written in SQL: `orders`, or with a database and backticks.
    pub fn read(options: &Options, key: &str, database: &str) -> Result<Self> {
        let mut parts = vec![String::new()];
        let mut is_quoted = false;
        let mut chars = options.required(key)?.trim().chars().peekable();
        while let Some(c) = chars.next() {
            match c {
                '`' if !is_quoted || chars.next_if_eq(&'`').is_none() => is_quoted = !is_quoted,
                '.' if !is_quoted => parts.push(String::new()),
                _ => {
                    if let Some(part) = parts.last_mut() {
                        part.push(c);
                    }
                }
            }
        }

        let (database, table) = match &parts[..] {
            [table] => (database, table.as_str()),
            [database, table] => (database.as_str(), table.as_str()),
            _ => ("", ""),
        };

        if is_quoted || database.is_empty() || table.is_empty() {
            return Err(options.invalid(key, "must be `database.table`, or a table of the URL's database"));
        }

        Ok(Self { database: database.to_owned(), table: table.to_owned() })
    }
}

impl Address {
    pub fn read(options: &Options) -> Result<Self> {
        let server = Server {
            host: String::new(),
            port: PORT,
            user: options.text("username").unwrap_or_default().to_owned(),
            password: options.text("password").unwrap_or_default().to_owned(),
            tls: TlsMode::Preferred,
            retrieves_key: false,
            timeout: options.duration("connection.max-retry-timeout")?.unwrap_or(CONNECT_TIMEOUT),
            heartbeat: SILENCE_MAX,
            ca: None,
            identity: None,
            has_url: true,
        };

        let url = options.required("url")?;
        let is_secret = options.secret_name("url").is_some();
        let mut this = Self { server, database: Secrets::UNKNOWN.to_owned(), zone: None };
        if is_secret && url == Secrets::UNKNOWN {
            return Ok(this);
        }

        this.parse(url.trim(), is_secret).map_err(|why| options.invalid("url", why))?;
        if this.server.user.is_empty() {
            options.required("username")?;
        }

        Ok(this)
    }

    /// The address, and the table that 'table-name' names.
    pub fn with_table(options: &Options) -> Result<(Self, TableName)> {
        let this = Self::read(options)?;
        jdbc::table_name(options, &DRIVERS[1..])?;
        TableName::read(options, "table-name", &this.database).map(|table| (this, table))
    }

    fn parse(&mut self, url: &str, is_secret: bool) -> Result<(), String> {
        let server = &mut self.server;
        let rest = url.strip_prefix(MYSQL).ok_or(FORM)?;
        let (rest, parameters) = rest.split_once('?').unwrap_or((rest, ""));
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| FORM)?),
            None => (address, PORT),
        };
        if host.is_empty() || host.contains(['@', ',', '(']) {
            return Err(FORM.to_owned());
        }

        server.host = host.trim_matches(['[', ']']).to_owned();
        server.port = port;
        self.database = decoded(database).ok_or(FORM)?;

        let mut mode = None;
        let mut legacy_mode = None;
        let mut certificate = None;
        let mut key = None;

        for parameter in parameters.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, "true"));
            let wrong = || format!("has an invalid value for '{name}'");
            let value = decoded(value).ok_or_else(wrong)?;
            let time = || value.parse::<u32>().map(|ms| Duration::from_millis(ms.into())).map_err(|_| wrong());
            match (name, value.to_ascii_lowercase().as_str()) {
                ("user", _) => server.user = value,
                ("password", _) => server.password = value,
                ("sslMode", word) => mode = Some(MODES[TLS_MODES.iter().position(|mode| *mode == word).ok_or_else(wrong)?]),
                ("useSSL", "false") => legacy_mode = Some(TlsMode::Disabled),
                ("requireSSL", "true") => legacy_mode = legacy_mode.max(Some(TlsMode::Required)),
                ("verifyServerCertificate", "true") => legacy_mode = Some(TlsMode::VerifyCa),
                ("ssl-ca", _) => server.ca = Some(value),
                ("ssl-cert", _) => certificate = Some(value),
                ("ssl-key", _) => key = Some(value),
                ("allowPublicKeyRetrieval", word) => server.retrieves_key = word.parse().map_err(|_| wrong())?,
                ("serverTimezone" | "connectionTimeZone", _) => self.zone = Some(value.parse().map_err(|_| wrong())?),
                // These match our behaviour anyway.
                ("connectTimeout" | "socketTimeout", "0")
                | ("useSSL" | "useUnicode" | "rewriteBatchedStatements" | "autoReconnect" | "tcpKeepAlive", "true")
                | ("requireSSL" | "verifyServerCertificate", "false")
                | ("characterEncoding", "utf8" | "utf-8" | "utf8mb4")
                | ("zeroDateTimeBehavior", "converttonull" | "convert_to_null") => {}
                ("connectTimeout", _) => server.timeout = time()?,
                ("socketTimeout", _) => server.heartbeat = time()?,
                _ if is_secret => return Err("has an unsupported parameter".to_owned()),
                _ => return Err(format!("has the unsupported parameter or value '{name}'")),
            }
        }

        server.tls = mode.or(legacy_mode).or(server.ca.as_ref().map(|_| TlsMode::VerifyIdentity)).unwrap_or(server.tls);
        if server.ca.is_some() && server.tls < TlsMode::VerifyCa {
            return Err("has ssl-ca, which requires the sslMode VERIFY_CA or VERIFY_IDENTITY".to_owned());
        }
        if certificate.is_some() != key.is_some() || key.is_some() && server.tls == TlsMode::Disabled {
            return Err("must have TLS, and both ssl-cert and ssl-key or neither".to_owned());
        }

        server.identity = certificate.zip(key);
        Ok(())
    }
}

fn decoded(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).filter(|(digits, _)| !digits.starts_with('+'))?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}
