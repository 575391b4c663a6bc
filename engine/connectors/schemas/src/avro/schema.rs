//! Avro's schemas. Types refer to each other by index, so they may be recursive.

use std::collections::HashMap;
use std::sync::Arc;

use serde_json::Value;

use crate::registry::Registered;

/// The maximum number of steps into which a schema and a table are compiled. Named types let a short text describe a huge tree.
pub const STEPS_MAX: usize = 100_000;

pub const UUID_BYTES: u64 = 16;

pub type TypeId = usize;

#[derive(Debug)]
pub enum Type {
    Null,
    Plain(Plain),
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record { name: String, fields: Vec<Member> },
}

#[derive(Clone, Debug)]
pub enum Plain {
    Boolean,
    /// `int` or `long`.
    Number {
        is_long: bool,
        meaning: Meaning,
    },
    Float,
    Double,
    String,
    /// `bytes`, or with a size `fixed`; a decimal has precision and scale.
    Bytes {
        size: Option<u64>,
        decimal: Option<(u32, i64)>,
    },
    /// `uuid` on a `fixed` of 16 bytes.
    Uuid,
    /// `big-decimal`: `bytes` that hold the digits and the scale.
    BigDecimal,
    Enum(Arc<[String]>),
}

/// The logical type of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    None,
    Date,
    Time(Unit),
    Timestamp(Unit),
    /// A wall-clock time in an unknown zone.
    LocalTimestamp(Unit),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Milli,
    Micro,
    Nano,
}

#[derive(Debug)]
pub struct Member {
    pub name: String,
    pub aliases: Vec<String>,
    pub kind: TypeId,
    pub default: Option<Value>,
}

/// The types of one or more schemas.
#[derive(Debug, Default)]
pub struct Types(Vec<Type>);

impl std::ops::Index<TypeId> for Types {
    type Output = Type;

    fn index(&self, id: TypeId) -> &Type {
        &self.0[id]
    }
}

fn texts(list: &Value) -> impl Iterator<Item = String> {
    list.as_array().into_iter().flatten().map(|text| text.as_str().unwrap_or_default().to_owned())
}

/// Recognises Avro's logical types and Debezium's equivalents.
fn meaning(json: &Value) -> Meaning {
    let debezium = json["connect.name"].as_str().and_then(|name| name.strip_prefix("io.debezium.time."));
    match json["logicalType"].as_str().or(debezium).unwrap_or_default() {
        "date" | "Date" => Meaning::Date,
        "time-millis" | "Time" => Meaning::Time(Unit::Milli),
        "time-micros" | "MicroTime" => Meaning::Time(Unit::Micro),
        "NanoTime" => Meaning::Time(Unit::Nano),
        "timestamp-millis" | "Timestamp" => Meaning::Timestamp(Unit::Milli),
        "timestamp-micros" | "MicroTimestamp" => Meaning::Timestamp(Unit::Micro),
        "timestamp-nanos" | "NanoTimestamp" => Meaning::Timestamp(Unit::Nano),
        "local-timestamp-millis" => Meaning::LocalTimestamp(Unit::Milli),
        "local-timestamp-micros" => Meaning::LocalTimestamp(Unit::Micro),
        "local-timestamp-nanos" => Meaning::LocalTimestamp(Unit::Nano),
        _ => Meaning::None,
    }
}

impl Types {
    /// Adds a schema; returns its outermost type.
    pub fn add(&mut self, schema: &Registered) -> Result<TypeId, String> {
        let mut names = HashMap::new();
        let mut root = 0;
        for text in schema.references.iter().map(|(_, text)| text).chain([&schema.text]) {
            // serde_json bounds the depth, and so that of `parse`.
            root = self.parse(&serde_json::from_str(text).map_err(|e| format!("invalid JSON: {e}"))?, "", &mut names)?;
        }
        Ok(root)
    }

