//! FROM and WHERE as nested loops. A condition is checked as soon as it has its rows, and equal columns are looked up.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use pgwire::api::Type;
use sqlparser::ast::{
    BinaryOperator, Expr, Ident, JoinConstraint, JoinOperator, ObjectName, TableAlias, TableFactor, TableWithJoins,
};
use sqlparser::keywords::ALL_KEYWORDS;
use tiderace_base::error::Code;

use super::binder::{Binder, Relation, Scalar, Shape, Table, folded, parts, unsupported, values};
use super::state::State;
use crate::catalog::definitions::Definition;
use crate::catalog::quote_name;
use crate::catalog::value::{Row, Value};
use crate::error::{Error, Result};

/// Each table has them, but `*` leaves them out.
pub(super) const SYSTEM_COLUMNS: [(&str, Type); 2] = [("tableoid", Type::OID), ("xmin", Type::XID)];

/// One loop.
pub(super) struct Join {
    input: Input,
    slots: Vec<usize>,
    is_outer: bool,
    conditions: Vec<Scalar>,
    /// Of an outer join: checked after it.
    filters: Vec<Scalar>,
}

enum Input {
    /// With its rows by the column that is looked up.
    Table(Relation, OnceCell<BTreeMap<Value, Rc<[Row]>>>),
    Nested(Vec<Join>),
}

type Emit<'a> = dyn FnMut(&mut State) -> Result<()> + 'a;

fn all_hold(conditions: &[Scalar], state: &mut State) -> Result<bool> {
    conditions.iter().try_fold(true, |so_far, condition| Ok(so_far && condition.holds(state)?))
}

pub(super) fn run(joins: &[Join], state: &mut State, emit: &mut Emit<'_>) -> Result<()> {
    let Some((join, rest)) = joins.split_first() else { return emit(state) };
    let mut has_match = false;
    let mut pass = |state: &mut State| if all_hold(&join.filters, state)? { run(rest, state, emit) } else { Ok(()) };
    join.scan(state, &mut |state| {
        let is_match = all_hold(&join.conditions, state)?;
        has_match |= is_match;
        if is_match { pass(state) } else { Ok(()) }
    })?;

    if join.is_outer && !has_match {
        for slot in &join.slots {
            state.slots[*slot] = Row::default();
        }
        pass(state)?;
    }

    Ok(())
}

impl Join {
    fn new(input: Input, slots: Vec<usize>) -> Self {
        Self { input, slots, is_outer: false, conditions: Vec::new(), filters: Vec::new() }
    }

    fn scan(&self, state: &mut State, emit: &mut Emit<'_>) -> Result<()> {
        let (relation, index) = match &self.input {
            Input::Nested(joins) => return run(joins, state, emit),
            Input::Table(relation, index) => (relation, index),
        };

        let mut rows = (relation.rows)(state)?;
        if let Some((at, key)) = self.lookup().filter(|_| relation.outer.is_empty()) {
            state.charge(if index.get().is_none() { 4 * size_of_val(&*rows) } else { 0 })?;
            let index = index.get_or_init(|| {
                let mut sorted = rows.to_vec();
                sorted.sort_by(|a, b| a[at].cmp(&b[at]));
                sorted.chunk_by(|a, b| a[at] == b[at]).map(|equal| (equal[0][at].clone(), equal.into())).collect()
            });
            rows = index.get(&(key.value)(state)?).cloned().unwrap_or_default();
        }

        rows.iter().try_for_each(|row| {
            state.slots[self.slots[0]] = row.clone();
            state.charge(0).and_then(|()| emit(state))
        })
    }

    /// A column of its table, and one of another that it must equal.
    fn lookup(&self) -> Option<(usize, &Scalar)> {
        let equalities = self
            .conditions
            .iter()
            .filter_map(|condition| if let Shape::Equality(both) = &condition.shape { Some(both) } else { None });

        equalities.flat_map(|both| [(&both[0], &both[1]), (&both[1], &both[0])]).find_map(|(own, key)| {
            match (&own.shape, &key.shape) {
                (Shape::Column { slot, at }, Shape::Column { slot: other, .. }) if *slot == self.slots[0] && other != slot => {
                    Some((*at, key))
                }
                _ => None,
            }
        })
    }
}

