//! Binds binary operators.

use std::cmp::Ordering;
use std::rc::Rc;

use pgwire::api::Type;
use sqlparser::ast::{BinaryOperator, Expr};
use tiderace_base::error::Code;

use super::binder::{Binder, Scalar, Shape, unsupported};
use super::casts::array_of;
use crate::catalog::value::{Kind, Value};
use crate::error::{Error, Result};

pub(super) fn symbol(left: &Expr, operator: &BinaryOperator) -> String {
    let BinaryOperator::PGCustomBinaryOperator(path) = operator else { return operator.to_string() };
    let is_relation = matches!(left, Expr::CompoundIdentifier(name) if name.last().is_some_and(|last| last.value == "relname"));
    match path.last().map_or("", String::as_str) {
        // psql puts an unquoted name in lower case, but such a name finds a view of any spelling.
        "~" if is_relation => "~*".to_owned(),
        other => other.to_owned(),
    }
}

pub(super) fn negate(value: Scalar) -> Scalar {
    Scalar::new(Type::BOOL, move |state| Ok((value.value)(state)?.flag().map(|flag| !flag).into()))
}

/// OR if `decisive` is true, and else AND. It stops at the first such value.
fn combine(decisive: bool, values: impl Iterator<Item = Result<Value>>) -> Result<Value> {
    let mut result = Some(!decisive);
    for value in values {
        match value?.flag() {
            Some(flag) if flag == decisive => return Ok(flag.into()),
            flag => result = result.and(flag),
        }
    }
    Ok(result.into())
}

impl Binder {
    pub fn binary(&mut self, left: &Expr, symbol: &str, right: &Expr) -> Result<Scalar> {
        let (left, right) = (self.scalar(left)?, self.scalar(right)?);
        self.operator(left, symbol, right)
    }

    pub fn operator(&mut self, left: Scalar, symbol: &str, right: Scalar) -> Result<Scalar> {
        let holds: fn(Ordering) -> bool = match symbol {
            "=" => Ordering::is_eq,
            "<>" => Ordering::is_ne,
            "<" => Ordering::is_lt,
            "<=" => Ordering::is_le,
            ">" => Ordering::is_gt,
            ">=" => Ordering::is_ge,
            "AND" | "OR" => {
                let both = [self.coerce(left, &Type::BOOL)?, self.coerce(right, &Type::BOOL)?];
                let is_or = symbol == "OR";
                return Ok(Scalar::new(Type::BOOL, move |state| combine(is_or, both.iter().map(|one| (one.value)(state)))));
            }
            "!~" | "!~*" | "!~~" | "!~~*" => return self.operator(left, &symbol[1..], right).map(negate),
            "~" | "~*" | "~~" | "~~*" => return self.search(left, symbol, right),
            "||" => return self.concatenate(left, right),
            "<@" => return self.function("arraycontains", vec![right, left]),
            "@>" => return self.function("arraycontains", vec![left, right]),
            _ => return self.arithmetic(left, symbol, right),
        };

        let (_, both) = self.unify(vec![left, right])?;
        let shape = if symbol == "=" { Shape::Equality(Rc::new([both[0].clone(), both[1].clone()])) } else { Shape::Other };
        let compared = Scalar::call(Type::BOOL, both, move |_, both| {
            Ok((!both.contains(&Value::Null)).then(|| holds(both[0].cmp(&both[1]))).into())
        });
        Ok(Scalar { shape, ..compared })
    }

    fn arithmetic(&mut self, left: Scalar, symbol: &str, right: Scalar) -> Result<Scalar> {
        let (pg_type, both) = self.unify(vec![left, right])?;
        let compute: fn(i64, i64) -> Option<i64> = match symbol {
            _ if !matches!(pg_type, Type::INT2 | Type::INT4 | Type::INT8) => {
                return Err(unsupported(format!("{pg_type} {symbol} {pg_type}")));
            }
            "+" => i64::checked_add,
            "-" => i64::checked_sub,
            "*" => i64::checked_mul,
            "/" => i64::checked_div,
            "%" => i64::checked_rem,
            "&" => |a, b| Some(a & b),
            "|" => |a, b| Some(a | b),
            ">>" => |a, b| Some(a >> (b & 63)),
            "<<" => |a, b| Some(a << (b & 63)),
            _ => return Err(unsupported(symbol)),
        };

        Ok(Scalar::call(pg_type, both, move |_, both| match *both {
            [Value::Number(a), Value::Number(b)] => compute(a, b).map(Value::Number).ok_or_else(|| match b {
                0 => Error::new(Code::DivisionByZero, "division by zero"),
                _ => Error::new(Code::Overflow, "an integer is out of range"),
            }),
            _ => Ok(Value::Null),
        }))
    }

    fn search(&mut self, text: Scalar, symbol: &str, pattern: Scalar) -> Result<Scalar> {
        let is_like = symbol.starts_with("~~");
        let flags = if symbol.ends_with('*') { "(?i)" } else { "" };
        Ok(Scalar::call(
            Type::BOOL,
            vec![self.coerce(text, &Type::TEXT)?, self.coerce(pattern, &Type::TEXT)?],
            move |state, both| {
                let [Value::Text(text), Value::Text(pattern)] = both else { return Ok(Value::Null) };
                let pattern = if is_like { format!("{flags}^{}$", from_like(pattern)) } else { format!("{flags}{pattern}") };
                Ok(state.pattern(&pattern)?.is_match(text).into())
            },
        ))
    }

    fn concatenate(&mut self, left: Scalar, right: Scalar) -> Result<Scalar> {
        if [&left, &right].iter().all(|side| Kind::element(&side.pg_type).is_none()) {
            let both = vec![self.cast(left, &Type::TEXT)?, self.cast(right, &Type::TEXT)?];
            return Ok(Scalar::call(Type::TEXT, both, |_, both| {
                Ok(both.iter().map(Value::text).collect::<Option<String>>().into())
            }));
        }

        let (pg_type, both) = self.unify(vec![left, right])?;
        Ok(Scalar::call(pg_type, both, |_, both| match both {
            [Value::Null, Value::Null] => Ok(Value::Null),
            _ => Ok(Value::list(both.iter().filter_map(Value::items).flatten().cloned())),
        }))
    }

    /// `left symbol ANY (right)`, or ALL.
    pub fn quantified(&mut self, left: &Expr, symbol: &str, right: &Expr, is_any: bool) -> Result<Scalar> {
        let left = self.scalar(left)?;
        let (element, list) = match right {
            Expr::Subquery(query) => self.list(query)?,
            _ => {
                let list = self.scalar(right)?;
                match Kind::element(&list.pg_type) {
                    Some(element) => (element, list),
                    None => (left.pg_type.clone(), self.coerce(list, &array_of(&left.pg_type)?)?),
                }
            }
        };

        let slot = self.new_slot()?;
        let test = self.operator(left, symbol, Scalar::column(element, slot, 0))?;
        Ok(Scalar::call(Type::BOOL, vec![list], move |state, list| {
            let test = |item: &Value| {
                state.slots[slot] = [item.clone()].into();
                (test.value)(state)
            };
            list[0].items().map_or(Ok(Value::Null), |items| combine(is_any, items.iter().map(test)))
        }))
    }
}

fn from_like(pattern: &str) -> String {
    let mut rest = pattern.chars();
    String::from_iter(std::iter::from_fn(|| match rest.next()? {
        '%' => Some(".*".to_owned()),
        '_' => Some(".".to_owned()),
        '\\' => Some(regex::escape(&rest.next()?.to_string())),
        other => Some(regex::escape(&other.to_string())),
    }))
}
