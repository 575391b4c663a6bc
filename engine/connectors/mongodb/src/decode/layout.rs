//! Where each delivered column comes from.

use arrow::datatypes::{DataType, Field, SchemaRef};
use mongodb::bson::RawDocumentBuf;
use mongodb::bson::raw::CStr;
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::TableSpec;
use tiderace_connect::format::columns::{FieldSet, sql_type};

pub const ID: &str = "_id";
pub const METADATA: &[(&str, &str)] =
    &[("database_name", "STRING"), ("collection_name", "STRING"), ("op_ts", "TIMESTAMP_LTZ(3)"), ("row_kind", "STRING")];

#[derive(Clone, Copy, Debug)]
pub(super) enum Metadata {
    Database,
    Collection,
    Time,
    RowKind,
}

#[derive(Debug)]
pub struct Layout {
    pub schema: SchemaRef,
    /// Whether changes come with pre- and post-images.
    pub has_images: bool,
    /// Selects the fields that the job reads; `None` if a projection cannot name them all.
    pub projection: Option<RawDocumentBuf>,
    pub(super) metadata: Vec<(usize, Metadata)>,
    /// The column `_id`, if it has a type that tells all ids apart.
    pub(super) id: Option<usize>,
    pub(super) is_id_in_key: bool,
    /// NOT NULL columns that the planner has made nullable, because deletes lack them.
    pub(super) required: Vec<String>,
}

impl Layout {
    pub fn new(table: &TableSpec<'_>, is_upsert: bool, has_images: bool) -> Result<Self> {
        FieldSet::new(&table.schema)?;
        let is_physical = |at: &usize| table.metadata.iter().all(|(column, _)| column != at);
        let physical = || (0..table.schema.fields().len()).filter(is_physical).map(|at| (at, table.schema.field(at)));
        let id = physical().find(|(_, field)| field.name() == ID);
        let key = id.filter(|(at, _)| table.primary_key == [*at]);
        check_key(table.name, key.map(|(_, field)| field), is_upsert)?;

        let metadata = table.metadata.iter().map(|(at, key)| Ok((*at, metadata(table.schema.field(*at), key, has_images)?)));
        let is_required =
            |field: &Field| table.physical.field_with_name(field.name()).is_ok_and(|declared| !declared.is_nullable());
        let required = physical().filter(|(_, field)| field.is_nullable() && is_required(field));

        Ok(Self {
            schema: table.schema.clone(),
            has_images,
            projection: projection(physical().map(|(_, field)| field.name().as_str())),
            metadata: metadata.collect::<Result<_>>()?,
            id: id.filter(|(_, field)| is_id_type(field)).map(|(at, _)| at),
            is_id_in_key: id.is_some_and(|(at, _)| table.primary_key.contains(&at)),
            required: required.map(|(_, field)| field.name().clone()).collect(),
        })
    }
}

fn is_id_type(field: &Field) -> bool {
    field.data_type().is_integer() || matches!(field.data_type(), DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
}

/// `id`: the column `_id`, if it is the primary key.
fn check_key(table: &str, id: Option<&Field>, is_upsert: bool) -> Result<()> {
    let invalid = |why: &str| Diagnostic::new(Code::UnsupportedSchema, format!("table `{table}`: {why}"));
    match id {
        None if is_upsert => Err(invalid("the primary key must be `_id`, because a delete names no other field")
            .hint("declare `_id STRING PRIMARY KEY NOT ENFORCED`, or set 'scan.full-changelog' = 'true'")),
        Some(id) if !is_id_type(id) => {
            Err(invalid(&format!("the key `_id` cannot be a {}, in which different ids may be equal", sql_type(id)))
                .hint("declare it as STRING, JSON or an integer, and convert it in a computed column"))
        }
        _ => Ok(()),
    }
}

fn metadata(field: &Field, key: &str, has_images: bool) -> Result<Metadata> {
    match key {
        "database_name" => Ok(Metadata::Database),
        "collection_name" => Ok(Metadata::Collection),
        _ if has_images => {
            let message = format!("column '{}' cannot be retracted, because a pre-image has no '{key}'", field.name());
            Err(Diagnostic::new(Code::UnsupportedSchema, message)
                .hint("remove 'scan.full-changelog', so that each row is stored with its metadata"))
        }
        "op_ts" => Ok(Metadata::Time),
        _ => Ok(Metadata::RowKind),
    }
}

fn projection<'a>(names: impl Iterator<Item = &'a str>) -> Option<RawDocumentBuf> {
    let entry = |name: &'a str| {
        let is_plain = !name.is_empty() && !name.contains(['.', '$']);
        <&CStr>::try_from(name).ok().filter(|_| is_plain).map(|name| (name, 1))
    };
    names.filter(|name| *name != ID).chain([ID]).map(entry).collect()
}
