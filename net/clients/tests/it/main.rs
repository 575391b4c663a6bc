//! The clients and their logins, against mock servers on loopback.
#![allow(clippy::unwrap_used, reason = "tests")]

mod clients;
mod clouds;
