//! Attaches a job's indexes to its materialized views.

use std::collections::{BTreeMap, HashSet};

use crate::error::{Code, Diagnostic, Result};
use crate::operators::materialize::ViewHandle;
use crate::parse::names;
use crate::parse::statement::index::CreateIndex;
use crate::parse::tokens::span_of;

/// Each index is another sorted order of a view's rows.
const INDEXES_MAX: usize = 256;

pub(super) fn attach(indexes: &[CreateIndex], views: &BTreeMap<String, ViewHandle>) -> Result<()> {
    if let Some(extra) = indexes.get(INDEXES_MAX) {
        return Err(Diagnostic::new(Code::InvalidArgument, format!("the job has more than {INDEXES_MAX} indexes")).at(extra.span));
    }

    let mut taken: HashSet<String> = views.keys().map(|view| view.to_lowercase()).collect();
    for index in indexes {
        let view = find_view(index, views)?;
        let columns = find_columns(index, view)?;
        let column_names = Vec::from_iter(columns.iter().map(|at| view.schema().field(*at).name().as_str()));
        let name = index.name.clone().unwrap_or_else(|| format!("{}_{}_idx", view.name(), column_names.join("_")));
        if taken.insert(name.to_lowercase()) {
            view.add_index(&name, columns);
        } else if !index.if_not_exists {
            let error = Diagnostic::new(Code::DuplicateName, format!("an index or view `{name}` already exists"));
            return Err(error.at(index.span).hint("choose another name"));
        }
    }

    Ok(())
}

fn find_view<'v>(index: &CreateIndex, views: &'v BTreeMap<String, ViewHandle>) -> Result<&'v ViewHandle> {
    let at = names::last_ident(&index.view).and_then(|name| names::position(name, views.keys().map(String::as_str)));
    at.and_then(|at| views.values().nth(at)).ok_or_else(|| {
        Diagnostic::new(Code::Unsupported, format!("cannot index `{}`: it is not a materialized view", names::last(&index.view)))
            .at(names::span(&index.view))
            .hint("indexes speed up queries of a running job's materialized views; joins index their inputs themselves")
    })
}

fn find_columns(index: &CreateIndex, view: &ViewHandle) -> Result<Vec<usize>> {
    let fields = view.schema().fields();
    let mut columns = Vec::new();
    for column in &index.columns {
        let error = |code, reason: &str| {
            let message = format!("cannot index column `{}` of `{}`: {reason}", column.value, view.name());
            Diagnostic::new(code, message).at(span_of(column.span))
        };
        match names::resolve(column, fields.iter().map(|field| field.name().as_str()))? {
            None => return Err(error(Code::UnknownColumn, "it does not exist")),
            Some(at) if columns.contains(&at) => return Err(error(Code::DuplicateName, "it is listed twice")),
            Some(at) => columns.push(at),
        }
    }

    Ok(columns)
}
