//! Writes manifests and manifest lists of format versions 2 and 3.
//!
//! The library's manifest writer leaks the partition fields' names for every entry, doesn't escape them, and fails on UUIDs.

use std::sync::Arc;

use bytes::Bytes;
use iceberg::io::FileIO;
use iceberg::spec::{
    FieldSummary, ManifestContentType, ManifestFile, ManifestListWriter, ManifestStatus, PartitionField, PartitionSpec,
    PrimitiveType, Snapshot, Type,
};
use serde_json::{Value as Json, json};
use tiderace_base::error::{Diagnostic, Result};
use tiderace_lake::table::Value;
use uuid::Uuid;

use super::avro::{self, Encoder, Header};
use super::entry::{Entry, Listed, bytes_of};
use super::{List, Manifest};
use crate::error::corrupt;
use crate::metadata::{Metadata, value};

/// Describes the manifests of one new snapshot, content and partition spec.
pub(crate) struct ManifestBuilder<'a> {
    pub metadata: &'a Metadata,
    pub spec: &'a PartitionSpec,
    pub content: ManifestContentType,
    pub snapshot_id: i64,
    pub sequence_number: i64,
}

impl ManifestBuilder<'_> {
    pub fn build(&self, path: String, files: &[(ManifestStatus, Listed)]) -> Result<(Arc<Manifest>, Bytes)> {
        let types = self.spec.fields().iter().map(|field| self.partition_type(field)).collect::<Result<Vec<_>>>()?;
        let content = self.encode(files, &types);
        let with = |wanted| files.iter().filter(move |(status, _)| *status == wanted).map(|(_, listed)| listed);
        let count = |status| Some(with(status).count() as u32);
        let rows = |status| Some(with(status).map(|listed| listed.entry.file.record_count()).sum());
        let live: Vec<_> =
            files.iter().filter(|(status, _)| *status != ManifestStatus::Deleted).map(|(_, it)| it.clone()).collect();

        let file = ManifestFile {
            manifest_path: path,
            manifest_length: content.len() as i64,
            partition_spec_id: self.spec.spec_id(),
            content: self.content,
            sequence_number: self.sequence_number,
            min_sequence_number: live.iter().map(|listed| listed.entry.sequence_number).fold(self.sequence_number, i64::min),
            added_snapshot_id: self.snapshot_id,
            added_files_count: count(ManifestStatus::Added),
            existing_files_count: count(ManifestStatus::Existing),
            deleted_files_count: count(ManifestStatus::Deleted),
            added_rows_count: rows(ManifestStatus::Added),
            existing_rows_count: rows(ManifestStatus::Existing),
            deleted_rows_count: rows(ManifestStatus::Deleted),
            partitions: Some(types.iter().enumerate().map(|(at, kind)| summarize(files, at, kind)).collect()),
            key_metadata: None,
            first_row_id: None,
        };
        Ok((Arc::new(Manifest { file, live: live.into() }), content))
    }

    fn partition_type(&self, field: &PartitionField) -> Result<PrimitiveType> {
        match self.metadata.field(field.source_id).map(|source| field.transform.result_type(&source.field_type)) {
            Some(Ok(Type::Primitive(kind))) => Ok(kind),
            _ => Err(corrupt(format!("the partition field `{}` has no type", field.name))),
        }
    }

    fn encode(&self, files: &[(ManifestStatus, Listed)], types: &[PrimitiveType]) -> Bytes {
        let mut block = Encoder::default();
        for (status, Listed { entry, .. }) in files {
            block.long(*status as i64);
            let snapshot_id = if *status == ManifestStatus::Existing { entry.snapshot_id } else { self.snapshot_id };
            for number in [Some(snapshot_id), Some(entry.sequence_number), entry.file_sequence_number] {
                block.optional(number, Encoder::long);
            }
            encode_file(&mut block, entry, types);

            if self.metadata.is_version_3() {
                for number in [entry.first_row_id, entry.file.content_offset(), entry.file.content_size_in_bytes()] {
                    block.optional(number, Encoder::long);
                }
            }
        }

        let mut out = Encoder::with_header(&self.header(types));
        let sync = Uuid::new_v4().into_bytes();
        out.0.extend(sync);
        out.long(files.len() as i64);
        out.bytes(block.0);
        out.0.extend(sync);
        out.0.into()
    }

    fn header(&self, types: &[PrimitiveType]) -> Header {
        // Readers bind the spec to this schema, and the current one may have lost a column of an old spec.
        let table = &self.metadata.table;
        let fields = self.spec.fields();
        let fitting = table.schemas_iter().filter(|schema| fields.iter().all(|it| schema.field_by_id(it.source_id).is_some()));
        let schema = fitting.max_by_key(|schema| (schema.schema_id() == table.current_schema_id(), schema.schema_id()));
        let schema = schema.unwrap_or(table.current_schema());
        let pairs = [
            (avro::SCHEMA, entry_schema(fields, types, self.metadata.is_version_3()).to_string()),
            ("avro.codec", "null".to_owned()),
            ("schema", json!(**schema).to_string()),
            ("schema-id", schema.schema_id().to_string()),
            ("partition-spec", json!(fields).to_string()),
            ("partition-spec-id", self.spec.spec_id().to_string()),
            ("format-version", (table.format_version() as u8).to_string()),
            ("content", self.content.to_string()),
        ];
        pairs.map(|(key, text)| (key.to_owned(), text.into_bytes())).into()
    }
}

