//! What all HTTP ports of a node share: listeners, TLS, and the form of answers.

pub(crate) mod answer;
pub mod listener;
mod requests;
pub(crate) mod tls;

pub(crate) use self::requests::Requests;
