//! Binds calls that need or return several rows.

use std::collections::{BTreeMap, BTreeSet};

use pgwire::api::Type;
use sqlparser::ast::{
    DuplicateTreatment, Function, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments, WindowSpec, WindowType,
};

use super::binder::{Binder, Frame, Scalar, enter, parts, unsupported, values};
use super::casts::array_of;
use super::scalars::joined;
use super::select::Sorting;
use super::state::{State, VALUE_BYTES_MAX};
use crate::catalog::value::{Kind, Row, Value};
use crate::error::Result;

/// Takes the first argument's values, and the last arguments.
type Fold = fn(Vec<Value>, &[Value]) -> Value;

impl Binder {
    pub fn arguments(&mut self, all: &[FunctionArg]) -> Result<Vec<Scalar>> {
        let bind = |argument: &FunctionArg| match argument {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => self.scalar(expr),
            FunctionArg::Unnamed(FunctionArgExpr::Wildcard) => Ok(Scalar::constant(Type::BOOL, true.into())),
            other => Err(unsupported(other)),
        };
        all.iter().map(bind).collect()
    }

    pub fn call(&mut self, call: &Function) -> Result<Scalar> {
        let (_, name) = parts(&call.name);
        let list = match (&call.args, &call.over) {
            _ if !call.within_group.is_empty() || call.null_treatment.is_some() => return Err(unsupported(call)),
            (_, Some(WindowType::WindowSpec(window))) if name == "row_number" => return self.row_number(window),
            (FunctionArguments::None, None) => {
                return self.function(if name == "user" { "current_user" } else { &name }, Vec::new());
            }
            (FunctionArguments::Subquery(query), None) if name == "array" => {
                let (element, list) = self.list(query)?;
                return Ok(Scalar::call(array_of(&element)?, vec![list], |_, list| Ok(list[0].clone())));
            }
            (FunctionArguments::List(list), None) => list,
            _ => return Err(unsupported(call)),
        };

        let arguments = self.arguments(&list.args)?;
        let Some((pg_type, fold)) = aggregate(&name, &arguments)? else {
            if call.filter.is_some() || !list.clauses.is_empty() || list.duplicate_treatment.is_some() {
                return Err(unsupported(call));
            }
            let Some((element, list)) = self.set(&name, &arguments)? else { return self.function(&name, arguments) };
            let slot = self.new_slot()?;
            self.scope.sets.push((slot, list));
            return Ok(Scalar::column(element, slot, 0));
        };

        let order = match &list.clauses[..] {
            [] => &[][..],
            [FunctionArgumentClause::OrderBy(order)] => order,
            _ => return Err(unsupported(call)),
        };

        let keys = self.all(order.iter().map(|key| &key.expr))?;
        let sorting = Sorting::new(order);
        let slot = self.new_slot()?;
        let filter = call.filter.as_ref().map(|filter| self.typed(filter, &Type::BOOL)).transpose()?;
        let is_distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
        let keeps_nulls = name == "array_agg";

        let compute = move |state: &mut State, frames: &[Frame]| {
            let mut rows = Vec::new();
            let mut seen = BTreeSet::new();
            for frame in frames {
                enter(state, frame);
                if filter.as_ref().map_or(Ok(true), |filter| filter.holds(state))? {
                    rows.push((row(state, &keys)?, row(state, &arguments)?));
                }
            }

            rows.retain(|(_, row)| (keeps_nulls || !row[0].is_null()) && (!is_distinct || seen.insert(row.clone())));
            rows.sort_by(|a, b| {
                sorting.compare(&a.0, &b.0).then_with(|| is_distinct.then_some(&a.1).cmp(&is_distinct.then_some(&b.1)))
            });
            state.built(fold(rows.iter().map(|(_, row)| row[0].clone()).collect(), rows.last().map_or(&[], |(_, row)| row)))
        };
        self.scope.aggregates.push((slot, Box::new(compute)));
        Ok(Scalar::column(pg_type, slot, 0))
    }

