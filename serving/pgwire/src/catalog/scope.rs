//! Offers the catalog to the planner, for one query.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use datafusion::catalog::TableProvider;
use datafusion::datasource::MemTable;
use datafusion::logical_expr::ScalarUDF;
use tiderace_base::error::{Diagnostic, Result};
use tiderace_base::time::Zone;
use tiderace_views::Scope;

use super::{Catalog, functions, information_schema, pg_catalog, show};
use crate::values::client_text;

pub(crate) struct QueryScope {
    catalog: Catalog,
    functions: Vec<Arc<ScalarUDF>>,
    has_given_table: AtomicBool,
}

impl QueryScope {
    pub fn new(catalog: Catalog, calls: &[String]) -> Self {
        let functions = calls.iter().filter_map(|name| functions::find(&catalog, name)).map(Arc::new).collect();
        Self { catalog, functions, has_given_table: AtomicBool::new(false) }
    }

    /// Whether the plan depends on the catalog or the settings as they are now.
    pub fn was_used(&self) -> bool {
        !self.functions.is_empty() || self.has_given_table.load(Ordering::Relaxed)
    }
}

impl Scope for QueryScope {
    fn may_select(&self, view: &str) -> bool {
        self.catalog.login.may_select(view)
    }

    fn table(&self, schema: Option<&str>, name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        let found = match schema {
            None | Some("pg_catalog") => pg_catalog::table(&self.catalog, name),
            Some("information_schema") => information_schema::table(&self.catalog, name),
            Some("tiderace") => show::table(&self.catalog, name),
            Some(_) => None,
        };
        let Some(rows) = found.transpose().map_err(|error| error.diagnostic)? else { return Ok(None) };
        self.has_given_table.store(true, Ordering::Relaxed);
        Ok(Some(Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows]]).map_err(Diagnostic::internal)?)))
    }

    fn functions(&self) -> Vec<Arc<ScalarUDF>> {
        self.functions.iter().cloned().chain([client_text::function(self.catalog.settings.zone())]).collect()
    }

    fn zone(&self) -> Option<Zone> {
        Some(self.catalog.settings.zone())
    }
}
