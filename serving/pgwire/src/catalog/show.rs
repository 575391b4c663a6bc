//! `SHOW`, and the same lists as tables of the schema `tiderace`.

use std::collections::BTreeSet;

use arrow::array::RecordBatch;
use tiderace_base::types::sql_name;
use tiderace_views::ViewState;

use super::Catalog;
use super::relations::{Kind, Relation};
use super::table::Table;
use crate::error::Result;
use crate::sql::command::Name;

pub(crate) fn show(catalog: &Catalog, name: &str) -> Result<RecordBatch> {
    if name == "all" {
        return Table::of(catalog.settings.all()).text("name", |(name, _)| name).text("setting", |(_, value)| value).finish();
    }
    table(catalog, name).unwrap_or_else(|| {
        let hint = "SHOW takes JOB, VIEWS, CLIENTS, INDEXES, TABLES, SOURCES, SINKS, COLUMNS FROM name, ALL or a setting";
        let (name, value) = catalog.settings.find(name).map_err(|error| error.hint(hint))?;
        Table::of([()]).constant(name, value).finish()
    })
}

pub(crate) fn columns(catalog: &Catalog, name: &Name) -> Result<RecordBatch> {
    let schema = match name.find(&catalog.run.job.tables, |(name, _)| name).filter(|(name, _)| may_see(catalog, name)) {
        Some((_, schema)) => schema,
        None => &catalog.view(name)?.schema,
    };

    Table::of(schema.fields())
        .text("name", |field| field.name())
        .string("type", |field| Some(sql_name(field)))
        .flag("nullable", |field| field.is_nullable())
        .finish()
}

pub(super) fn table(catalog: &Catalog, name: &str) -> Option<Result<RecordBatch>> {
    let job = &catalog.run.job;
    Some(match name {
        "job" => status(catalog),
        "views" => views(catalog),
        "clients" => clients(catalog),
        "indexes" => indexes(catalog),
        "tables" => table_names(catalog, job.tables.iter().map(|(name, _)| name).collect()),
        "sources" => table_names(catalog, job.sources.iter().collect()),
        "sinks" => table_names(catalog, job.sinks.iter().collect()),
        _ => return None,
    })
}

fn may_see(catalog: &Catalog, table: &str) -> bool {
    catalog.login.may_monitor() || catalog.login.may_insert(table)
}

fn table_names(catalog: &Catalog, names: BTreeSet<&String>) -> Result<RecordBatch> {
    Table::of(names.into_iter().filter(|name| may_see(catalog, name))).text("name", |name| name).finish()
}

fn status(catalog: &Catalog) -> Result<RecordBatch> {
    catalog.login.require_monitor()?;
    Table::of((catalog.run.job.status)()).text("name", |(name, _)| name).text("value", |(_, value)| value).finish()
}

/// A role that may monitor the job sees the status of every view.
fn views(Catalog { run, login, .. }: &Catalog) -> Result<RecordBatch> {
    Table::of(run.views.status().into_iter().filter(|view| login.may_monitor() || login.may_select(&view.name)))
        .text("name", |view| &view.name)
        .text("state", |view| view.state.name())
        .number("rows", |view| view.rows as i64)
        .number("bytes", |view| view.bytes as i64)
        .number("epoch", |view| view.epoch as i64)
        .number("age_ms", |view| view.age.map(|age| age.as_millis() as i64))
        .number("checkpoint", |view| view.checkpoint.map(|checkpoint| checkpoint as i64))
        .number("rows_read", |view| view.rows_read as i64)
        .number("lookups", |view| view.lookups as i64)
        .string("error", |view| if let ViewState::Stopped(reason) = &view.state { Some(reason.to_string()) } else { None })
        .number("disk_bytes", |view| view.disk_bytes as i64)
        .finish()
}

/// A role that may monitor the job sees what other roles do.
fn clients(Catalog { activities, login, .. }: &Catalog) -> Result<RecordBatch> {
    Table::of(activities.current().into_iter().filter(|activity| login.may_monitor() || activity.role == login.role()))
        .text("kind", |activity| activity.work.kind())
        .text("role", |activity| &activity.role)
        .string("subject", |activity| activity.work.subject())
        .number("age_ms", |activity| activity.began.elapsed().as_millis() as i64)
        .finish()
}

fn indexes(catalog: &Catalog) -> Result<RecordBatch> {
    Table::of(Relation::all(catalog).into_iter().filter(|relation| !relation.is_view()))
        .text("name", |index| &index.name)
        .text("view", |index| &index.view)
        .string("columns", |index| Some(index.column_names().join(", ")))
        .flag("is_key", |index| index.kind == Kind::Key)
        .finish()
}
