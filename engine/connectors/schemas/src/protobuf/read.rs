//! Decodes Protobuf into columns. Fields come in any order and any number of times, so a message is first scanned for their
//! offsets.

use std::collections::BTreeMap;
use std::ops::Range;

use arrow::datatypes::{DataType, Field, Fields};
use prost_reflect::{FieldDescriptor, FileDescriptor, MessageDescriptor, Value};
use smallvec::SmallVec;
use tiderace_base::error::Code;
use tiderace_connect::format::columns::{Column, Decode, FieldSet, Kind, close_list, flaw};

use super::descriptor;
use super::scalar::{Raw, SIZED, Scalar, raw, tag};
use crate::datum::{Datum, mismatch};
use crate::decoder::RowReader;
use crate::input::{DEPTH_MAX, Input, damaged};

#[derive(Clone, Copy)]
pub struct Rules {
    /// An absent field is its default, not NULL.
    pub reads_defaults: bool,
    /// There is one schema only, so a column that it lacks is a mistake, not evolution.
    pub is_strict: bool,
}

/// A value in a record, without a borrow, so that lists of them can be reused.
#[derive(Clone)]
struct Found {
    wire: u8,
    number: u64,
    bytes: Range<usize>,
}

enum Shape {
    Scalar(Scalar),
    Message(Message),
    List(Box<Shape>),
    /// The map's entry message.
    Map(Message),
    Mismatch(&'static str),
}

/// The decoding state of one column.
struct Slot {
    shape: Shape,
    /// The value of an absent field; `None`: NULL.
    default: Option<Value>,
    found: Vec<Found>,
}

/// How a field number is handled.
struct Route {
    number: u32,
    slot: Option<usize>,
    /// The other members of its oneof.
    displaces: Vec<usize>,
}

pub struct Message {
    /// Sorted by field number.
    routes: Vec<Route>,
    slots: Vec<Slot>,
}

impl Message {
    pub fn new(message: &MessageDescriptor, columns: &Fields, declared: &Fields, rules: Rules) -> Result<Self, String> {
        let field = |(at, name): (usize, &String)| {
            if message.is_map_entry() { message.get_field(at as u32 + 1) } else { descriptor::field(message, name, declared) }
        };

        let fields: Vec<_> = columns.iter().map(|column| column.name()).enumerate().map(field).collect();
        let mut slots = Vec::new();
        for (at, (column, field)) in columns.iter().zip(&fields).enumerate() {
            let (shape, default) = match field {
                Some(of) if fields[..at].contains(field) => return Err(format!("{} matches two columns", of.full_name())),
                Some(field) => {
                    // The writer of a plain proto3 field leaves out a zero, so it is never missing.
                    let is_zero =
                        if field.is_list() || field.is_map() { !column.is_nullable() } else { !field.supports_presence() };
                    let has_default = rules.reads_defaults || is_zero || message.is_map_entry();
                    (Shape::of_field(field, column, rules)?, has_default.then(|| field.default_value()))
                }
                None if rules.is_strict => return Err(format!("{} has no field '{}'", message.full_name(), column.name())),
                None => (Shape::Mismatch("missing"), None),
            };
            slots.push(Slot { shape, default, found: Vec::new() });
        }

        let slot = |field: &FieldDescriptor| fields.iter().position(|of| of.as_ref() == Some(field));
        let route = |field: FieldDescriptor| {
            let others = field
                .containing_oneof()
                .map(|oneof| oneof.fields().filter(|of| *of != field).filter_map(|of| slot(&of)).collect());
            Route { number: field.number(), slot: slot(&field), displaces: others.unwrap_or_default() }
        };

        let mut routes: Vec<_> =
            message.fields().map(route).filter(|route| route.slot.is_some() || !route.displaces.is_empty()).collect();
        routes.sort_by_key(|route| route.number);
        Ok(Self { routes, slots })
    }

