//! Creates views and sinks, and checks whether a relation can be dropped or replaced.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::{Schema, SchemaRef};
use datafusion::logical_expr::LogicalPlan;

use super::{Destination, Output, QuerySink, ScriptPlanner};
use crate::bind::context::{Leaf, LeafKind, Relation};
use crate::bind::names::field_names::{cast_columns, name_expressions};
use crate::bind::types::long_numbers;
use crate::bind::views::View;
use crate::diagnostics::{diagnose, external};
use crate::error::{Code, Diagnostic, Result, Span};
use crate::expr;
use crate::optimize::usage;
use crate::parse::ast::{CreateSink, CreateView, ViewKind};
use crate::parse::{names, tokens};
use crate::stream::emission::Emission;

impl ScriptPlanner<'_> {
    pub(crate) fn create_sink(&mut self, create: &CreateSink, span: Span) -> Result<()> {
        let name = names::last(&create.name);
        let output = self.query(&create.query, Destination::OwnColumns { name: name.clone() })?;
        let schema = Arc::new(output.plan.schema().as_arrow().clone());
        let place = |ident: &sqlparser::ast::Ident| {
            names::position(ident, schema.fields().iter().map(|f: &arrow::datatypes::FieldRef| f.name().as_str())).ok_or_else(
                || {
                    Diagnostic::new(Code::UnknownColumn, format!("the query has no column `{}`", ident.value))
                        .at(tokens::span_of(ident.span))
                },
            )
        };

        let key = create.primary_key.iter().map(place).collect::<Result<Vec<_>>>()?;
        let partitioned_by = create.partitioned_by.iter().map(place).collect::<Result<Vec<_>>>()?;
        if !create.options.contains("connector") {
            return Err(Diagnostic::new(
                Code::MissingOption,
                format!("`{name}` needs the option 'connector' to store its query's rows"),
            )
            .at(span)
            .hint("add WITH ('connector' = …) before AS; to keep the rows in the job, write CREATE MATERIALIZED VIEW"));
        }

        self.catalog.reserve(&create.name, create.span)?;
        self.sinks_of_own_columns
            .insert(name, QuerySink { options: create.options.clone(), key, partitioned_by, span: create.span });
        self.outputs.push(output);
        Ok(())
    }

    pub(crate) fn create_view(&mut self, create: &CreateView, span: Span) -> Result<()> {
        self.prepare_replace(&create.name, create.or_replace)?;
        let mut query = create.query.query.clone();
        name_expressions(&mut query);

        let planned = self.plan_query(&query, create.query.span)?;
        let renamed = |plan| rename(plan, create).map_err(|e| diagnose(&e, span));
        let plan = renamed(planned.plan)?;
        let analyzed = renamed(planned.analyzed)?;

        // Analysis determines time precisions, which are shown in the column types.
        let schema: SchemaRef = Arc::new(Schema::new(analyzed.schema().fields().iter().cloned().collect::<Vec<_>>()));
        let Some(name) = self.catalog.create_view(create, schema.clone())? else { return Ok(()) };

        self.catalog.keep_written_query(&name, self.text.get(create.query.span.start..create.query.span.end));
        self.client_names
            .insert(name.clone(), if create.columns.is_empty() { cast_columns(&query, &schema) } else { Vec::new() });

        match create.kind {
            ViewKind::View => {
                // The view is validated when it is read, or at the end of the job's planning.
                let view = Arc::new(View::new(name.clone(), plan, analyzed, self.session.zone(), schema, span));
                self.session.define(&name, Relation::View(view.clone()));
                self.views.push(view);
            }
            ViewKind::Stream | ViewKind::Materialized => {
                let label = self.next_label(&name);
                let (plan, moved) =
                    self.optimize(analyzed.clone(), &label, create.query.emit.late_data_to.is_some(), span, self.trace)?;
                Emission::from_clause(&create.query.emit)?;

                let long_columns = long_numbers::of_view(&analyzed);
                let leaf = Leaf { name: name.clone(), kind: LeafKind::Shared, schema, event_time: None, long_columns };
                self.session.define(&name, Relation::Leaf(Arc::new(leaf)));

                let is_materialized = create.kind == ViewKind::Materialized;
                let destination = Destination::Shared { name, is_materialized };
                let zone = self.session.zone();
                let early_fire_us = self.early_fire_us(&create.query)?;
                self.outputs.push(Output {
                    plan,
                    analyzed,
                    label,
                    moved,
                    early_fire_us,
                    emit: create.query.emit.clone(),
                    destination,
                    zone,
                    span,
                });
            }
        }

        Ok(())
    }

    /// Called before a definition with OR REPLACE: the old relation must not be in use, and isn't run.
    pub(crate) fn prepare_replace(&mut self, name: &sqlparser::ast::ObjectName, or_replace: bool) -> Result<()> {
        if !or_replace {
            return Ok(());
        }
        let Some(old) = self.catalog.key(name)? else { return Ok(()) };

        if let Some(reader) = self.user_of(&old) {
            let message = format!("cannot replace `{old}`: {reader} depends on it");
            return Err(Diagnostic::new(Code::StillInUse, message)
                .at(names::span(name))
                .hint("define it once before it is used, or give the new one another name"));
        }

        self.retire(&old);
        Ok(())
    }

    /// Describes a statement or view that reads or writes the relation `name`.
    pub(crate) fn user_of(&self, name: &str) -> Option<String> {
        if let Some((view, _)) = self.session.views().filter(|(_, plan)| usage::reads(plan, name)).min_by_key(|(view, _)| *view) {
            return Some(format!("the view `{view}`"));
        }

        let explained = self.explains.iter().flat_map(|(outputs, ..)| outputs);
        self.outputs.iter().chain(explained).find_map(|output| {
            let late = output.emit.late_data_to.as_ref().and_then(|late| self.catalog.key(&late.value).ok().flatten());
            let is_written = match &output.destination {
                Destination::Table { name: table, .. } => table == name,
                Destination::OwnColumns { .. } | Destination::Result | Destination::Shared { .. } => false,
            };
            if !is_written && late.as_deref() != Some(name) && !usage::reads(&output.plan, name) {
                return None;
            }

            Some(match &output.destination {
                Destination::Table { name, .. } => format!("an INSERT INTO `{name}`"),
                Destination::OwnColumns { name } => format!("the sink `{name}`"),
                Destination::Result => "a SELECT".to_owned(),
                Destination::Shared { name, is_materialized: true } => format!("the materialized view `{name}`"),
                Destination::Shared { name, is_materialized: false } => format!("the stream `{name}`"),
            })
        })
    }

    /// The tables that the job's identity leaves out.
    pub(super) fn unused_tables(&self) -> Vec<String> {
        // One pass settles most tables; `user_of` takes one for each.
        let mut used = BTreeMap::new();
        for output in &self.outputs {
            let _reported_by_assembly = usage::collect(&output.plan, &mut used);
            if let Destination::Table { name, .. } = &output.destination {
                used.entry(name.clone()).or_default();
            }
        }

        // The identity knows a table only by the last part of its name.
        let is_unused = |name: &&String| {
            self.user_of(name).is_none() && !self.namespaces.has_namesake(name) && !self.namespaces.declarations.is_copied(name)
        };
        self.tables.keys().filter(|name| !used.contains_key(*name)).filter(is_unused).cloned().collect()
    }

    /// Removes the query of a dropped or replaced stream, materialized view or sink, so that it doesn't run.
    pub(crate) fn retire(&mut self, name: &str) {
        self.outputs.retain(|output| match &output.destination {
            Destination::OwnColumns { name: own } | Destination::Shared { name: own, .. } => own != name,
            Destination::Table { .. } | Destination::Result => true,
        });
        self.sinks_of_own_columns.remove(name);
    }
}

fn rename(plan: LogicalPlan, create: &CreateView) -> Result<LogicalPlan, datafusion::common::DataFusionError> {
    use datafusion::logical_expr::{Expr, LogicalPlanBuilder};

    if create.columns.is_empty() {
        return Ok(plan);
    }

    let width = plan.schema().fields().len();
    if width != create.columns.len() {
        return Err(external(
            Diagnostic::new(
                Code::ColumnCount,
                format!("the query returns {width} columns, but the view lists {}", create.columns.len()),
            )
            .at(create.span),
        ));
    }

    let exprs: Vec<Expr> =
        create.columns.iter().enumerate().map(|(at, name)| expr::column_at(plan.schema(), at).alias(&name.value)).collect();
    LogicalPlanBuilder::from(plan).project(exprs)?.build()
}
