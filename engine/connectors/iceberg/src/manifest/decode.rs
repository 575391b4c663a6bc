//! Reads a manifest with the library.
//!
//! The library finds partition values by name, so it gives NULL for those whose names the writer had to escape, and it fails on
//! UUIDs. It therefore gets the file with a header in which partition fields have plain names and types, and columns are binary.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;

use iceberg::spec::{Manifest, ManifestEntry, ManifestFile, ManifestStatus, PrimitiveType, Struct};
use serde_json::{Value as Json, json};
use tiderace_lake::table::Value;

use super::avro::{self, Encoder, Header};
use super::entry::{Entry, FILE_PATH_ID, POSITION_ID};
use crate::metadata::partition::Tuple;
use crate::metadata::{Metadata, value};

/// The first ID of the columns that stand in for partition fields: above those of tables, below the reserved ones.
const STAND_IN_ID: i32 = 2_000_000_000;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A partition field as the file stores it.
struct Stored {
    id: Option<i64>,
    /// The Iceberg type with the same encoding.
    plain_type: String,
    /// Of a fixed type.
    size: Option<usize>,
    is_decimal: bool,
}

/// The live entries.
pub(super) fn entries(content: &[u8], file: &ManifestFile, metadata: &Metadata) -> Result<Vec<Entry>> {
    let (mut header, body) = avro::split_header(content).ok_or("it is not an Avro file")?;
    let stored = simplify(&mut header, metadata)?;
    let (entries, _) = Manifest::parse_avro(&[&Encoder::with_header(&header).0, body].concat())?.into_parts();
    let spec = metadata.table.partition_spec_by_id(file.partition_spec_id).ok_or("its partition spec is unknown")?;
    let order = spec.fields().iter().map(|field| stored.iter().position(|it| it.id == Some(field.field_id.into())));
    let order = order.collect::<Option<Vec<_>>>().ok_or("it lacks a partition field")?;
    let convert = |entry: ManifestEntry| {
        let inherited = (entry.status == ManifestStatus::Added || file.sequence_number == 0).then_some(file.sequence_number);
        let values = order.iter().map(|at| stored[*at].value(entry.data_file.partition(), *at)).collect();
        Ok(Entry {
            snapshot_id: entry.snapshot_id.unwrap_or(file.added_snapshot_id),
            sequence_number: entry.sequence_number.or(inherited).ok_or("an entry has no sequence number")?,
            file_sequence_number: entry.file_sequence_number.or(inherited),
            first_row_id: entry.data_file.first_row_id(),
            partition: Tuple { spec: file.partition_spec_id, values },
            file: entry.data_file,
        })
    };

    let live: Vec<_> =
        entries.into_iter().filter(|it| it.is_alive()).map(Arc::unwrap_or_clone).map(convert).collect::<Result<_>>()?;

    // An Avro file that is cut between two blocks still parses.
    let expected: usize = [file.added_files_count, file.existing_files_count].iter().flatten().map(|count| *count as usize).sum();
    if live.len() < expected { Err(format!("it has {} of {expected} entries", live.len()).into()) } else { Ok(live) }
}

impl Stored {
    fn value(&self, partition: &Struct, at: usize) -> Option<Value> {
        match value::from_literal(partition.fields().get(at)?.as_ref()?.as_primitive_literal()?)? {
            Value::Bytes(bytes) if self.is_decimal => {
                value::from_bytes(&bytes, &PrimitiveType::Decimal { precision: 38, scale: 0 })
            }
            Value::Decimal(bits) if !self.is_decimal => Some(Value::Bytes(bits.to_be_bytes()[16 - self.size?..].into())),
            other => Some(other),
        }
    }
}

fn simplify(header: &mut Header, metadata: &Metadata) -> Result<Vec<Stored>> {
    let mut avro_schema: Json = serde_json::from_slice(header.get(avro::SCHEMA).ok_or("it has no schema")?)?;
    let stored = simplify_partition(&mut avro_schema).ok_or("its partition type is unknown")?;
    let ids = metadata.table.schemas_iter().flat_map(|schema| schema.field_id_to_name_map().keys().copied());
    let ids: BTreeSet<_> = ids.chain([FILE_PATH_ID, POSITION_ID]).collect();
    let column = |id, kind: &str| json!({"id": id, "name": name_of(id), "required": false, "type": kind});

    let mut columns = Vec::from_iter(ids.into_iter().map(|id| column(id, "binary")));
    let mut spec = Vec::new();
    for (id, field) in (STAND_IN_ID..).zip(&stored) {
        columns.push(column(id, &field.plain_type));
        spec.push(json!({"source-id": id, "field-id": id, "name": name_of(id), "transform": "identity"}));
    }

    let schema = json!({"type": "struct", "schema-id": 0, "fields": columns});
    // The library's schema for version 2 covers all versions.
    let replaced =
        [(avro::SCHEMA, avro_schema), ("schema", schema), ("partition-spec", spec.into()), ("format-version", 2.into())];
    header.extend(replaced.map(|(key, json)| (key.to_owned(), json.to_string().into_bytes())));
    Ok(stored)
}

fn simplify_partition(entry: &mut Json) -> Option<Vec<Stored>> {
    let fields = field_type(field_type(entry, "data_file")?, "partition")?.get_mut("fields")?.as_array_mut()?;
    let mut stored = Vec::new();
    let mut earlier = Vec::<Json>::new();
    for (id, field) in (STAND_IN_ID..).zip(fields) {
        *field.get_mut("name")? = name_of(id).into();
        let field_id = field["field-id"].as_i64();
        let kind = match field.get_mut("type")? {
            Json::Array(union) => union.iter_mut().find(|kind| **kind != "null")?,
            kind => kind,
        };

        // The second use of a fixed type is only its name.
        let full = earlier.iter().find(|known| known["name"] == *kind).unwrap_or(kind).clone();
        let (plain, plain_type) = match full.get("type").unwrap_or(&full).as_str()? {
            "fixed" => (json!({"type": "fixed", "name": name_of(id), "size": full["size"]}), "binary"),
            "bytes" => ("bytes".into(), "binary"),
            name => (name.into(), name),
        };

        let size = full["size"].as_u64().map(|size| size as usize);
        let repeats = earlier.iter().filter(|known| known["size"] == full["size"]).count();
        let plain_type = size.map_or_else(|| plain_type.to_owned(), |size| fixed_type(size, repeats));
        *kind = plain;
        stored.push(Stored { id: field_id, plain_type, size, is_decimal: full["logicalType"] == "decimal" });
        earlier.push(full);
    }

    Some(stored)
}

/// The library fails if a fixed type occurs twice, so repeats become distinct decimals of the same size.
fn fixed_type(size: usize, repeats: usize) -> String {
    match (size, repeats) {
        (1..=16, 1..) => format!("decimal({}, {})", (1_u128 << (8 * size - 1)).ilog10(), repeats - 1),
        _ => format!("fixed[{size}]"),
    }
}

fn field_type<'a>(record: &'a mut Json, name: &str) -> Option<&'a mut Json> {
    record.get_mut("fields")?.as_array_mut()?.iter_mut().find(|field| field["name"] == name)?.get_mut("type")
}

fn name_of(id: i32) -> String {
    format!("f{id}")
}
