//! The general functions that clients use on the catalog.

use pgwire::api::Type;
use tiderace_base::error::Code;

use super::binder::{Binder, Scalar};
use super::state::{State, VALUE_BYTES_MAX};
use crate::catalog::functions::{self, Body, Call, some};
use crate::catalog::value::{Kind, Value};
use crate::dialect::format;
use crate::error::{Error, Result};

impl Binder {
    pub fn function(&mut self, name: &str, mut all: Vec<Scalar>) -> Result<Scalar> {
        let unknown = || {
            Error::new(Code::UnknownFunction, format!("function `{name}` with these arguments does not exist for the catalog"))
        };
        let kinds = Vec::from_iter(all.iter().map(|one| Kind::of(&one.pg_type)));

        let (pg_type, body): (Type, Body) = match (name, &kinds[..]) {
            ("pg_typeof", [_]) => return Ok(Scalar::constant(Type::REGTYPE, all[0].pg_type.oid().into())),
            ("set_config", [_, _, _]) => {
                return Ok(Scalar::call(Type::TEXT, self.cast_all(all, &[Type::TEXT, Type::TEXT, Type::BOOL])?, set_config));
            }
            ("substring", [Kind::Text, Kind::Text]) => return Ok(Scalar::call(Type::TEXT, all, first_match)),
            ("format", [Kind::Text, ..]) => {
                let formatted = |_: &mut State, all: &[Value]| Ok(format(&Vec::from_iter(all.iter().map(Value::text)))?.into());
                return Ok(Scalar::call(Type::TEXT, self.cast_all(all, &[Type::TEXT])?, formatted));
            }
            ("age", [Kind::Number]) => (Type::INT4, |_| some(0)),
            ("coalesce", [_, ..]) => {
                let (pg_type, all) = self.unify(all)?;
                let is_found = |value: &Result<Value>| !matches!(value, Ok(Value::Null));
                return Ok(Scalar::new(pg_type, move |state| {
                    all.iter().map(|one| (one.value)(state)).find(is_found).unwrap_or(Ok(Value::Null))
                }));
            }
            ("nullif", [_, _]) | ("arraycontains", [Kind::List { .. }, _] | [_, Kind::List { .. }]) => {
                all = self.unify(all)?.1;
                match name {
                    "nullif" => (all[0].pg_type.clone(), |call| call.get(0).filter(|first| Some(*first) != call.get(1)).cloned()),
                    _ => (Type::BOOL, |call| {
                        items(call)
                            .zip(call.get(1)?.items())
                            .and_then(|(all, part)| some(part.iter().all(|one| all.contains(one))))
                    }),
                }
            }
            ("json_build_object", _) if all.len().is_multiple_of(2) && all.iter().all(|one| one.pg_type != Type::JSON) => {
                (Type::JSON, json_object)
            }
            (_, [Kind::List { element, is_vector }, ..]) if name != "array_to_string" && name != "concat" => {
                let other = if name == "array_position" { element.clone() } else { Type::INT4 };
                let own = all[0].pg_type.clone();
                all = self.cast_all(all, &[own, other])?;
                all.push(Scalar::constant(Type::INT4, i64::from(!is_vector).into()));
                (Type::INT4, of_array(name, kinds.len()).ok_or_else(unknown)?)
            }
            _ => match of_text(name, all.len()) {
                Some((parameters, pg_type, body)) => {
                    all = self.cast_all(all, &parameters)?;
                    (pg_type, body)
                }
                None => functions::find(name).ok_or_else(unknown)?,
            },
        };
        Ok(Scalar::call(pg_type, all, move |state, arguments| Ok(body(Call { objects: &state.objects, arguments }).into())))
    }

    /// The last type is repeated.
    fn cast_all(&mut self, all: Vec<Scalar>, types: &[Type]) -> Result<Vec<Scalar>> {
        all.into_iter().enumerate().map(|(at, one)| self.cast(one, &types[at.min(types.len() - 1)])).collect()
    }
}

fn items(call: Call<'_>) -> Option<&[Value]> {
    call.get(0)?.items()
}

/// These get the array's first index as a further argument.
fn of_array(name: &str, count: usize) -> Option<Body> {
    fn length(call: Call<'_>) -> Option<i64> {
        Some(items(call)?.len() as i64).filter(|length| *length > 0 && call.number(1) == Some(1))
    }

    let body: Body = match (name, count) {
        ("cardinality", 1) => |call| some(items(call)?.len() as i64),
        ("array_length", 2) => |call| some(length(call)),
        ("array_lower", 2) => |call| length(call).and(call.get(2).cloned()),
        ("array_upper", 2) => |call| some(length(call)? - 1 + call.number::<i64>(2)?),
        ("array_position", 2) => {
            |call| some(items(call)?.iter().position(|item| Some(item) == call.get(1))? as i64 + call.number::<i64>(2)?)
        }
        _ => return None,
    };
    Some(body)
}

