//! Requests to the server.

mod connection;
mod fault;
mod server;

pub use connection::Connection;
pub use fault::{Attempt, Fault, START_OVER};
pub use server::{SCHEMES, Server};
