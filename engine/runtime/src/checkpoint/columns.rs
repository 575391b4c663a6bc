//! The columns of stateful operators. Stored rows don't describe themselves, so a plan that keeps other columns would misread them.
//!
//! They are recorded in the manifest of a core's tables, as the owner's note. Older builds ignore that note, whereas they would
//! refuse a new field in the catalog.

use arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use serde::{Deserialize, Serialize};

use super::manifest::CoreNote;
use crate::graph::{Graph, Input, NodeSpec, Route};
use crate::operators::PORT_MAIN;

/// The version of the record, including the spelling of types. A record of another version is ignored.
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct StoredColumns<Nodes> {
    version: u32,
    nodes: Nodes,
}

/// Encodes the columns of all nodes of a note.
pub(super) fn of_note(note: &CoreNote) -> serde_json::Result<Vec<u8>> {
    let nodes: Vec<_> = note.nodes.iter().map(|node| node.catalog.as_ref()?.columns.as_ref()).collect();
    serde_json::to_vec(&StoredColumns { version: VERSION, nodes })
}

/// The inverse of [`of_note`]; empty if the checkpoint has no record.
pub(super) fn decode(bytes: &[u8]) -> serde_json::Result<Vec<Option<OperatorColumns>>> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let record: StoredColumns<serde_json::Value> = serde_json::from_slice(bytes)?;
    if record.version == VERSION { serde_json::from_value(record.nodes) } else { Ok(Vec::new()) }
}

/// The columns from which an operator derives the layout of its state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct OperatorColumns {
    inputs: Vec<InputColumns>,
    output: Vec<Column>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct InputColumns {
    columns: Vec<Column>,
    /// The columns by which rows are routed. A plan may omit the exchange if the rows are partitioned already.
    key: Option<Vec<usize>>,
}

/// A name and a type. Generated names are left out, as they change with the optimizer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Column(Option<String>, String);

impl OperatorColumns {
    pub(super) fn of(graph: &Graph, node: &NodeSpec) -> Self {
        let input = |input: &Input| InputColumns {
            // The graph has no schemas of side outputs.
            columns: if input.port == PORT_MAIN { columns(&graph.nodes[input.from.0 as usize].schema) } else { Vec::new() },
            key: if let Route::Hash(key) = &input.route { Some(key.clone()) } else { None },
        };
        // A grouping has the same state whether it reads rows or partial results.
        let inputs = if node.name.starts_with("GroupAggregate#") { Vec::new() } else { node.inputs.iter().map(input).collect() };
        Self { inputs, output: columns(&node.schema) }
    }

    /// Describes the first difference between these stored columns and the `planned` ones.
    pub(super) fn difference(&self, planned: &Self) -> Option<String> {
        let of_input = |(number, (old, new)): (usize, (&InputColumns, &InputColumns))| {
            let has_other_key = old.key.is_some() && new.key.is_some() && old.key != new.key;
            difference(&format!("input {number}"), &old.columns, &new.columns)
                .or_else(|| has_other_key.then(|| format!("its input {number} had a different key")))
        };
        difference("output", &self.output, &planned.output)
            .or_else(|| (1..).zip(self.inputs.iter().zip(&planned.inputs)).find_map(of_input))
    }
}

fn difference(place: &str, old: &[Column], new: &[Column]) -> Option<String> {
    let matches = |(old, new): (&Column, &Column)| old.1 == new.1 && (old.0.is_none() || new.0.is_none() || old.0 == new.0);
    let spell = |Column(name, kind): &Column| name.as_ref().map_or_else(|| kind.clone(), |name| format!("{name} {kind}"));
    let list = |columns: &[Column]| columns.iter().map(spell).collect::<Vec<_>>().join(", ");
    let is_same = old.len() == new.len() && old.iter().zip(new).all(matches);
    (!is_same).then(|| format!("its {place} was ({}), and is now ({})", list(old), list(new)))
}

fn columns(schema: &Schema) -> Vec<Column> {
    let column = |field: &Field| {
        let name = field.name();
        let is_plain = !name.starts_with("__") && name.chars().all(|c| c.is_alphanumeric() || c == '_');
        Column(is_plain.then(|| name.clone()), type_name(field.data_type()))
    };
    schema.fields().iter().map(|field| column(field)).collect()
}

/// The stored spelling of a type, which must never change. Types whose values are stored alike share one: Arrow's layouts,
/// nullability, a decimal's precision and a timestamp's zone are left out.
fn type_name(data_type: &DataType) -> String {
    use DataType as T;

    let timed = |name: &str, unit: &TimeUnit| match unit {
        TimeUnit::Second => format!("{name}(s)"),
        TimeUnit::Millisecond => format!("{name}(ms)"),
        TimeUnit::Microsecond => format!("{name}(us)"),
        TimeUnit::Nanosecond => format!("{name}(ns)"),
    };

    let bits = 8 * data_type.primitive_width().unwrap_or(0);
    match data_type {
        T::Null => "null".into(),
        T::Boolean => "boolean".into(),
        T::Int8 | T::Int16 | T::Int32 | T::Int64 => format!("int{bits}"),
        T::UInt8 | T::UInt16 | T::UInt32 | T::UInt64 => format!("uint{bits}"),
        T::Float16 | T::Float32 | T::Float64 => format!("float{bits}"),
        T::Decimal32(_, scale) | T::Decimal64(_, scale) | T::Decimal128(_, scale) | T::Decimal256(_, scale) => {
            format!("decimal{bits}({scale})")
        }
        T::Utf8 | T::LargeUtf8 | T::Utf8View => "string".into(),
        T::Binary | T::LargeBinary | T::BinaryView | T::FixedSizeBinary(_) => "bytes".into(),
        T::Date32 | T::Date64 => format!("date{bits}"),
        T::Time32(unit) | T::Time64(unit) => timed("time", unit),
        T::Timestamp(unit, _) => timed("timestamp", unit),
        T::Duration(unit) => timed("duration", unit),
        T::Interval(_) => format!("interval{bits}"),
        T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _) | T::ListView(item) | T::LargeListView(item) => {
            format!("array<{}>", type_name(item.data_type()))
        }
        T::Map(entry, _) => format!("map<{}>", type_name(entry.data_type())),
        T::Struct(fields) => {
            format!("row<{}>", fields.iter().map(|field| type_name(field.data_type())).collect::<Vec<_>>().join(","))
        }
        T::Dictionary(_, values) => type_name(values),
        T::RunEndEncoded(_, values) => type_name(values.data_type()),
        T::Union(..) => "union".into(),
    }
}