    /// Several parts are merged, as Protobuf demands.
    fn scan(&mut self, record: &[u8], parts: &[Found]) -> Decode<()> {
        for slot in &mut self.slots {
            slot.found.clear();
        }

        for part in parts {
            let mut input = Input::new(part.raw(record, SIZED)?.bytes);
            while !input.rest.is_empty() {
                let (number, wire) = tag(&mut input)?;
                let value = raw(wire, &mut input, 0)?;
                let Ok(at) = self.routes.binary_search_by_key(&number, |route| route.number) else { continue };

                let route = &self.routes[at];
                let end = part.bytes.end - input.rest.len();
                for other in &route.displaces {
                    self.slots[*other].found.clear();
                }

                if let Some(slot) = route.slot {
                    self.slots[slot].found.push(Found { wire, number: value.number, bytes: end - value.bytes.len()..end });
                }
            }
        }

        Ok(())
    }

    fn fill(&mut self, record: &[u8], parts: &[Found], columns: &mut [Column]) -> Decode<()> {
        self.scan(record, parts)?;
        self.slots.iter_mut().zip(columns).try_for_each(|(slot, column)| slot.fill(record, column))
    }
}

impl Found {
    #[inline]
    fn raw<'a>(&self, record: &'a [u8], wire: u8) -> Decode<Raw<'a>> {
        if self.wire == wire {
            Ok(Raw { number: self.number, bytes: &record[self.bytes.clone()] })
        } else {
            damaged("a field has an unexpected wire type")
        }
    }
}

impl Slot {
    fn fill(&mut self, record: &[u8], column: &mut Column) -> Decode<()> {
        let datum = match (&self.found[..], &self.default, &self.shape) {
            ([], None, _) => Datum::Null,
            ([], Some(default), Shape::Scalar(scalar)) => match default {
                Value::Bool(value) => Datum::Bool(*value),
                Value::I32(value) => Datum::Int((*value).into()),
                Value::I64(value) => Datum::Int(*value),
                Value::U32(value) => Datum::Int((*value).into()),
                Value::U64(value) => Datum::unsigned(*value),
                Value::F32(value) => Datum::Float(*value),
                Value::F64(value) => Datum::Double(*value),
                Value::String(value) => Datum::Text(value),
                Value::Bytes(value) => Datum::Bytes(value),
                Value::EnumNumber(number) => scalar.read(Raw { number: *number as u64, bytes: &[] })?,
                _ => scalar.read(Raw::default())?,
            },
            _ => return self.shape.fill(record, &self.found, column),
        };
        datum.append_to(column)
    }
}

impl Shape {
    fn of_field(field: &FieldDescriptor, column: &Field, rules: Rules) -> Result<Self, String> {
        match column.data_type() {
            DataType::List(item) if field.is_list() => Ok(Self::List(Box::new(Self::of_value(field, item, rules)?))),
            DataType::Map(entries, _) if field.is_map() => Ok(match Self::of_value(field, entries, rules)? {
                Self::Message(entry) => Self::Map(entry),
                other => other,
            }),
            _ if field.is_list() => Self::mismatch(field, "repeated", rules),
            _ if field.is_map() => Self::mismatch(field, "a map", rules),
            _ => Self::of_value(field, column, rules),
        }
    }

    fn of_value(field: &FieldDescriptor, column: &Field, rules: Rules) -> Result<Self, String> {
        match (Scalar::new(field.kind(), column.data_type()), field.kind().as_message(), column.data_type()) {
            _ if field.is_group() => Self::mismatch(field, "a group", rules),
            (Some(scalar), ..) => Ok(Self::Scalar(scalar)),
            (_, Some(message), DataType::Struct(columns)) => Message::new(message, columns, columns, rules).map(Self::Message),
            (_, Some(_), _) => Self::mismatch(field, "a message", rules),
            _ => Self::mismatch(field, "a scalar", rules),
        }
    }

    fn mismatch(field: &FieldDescriptor, what: &'static str, rules: Rules) -> Result<Self, String> {
        if rules.is_strict {
            Err(format!("field {} is {what}, which does not match the type of its column", field.full_name()))
        } else {
            Ok(Self::Mismatch(what))
        }
    }

