//! Turns the URL of a database or a schema registry into the options that list its tables. Errors never quote the URL, since it
//! may hold a password.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use tiderace_engine::error::{Code, Diagnostic, Result};

/// The prefix of a registry's options, until the format of a table is known.
pub(super) const REGISTRY: &str = "registry.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum System {
    Postgres,
    MySql,
    Registry,
}

/// The parameters of a URL that a CDC connector has as options.
const OF_POSTGRES_CDC: &[(&str, &str)] = &[
    ("sslmode", "debezium.database.sslmode"),
    ("sslrootcert", "debezium.database.sslrootcert"),
    ("sslcert", "debezium.database.sslcert"),
    ("sslkey", "debezium.database.sslkey"),
    ("channelBinding", "debezium.database.channelBinding"),
];
const OF_MYSQL_CDC: &[(&str, &str)] = &[
    ("sslMode", "debezium.database.ssl.mode"),
    ("ssl-ca", "ssl.ca"),
    ("ssl-cert", "ssl.certificate"),
    ("ssl-key", "ssl.key"),
    ("useSSL", "jdbc.properties.useSSL"),
    ("allowPublicKeyRetrieval", "jdbc.properties.allowPublicKeyRetrieval"),
    ("serverTimezone", "server-time-zone"),
];

pub(super) type Values = BTreeMap<String, String>;

pub(super) struct Url<'a> {
    pub system: System,
    scheme: &'a str,
    login: Option<&'a str>,
    hosts: &'a str,
    path: &'a str,
    parameters: Vec<&'a str>,
}

impl<'a> Url<'a> {
    /// `None` for a path.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (scheme, rest) = text.strip_prefix("jdbc:").unwrap_or(text).split_once("://")?;
        let (system, scheme) = match scheme {
            "postgresql" | "postgres" => (System::Postgres, "postgresql"),
            "mysql" => (System::MySql, scheme),
            "http" | "https" => (System::Registry, scheme),
            _ => return None,
        };

        let (rest, parameters) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, hosts) = authority.rsplit_once('@').map_or((None, authority), |(login, hosts)| (Some(login), hosts));

        Some(Self {
            system,
            scheme,
            login,
            hosts,
            path,
            parameters: parameters.split('&').filter(|one| !one.is_empty()).collect(),
        })
    }

    /// The options for `table`, or else for all tables.
    pub fn options(&self, connector: Option<&str>, table: Option<&str>) -> Result<Values> {
        if self.path.contains('@') || self.system == System::Registry && !self.parameters.is_empty() {
            return Err(invalid("the URL is malformed", "give one URL, and write special characters in a password as %XX"));
        }

        let connectors = match self.system {
            System::Postgres => &["jdbc", "postgres-cdc"][..],
            System::MySql => &["jdbc", "mysql-cdc"],
            System::Registry => &["kafka"],
        };

        let connector = connector.unwrap_or(connectors[0]);
        if !connectors.contains(&connector) {
            return Err(invalid(
                format!("connector '{connector}' does not fit the URL"),
                format!("use {}", connectors.join(" or ")),
            ));
        }

        let mut options = Values::new();
        let mut set = |key: &str, value: &str| drop(options.insert(key.to_owned(), value.to_owned()));
        set("connector", connector);
        if self.system == System::Registry {
            set("registry.url", format!("{}://{}/{}", self.scheme, self.hosts, self.path).trim_end_matches('/'));
            if let Some(login) = self.login {
                set("registry.basic-auth.user-info", &decoded(login));
            }
            if let Some(topic) = table {
                set("topic", topic);
            }
            return Ok(options);
        }

        if self.path.is_empty() {
            return Err(invalid("the URL names no database", format!("write {}://user@host:port/database", self.scheme)));
        }

        for (key, value) in
            ["username", "password"].into_iter().zip(self.login.into_iter().flat_map(|login| login.splitn(2, ':')))
        {
            set(key, &decoded(value));
        }

        let mut kept = Vec::new();
        for parameter in &self.parameters {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, "true"));
            let (value, of_cdc) = match self.system {
                System::Postgres => (decoded(&value.replace('+', " ")), OF_POSTGRES_CDC),
                System::MySql | System::Registry => (decoded(value), OF_MYSQL_CDC),
            };
            match (name, of_cdc.iter().find(|(known, _)| *known == name)) {
                ("user", _) => set("username", &value),
                ("password", _) => set("password", &value),
                _ if connector == "jdbc" => kept.push(*parameter),
                (_, Some((_, key))) => set(key, &value),
                _ => {
                    return Err(invalid(
                        format!("'{connector}' has no option for the parameter '{name}'"),
                        "remove it from the URL",
                    ));
                }
            }
        }

        if let Some(table) = table {
            set("table-name", table);
        }

        if connector == "jdbc" {
            set("url", format!("jdbc:{}://{}/{}?{}", self.scheme, self.hosts, self.path, kept.join("&")).trim_end_matches('?'));
            return Ok(options);
        }

        if self.hosts.contains(',') {
            return Err(invalid(format!("'{connector}' takes only one host"), "name the primary server"));
        }

        let (host, port) = self.hosts.rsplit_once(':').filter(|_| !self.hosts.ends_with(']')).unzip();
        set("hostname", host.unwrap_or(self.hosts).trim_matches(['[', ']']));
        if let Some(port) = port {
            set("port", port);
        }

        let database = decoded(self.path);
        set("database-name", &database);

        if let Some(table) = table.filter(|_| self.system == System::Postgres) {
            let (schema, table) = table.split_once('.').unwrap_or(("public", table));
            set("schema-name", schema);
            set("table-name", table);
        }

        Ok(options)
    }
}

fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

pub(super) fn invalid(message: impl Into<String>, hint: impl Into<String>) -> Diagnostic {
    Diagnostic::new(Code::InvalidArgument, message.into()).hint(hint.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(url: &str, connector: Option<&str>, table: Option<&str>) -> Result<String> {
        let options = Url::parse(url).expect("a URL").options(connector, table)?;
        Ok(Vec::from_iter(options.iter().map(|(key, value)| format!("{key}={value}"))).join(" "))
    }

    #[test]
    fn a_password_is_taken_out_of_the_url() -> Result<()> {
        assert_eq!(
            options("jdbc:postgresql://a,b:1/shop?password=p%26w&sslmode=require&user=u", None, None)?,
            "connector=jdbc password=p&w url=jdbc:postgresql://a,b:1/shop?sslmode=require username=u"
        );
        assert_eq!(
            options("mysql://u:p@:w@[::1]:7/shop?useSSL=false", Some("mysql-cdc"), Some("t"))?,
            "connector=mysql-cdc database-name=shop hostname=::1 jdbc.properties.useSSL=false password=p@:w port=7 table-name=t username=u"
        );
        assert_eq!(
            options("https://u:p@registry/api/", None, Some("t"))?,
            "connector=kafka registry.basic-auth.user-info=u:p registry.url=https://registry/api topic=t"
        );

        for url in ["mysql://u:12/word@host/shop", "mysql://u:12?word@host/shop", "http://a,http://u:word@b", "http://u:1?word@b"]
        {
            assert!(options(url, None, None).is_err_and(|error| !error.message.contains("word@")), "{url}");
        }
        assert!(Url::parse("s3://lake/orders").is_none());

        Ok(())
    }
}
