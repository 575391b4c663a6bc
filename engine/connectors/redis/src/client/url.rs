//! Parses `redis[s]://[[user]:password@]host[:port][,host[:port]…][/database]`. Errors never quote the URL, which may hold a password.

use std::fmt;

use percent_encoding::percent_decode_str;

const EXPECTED: &str = "must have the form redis://host:port/database or rediss://host:port/database";

#[derive(Clone)]
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

#[derive(Clone, Default)]
pub(super) struct Login {
    pub(super) username: Option<String>,
    pub(super) password: Option<String>,
}

#[derive(Clone, Default)]
pub(super) struct Url {
    pub(super) has_tls: bool,
    pub(super) login: Login,
    pub(super) addresses: Vec<Address>,
    pub(super) database: u32,
}

impl Url {
    /// The error completes "option 'url' …".
    pub(super) fn parse(text: &str, default_port: u16) -> Result<Self, &'static str> {
        let (scheme, rest) = text.trim().split_once("://").ok_or(EXPECTED)?;
        let has_tls = match scheme.to_ascii_lowercase().as_str() {
            "redis" => false,
            "rediss" => true,
            other if other.contains("cluster") => return Err("names a Redis Cluster, which is not supported"),
            other if other.contains("sentinel") => {
                return Err("must begin with redis:// or rediss://; set 'sentinel.master', too");
            }
            _ => return Err(EXPECTED),
        };

        let (login, rest) = match rest.rsplit_once('@') {
            Some((login, rest)) => (parse_login(login).ok_or("must have a percent-encoded user:password before '@'")?, rest),
            None => (Login::default(), rest),
        };
        if rest.contains(['?', '#']) {
            return Err("cannot have parameters; use the table's options instead");
        }

        let (hosts, database) = rest.split_once('/').unwrap_or((rest, ""));
        let addresses = hosts.split(',').map(|host| parse_address(host, default_port)).collect::<Option<_>>().ok_or(EXPECTED)?;
        let database =
            if database.is_empty() { 0 } else { database.parse().map_err(|_| "must name the database by its number")? };
        Ok(Self { has_tls, login, addresses, database })
    }
}

/// Only the form that checkpoints recognize as a secret is accepted.
fn parse_login(text: &str) -> Option<Login> {
    let (username, password) = text.split_once(':').filter(|(username, _)| !username.contains('@'))?;
    let decode = |part: &str| percent_decode_str(part).decode_utf8().ok().map(String::from);
    let given = |part: String| Some(part).filter(|part| !part.is_empty());
    Some(Login { username: given(decode(username)?), password: given(decode(password)?) })
}

fn parse_address(text: &str, default_port: u16) -> Option<Address> {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    let port = if port.is_empty() { default_port } else { port.strip_prefix(':')?.parse().ok()? };
    (!host.is_empty() && !host.contains(char::is_whitespace) && port > 0).then(|| Address { host: host.to_owned(), port })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_or_refused() {
        let url = Url::parse("rediss://:p%40s/s@[::1],b:7/3\n", 6379).expect("a valid URL");
        assert_eq!(url.addresses.iter().map(Address::to_string).collect::<Vec<_>>(), ["[::1]:6379", "b:7"]);
        assert_eq!(
            (url.has_tls, url.database, url.login.username, url.login.password.as_deref()),
            (true, 3, None, Some("p@s/s"))
        );

        for text in
            ["a:1", "redis://", "redis://a:x", "redis://a/x", "redis://a?db=1", "redis://secret@a", "redis://[a", "unix:///a"]
        {
            assert!(Url::parse(text, 6379).is_err(), "{text}");
        }
    }
}