    fn row_number(&mut self, window: &WindowSpec) -> Result<Scalar> {
        let partition = self.all(&window.partition_by)?;
        let keys = self.all(window.order_by.iter().map(|key| &key.expr))?;
        let sorting = Sorting::new(&window.order_by);
        let slot = self.new_slot()?;

        let compute = move |state: &mut State, frames: &[Frame]| {
            let mut partitions = BTreeMap::<_, Vec<_>>::new();
            let mut numbers = vec![Value::Null; frames.len()];
            for (at, frame) in frames.iter().enumerate() {
                enter(state, frame);
                partitions.entry(row(state, &partition)?).or_default().push((row(state, &keys)?, at));
            }

            for mut rows in partitions.into_values() {
                rows.sort_by(|a, b| sorting.compare(&a.0, &b.0));
                for (number, (_, at)) in (1..).zip(rows) {
                    numbers[at] = Value::Number(number);
                }
            }

            Ok(numbers)
        };
        self.scope.windows.push((slot, Box::new(compute)));
        Ok(Scalar::column(Type::INT8, slot, 0))
    }

    /// For a function that returns several rows: their type, and all of them as a list.
    pub fn set(&mut self, name: &str, arguments: &[Scalar]) -> Result<Option<(Type, Scalar)>> {
        let list = |body: Box<dyn Fn(&[Value]) -> Option<Value>>, all: Vec<Scalar>| {
            Scalar::call(Type::RECORD, all, move |_, all| Ok(body(all).into()))
        };

        Ok(Some(match (name, arguments, arguments.first().map(|first| Kind::of(&first.pg_type))) {
            ("unnest", [array], Some(Kind::List { element, .. })) => (element, array.clone()),
            ("generate_subscripts", [_, _], Some(Kind::List { is_vector, .. })) => {
                let subscripts = move |all: &[Value]| {
                    Some(Value::list(
                        (i64::from(!is_vector)..).take(all[0].items().filter(|_| all[1] == Value::Number(1))?.len()),
                    ))
                };
                (Type::INT4, list(Box::new(subscripts), arguments.to_vec()))
            }
            ("_pg_expandarray", [_], Some(Kind::List { element, .. })) if Kind::of(&element) == Kind::Number => {
                let records = |all: &[Value]| {
                    Some(Value::list((1..).zip(all[0].items()?).map(|(n, x)| Value::list([x.clone(), Value::Number(n)]))))
                };
                (Type::RECORD, list(Box::new(records), arguments.to_vec()))
            }
            ("generate_series", [_, _] | [_, _, _], Some(Kind::Number)) => {
                let (pg_type, all) = self.unify(arguments.to_vec())?;
                (pg_type, list(Box::new(series), all))
            }
            ("pg_partition_ancestors", [_], _) => (Type::REGCLASS, Scalar::constant(Type::RECORD, Value::Null)),
            _ => return Ok(None),
        }))
    }
}

pub(super) fn row(state: &mut State, all: &[Scalar]) -> Result<Row> {
    values(state, all).and_then(|values| state.row(values))
}

/// It stops beyond the limit on a value, which is then refused.
fn series(all: &[Value]) -> Option<Value> {
    let last = all[1].number()?;
    let step = all.get(2).map_or(Some(1), Value::number)?;
    let numbers = std::iter::successors(all[0].number(), |number| number.checked_add(step));
    Some(Value::list(
        numbers.take_while(|number| if step < 0 { *number >= last } else { *number <= last }).take(VALUE_BYTES_MAX / 8),
    ))
}

fn aggregate(name: &str, arguments: &[Scalar]) -> Result<Option<(Type, Fold)>> {
    let Some(first) = arguments.first().map(|first| first.pg_type.clone()) else { return Ok(None) };
    let (pg_type, fold): (Type, Fold) = match (name, arguments.len(), Kind::of(&first)) {
        ("count", 1, _) => (Type::INT8, |all, _| (all.len() as i64).into()),
        ("min", 1, _) | ("bool_and" | "every", 1, Kind::Flag) => (first, |all, _| all.into_iter().min().into()),
        ("max", 1, _) | ("bool_or", 1, Kind::Flag) => (first, |all, _| all.into_iter().max().into()),
        ("sum", 1, Kind::Number) => {
            (Type::INT8, |all, _| all.iter().filter_map(Value::number).reduce(i64::saturating_add).into())
        }
        ("array_agg", 1, _) => (array_of(&first)?, |all, _| (!all.is_empty()).then(|| Value::list(all)).into()),
        ("string_agg", 2, Kind::Text) => (Type::TEXT, |all, last| {
            last.get(1).map(|by| joined(all.iter().filter_map(Value::text), by.text().unwrap_or_default())).into()
        }),
        _ => return Ok(None),
    };
    Ok(Some((pg_type, fold)))
}