pub(crate) fn encode_list(snapshot: &Snapshot, list: &List) -> Result<Bytes> {
    let in_memory = async {
        let file = FileIO::new_with_memory().new_output("memory:/list")?;
        let id = snapshot.snapshot_id();
        let parent = snapshot.parent_snapshot_id();
        let mut writer = match snapshot.first_row_id() {
            None => ManifestListWriter::v2(file.writer().await?, id, parent, snapshot.sequence_number()),
            first => ManifestListWriter::v3(file.writer().await?, id, parent, snapshot.sequence_number(), first),
        };
        writer.add_manifests(list.iter().map(|manifest| manifest.file.clone()))?;
        writer.close().await?;
        file.to_input_file().read().await
    };
    futures::executor::block_on(in_memory).map_err(Diagnostic::internal)
}

fn summarize(files: &[(ManifestStatus, Listed)], at: usize, kind: &PrimitiveType) -> FieldSummary {
    let values = || files.iter().map(|(_, listed)| &listed.entry.partition.values[at]);
    let ordered = || values().flatten().filter(|it| !value::is_nan(it));
    let bound = |it| value::to_bytes(it, kind).into();

    FieldSummary {
        contains_null: values().any(Option::is_none),
        contains_nan: Some(values().flatten().any(value::is_nan)),
        lower_bound: ordered().min_by(|left, right| left.compare(right)).map(bound),
        upper_bound: ordered().max_by(|left, right| left.compare(right)).map(bound),
    }
}

/// In the order of [`entry_schema`].
fn encode_file(out: &mut Encoder, Entry { file, partition, .. }: &Entry, types: &[PrimitiveType]) {
    out.long(file.content_type() as i64);
    out.bytes(file.file_path());
    out.bytes(file.file_format().to_string().to_ascii_uppercase());
    for (value, kind) in partition.values.iter().zip(types) {
        out.optional(value.as_ref(), |out, value| encode_value(out, value, kind));
    }

    out.long(file.record_count() as i64);
    out.long(file.file_size_in_bytes() as i64);
    for counts in [file.column_sizes(), file.value_counts(), file.null_value_counts(), file.nan_value_counts()] {
        encode_map(out, counts.iter(), |out, count| out.long(*count as i64));
    }

    for bounds in [file.lower_bounds(), file.upper_bounds()] {
        encode_map(out, bounds.iter().filter_map(|(id, bound)| Some((id, bytes_of(bound)?))), Encoder::bytes);
    }

    out.optional(file.key_metadata(), Encoder::bytes);
    out.optional(file.split_offsets(), |out, offsets| out.array(offsets.iter().copied(), Encoder::long));
    out.optional(file.equality_ids(), |out, ids| out.array(ids.into_iter(), Encoder::long));
    out.optional(file.sort_order_id(), Encoder::long);
    out.optional(file.referenced_data_file(), Encoder::bytes);
}

fn encode_map<'a, T>(out: &mut Encoder, pairs: impl Iterator<Item = (&'a i32, T)>, write: impl Fn(&mut Encoder, T)) {
    out.optional(Some(Vec::from_iter(pairs)), |out, pairs| {
        out.array(pairs.into_iter(), |out, (id, value)| {
            out.long(*id);
            write(out, value);
        });
    });
}

