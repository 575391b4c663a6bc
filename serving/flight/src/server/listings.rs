//! The commands of Flight SQL that list catalogs, schemas, tables and keys.

use std::sync::Arc;

use arrow::array::{ArrayRef, BinaryArray, Int32Array, RecordBatch, StringArray};
use arrow::compute::like;
use arrow::datatypes::{DataType, Field, Schema};
use bytes::Bytes;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_pgwire::Client;

use super::calls::unsupported;
use crate::ipc;
use crate::messages::{Listing, decode, malformed};

const SCHEMA: &str = "public";
const TABLE_TYPE: &str = "VIEW";
const REQUEST_BYTES_MAX: usize = 4096;

fn texts(values: Vec<&str>) -> ArrayRef {
    Arc::new(StringArray::from(values))
}

fn is_like(name: &str, pattern: Option<&String>) -> bool {
    pattern.is_none_or(|pattern| {
        like(&StringArray::new_scalar(name), &StringArray::new_scalar(pattern)).is_ok_and(|found| found.value(0))
    })
}

pub(super) fn list(client: &Client, command: &str, request: Bytes) -> Result<RecordBatch> {
    let wanted = || {
        let fitting = Some(request).filter(|request| request.len() <= REQUEST_BYTES_MAX);
        let wanted: Listing =
            decode(fitting.ok_or_else(|| malformed(format!("its patterns exceed {REQUEST_BYTES_MAX} bytes")))?)?;
        let has_schema =
            wanted.catalog.as_ref().is_none_or(|name| name == client.database()) && is_like(SCHEMA, wanted.schema.as_ref());
        Ok::<_, Diagnostic>((wanted, has_schema))
    };

    let place = |rows: usize, is_nullable: bool| {
        vec![
            ("catalog_name", texts(vec![client.database(); rows]), true),
            ("db_schema_name", texts(vec![SCHEMA; rows]), is_nullable),
        ]
    };

    let columns = match command {
        "CommandGetCatalogs" => vec![("catalog_name", texts(vec![client.database()]), false)],
        "CommandGetTableTypes" => vec![("table_type", texts(vec![TABLE_TYPE]), false)],
        "CommandGetDbSchemas" => place(wanted()?.1.into(), false),
        "CommandGetTables" => {
            let (wanted, has_schema) = wanted()?;
            let has_type = wanted.table_types.is_empty() || wanted.table_types.iter().any(|name| name == TABLE_TYPE);
            let views = Vec::from_iter(
                client.views().filter(|view| has_schema && has_type && is_like(&view.name, wanted.table.as_ref())),
            );
            let mut columns = place(views.len(), true);
            columns.push(("table_name", texts(views.iter().map(|view| view.name.as_str()).collect()), false));
            columns.push(("table_type", texts(vec![TABLE_TYPE; views.len()]), false));

            if wanted.includes_schema {
                let schemas = views.iter().map(|view| ipc::schema_bytes(&ipc::portable(view.schema.fields())));
                columns.push((
                    "table_schema",
                    Arc::new(BinaryArray::from_iter_values(schemas.collect::<Result<Vec<_>>>()?)),
                    false,
                ));
            }

            columns
        }
        "CommandGetPrimaryKeys" => {
            let (wanted, has_schema) = wanted()?;
            let table = wanted.table.unwrap_or_default();
            let views = client.views().filter(|view| has_schema && view.name == table);
            let key = Vec::from_iter(views.flat_map(|view| view.key.iter().map(|at| view.schema.field(*at).name().as_str())));
            let rows = key.len();
            let mut columns = place(key.len(), true);
            columns.extend([("table_name", texts(vec![&table; rows]), false), ("column_name", texts(key), false)]);
            columns.push(("key_name", texts(vec![&format!("{table}_pkey"); rows]), true));
            columns.push(("key_sequence", Arc::new(Int32Array::from_iter_values(1..=rows as i32)), false));
            columns
        }
        "CommandGetImportedKeys" | "CommandGetExportedKeys" | "CommandGetCrossReference" => return Ok(no_foreign_keys()),
        other => return Err(unsupported(other)),
    };
    RecordBatch::try_from_iter_with_nullable(columns).map_err(Diagnostic::internal)
}

fn no_foreign_keys() -> RecordBatch {
    let mut fields = Vec::new();
    for side in ["pk", "fk"] {
        for (name, is_nullable) in [("catalog", true), ("db_schema", true), ("table", false), ("column", false)] {
            fields.push(Field::new(format!("{side}_{name}_name"), DataType::Utf8, is_nullable));
        }
    }

    fields.push(Field::new("key_sequence", DataType::Int32, false));
    fields.extend(["fk_key_name", "pk_key_name"].map(|name| Field::new(name, DataType::Utf8, true)));
    fields.extend(["update_rule", "delete_rule"].map(|name| Field::new(name, DataType::UInt8, false)));
    RecordBatch::new_empty(Arc::new(Schema::new(fields)))
}
