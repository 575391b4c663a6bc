//! Lists the topics that have schemas in a registry, with their columns, for `tiderace schema`.

use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{ListedTable, Options, TableDescription};

use crate::options::FormatOptions;
use crate::registry::{Answer, Client, Failure, Registered, Registry};
use crate::{avro, json_schema, protobuf};

/// The most fields that are looked at. Named types let a short text describe a huge tree.
const FIELDS_MAX: usize = 10_000;
/// Below the limit for the types of columns.
const DEPTH_MAX: usize = 24;

/// Describes the option `topic`, or else all topics, by the latest schema of the subject `<topic>-value`. The registry's options
/// have the prefix `registry.` in the place of a format's name. The options of each result are `format` and `topic`.
pub fn list_topics(options: &Options) -> Result<Vec<ListedTable>> {
    let registry = Registry::read(FormatOptions { all: options, format: "registry" })?;
    Client::new(&registry).and_then(|client| topics(&client, options)).map_err(|failure| match failure {
        Failure::Transient(why) => Diagnostic::new(Code::SourceUnavailable, format!("{registry} is unavailable: {why}")),
        Failure::Final(error) => error,
    })
}

fn topics(client: &Client<'_>, options: &Options) -> Answer<Vec<ListedTable>> {
    let class = options.text("registry.message-class-name");
    if let Some(name) = options.text("topic") {
        return Ok(vec![topic(client, name, class)?.ok_or_else(|| client.refusal(format!("has no subject '{name}-value'")))?]);
    }

    let subjects = client.call(&["subjects"], &[], None)?.unwrap_or_default();
    let subjects = subjects.as_array().ok_or_else(|| client.refusal("returned no list of subjects"))?;

    // The subjects of other contexts begin with a colon.
    let names =
        subjects.iter().filter_map(|subject| subject.as_str()?.strip_suffix("-value")).filter(|name| !name.starts_with(':'));
    let mut names = Vec::from_iter(names);
    names.sort_unstable();
    names.into_iter().filter_map(|name| topic(client, name, class).transpose()).collect()
}

fn latest(client: &Client<'_>, subject: &str) -> Answer<Option<Registered>> {
    client
        .call(&["subjects", subject, "versions", "latest"], &[], None)?
        .map(|answer| client.complete(&answer, subject))
        .transpose()
}

fn topic(client: &Client<'_>, name: &str, class: Option<&str>) -> Answer<Option<ListedTable>> {
    let Some(schema) = latest(client, &format!("{name}-value"))? else { return Ok(None) };
    let mut walk = Walk::default();
    let found = match schema.language.as_str() {
        avro::AVRO => avro::columns_of(&schema, &mut walk),
        protobuf::PROTOBUF => protobuf::columns_of(&schema, class, &mut walk),
        json_schema::JSON => json_schema::columns_of(&schema, &mut walk),
        other => Err(format!("its type is {other}")),
    };

    // One schema must not hide the other topics.
    let (format, columns) = found.unwrap_or_else(|why| {
        walk.notes.push(format!("cannot read its schema: {why}"));
        Default::default()
    });
    let mut description = TableDescription::new(Arc::new(Schema::new(columns)));
    description.unsupported = walk.unsupported;
    description.notes = walk.notes;

    if format == avro::DEBEZIUM.spec.name
        && let Some(Ok((_, key))) =
            latest(client, &format!("{name}-key"))?.map(|key| avro::columns_of(&key, &mut Walk::default()))
        && key.iter().all(|part| description.schema.field_with_name(part.name()).is_ok())
    {
        description.primary_key = key.iter().map(|part| part.name().clone()).collect();
    }

    let mut table = ListedTable::new(name.to_owned(), description);
    table.options = vec![("format".to_owned(), format.to_owned()), ("topic".to_owned(), name.to_owned())];
    Ok(Some(table))
}

/// The format that reads a schema, and its columns.
pub type Columns = Result<(&'static str, Vec<Field>), String>;

/// The state of a descent into a schema.
#[derive(Default)]
pub struct Walk {
    path: Vec<String>,
    /// The named types that enclose the current one.
    enclosing: Vec<String>,
    depth: usize,
    fields: usize,
    unsupported: Vec<String>,
    pub notes: Vec<String>,
}

impl Walk {
    /// A field with the type that `find` returns; without one, it is noted as unsupported.
    pub fn field(&mut self, name: &str, is_nullable: bool, find: impl FnOnce(&mut Self) -> Option<DataType>) -> Option<Field> {
        self.path.push(name.to_owned());
        self.fields += 1;
        let found = (self.fields <= FIELDS_MAX).then(|| find(self)).flatten();
        if found.is_none() {
            self.unsupported.push(self.path.join("."));
        }
        self.path.pop();
        Some(Field::new(name, found?, is_nullable))
    }

    /// Descends into a type, which may have a name; `None` if it contains itself or is too deep.
    pub fn inside<T>(&mut self, name: Option<&str>, find: impl FnOnce(&mut Self) -> Option<T>) -> Option<T> {
        if self.depth == DEPTH_MAX || self.enclosing.iter().any(|outer| Some(outer.as_str()) == name) {
            return None;
        }

        let count = self.enclosing.len();
        self.enclosing.extend(name.map(str::to_owned));
        self.depth += 1;

        let found = find(self);
        self.depth -= 1;
        self.enclosing.truncate(count);
        found
    }
}

/// `None` without fields.
pub fn row_of(fields: Vec<Field>) -> Option<DataType> {
    (!fields.is_empty()).then(|| DataType::Struct(fields.into()))
}

pub fn map_of(key: DataType, value: DataType) -> DataType {
    Field::new_map("", "entries", Field::new("key", key, false), Field::new("value", value, true), false, true)
        .data_type()
        .clone()
}