    fn fill(&mut self, record: &[u8], found: &[Found], column: &mut Column) -> Decode<()> {
        match (self, &mut column.kind, found) {
            (Self::Scalar(scalar), _, [.., last]) => scalar.read(last.raw(record, scalar.wire())?)?.append_to(column)?,
            (Self::Message(message), Kind::Struct { children, validity, .. }, _) => {
                message.fill(record, found, children)?;
                validity.append_non_null();
            }
            (Self::List(item), Kind::List { child, offsets, validity }, _) => {
                for one in found {
                    match &mut **item {
                        Self::Scalar(scalar) if one.wire == SIZED && scalar.wire() != SIZED => {
                            let mut packed = Input::new(&record[one.bytes.clone()]);
                            while !packed.rest.is_empty() {
                                scalar.read(raw(scalar.wire(), &mut packed, 0)?)?.append_to(child)?;
                            }
                        }
                        item => item.fill(record, std::slice::from_ref(one), child)?,
                    }
                }

                close_list(child.len(), offsets, validity, true);
            }
            (Self::Map(entry), Kind::Map { keys, values, offsets, validity, .. }, _) => {
                // Sorted, since writers guarantee no order and equal maps must be equal values; for a duplicate key the last
                // entry wins.
                let mut order = SmallVec::<_, 16>::new();
                for (at, one) in found.iter().enumerate() {
                    entry.scan(record, std::slice::from_ref(one))?;
                    let key = entry.slots[0].found.last().map(|key| (&record[key.bytes.clone()], key.number));
                    order.push((key.unwrap_or_default(), std::cmp::Reverse(at)));
                }
                order.sort_unstable();
                order.dedup_by_key(|(key, _)| *key);

                for (_, std::cmp::Reverse(at)) in order {
                    entry.scan(record, &found[at..=at])?;
                    entry.slots[0].fill(record, keys)?;
                    entry.slots[1].fill(record, values)?;
                }
                close_list(keys.len(), offsets, validity, true);
            }
            (Self::Mismatch(what), ..) => return mismatch(column, what),
            _ => return flaw(Code::Internal, "a Protobuf field was compiled for a different column"),
        }

        Ok(())
    }
}

impl RowReader for Message {
    fn read(&mut self, record: &[u8], fields: &mut FieldSet, weights: &mut Vec<i64>) -> Decode<()> {
        self.fill(record, &[Found { wire: SIZED, number: 0, bytes: 0..record.len() }], &mut fields.columns)?;
        fields.end_row();
        weights.push(1);
        Ok(())
    }
}

/// Reads records of the registry, which begin with the index path of their message in its file.
pub struct AnyMessage {
    pub file: FileDescriptor,
    /// If set, the only message type accepted.
    pub only: Option<MessageDescriptor>,
    pub columns: Fields,
    pub declared: Fields,
    pub rules: Rules,
    /// At most one for each message of the file.
    pub known: BTreeMap<Vec<usize>, Message>,
}

impl AnyMessage {
    fn compile(&self, path: &[usize]) -> Result<Message, String> {
        let outer = self.file.messages().nth(path.first().copied().unwrap_or(0));
        let message = outer.and_then(|outer| path.iter().skip(1).try_fold(outer, |outer, at| outer.child_messages().nth(*at)));
        let message = message.ok_or("its message index is out of range")?;
        if let Some(only) = self.only.as_ref().filter(|only| **only != message) {
            return Err(format!("expected message {}, got {}", only.full_name(), message.full_name()));
        }
        if self.declared.iter().all(|column| descriptor::field(&message, column.name(), &self.declared).is_none()) {
            return Err(format!("{} has none of the table's columns", message.full_name()));
        }

        Message::new(&message, &self.columns, &self.declared, self.rules)
    }
}

impl RowReader for AnyMessage {
    fn read(&mut self, record: &[u8], fields: &mut FieldSet, weights: &mut Vec<i64>) -> Decode<()> {
        let mut input = Input::new(record);
        let depth = input.long()? as usize;
        if depth > DEPTH_MAX {
            return damaged("invalid message index");
        }

        let path = (0..depth).map(|_| input.long().map(|at| at as usize)).collect::<Decode<SmallVec<usize, 4>>>()?;
        if let Some(message) = self.known.get_mut(&path[..]) {
            return message.read(input.rest, fields, weights);
        }

        let message =
            self.compile(&path).or_else(|why| flaw(Code::UnusableSchema, format!("cannot read the record's message: {why}")))?;
        self.known.entry(path.to_vec()).or_insert(message).read(input.rest, fields, weights)
    }
}
