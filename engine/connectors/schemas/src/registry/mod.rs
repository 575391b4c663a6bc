//! A schema registry with Confluent's REST API.

mod client;
mod request;
mod subject;

pub use client::Registry;
pub use request::{Request, RequestStatus, SCHEMAS_MAX, SchemaCache};
pub use subject::{Proposal, Subject};

/// The language of a schema, as the registry calls it.
pub type Language = &'static str;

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
            Err(format!("it is {}, and the table's format is for {language}", self.language))
        }
    }
}
