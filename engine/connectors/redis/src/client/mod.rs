//! A blocking client whose waits and replies are bounded.

mod commands;
mod connection;
mod fault;
mod server;
mod tls;
mod url;

pub(crate) use commands::Commands;
pub(crate) use connection::{Connection, array, checked, text};
pub(crate) use fault::{Attempt, Fault};
pub(crate) use server::Server;
