//! Offers the catalog and PostgreSQL's dialect to the planner, for one query.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Field};
use datafusion::catalog::TableProvider;
use datafusion::datasource::MemTable;
use datafusion::logical_expr::{ScalarUDF, Volatility};
use pgwire::api::Type;
use sqlparser::ast::Query;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::time::Zone;
use tiderace_views::{CLIENT_TEXT, Dialect, Scope};

use super::connections::{check_interruptions, interrupts};
use super::definitions::Definition;
use super::functions::{self, Call};
use super::objects::Objects;
use super::value::{Kind, Value};
use super::{Catalog, rows, show};
use crate::dialect::{self, Function, Postgres};
use crate::error::Error;
use crate::values::types;

/// Arguments are names and numbers. Without a limit, nested calls of `quote_ident` would double a text again and again.
const ARGUMENT_BYTES_MAX: usize = 4096;

pub(crate) struct QueryScope {
    catalog: Catalog,
    dialect: Arc<Postgres>,
    functions: OnceLock<Vec<Arc<ScalarUDF>>>,
    was_used: AtomicBool,
}

impl QueryScope {
    pub fn new(catalog: Catalog, parameters: Vec<Option<Type>>) -> Self {
        let dialect = Arc::new(Postgres { style: catalog.settings.style(), parameters });
        Self { catalog, dialect, functions: OnceLock::new(), was_used: AtomicBool::new(false) }
    }

    /// Whether the plan depends on the catalog or the settings as they are now.
    pub fn was_used(&self) -> bool {
        self.was_used.load(Ordering::Relaxed)
    }

    fn function(&self, name: &str) -> Option<Function> {
        let (pg_type, body) = functions::find(name)?;
        let catalog = self.catalog.clone();
        self.was_used.store(true, Ordering::Relaxed);

        // Others may be computed while the query is planned.
        let volatility = if interrupts(name) { Volatility::Volatile } else { Volatility::Stable };
        Some(Function::new(Field::new(name, planned(&pg_type), true), volatility, move |input| {
            let objects = &Objects::new(&catalog);
            let columns = input.arrays.iter().map(Value::from_array).collect::<Result<Vec<_>, _>>()?;
            if columns.iter().flatten().any(|value| value.size_bytes() > ARGUMENT_BYTES_MAX) {
                return Err(Error::limit(
                    format!("an argument is longer than {ARGUMENT_BYTES_MAX} bytes"),
                    "pass a name or a number",
                ));
            }

            let call =
                |row: usize| body(Call { objects, arguments: &Vec::from_iter(columns.iter().map(|column| column[row].clone())) });
            Value::to_array(&Vec::from_iter(&Vec::from_iter((0..input.rows).map(call).map(Value::from))), &planned(&pg_type))
        }))
    }

    fn batch(&self, table: &Definition) -> crate::error::Result<RecordBatch> {
        let rows = rows(&Objects::new(&self.catalog), table);
        let columns = table.columns.iter().enumerate().map(|(at, (name, pg_type, _))| {
            Ok((name, Value::to_array(&Vec::from_iter(rows.iter().map(|row| &row[at])), &planned(pg_type))?, true))
        });
        Ok(RecordBatch::try_from_iter_with_nullable(columns.collect::<crate::error::Result<Vec<_>>>()?)?)
    }
}

/// To the planner, all numbers of the catalog are `bigint`.
fn planned(pg_type: &Type) -> DataType {
    match Kind::of(pg_type) {
        Kind::Number | Kind::Reference => DataType::Int64,
        Kind::List { element, .. } => DataType::new_list(planned(&element), true),
        _ => types::storage(pg_type),
    }
}

impl Scope for QueryScope {
    fn may_select(&self, view: &str) -> bool {
        self.catalog.login.may_select(view)
    }

    fn table(&self, schema: Option<&str>, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let found = match schema {
            Some("tiderace") => show::table(&self.catalog, name),
            _ => Definition::find(schema, name).map(|table| self.batch(table)),
        };
        let Some(rows) = found.transpose()? else { return Ok(None) };
        self.was_used.store(true, Ordering::Relaxed);
        Ok(Some(Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows]]).map_err(Diagnostic::internal)?)))
    }

    fn rewrite(&self, query: &mut Query) -> Result<()> {
        check_interruptions(query)?;
        let calls =
            dialect::rewrite(query, &|name| Some(self.catalog.view(name).ok()?.schema.clone()), &self.dialect.parameters)?;
        let found = calls
            .iter()
            .map(String::as_str)
            .chain([CLIENT_TEXT])
            .filter_map(|name| self.function(name).or_else(|| dialect::function(name, self.dialect.style)));
        self.functions.get_or_init(|| found.map(|function| Arc::new(function.into())).collect());
        Ok(())
    }

    fn functions(&self) -> Vec<Arc<ScalarUDF>> {
        self.functions.get().cloned().unwrap_or_default()
    }

    fn dialect(&self) -> Option<Arc<dyn Dialect>> {
        Some(self.dialect.clone())
    }

    fn zone(&self) -> Option<Zone> {
        Some(self.catalog.settings.zone())
    }
}
