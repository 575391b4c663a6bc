//! Which schema a sink writes: the one it was given; else, if the table fits, the one of an earlier run or its subject's
//! latest; else the table's own.

use serde_json::{Value, json};
use tiderace_base::error::Result;
use tiderace_connect::format::records::RecordTable;

use super::client::Client;
use super::http::{Answer, Failure};
use super::{Language, Registered, SchemaId};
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

    /// The subject under which a source's records were probably written.
    pub fn of_source(table: &RecordTable<'_>, options: FormatOptions<'_>) -> Option<String> {
        let part = if table.is_key { "key" } else { "value" };
        options.text("subject").map(str::to_owned).or_else(|| table.topic.map(|topic| format!("{topic}-{part}")))
    }

    /// The id of the schema to write, and the result of `fit` for that schema.
    pub fn agree<T>(
        &self,
        client: &Client<'_>,
        own: &Proposal,
        earlier: Option<u32>,
        fit: impl Fn(&Registered) -> Result<T, String>,
    ) -> Answer<(u32, T)> {
        let name = format!("{}{}", self.name, if self.ends_with_record { &own.record } else { "" });
        let id = |answer: &Value| {
            answer["id"]
                .as_u64()
                .and_then(|id| u32::try_from(id).ok())
                .ok_or_else(|| client.refusal("returned a response without a schema id"))
        };
        let latest = client.call(&["subjects", &name, "versions", "latest"], &[], None)?;

        // A new version inherits the rules of the latest one.
        if let Some(answer) = &latest {
            check_rules(client, &name, answer)?;
        }

        let fit_registered = |schema: &Registered| schema.must_be(own.language).and_then(|()| fit(schema));
        if let Some(id) = earlier.filter(|_| !own.is_given)
            && let Some(Ok(writer)) = client.schema(SchemaId::Number(id), Some(&name))?.as_ref().map(fit_registered)
        {
            return Ok((id, writer));
        }

        let mut mismatch = String::new();
        if let Some(answer) = latest.filter(|_| !own.is_given) {
            match fit_registered(&client.complete(&answer, &name)?) {
                Ok(writer) => return Ok((id(&answer)?, writer)),
                Err(why) => mismatch = format!("; the table does not match the subject's latest schema: {why}"),
            }
        }

        let lacks = |why: &str| client.refusal(format!("has no matching schema in subject '{name}', and {why}{mismatch}"));
        let text = own.schema.as_ref().map_err(|why| lacks(why))?;
        let writer = fit(&Registered::alone(own.language, text)).map_err(unfit)?;
        let body = json!({ "schemaType": own.language, "schema": text });

        // A lookup needs no write permission.
        let mut found = client.call(&["subjects", &name], &[], Some(&body));
        if self.may_register && matches!(found, Ok(None)) {
            found = client.call(&["subjects", &name, "versions"], &[], Some(&body));
        }

        if let Err(Failure::Final(error)) = &mut found {
            error.message.push_str(&mismatch);
        }

        let found = found?.ok_or_else(|| lacks("auto.register.schemas is false"))?;
        check_rules(client, &name, &found)?;
        Ok((id(&found)?, writer))
    }
}

/// Rules are run by the writer. Ignoring them would write fields in clear text that the schema wants encrypted.
fn check_rules(client: &Client<'_>, subject: &str, answer: &Value) -> Result<()> {
    let mut rules = ["domainRules", "encodingRules"].into_iter().filter_map(|kind| answer["ruleSet"][kind].as_array()).flatten();
    let Some(rule) = rules.find(|rule| rule["disabled"] != true && rule["mode"] != "READ") else { return Ok(()) };
    let [name, kind] = ["name", "type"].map(|key| rule[key].as_str().unwrap_or_default());
    Err(client
        .refusal(format!(
            "requires writers of subject '{subject}' to apply rule '{name}' ({kind}), but schema rules are not supported"
        ))
        .hint("write to a topic whose subject has no rules"))
}
