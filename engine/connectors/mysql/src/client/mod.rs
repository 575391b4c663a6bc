//! A blocking client of MySQL's protocol.

mod connection;
mod cursor;
mod fault;
mod login;
mod server;

pub use connection::{Connection, PACKET_BYTES_MAX, identifier, literal};
pub use cursor::Cursor;
pub use fault::{Attempt, Fault, START_OVER};
pub use server::{CA, CERTIFICATE, KEY_RETRIEVAL, PRIVATE_KEY, Server, TLS_MODE, TLS_MODES, TlsMode, USE_TLS};
