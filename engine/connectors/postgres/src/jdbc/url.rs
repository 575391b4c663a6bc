//! Parses PostgreSQL JDBC URLs. Errors never quote a value, since it may be a password.

use std::time::Duration;

use percent_encoding::percent_decode_str;
use tiderace_base::error::Result;
use tiderace_connect::connect::{Options, Secrets};

use crate::fault::NO_IAM_LOGIN;
use crate::server::{CONNECT_TIMEOUT, PORT, Preference, Server};
use crate::tls::{Binding, MODES, Mode};

pub fn server(options: &Options) -> Result<Server> {
    let mut server = Server {
        user: options.text("username").unwrap_or_default().to_owned(),
        password: options.text("password").unwrap_or_default().to_owned(),
        connect_timeout: options.duration("connection.max-retry-timeout")?.unwrap_or(CONNECT_TIMEOUT),
        is_secret: options.secret_name("url").is_some(),
        ..Server::default()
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
    const FORM: &str = "must have the form jdbc:postgresql://host:port/database";

    if url.starts_with("jdbc:aws-wrapper:") {
        return Err(format!("must begin with jdbc:postgresql://, without the AWS wrapper; {NO_IAM_LOGIN}"));
    }

    let rest = url
        .strip_prefix("jdbc:postgresql://")
        .ok_or("must begin with jdbc:postgresql:// or jdbc:mysql://; other databases are not supported")?;
    let (rest, parameters) = rest.split_once('?').unwrap_or((rest, ""));
    let (hosts, database) = rest.split_once('/').ok_or(FORM)?;
    server.fallbacks = hosts.split(',').map(address).collect::<Option<_>>().ok_or(FORM)?;
    (server.host, server.port) = server.fallbacks.remove(0);
    server.database = decoded(database).ok_or(FORM)?;

    let mut mode = None;
    for parameter in parameters.split('&').filter(|parameter| !parameter.is_empty()) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, "true"));
        let wrong = || format!("has an invalid value for '{name}'");

        let value = decoded(value).ok_or_else(wrong)?;
        match (name, value.as_str()) {
            ("user", _) => server.user = value,
            ("password", _) => server.password = value,
            ("ssl", "true") => server.tls.mode = Mode::VerifyFull,
            ("sslmode", word) => {
                mode = Some(
                    Mode::named(word).ok_or_else(|| format!("has an invalid sslmode; expected one of {}", MODES.join(", ")))?,
                )
            }
            ("channelBinding", word) => server.tls.binding = Binding::named(word).ok_or_else(wrong)?,
            ("sslrootcert", _) => server.tls.roots = Some(value),
            ("sslcert", _) => server.tls.certificate = Some(value),
            ("sslkey", _) => server.tls.key = Some(value),
            ("currentSchema", _) => server.search_path = Some(value),
            ("ApplicationName", _) => server.application = value,
            ("connectTimeout", seconds) => {
                server.connect_timeout =
                    Duration::from_secs(seconds.parse().ok().filter(|seconds| *seconds > 0).ok_or_else(wrong)?);
            }
            ("socketTimeout", seconds) => {
                let seconds = seconds.parse::<u32>().map_err(|_| wrong())?;
                server.silence_max = if seconds == 0 { server.silence_max } else { Duration::from_secs(seconds.into()) };
            }
            ("targetServerType", word) => {
                server.preference = match word {
                    "any" => Preference::Any,
                    "primary" | "master" => Preference::Require(false),
                    "secondary" | "slave" => Preference::Require(true),
                    "preferPrimary" => Preference::Prefer(false),
                    "preferSecondary" | "preferSlave" => Preference::Prefer(true),
                    _ => return Err(wrong()),
                }
            }
            ("options", text) => read_settings(text, server).ok_or_else(wrong)?,
            // These match our behaviour anyway; lost servers are found by a timeout.
            ("ssl", "false")
            | ("reWriteBatchedInserts", "true")
            | ("stringtype", "unspecified")
            | ("prepareThreshold", "0")
            | ("tcpKeepAlive", "true" | "false") => {}
            ("wrapperPlugins" | "authenticationPluginClassName", _) => {
                return Err(format!("has the unsupported parameter '{name}'; {NO_IAM_LOGIN}"));
            }
            _ if server.is_secret => return Err("has an unsupported parameter".to_owned()),
            _ => return Err(format!("has the unsupported parameter '{name}'")),
        }
    }

    server.tls.mode = mode.unwrap_or(server.tls.mode);
    Ok(())
}

fn address(text: &str) -> Option<(String, u16)> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (text, PORT),
    };
    (!host.is_empty() && !host.contains('@')).then(|| (host.trim_matches(['[', ']']).to_owned(), port))
}

/// Parses `-c name=value …`.
fn read_settings(text: &str, server: &mut Server) -> Option<()> {
    let mut words = text.split_whitespace();
    while let Some(word) = words.next() {
        let setting = if word == "-c" { words.next()? } else { word.strip_prefix("-c").or_else(|| word.strip_prefix("--"))? };
        let (name, value) = setting.split_once('=')?;
        if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.".contains(&byte)) {
            return None;
        }
        match name {
            "search_path" => server.search_path = Some(value.to_owned()),
            _ => server.settings.push((name.to_owned(), value.to_owned())),
        }
    }

    Some(())
}

fn decoded(text: &str) -> Option<String> {
    // The library would keep a malformed escape as it is.
    let is_escape = |rest: &str| rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    let text = Some(text.replace('+', " ")).filter(|text| text.split('%').skip(1).all(is_escape))?;
    percent_decode_str(&text).decode_utf8().ok().map(String::from)
}
