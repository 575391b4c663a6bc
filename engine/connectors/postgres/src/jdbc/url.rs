//! Parses PostgreSQL JDBC URLs. Errors never quote a value, since it may be a password.

use std::time::Duration;

use tiderace_base::error::Result;
use tiderace_connect::connect::{Options, Secrets};

use crate::server::{CONNECT_TIMEOUT, PORT, Server};
use crate::tls::{MODES, Mode, Tls};

pub fn server(options: &Options) -> Result<Server> {
    let mut server = Server {
        host: String::new(),
        port: PORT,
        database: String::new(),
        user: options.text("username").unwrap_or_default().to_owned(),
        password: options.text("password").unwrap_or_default().to_owned(),
        tls: Tls::default(),
        connect_timeout: options.duration("connection.max-retry-timeout")?.unwrap_or(CONNECT_TIMEOUT),
        settings: Vec::new(),
        is_secret: options.secret_name("url").is_some(),
    };
    let url = options.required("url")?;
    if server.is_secret && url == Secrets::UNKNOWN {
        return Ok(server);
    }
    read(url.trim(), &mut server).map_err(|why| options.invalid("url", why))?;
    if server.user.is_empty() {
        options.required("username")?;
    }
    Ok(server)
}

fn read(url: &str, server: &mut Server) -> Result<(), String> {
    const FORM: &str = "must be jdbc:postgresql://host:port/database, with one host";
    let rest = url
        .strip_prefix("jdbc:postgresql://")
        .ok_or("must begin with jdbc:postgresql://: no other database can be reached yet")?;
    let (rest, parameters) = rest.split_once('?').unwrap_or((rest, ""));
    let (mut host, database) =
        rest.split_once('/').filter(|(host, _)| !host.is_empty() && !host.contains([',', '@'])).ok_or(FORM)?;
    if let Some((name, port)) = host.rsplit_once(':').filter(|_| !host.ends_with(']')) {
        (host, server.port) = (name, port.parse().map_err(|_| FORM)?);
    }
    server.host = host.trim_matches(['[', ']']).to_owned();
    server.database = decoded(database).ok_or(FORM)?;
    let mut mode = None;
    for parameter in parameters.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, "true"));
        let wrong = || format!("has a value that '{name}' can't have");
        let value = decoded(value).ok_or_else(wrong)?;
        match (name, value.as_str()) {
            ("user", _) => server.user = value,
            ("password", _) => server.password = value,
            ("ssl", "true") => server.tls.mode = Mode::VerifyFull,
            ("sslmode", word) => {
                mode = Some(Mode::named(word).ok_or_else(|| format!("must have an sslmode of {}", MODES.join(", ")))?)
            }
            ("sslrootcert", _) => server.tls.roots = Some(value),
            ("sslcert", _) => server.tls.certificate = Some(value),
            ("sslkey", _) => server.tls.key = Some(value),
            ("currentSchema", _) => server.settings.push(("search_path", value)),
            ("ApplicationName", _) => server.settings.push(("application_name", value)),
            ("connectTimeout", seconds) => {
                server.connect_timeout =
                    Duration::from_secs(seconds.parse().ok().filter(|seconds| *seconds > 0).ok_or_else(wrong)?);
            }
            // These match our behaviour anyway.
            ("ssl", "false") | ("reWriteBatchedInserts", "true") | ("stringtype", "unspecified") | ("prepareThreshold", "0") => {}
            _ if server.is_secret => return Err("has a parameter that has no effect here".to_owned()),
            _ => return Err(format!("has the parameter '{name}', which has no effect here")),
        }
    }
    server.tls.mode = mode.unwrap_or(server.tls.mode);
    Ok(())
}

fn decoded(text: &str) -> Option<String> {
    let text = text.replace('+', " ");
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}
