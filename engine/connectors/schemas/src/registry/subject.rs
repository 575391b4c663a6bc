//! Which schema a sink writes: the one it was given; else its subject's newest, if the table fits that; else the table's own.

use serde_json::{Value, json};
use tiderace_base::error::Result;
use tiderace_connect::format::records::RecordTable;

use super::client::{Answer, Client, Failure};
use super::{Language, Registered};
use crate::encoder::unfit;
use crate::options::{FormatOptions, STRATEGIES};

/// The schema that a sink proposes.
#[derive(Clone)]
pub struct Proposal {
    pub language: Language,
    /// The full name of its records.
    pub record: String,
    /// Its schema, or why it has none.
    pub schema: Result<String, String>,
    /// The user wrote that schema, so no other will do.
    pub is_given: bool,
}

pub struct Subject {
    /// The subject name, or the prefix of the record name.
    name: String,
    ends_with_record: bool,
    may_register: bool,
}

impl Subject {
    pub const OPTIONS: &'static [&'static str] = &["subject", "subject-name-strategy", "auto.register.schemas"];

    pub fn read(table: &RecordTable<'_>, options: FormatOptions<'_>) -> Result<Self> {
        let (name, ends_with_record) = match (options.text("subject"), table.topic) {
            (None, Some(topic)) => match options.choice("subject-name-strategy", STRATEGIES)? {
                Some("record") => (String::new(), true),
                Some("topic-record") => (format!("{topic}-"), true),
                _ => (format!("{topic}-{}", if table.is_key { "key" } else { "value" }), false),
            },
            _ => (options.all.required(&options.key("subject"))?.to_owned(), false),
        };
        Ok(Self { name, ends_with_record, may_register: options.bool("auto.register.schemas")?.unwrap_or(true) })
    }

    /// The id of the schema to write, and the result of `fit` for that schema.
    pub fn agree<T>(
        &self,
        client: &Client<'_>,
        own: &Proposal,
        fit: impl Fn(&Registered) -> Result<T, String>,
    ) -> Answer<(u32, T)> {
        let name = format!("{}{}", self.name, if self.ends_with_record { &own.record } else { "" });
        let id = |answer: &Value| {
            answer["id"].as_u64().and_then(|id| u32::try_from(id).ok()).ok_or_else(|| client.refusal("answers without an id"))
        };
        let mut misfit = String::new();
        if !own.is_given
            && let Some(answer) = client.call(&["subjects", &name, "versions", "latest"], None, None)?
        {
            let newest = client.complete(&answer)?;
            match newest.must_be(own.language).and_then(|()| fit(&newest)) {
                Ok(writer) => return Ok((id(&answer)?, writer)),
                Err(why) => misfit = format!("; the table doesn't fit the subject's newest schema: {why}"),
            }
        }
        let lacks = |why: &str| client.refusal(format!("has no schema for the table under '{name}', and {why}{misfit}"));
        let text = own.schema.as_ref().map_err(|why| lacks(why))?;
        let writer = fit(&Registered::alone(own.language, text)).map_err(unfit)?;
        let body = json!({ "schemaType": own.language, "schema": text });
        // A lookup needs no write permission.
        let mut found = client.call(&["subjects", &name], None, Some(&body));
        if self.may_register && matches!(found, Ok(None)) {
            found = client.call(&["subjects", &name, "versions"], None, Some(&body));
        }
        if let Err(Failure::Final(error)) = &mut found {
            error.message.push_str(&misfit);
        }
        Ok((id(&found?.ok_or_else(|| lacks("auto.register.schemas is false"))?)?, writer))
    }
}
