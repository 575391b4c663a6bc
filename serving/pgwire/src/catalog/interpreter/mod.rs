//! Runs queries that read nothing but the catalog, row by row. Clients nest their subqueries in ways that the planner cannot
//! turn into joins, and use types that it lacks. What isn't supported here goes to the planner, which has the same tables.
//!
//! A query is bound to closures. Each table in it has a *slot* that holds its current row, so any subquery can read it.

mod binder;
mod calls;
mod casts;
mod expression;
mod from;
mod operators;
mod query;
mod scalars;
mod select;
mod state;

use std::sync::Arc;

use arrow::array::{RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, Schema};
use datafusion::common::ScalarValue;
use pgwire::api::Type;
use sqlparser::dialect::PostgreSqlDialect;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::Token;
use tiderace_base::error::Code;

use self::binder::{Binder, Relation};
pub(crate) use self::state::Assignment;
use self::state::State;
use super::Catalog;
use super::connections::check_interruptions;
use super::value::{Kind, Value};
use crate::error::{Error, Result};
use crate::values::types;

const RECURSION_MAX: usize = 200;

/// A bound query. Binding and running it block, and need a large stack.
pub(crate) struct Interpreted {
    binder: Binder,
    relation: Relation,
}

/// Whether a query with this word may be for the interpreter.
pub(crate) fn is_about_catalog(word: &str) -> bool {
    word.starts_with("pg_") && word != "pg_typeof"
        || matches!(
            word,
            "information_schema" | "set_config" | "oid" | "regclass" | "regtype" | "regproc" | "regnamespace" | "regrole"
        )
        || super::functions::find(word).is_some()
}

impl Interpreted {
    pub fn bind(sql: &str, declared: &[Option<DataType>]) -> Result<Self> {
        let parser = Parser::new(&PostgreSqlDialect {}).with_recursion_limit(RECURSION_MAX).try_with_sql(sql);
        let query =
            parser.and_then(|mut parser| parser.parse_query().and_then(|query| parser.expect_token(&Token::EOF).map(|_| query)));
        let mut binder = Binder::new(declared.iter().map(|known| known.as_ref().map(types::of_data_type)).collect());
        let query = query.map_err(|error| Error::new(Code::Syntax, error.to_string()))?;
        check_interruptions(&query)?;
        let relation = binder.query(&query)?;
        Ok(Self { binder, relation })
    }

    pub fn schema(&self) -> Schema {
        Schema::new(Vec::from_iter(self.relation.columns.iter().map(|(name, pg_type)| types::field(name, &sent(pg_type)))))
    }

    pub fn parameters(&self) -> Vec<Type> {
        self.binder.parameters.iter().map(|known| known.clone().unwrap_or(Type::TEXT)).collect()
    }

    /// The result, and the calls of `set_config`.
    pub fn run(&self, catalog: &Catalog, parameters: &[ScalarValue]) -> Result<(RecordBatch, Vec<Assignment>)> {
        let mut state = State::new(catalog, self.binder.slots);
        for value in parameters {
            state.parameters.extend(Value::from_array(&value.to_array().map_err(Error::protocol)?)?);
        }

        let rows = (self.relation.rows)(&mut state)?;
        let schema = self.schema();
        let mut columns = Vec::new();
        for (at, (_, pg_type)) in self.relation.columns.iter().enumerate() {
            let values = rows.iter().map(|row| casts::cast(&state.objects, &row[at], pg_type, &stored(pg_type)));
            columns.push(Value::to_array(&Vec::from_iter(&values.collect::<Result<Vec<_>>>()?), schema.field(at).data_type())?);
        }

        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        Ok((RecordBatch::try_new_with_options(Arc::new(schema), columns, &options)?, state.assignments))
    }
}

/// The type of its values in a result, and of a parameter. A vector is kept as its text.
fn stored(pg_type: &Type) -> Type {
    match Kind::of(pg_type) {
        Kind::List { is_vector: true, .. } => Type::TEXT,
        Kind::List { element, .. } if stored(&element) != element => Type::TEXT_ARRAY,
        _ => sent(pg_type),
    }
}

/// The type that a result declares for values of this one.
fn sent(pg_type: &Type) -> Type {
    match Kind::of(pg_type) {
        Kind::Reference | Kind::Record => Type::TEXT,
        Kind::List { element, .. } if stored(&element) != element => Type::TEXT_ARRAY,
        _ if matches!(*pg_type, Type::UNKNOWN | Type::XID) => Type::TEXT,
        _ => pg_type.clone(),
    }
}
