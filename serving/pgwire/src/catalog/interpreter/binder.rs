//! The names that are in scope, and what expressions and queries are bound to.

use std::cell::OnceCell;
use std::rc::Rc;

use pgwire::api::Type;
use sqlparser::ast::{Ident, ObjectName};
use tiderace_base::error::Code;

use super::state::State;
use crate::catalog::value::{Row, Value};
use crate::error::{Error, Result};

/// Each takes some frames of the stack when the query runs.
const SLOTS_MAX: usize = 500;
const COLUMNS_MAX: usize = 50_000;

pub(super) type Columns = Vec<(String, Type)>;
pub(super) type Compute<T> = Rc<dyn Fn(&mut State) -> Result<T>>;

#[derive(Clone)]
pub(super) struct Scalar {
    pub pg_type: Type,
    pub value: Compute<Value>,
    pub shape: Shape,
}

/// What is known of an expression.
#[derive(Clone)]
pub(super) enum Shape {
    Column { slot: usize, at: usize },
    Parameter(usize),
    Null,
    Equality(Rc<[Scalar; 2]>),
    Other,
}

#[derive(Clone)]
pub(super) struct Relation {
    pub columns: Columns,
    pub rows: Compute<Rc<[Row]>>,
    /// The slots outside of it that it reads.
    pub outer: Vec<usize>,
}

pub(super) struct Table {
    pub name: String,
    pub slot: usize,
    pub columns: Columns,
    /// Those of `USING`, which need the table's name.
    pub hidden: Vec<String>,
}

/// The rows of a SELECT's slots.
pub(super) type Frame = Vec<(usize, Row)>;
/// Computes a value for each frame, or for an aggregate one for all.
pub(super) type OverFrames<T> = Box<dyn Fn(&mut State, &[Frame]) -> Result<T>>;

/// One SELECT. Each call that needs other rows has a slot for its result.
#[derive(Default)]
pub(super) struct Scope {
    pub tables: Vec<Table>,
    pub aggregates: Vec<(usize, OverFrames<Value>)>,
    pub windows: Vec<(usize, OverFrames<Vec<Value>>)>,
    /// Functions that return several rows, as lists.
    pub sets: Vec<(usize, Scalar)>,
}

pub(super) struct Binder {
    pub parameters: Vec<Option<Type>>,
    pub slots: usize,
    pub scope: Scope,
    pub outer_scopes: Vec<Scope>,
    /// Of WITH.
    pub named: Vec<(String, Relation)>,
    /// The slot of each column that was bound so far.
    pub used: Vec<usize>,
    columns: usize,
}

pub(super) fn folded(name: &Ident) -> String {
    if name.quote_style.is_some() { name.value.clone() } else { name.value.to_lowercase() }
}

/// The schema and the name.
pub(super) fn parts(name: &ObjectName) -> (Option<String>, String) {
    let mut parts = name.0.iter().rev().filter_map(|part| part.as_ident()).map(folded);
    let last = parts.next().unwrap_or_default();
    (parts.next(), last)
}

pub(super) fn unsupported(what: impl std::fmt::Display) -> Error {
    Error::unsupported(format!("`{:.80}` in this query of the catalog", what.to_string()))
}

pub(super) fn enter(state: &mut State, frame: &Frame) {
    for (slot, row) in frame {
        state.slots[*slot] = row.clone();
    }
}

pub(super) fn values(state: &mut State, all: &[Scalar]) -> Result<Vec<Value>> {
    all.iter().map(|one| (one.value)(state)).collect()
}

impl Scalar {
    pub fn new(pg_type: Type, value: impl Fn(&mut State) -> Result<Value> + 'static) -> Self {
        Self { pg_type, value: Rc::new(value), shape: Shape::Other }
    }

    pub fn constant(pg_type: Type, value: Value) -> Self {
        Self { shape: if value.is_null() { Shape::Null } else { Shape::Other }, ..Self::new(pg_type, move |_| Ok(value.clone())) }
    }

    /// A function of the values of `arguments`.
    pub fn call(pg_type: Type, arguments: Vec<Self>, body: impl Fn(&mut State, &[Value]) -> Result<Value> + 'static) -> Self {
        Self::new(pg_type, move |state| {
            let arguments = values(state, &arguments)?;
            body(state, &arguments).and_then(|value| state.built(value))
        })
    }

    pub fn column(pg_type: Type, slot: usize, at: usize) -> Self {
        Self {
            shape: Shape::Column { slot, at },
            ..Self::new(pg_type, move |state| Ok(state.slots[slot].get(at).cloned().into()))
        }
    }

    pub fn holds(&self, state: &mut State) -> Result<bool> {
        Ok((self.value)(state)?.flag() == Some(true))
    }
}

impl Binder {
    pub fn new(parameters: Vec<Option<Type>>) -> Self {
        Self {
            parameters,
            slots: 0,
            scope: Scope::default(),
            outer_scopes: Vec::new(),
            named: Vec::new(),
            used: Vec::new(),
            columns: 0,
        }
    }

    pub fn new_slot(&mut self) -> Result<usize> {
        self.slots += 1;
        self.count_columns(1).map(|()| self.slots - 1)
    }

    pub fn count_columns(&mut self, count: usize) -> Result<()> {
        self.columns += count;
        if self.slots > SLOTS_MAX || self.columns > COLUMNS_MAX {
            return Err(Error::limit(
                format!("a query of the catalog may have {SLOTS_MAX} tables and {COLUMNS_MAX} columns"),
                "split it",
            ));
        }
        Ok(())
    }

    /// Its rows are computed once if they depend on no outer row.
    pub fn relation(&mut self, bind: impl FnOnce(&mut Self) -> Result<(Columns, Compute<Vec<Row>>)>) -> Result<Relation> {
        let first_slot = self.slots;
        let first_use = self.used.len();
        let cache = OnceCell::<Rc<[Row]>>::new();
        let (columns, compute) = bind(self)?;
        let outer = Vec::from_iter((0..first_slot).filter(|slot| self.used[first_use..].contains(slot)));
        let is_constant = outer.is_empty();
        let rows = move |state: &mut State| match cache.get() {
            Some(rows) => Ok(rows.clone()),
            None => compute(state).map(|rows| if is_constant { cache.get_or_init(|| rows.into()).clone() } else { rows.into() }),
        };
        Ok(Relation { columns, rows: Rc::new(rows), outer })
    }

    pub fn column(&mut self, path: &[Ident]) -> Result<Scalar> {
        let (table_name, name) = parts(&path.to_vec().into());
        for scope in std::iter::once(&self.scope).chain(self.outer_scopes.iter().rev()) {
            let is_named =
                |table: &&Table| table_name.as_ref().map_or(!table.hidden.contains(&name), |wanted| *wanted == table.name);
            let tables = scope.tables.iter().filter(is_named);
            let mut found =
                tables.filter_map(|table| Some((table, table.columns.iter().position(|(column, _)| *column == name)?)));
            if let Some((table, at)) = found.next() {
                if found.next().is_some() {
                    return Err(
                        Error::new(Code::AmbiguousName, format!("column `{name}` is ambiguous")).hint("add its table's name")
                    );
                }
                self.used.push(table.slot);
                return Ok(Scalar::column(table.columns[at].1.clone(), table.slot, at));
            }
        }

        Err(Error::new(Code::UnknownColumn, format!("column `{}` does not exist", ObjectName::from(path.to_vec()))))
    }
}
