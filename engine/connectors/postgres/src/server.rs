//! Server address and credentials.

use std::fmt;
use std::time::Duration;

use crate::tls::Tls;

pub const PORT: u16 = 5432;
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub struct Server {
    pub host: String,
    pub port: u16,
    pub database: String,
    pub user: String,
    pub password: String,
    pub tls: Tls,
    /// For connecting and logging in.
    pub connect_timeout: Duration,
    /// Settings of each session.
    pub settings: Vec<(&'static str, String)>,
    /// Whether the address comes from a `SECRET`.
    pub is_secret: bool,
}

impl Server {
    /// Whether a session of one can do the work of the other.
    pub fn is_same_login(&self, other: &Self) -> bool {
        (&self.host, self.port, &self.database, &self.user, &self.settings)
            == (&other.host, other.port, &other.database, &other.user, &other.settings)
    }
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
