//! The columns that hold the values of an Avro schema.

use arrow::datatypes::{DataType, Field, TimeUnit};
use tiderace_base::types::{timestamp, timestamp_ltz, with_time_digits};

use super::schema::{Meaning, Member, Plain, Type, TypeId, Types, Unit};
use super::{CONFLUENT, DEBEZIUM};
use crate::describe::{Columns, Walk, map_of, row_of};
use crate::registry::Registered;

pub fn columns_of(schema: &Registered, walk: &mut Walk) -> Columns {
    let mut types = Types::default();
    let root = types.add(schema)?;
    let member = |name: &str| types.members(root).iter().find(|member| member.name == name);
    let row = member("after").filter(|_| member("before").is_some() && member("op").is_some()).map(|after| after.kind);
    let mapper = Mapper { types: &types, is_debezium: row.is_some() };
    let columns = match types.essence(row.unwrap_or(root)) {
        Type::Record { name, fields } => mapper.fields(name, fields, walk).unwrap_or_default(),
        _ => Vec::from_iter(walk.field("value", true, |walk| mapper.data_type(root, walk))),
    };
    Ok((if row.is_some() { DEBEZIUM.spec.name } else { CONFLUENT.spec.name }, columns))
}

struct Mapper<'a> {
    types: &'a Types,
    /// Debezium writes instants as text, so its timestamps have no zone.
    is_debezium: bool,
}

impl Mapper<'_> {
    fn fields(&self, record: &str, members: &[Member], walk: &mut Walk) -> Option<Vec<Field>> {
        let field = |member: &Member, walk: &mut Walk| {
            // Older records may lack a field that has a default.
            let is_nullable = member.default.is_some() || matches!(self.types[member.kind], Type::Union(_));
            let field = walk.field(&member.name, is_nullable, |walk| self.data_type(member.kind, walk))?;
            Some(match self.types.essence(member.kind) {
                Type::Plain(Plain::Number {
                    meaning: Meaning::Timestamp(Unit::Milli) | Meaning::LocalTimestamp(Unit::Milli),
                    ..
                }) => with_time_digits(field, 3),
                _ => field,
            })
        };
        walk.inside(Some(record), |walk| Some(members.iter().filter_map(|member| field(member, walk)).collect()))
    }

    fn data_type(&self, id: TypeId, walk: &mut Walk) -> Option<DataType> {
        match &self.types[id] {
            Type::Null => None,
            Type::Plain(plain) => Some(self.plain(plain)),
            Type::Array(item) => Some(DataType::new_list(walk.inside(None, |walk| self.data_type(*item, walk))?, true)),
            Type::Map(value) => Some(map_of(DataType::Utf8View, walk.inside(None, |walk| self.data_type(*value, walk))?)),
            Type::Record { name, .. } if name == "io.debezium.data.VariableScaleDecimal" => Some(DataType::Utf8View),
            Type::Record { name, fields } => row_of(self.fields(name, fields, walk)?),
            Type::Union(branches) => {
                let has_text =
                    |id: &TypeId| matches!(&self.types[*id], Type::Plain(plain) if self.plain(plain) != DataType::BinaryView);
                match Vec::from_iter(branches.iter().copied().filter(|id| !matches!(self.types[*id], Type::Null)))[..] {
                    [only] => self.data_type(only, walk),
                    ref several => several.iter().all(has_text).then_some(DataType::Utf8View),
                }
            }
        }
    }

    fn plain(&self, plain: &Plain) -> DataType {
        match *plain {
            Plain::Boolean => DataType::Boolean,
            Plain::Number { is_long, meaning } => match meaning {
                Meaning::None if !is_long => DataType::Int32,
                // Times have only microseconds.
                Meaning::None
                | Meaning::Time(Unit::Nano)
                | Meaning::Timestamp(Unit::Nano)
                | Meaning::LocalTimestamp(Unit::Nano) => DataType::Int64,
                Meaning::Date => DataType::Date32,
                Meaning::Time(_) => DataType::Time64(TimeUnit::Microsecond),
                Meaning::Timestamp(_) if !self.is_debezium => timestamp_ltz(),
                Meaning::Timestamp(_) | Meaning::LocalTimestamp(_) => timestamp(),
            },
            Plain::Float => DataType::Float32,
            Plain::Double => DataType::Float64,
            Plain::Bytes { decimal: None, .. } => DataType::BinaryView,
            Plain::Bytes { decimal: Some((precision @ 1.., scale)), .. } if (0..=i64::from(precision)).contains(&scale) => {
                DataType::Decimal128(precision as u8, scale as i8)
            }
            Plain::Bytes { .. } | Plain::String | Plain::Uuid | Plain::BigDecimal | Plain::Enum(_) => DataType::Utf8View,
        }
    }
}