fn conjuncts(expr: &Expr) -> Vec<&Expr> {
    match expr {
        Expr::Nested(inner) => conjuncts(inner),
        Expr::BinaryOp { left, op: BinaryOperator::And, right } => [conjuncts(left), conjuncts(right)].concat(),
        other => vec![other],
    }
}

impl Binder {
    pub fn from(&mut self, from: &[TableWithJoins], condition: Option<&Expr>) -> Result<Vec<Join>> {
        let mut joins = vec![Join::new(Input::Nested(Vec::new()), Vec::new())];
        for tables in from {
            joins.extend(self.joins(tables)?);
        }

        for part in condition.into_iter().flat_map(conjuncts) {
            let first_use = self.used.len();
            let condition = self.typed(part, &Type::BOOL)?;
            let last = joins.iter().rposition(|join| join.slots.iter().any(|slot| self.used[first_use..].contains(slot)));
            let join = &mut joins[last.unwrap_or(0)];
            if join.is_outer { &mut join.filters } else { &mut join.conditions }.push(condition);
        }

        Ok(joins)
    }

    fn joins(&mut self, tables: &TableWithJoins) -> Result<Vec<Join>> {
        let mut joins = vec![self.factor(&tables.relation)?];
        for written in &tables.joins {
            let (is_outer, constraint) = match &written.join_operator {
                JoinOperator::Join(on) | JoinOperator::Inner(on) | JoinOperator::CrossJoin(on) => (false, on),
                JoinOperator::Left(on) | JoinOperator::LeftOuter(on) => (true, on),
                _ => return Err(unsupported(written)),
            };

            let join = self.factor(&written.relation)?;
            let conditions: Result<_> = match constraint {
                JoinConstraint::On(condition) => {
                    conjuncts(condition).into_iter().map(|part| self.typed(part, &Type::BOOL)).collect()
                }
                JoinConstraint::Using(names) if join.slots.len() == 1 => {
                    names.iter().map(|name| self.using(parts(name).1)).collect()
                }
                JoinConstraint::None => Ok(Vec::new()),
                _ => Err(unsupported(written)),
            };
            joins.push(Join { is_outer, conditions: conditions?, ..join });
        }

        Ok(joins)
    }

    fn using(&mut self, name: String) -> Result<Scalar> {
        let table = self.scope.tables.last_mut().ok_or_else(|| unsupported(&name))?;
        let path = [&table.name, &name].map(|part| Ident::with_quote('"', part));
        table.hidden.push(name);
        let (left, right) = (self.column(&path[1..])?, self.column(&path)?);
        self.operator(left, "=", right)
    }

    fn factor(&mut self, factor: &TableFactor) -> Result<Join> {
        let (name, alias, mut relation) = match factor {
            TableFactor::NestedJoin { table_with_joins, alias: None } => {
                let joins = self.joins(table_with_joins)?;
                let slots = joins.iter().flat_map(|join| join.slots.clone()).collect();
                return Ok(Join::new(Input::Nested(joins), slots));
            }
            TableFactor::Table { name, alias, args: None, sample: None, .. } => (parts(name).1, alias, self.table(name)?),
            TableFactor::Derived { lateral, subquery, alias, sample: None } => {
                let beside = if *lateral { Vec::new() } else { std::mem::take(&mut self.scope.tables) };
                let relation = self.query(subquery)?;
                self.scope.tables.extend(beside);
                (String::new(), alias, relation)
            }
            TableFactor::Table {
                name,
                alias,
                args: Some(sqlparser::ast::TableFunctionArgs { args, .. }),
                with_ordinality,
                ..
            }
            | TableFactor::Function { name, alias, args, with_ordinality, .. } => {
                let (_, name) = parts(name);
                (
                    name.clone(),
                    alias,
                    self.table_function(&name, alias.as_ref(), *with_ordinality, &|binder| binder.arguments(args))?,
                )
            }
            TableFactor::UNNEST { alias, array_exprs, with_offset: false, with_ordinality, .. } => (
                "unnest".to_owned(),
                alias,
                self.table_function("unnest", alias.as_ref(), *with_ordinality, &|binder| binder.all(array_exprs))?,
            ),
            other => return Err(unsupported(other)),
        };

        let name = alias.as_ref().map_or(name, |alias| rename(&mut relation, alias));
        let slot = self.new_slot()?;
        self.count_columns(relation.columns.len())?;
        self.scope.tables.push(Table { name, slot, columns: relation.columns.clone(), hidden: Vec::new() });
        Ok(Join::new(Input::Table(relation, OnceCell::new()), vec![slot]))
    }

