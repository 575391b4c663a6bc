//! A `jdbc` catalog: the databases of one PostgreSQL or MySQL server.

use std::fmt::{self, Write as _};

use super::catalog_type::for_tables;
use crate::connect::{Connectors, Options};
use crate::databases::statement::{MYSQL_CDC, POSTGRES_CDC};
use crate::error::Result;

pub(super) const JDBC: &str = "jdbc";
const TABLE_NAME: &str = "table-name";
const BASE_URL: &str = "base-url";

pub(super) struct JdbcCatalog {
    /// The parts of a table's URL before and after its database.
    server: String,
    parameters: String,
    inherited: Options,
}

impl JdbcCatalog {
    /// `rest` are those of the `options` that not every catalog has.
    pub(super) fn read(options: &Options, rest: Options, connectors: &Connectors) -> Result<Self> {
        options.required("default-database")?;
        let url = options.required(BASE_URL)?.trim();
        if options.secret_name(BASE_URL).is_some() {
            return Err(options.invalid(BASE_URL, "cannot be a SECRET").hint("give the password as 'password' = SECRET 'name'"));
        }

        let (server, parameters) = url.split_at(url.find('?').unwrap_or(url.len()));
        let server = server.trim_end_matches('/');
        let hosts = ["jdbc:postgresql://", "jdbc:mysql://"].iter().find_map(|start| server.strip_prefix(start));
        if hosts.is_none_or(|hosts| hosts.contains('/')) {
            return Err(
                options.invalid(BASE_URL, "must be jdbc:postgresql://host:port or jdbc:mysql://host:port, without a database")
            );
        }

        let inherited = for_tables(rest.without(&[BASE_URL]), JDBC, &["url", TABLE_NAME], connectors)?;
        Ok(Self { server: server.to_owned(), parameters: parameters.to_owned(), inherited })
    }

    pub(super) fn is_mysql(&self) -> bool {
        self.server.starts_with("jdbc:mysql:")
    }

    /// The same server and login for a CDC connector; `None` if the catalog says more than that.
    pub(super) fn capture_options(&self) -> Option<Options> {
        let (_, address) = self.server.split_once("://")?;
        let is_plain = self.inherited.iter().all(|(key, _)| ["connector", "username", "password"].contains(&key));
        let options = self.inherited.clone().with("connector", if self.is_mysql() { MYSQL_CDC } else { POSTGRES_CDC });
        let (host, options) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
            Some((host, port)) => (host, options.with("port", port)),
            None => (address, options),
        };

        (is_plain && self.parameters.is_empty() && !address.contains(','))
            .then(|| options.with("hostname", host.trim_matches(['[', ']'])))
    }

    /// The options that all tables of a database have.
    pub(super) fn of_database(&self, database: &str) -> Options {
        let mut url = format!("{}/", self.server);
        for byte in database.bytes() {
            let is_plain = byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
            let _infallible = if is_plain { write!(url, "{}", char::from(byte)) } else { write!(url, "%{byte:02X}") };
        }
        self.inherited.clone().with("url", &(url + &self.parameters))
    }

    /// As in Flink, `table` is case-sensitive, and in PostgreSQL it may begin with a schema and a dot.
    pub(super) fn of_table(&self, database: &str, table: &str) -> Options {
        let name = match (self.is_mysql(), table.split_once('.')) {
            (true, _) => quoted(table, "`"),
            (false, Some((schema, table))) => format!("{}.{}", quoted(schema, "\""), quoted(table, "\"")),
            (false, None) => quoted(table, "\""),
        };
        self.of_database(database).with(TABLE_NAME, &name)
    }
}

fn quoted(name: &str, quote: &str) -> String {
    if name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_')) {
        return name.to_owned();
    }
    format!("{quote}{}{quote}", name.replace(quote, &quote.repeat(2)))
}

/// The parameters may hold a password.
impl fmt::Debug for JdbcCatalog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JdbcCatalog").finish_non_exhaustive()
    }
}