/// The types of its parameters and of its result, and the function.
fn of_text(name: &str, count: usize) -> Option<(Vec<Type>, Type, Body)> {
    let (pg_type, body): (Type, Body) = match (name, count) {
        ("lower", 1) => (Type::TEXT, |call| some(call.text(0)?.to_lowercase())),
        ("upper", 1) => (Type::TEXT, |call| some(call.text(0)?.to_uppercase())),
        ("length" | "char_length", 1) => (Type::INT4, |call| some(call.text(0)?.chars().count() as i64)),
        ("strpos", 2) => (Type::INT4, |call| {
            some(call.text(0)?.split_once(call.text(1)?).map_or(0, |(before, _)| before.chars().count() as i64 + 1))
        }),
        ("btrim", 1 | 2) => (Type::TEXT, |call| {
            some(call.text(0)?.trim_matches(&Vec::from_iter(call.get(1).map_or(Some(" "), Value::text)?.chars())[..]))
        }),
        ("replace", 3) => (Type::TEXT, |call| some(joined(pieces(call)?, call.text(2)?))),
        ("string_to_array", 2) => {
            (Type::TEXT_ARRAY, |call| Some(Value::list(pieces(call)?.filter(|_| call.text(0) != Some("")))))
        }
        ("concat", 1..) => (Type::TEXT, |call| some(joined(call.arguments.iter().filter_map(Value::text), ""))),
        ("array_to_string", 2) => (Type::TEXT, |call| some(joined(items(call)?.iter().filter_map(Value::text), call.text(1)?))),
        ("substring" | "substr", 2 | 3) => (Type::TEXT, |call| {
            let start: i64 = call.number(1)?;
            let length = call.get(2).map_or(Some(i64::MAX), Value::number)?;
            some(String::from_iter(
                (1..)
                    .zip(call.text(0)?.chars())
                    .filter(|(at, _)| (start..start.saturating_add(length)).contains(at))
                    .map(|(_, c)| c),
            ))
        }),
        _ => return None,
    };

    let parameters = match name {
        "array_to_string" => vec![Type::TEXT_ARRAY, Type::TEXT],
        "substring" | "substr" => vec![Type::TEXT, Type::INT4],
        _ => vec![Type::TEXT],
    };
    Some((parameters, pg_type, body))
}

fn pieces(call: Call<'_>) -> Option<impl Iterator<Item = &str>> {
    Some(call.text(0)?.splitn(if call.text(1)?.is_empty() { 1 } else { usize::MAX }, call.text(1)?))
}

/// It stops beyond the limit on a value, which is then refused.
pub(super) fn joined(parts: impl Iterator<Item = impl AsRef<str>>, separator: &str) -> String {
    let mut text = String::new();
    for (at, part) in parts.enumerate() {
        text.extend([if at > 0 { separator } else { "" }, part.as_ref()]);
        if text.len() > VALUE_BYTES_MAX {
            break;
        }
    }
    text
}

fn json_object(call: Call<'_>) -> Option<Value> {
    fn json(value: &Value) -> serde_json::Value {
        match value {
            Value::Flag(flag) => (*flag).into(),
            Value::Number(number) => (*number).into(),
            Value::List(items) => items.iter().map(json).collect(),
            other => other.text().into(),
        }
    }

    some(format!("{{{}}}", joined(call.arguments.chunks(2).map(|pair| format!("{} : {}", json(&pair[0]), json(&pair[1]))), ", ")))
}

fn first_match(state: &mut State, both: &[Value]) -> Result<Value> {
    let [Value::Text(text), Value::Text(pattern)] = both else { return Ok(Value::Null) };
    Ok(state.pattern(pattern)?.captures(text).and_then(|groups| Some(groups.get(usize::from(groups.len() > 1))?.as_str())).into())
}

fn set_config(state: &mut State, all: &[Value]) -> Result<Value> {
    let name = all[0].text().unwrap_or_default();
    let value = all[1].text().unwrap_or_default();
    let is_local = all[2].flag() == Some(true);
    state.objects.catalog.settings.set(name, value, is_local)?;
    state.assignments.retain(|earlier| !earlier.0.eq_ignore_ascii_case(name) || earlier.2 != is_local);
    state.assignments.push((name.to_owned(), value.to_owned(), is_local));
    Ok(state.objects.catalog.settings.get(name).into())
}