    fn table(&mut self, written: &ObjectName) -> Result<Relation> {
        let (schema, name) = parts(written);
        if let Some((_, relation)) = self.named.iter().rfind(|(known, _)| schema.is_none() && *known == name) {
            self.used.extend(&relation.outer);
            return Ok(relation.clone());
        }

        let table = Definition::find(schema.as_deref(), &name)
            .ok_or_else(|| Error::new(Code::UnknownView, "not a table of the catalog"))?;
        let columns = table.columns.iter().map(|(name, pg_type, _)| (*name, pg_type.clone())).chain(SYSTEM_COLUMNS);
        let columns = columns.map(|(name, pg_type)| (name.to_owned(), pg_type)).collect();

        let rows = move |state: &mut State| {
            let whole = |row: Row| row.iter().cloned().chain([table.oid.into(), 1.into()]).collect();
            let rows = Vec::from_iter(crate::catalog::rows(&state.objects, table).into_iter().map(whole));
            state.charge(rows.len() * table.columns.len() * size_of::<Value>()).map(|()| rows)
        };
        self.relation(|_| Ok((columns, Rc::new(rows))))
    }

    fn table_function(
        &mut self,
        name: &str,
        alias: Option<&TableAlias>,
        is_numbered: bool,
        arguments: &dyn Fn(&mut Self) -> Result<Vec<Scalar>>,
    ) -> Result<Relation> {
        self.relation(|binder| {
            let arguments = arguments(binder)?;
            let mut columns = Vec::new();
            let mut lists = Vec::new();
            let calls = match (name, fixed_table(name)) {
                (_, Some((names, rows))) => {
                    return Ok((
                        names.map(|name| (name.to_owned(), Type::TEXT)).into(),
                        Rc::new(move |_: &mut State| Ok(rows.clone())),
                    ));
                }
                ("unnest", _) => arguments.chunks(1).collect(),
                _ => vec![&arguments[..]],
            };

            for arguments in calls {
                let as_list = |one: Scalar| {
                    (one.pg_type.clone(), Scalar::call(Type::RECORD, vec![one], |_, one| Ok(Value::List(one.into()))))
                };
                let (pg_type, list) =
                    binder.set(name, arguments)?.map_or_else(|| binder.function(name, arguments.to_vec()).map(as_list), Ok)?;

                let own = if name == "pg_partition_ancestors" {
                    "relid".to_owned()
                } else {
                    alias.map_or(name.to_owned(), |alias| folded(&alias.name))
                };
                columns.push((own, pg_type));
                lists.push(list);
            }

            columns.extend(is_numbered.then(|| ("ordinality".to_owned(), Type::INT8)));
            let rows = move |state: &mut State| {
                let lists = values(state, &lists)?;
                (1..)
                    .zip(side_by_side(&lists))
                    .map(|(number, row)| state.row([row, Vec::from_iter(is_numbered.then_some(Value::Number(number)))].concat()))
                    .collect()
            };
            Ok((columns, Rc::new(rows)))
        })
    }
}

/// The columns and rows of a table function that always gives the same.
fn fixed_table(name: &str) -> Option<([&'static str; 2], Vec<Row>)> {
    let keyword = |word: String| Row::from_iter([&*word, if quote_name(&word) == word { "U" } else { "R" }].map(Value::from));
    match name {
        "pg_options_to_table" => Some((["option_name", "option_value"], Vec::new())),
        "pg_get_keywords" => Some((["word", "catcode"], ALL_KEYWORDS.iter().map(|word| keyword(word.to_lowercase())).collect())),
        _ => None,
    }
}

/// The first items of all lists, then the second, and so on; NULL for a list that has ended.
pub(super) fn side_by_side(lists: &[Value]) -> impl Iterator<Item = Vec<Value>> {
    let count = lists.iter().filter_map(Value::items).map(<[_]>::len).max().unwrap_or(0);
    (0..count).map(|at| lists.iter().map(|list| list.items().and_then(|items| items.get(at)).cloned().into()).collect())
}

/// Returns the table's new name.
pub(super) fn rename(relation: &mut Relation, alias: &TableAlias) -> String {
    for ((name, _), given) in relation.columns.iter_mut().zip(&alias.columns) {
        *name = folded(&given.name);
    }
    folded(&alias.name)
}
