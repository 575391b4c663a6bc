//! A schema registry with Confluent's REST API.

mod client;
mod http;
mod oauth;
mod request;
mod subject;

use std::fmt;

pub use client::{Client, Registry};
pub use http::{Answer, Failure};
pub use request::{Request, RequestStatus, SCHEMAS_MAX, SchemaCache};
pub use subject::{Proposal, Subject};

/// The language of a schema, as the registry calls it.
pub type Language = &'static str;

/// How records refer to a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaId {
    /// Unique within one context of the registry.
    Number(u32),
    Guid([u8; 16]),
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Guid(bytes) => bytes
                .iter()
                .enumerate()
                .try_for_each(|(at, byte)| write!(f, "{}{byte:02x}", if matches!(at, 4 | 6 | 8 | 10) { "-" } else { "" })),
        }
    }
}

/// A schema with all that it refers to.
#[derive(Clone, Debug)]
pub struct Registered {
    pub language: String,
    pub text: String,
    /// Names and texts, each after its dependencies.
    pub references: Vec<(String, String)>,
}

impl Registered {
    pub fn alone(language: Language, text: impl Into<String>) -> Self {
        Self { language: language.to_owned(), text: text.into(), references: Vec::new() }
    }

    pub fn must_be(&self, language: &str) -> Result<(), String> {
        if self.language == language {
            Ok(())
        } else {
            Err(format!("the schema type is {}, but the table's format expects {language}", self.language))
        }
    }
}
