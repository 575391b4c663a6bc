//! What a client's query can name.

use std::sync::Arc;

use datafusion::catalog::TableProvider;
use datafusion::logical_expr::ScalarUDF;
use sqlparser::ast::{Ident, Query};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::time::Zone;
use tiderace_planner::plan::served::Dialect;
use tiderace_planner::sql::{closest_name, names};

use super::table::ViewTable;
use crate::store::Store;

/// The schema of the views.
const SCHEMA: &str = "public";

/// The views that a client may read, and what its server adds to them.
pub trait Scope: Send + Sync {
    /// Whether the client may read the view with this name.
    fn may_select(&self, view: &str) -> bool;

    /// A table that is no view. Unquoted names are in lower case.
    fn table(&self, _schema: Option<&str>, _name: &str) -> Result<Option<Arc<dyn TableProvider>>> {
        Ok(None)
    }

    /// Changes the query as it was written. Called before [`Self::functions`].
    fn rewrite(&self, _query: &mut Query) -> Result<()> {
        Ok(())
    }

    /// Further functions, which replace built-in ones of the same name.
    fn functions(&self) -> Vec<Arc<ScalarUDF>> {
        Vec::new()
    }

    /// What the server's SQL adds to the planner's operators and types.
    fn dialect(&self) -> Option<Arc<dyn Dialect>> {
        None
    }

    /// The session's time zone, if it isn't the job's.
    fn zone(&self) -> Option<Zone> {
        None
    }
}

impl<F: Fn(&str) -> bool + Send + Sync> Scope for F {
    fn may_select(&self, view: &str) -> bool {
        self(view)
    }
}

/// Finds `[[database.]schema.]name`. A view's name is added to `read`.
pub(super) fn resolve(
    store: &Arc<Store>,
    scope: &dyn Scope,
    path: &[Ident],
    read: &mut Vec<String>,
) -> Result<Arc<dyn TableProvider>> {
    let (schema, name) = match path {
        [name] => (None, name),
        [schema, name] | [_, schema, name] => (Some(folded(schema)), name),
        _ => return Err(unknown(store, scope, path)),
    };

    if schema.as_deref().is_none_or(|schema| schema == SCHEMA)
        && let Some(view) = names::position(name, store.infos.iter().map(|info| info.name.as_str()))
    {
        let created = &store.infos[view].name;
        if !scope.may_select(created) {
            return Err(Diagnostic::new(Code::PermissionDenied, format!("permission denied for view `{}`", name.value))
                .hint("add the view to the role's `select` list"));
        }
        if !read.contains(created) {
            read.push(created.clone());
        }
        return Ok(Arc::new(ViewTable { store: store.clone(), view, planned: None }));
    }

    scope.table(schema.as_deref(), &folded(name))?.ok_or_else(|| unknown(store, scope, path))
}

fn folded(ident: &Ident) -> String {
    if ident.quote_style.is_some() { ident.value.clone() } else { ident.value.to_lowercase() }
}

fn unknown(store: &Store, scope: &dyn Scope, path: &[Ident]) -> Diagnostic {
    let name = path.iter().map(|part| part.value.as_str()).collect::<Vec<_>>().join(".");
    let visible = store.infos.iter().map(|info| info.name.as_str()).filter(|view| scope.may_select(view));
    let hint = match closest_name(&name, visible) {
        Some(near) => format!("did you mean `{near}`?"),
        None => "only the job's materialized views can be queried".to_owned(),
    };
    Diagnostic::new(Code::UnknownView, format!("materialized view `{name}` does not exist")).hint(hint)
}