    fn parse(&mut self, json: &Value, space: &str, names: &mut HashMap<String, TypeId>) -> Result<TypeId, String> {
        let full = |space: &str, name: &str| {
            if name.contains('.') || space.is_empty() { name.to_owned() } else { format!("{space}.{name}") }
        };

        let word = match json {
            Value::String(word) => word,
            Value::Array(branches) => {
                let branches: Vec<_> =
                    branches.iter().map(|branch| self.parse(branch, space, names)).collect::<Result<_, _>>()?;
                self.0.push(Type::Union(branches));
                return Ok(self.0.len() - 1);
            }
            _ => match json.get("type").ok_or("missing attribute 'type'")? {
                Value::String(word) => word,
                inner => return self.parse(inner, space, names),
            },
        };

        let id = self.0.len();
        let mut name = String::new();
        self.0.push(Type::Null);

        // A bare word is a reference, even if a type is named `record`.
        let is_complex = json.is_object();
        if is_complex && matches!(word.as_str(), "record" | "error" | "enum" | "fixed") {
            name = full(json["namespace"].as_str().unwrap_or(space), json["name"].as_str().ok_or("a named type has no name")?);
            names.insert(name.clone(), id);
        }

        let precision = json["precision"].as_u64().unwrap_or(38).min(38) as u32;
        let decimal = (json["logicalType"] == "decimal").then(|| (precision, json["scale"].as_i64().unwrap_or(0)));
        self.0[id] = match word.as_str() {
            "null" => Type::Null,
            "boolean" => Type::Plain(Plain::Boolean),
            "int" | "long" => Type::Plain(Plain::Number { is_long: word == "long", meaning: meaning(json) }),
            "float" => Type::Plain(Plain::Float),
            "double" => Type::Plain(Plain::Double),
            "string" => Type::Plain(Plain::String),
            "bytes" if json["logicalType"] == "big-decimal" => Type::Plain(Plain::BigDecimal),
            "fixed" if json["logicalType"] == "uuid" && json["size"] == UUID_BYTES => Type::Plain(Plain::Uuid),
            "bytes" => Type::Plain(Plain::Bytes { size: None, decimal }),
            "fixed" if is_complex => {
                Type::Plain(Plain::Bytes { size: Some(json["size"].as_u64().ok_or("a fixed type has no size")?), decimal })
            }
            "enum" if is_complex => Type::Plain(Plain::Enum(texts(&json["symbols"]).collect())),
            "array" if is_complex => Type::Array(self.parse(&json["items"], space, names)?),
            "map" if is_complex => Type::Map(self.parse(&json["values"], space, names)?),
            "record" | "error" if is_complex => {
                let mut fields = Vec::new();
                for field in json["fields"].as_array().ok_or("a record has no fields")? {
                    fields.push(Member {
                        name: field["name"].as_str().ok_or("a field has no name")?.to_owned(),
                        aliases: texts(&field["aliases"]).collect(),
                        kind: self.parse(&field["type"], name.rsplit_once('.').map_or("", |(space, _)| space), names)?,
                        default: field.get("default").cloned(),
                    });
                }
                Type::Record { name, fields }
            }
            other => {
                self.0.pop();
                return names
                    .get(&full(space, other))
                    .or(names.get(other))
                    .copied()
                    .ok_or_else(|| format!("unknown type '{other}'"));
            }
        };

        Ok(id)
    }

    /// Whether it is plain `bytes`. Confluent's serializers write a record of that type without its length.
    pub fn is_bytes(&self, id: TypeId) -> bool {
        matches!(self[id], Type::Plain(Plain::Bytes { size: None, decimal: None }))
    }

    /// The type itself, or the first branch of a union that isn't null.
    pub fn essence(&self, id: TypeId) -> &Type {
        match &self[id] {
            Type::Union(branches) => {
                branches.iter().map(|id| &self[*id]).find(|kind| !matches!(kind, Type::Null)).unwrap_or(&Type::Null)
            }
            other => other,
        }
    }

    /// The fields of a record that may be null; empty for other types.
    pub fn members(&self, id: TypeId) -> &[Member] {
        match self.essence(id) {
            Type::Record { fields, .. } => fields,
            _ => &[],
        }
    }
}
