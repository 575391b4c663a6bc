//! The part of Kafka's protocol that reading needs: connections, logins and record batches. librdkafka does everything else.

pub mod batch;
mod compression;
pub mod connection;
pub mod dialer;
mod sasl;
pub mod scan;
mod tls;
pub mod versions;

use std::{fmt, io};

/// The maximum size of a response, and of a decompressed batch. librdkafka has the same limit for responses.
pub const BYTES_MAX: usize = 100_000_000;

/// Why a connection has failed.
#[derive(Debug)]
pub enum Failure {
    /// The broker can't be reached, or the connection broke.
    Network(String),
    /// TLS or SASL has failed.
    Login(String),
    /// This module can't read what the broker sends.
    Unsupported(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Network(error.to_string())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Network(reason) | Self::Login(reason) | Self::Unsupported(reason)) = self;
        f.write_str(reason)
    }
}
