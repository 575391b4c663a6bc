//! Conversions between the catalog's types, written or implied.

use pgwire::api::Type;
use tiderace_base::error::Code;
use tiderace_planner::plan::served::array_values;

use super::binder::{Binder, Scalar, Shape, unsupported};
use crate::catalog::objects::Objects;
use crate::catalog::value::{Kind, Value};
use crate::error::{Error, Result};
use crate::values::types;

/// Of two types for the same values, the later one holds both.
const WIDENING: [Type; 10] = [
    Type::UNKNOWN,
    Type::INT2,
    Type::INT4,
    Type::OID,
    Type::INT8,
    Type::FLOAT4,
    Type::CHAR,
    Type::VARCHAR,
    Type::NAME,
    Type::TEXT,
];

pub(super) fn array_of(element: &Type) -> Result<Type> {
    let element = if *element == Type::UNKNOWN { Type::TEXT } else { element.clone() };
    let info = types::lookup(&element).filter(|info| info.scalar == element);
    info.map(|info| info.array.clone()).ok_or_else(|| unsupported(format!("{element}[]")))
}

pub(super) fn common(a: &Type, b: &Type) -> Result<Type> {
    let rank = |pg_type: &&Type| WIDENING.iter().position(|known| known == *pg_type).unwrap_or(WIDENING.len());
    match (Kind::of(a), Kind::of(b)) {
        _ if a == b || *b == Type::UNKNOWN => Ok(a.clone()),
        _ if *a == Type::UNKNOWN => Ok(b.clone()),
        (Kind::Number | Kind::Reference, Kind::Number | Kind::Reference) | (Kind::Text, Kind::Text) => {
            Ok(std::cmp::max_by_key(a, b, rank).clone())
        }
        (Kind::List { element: a, .. }, Kind::List { element: b, .. }) => array_of(&common(&a, &b)?),
        _ => Err(Error::new(Code::TypeMismatch, format!("the types {a} and {b} don't match")).hint("add a cast")),
    }
}

impl Binder {
    pub fn cast(&mut self, value: Scalar, to: &Type) -> Result<Scalar> {
        let (from, to) = (value.pg_type.clone(), to.clone());
        match (&value.shape, Kind::of(&from), Kind::of(&to)) {
            (Shape::Null, ..) => return Ok(Scalar { pg_type: to, ..value }),
            _ if from == to => return Ok(value),
            (_, _, Kind::Other | Kind::Record) => return Err(unsupported(format!("{from}::{to}"))),
            (Shape::Parameter(index), ..) => _ = self.parameters[*index].get_or_insert(super::stored(&to)),
            (_, Kind::Number | Kind::Reference, Kind::Number | Kind::Reference) | (_, Kind::Text, Kind::Text) => {
                return Ok(Scalar { pg_type: to, ..value });
            }
            _ => {}
        }

        Ok(Scalar::call(to.clone(), vec![value], move |state, values| cast(&state.objects, &values[0], &from, &to)))
    }

    /// Casts only where PostgreSQL would do so unasked.
    pub fn coerce(&mut self, value: Scalar, to: &Type) -> Result<Scalar> {
        common(&value.pg_type, to).and_then(|_| self.cast(value, to))
    }

    /// Gives all values one type.
    pub fn unify(&mut self, all: Vec<Scalar>) -> Result<(Type, Vec<Scalar>)> {
        let to = all.iter().try_fold(Type::UNKNOWN, |so_far, one| common(&so_far, &one.pg_type))?;
        all.into_iter().map(|one| self.cast(one, &to)).collect::<Result<_>>().map(|all| (to, all))
    }
}

pub(super) fn cast(objects: &Objects, value: &Value, from: &Type, to: &Type) -> Result<Value> {
    let invalid = || Error::new(Code::InvalidCast, format!("'{:.80}' is not a valid {to}", text(objects, value, from)));
    let each = |items: &[Value], from: &Type, to: &Type| {
        items.iter().map(|item| cast(objects, item, from, to)).collect::<Result<_>>().map(Value::List)
    };
    match (value, Kind::of(to)) {
        _ if from == to => Ok(value.clone()),
        (Value::Null, _) | (Value::Number(_), Kind::Number | Kind::Reference) | (Value::Flag(_), Kind::Flag) => Ok(value.clone()),
        (_, Kind::Text) => Ok(text(objects, value, from).into()),
        (Value::Flag(flag), Kind::Number) => Ok(i64::from(*flag).into()),
        (Value::Number(number), Kind::Flag) => Ok((*number != 0).into()),
        (Value::Text(text), Kind::Number) => text.trim().parse().map(Value::Number).map_err(|_| invalid()),
        (Value::Text(text), Kind::Flag) => match &*text.trim().to_lowercase() {
            "t" | "true" | "y" | "yes" | "on" | "1" => Ok(true.into()),
            "f" | "false" | "n" | "no" | "off" | "0" => Ok(false.into()),
            _ => Err(invalid()),
        },
        (Value::Text(name), Kind::Reference) => objects.oid(to, value).map(Value::Number).ok_or_else(|| {
            Error::new(
                if *to == Type::REGCLASS { Code::UnknownView } else { Code::UnknownType },
                format!("`{name}` does not exist"),
            )
        }),
        (Value::Text(text), Kind::List { element, is_vector: true }) => {
            each(&Vec::from_iter(text.split_whitespace().map(Value::from)), from, &element)
        }
        (Value::Text(text), Kind::List { element, .. }) => {
            each(&Vec::from_iter(array_values(text).map_err(|_| invalid())?.into_iter().map(Value::from)), from, &element)
        }
        (Value::List(items), Kind::List { element, .. }) => each(items, &Kind::element(from).unwrap_or(Type::UNKNOWN), &element),
        _ => Err(invalid()),
    }
}

fn text(objects: &Objects, value: &Value, pg_type: &Type) -> String {
    let item = |item: &Value| {
        let plain = text(objects, item, &Kind::element(pg_type).unwrap_or(Type::UNKNOWN));
        let needs_quotes = plain.is_empty()
            || plain.contains(['{', '}', ',', '"', '\\', ' '])
            || !item.is_null() && plain.eq_ignore_ascii_case("null");
        if needs_quotes { format!("\"{}\"", plain.replace('\\', r"\\").replace('"', "\\\"")) } else { plain }
    };

    match (value, Kind::of(pg_type)) {
        (Value::Null, _) => "NULL".to_owned(),
        (Value::Flag(flag), _) => flag.to_string(),
        (Value::Number(oid), Kind::Reference) => objects.name(pg_type, *oid),
        (Value::Number(number), _) => number.to_string(),
        (Value::Text(text), _) => String::from(&**text),
        (Value::List(items), Kind::List { is_vector: true, .. }) => Vec::from_iter(items.iter().map(item)).join(" "),
        (Value::List(items), Kind::Record) => format!("({})", Vec::from_iter(items.iter().map(item)).join(",")),
        (Value::List(items), _) => format!("{{{}}}", Vec::from_iter(items.iter().map(item)).join(",")),
    }
}