fn encode_value(out: &mut Encoder, value: &Value, kind: &PrimitiveType) {
    match (value, kind) {
        (Value::Int(number), _) => out.long(*number),
        (Value::Decimal(number), PrimitiveType::Decimal { precision, .. }) => {
            out.0.extend(&number.to_be_bytes()[16 - decimal_bytes(*precision)..]);
        }
        (_, PrimitiveType::String | PrimitiveType::Binary) => out.bytes(value::to_bytes(value, kind)),
        _ => out.0.extend(value::to_bytes(value, kind)),
    }
}

fn decimal_bytes(precision: u32) -> usize {
    Type::decimal_required_bytes(precision).map_or(16, |bytes| bytes.min(16) as usize)
}

fn entry_schema(fields: &[PartitionField], types: &[PrimitiveType], is_version_3: bool) -> Json {
    let list = |id: i32, items: &str| json!({"type": "array", "element-id": id, "items": items});
    let map = |key: i32, kind: &str| {
        let pair = record(&format!("k{key}_v{}", key + 1), &[required(key, "key", "int"), required(key + 1, "value", kind)]);
        json!({"type": "array", "logicalType": "map", "items": pair})
    };

    let partition =
        fields.iter().zip(types).map(|(it, kind)| optional(it.field_id, &escape(&it.name), avro_type(it.field_id, kind)));
    let mut file = vec![
        required(134, "content", "int"),
        required(100, "file_path", "string"),
        required(101, "file_format", "string"),
        required(102, "partition", record("r102", &Vec::from_iter(partition))),
        required(103, "record_count", "long"),
        required(104, "file_size_in_bytes", "long"),
        optional(108, "column_sizes", map(117, "long")),
        optional(109, "value_counts", map(119, "long")),
        optional(110, "null_value_counts", map(121, "long")),
        optional(137, "nan_value_counts", map(138, "long")),
        optional(125, "lower_bounds", map(126, "bytes")),
        optional(128, "upper_bounds", map(129, "bytes")),
        optional(131, "key_metadata", "bytes"),
        optional(132, "split_offsets", list(133, "long")),
        optional(135, "equality_ids", list(136, "int")),
        optional(140, "sort_order_id", "int"),
        optional(143, "referenced_data_file", "string"),
    ];

    if is_version_3 {
        let numbers = [(142, "first_row_id"), (144, "content_offset"), (145, "content_size_in_bytes")];
        file.extend(numbers.map(|(id, name)| optional(id, name, "long")));
    }

    let entry = [
        required(0, "status", "int"),
        optional(1, "snapshot_id", "long"),
        optional(3, "sequence_number", "long"),
        optional(4, "file_sequence_number", "long"),
        required(2, "data_file", record("r2", &file)),
    ];
    record("manifest_entry", &entry)
}

fn record(name: &str, fields: &[Json]) -> Json {
    json!({"type": "record", "name": name, "fields": fields})
}

fn required(id: i32, name: &str, kind: impl Into<Json>) -> Json {
    json!({"field-id": id, "name": name, "type": kind.into()})
}

fn optional(id: i32, name: &str, kind: impl Into<Json>) -> Json {
    json!({"field-id": id, "name": name, "type": ["null", kind.into()], "default": null})
}

fn avro_type(id: i32, kind: &PrimitiveType) -> Json {
    let name = format!("fixed_{id}");
    match kind {
        PrimitiveType::Date => json!({"type": "int", "logicalType": "date"}),
        PrimitiveType::Time => json!({"type": "long", "logicalType": "time-micros"}),
        PrimitiveType::Timestamp | PrimitiveType::Timestamptz => {
            json!({"type": "long", "logicalType": "timestamp-micros", "adjust-to-utc": *kind == PrimitiveType::Timestamptz})
        }
        PrimitiveType::Decimal { precision, scale } => {
            let size = decimal_bytes(*precision);
            json!({"type": "fixed", "name": name, "size": size, "logicalType": "decimal", "precision": precision, "scale": scale})
        }
        PrimitiveType::Uuid => json!({"type": "fixed", "name": name, "size": 16, "logicalType": "uuid"}),
        PrimitiveType::Fixed(size) => json!({"type": "fixed", "name": name, "size": size}),
        PrimitiveType::Binary => "bytes".into(),
        same_name => same_name.to_string().into(),
    }
}

/// Makes a valid Avro name, as the reference implementation does.
fn escape(name: &str) -> String {
    let escape = |(at, c): (usize, char)| match c {
        '0'..='9' if at == 0 => format!("_{c}"),
        _ if c.is_ascii_alphanumeric() || c == '_' => c.to_string(),
        _ => format!("_x{:X}", u32::from(c)),
    };
    name.char_indices().map(escape).collect()
}
