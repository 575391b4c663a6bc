//! One query, from its syntax to its optimized logical plan.

use arrow::datatypes::DataType;
use datafusion::common::DataFusionError;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::sql::planner::SqlToRel;
use sqlparser::ast::Query;

use super::{Destination, Output, PlannedQuery, ScriptPlanner};
use crate::bind::choice::arrays;
use crate::bind::constants;
use crate::bind::large::{deep_syntax, wide_select};
use crate::bind::names::letter_case;
use crate::bind::text_types;
use crate::bind::types::json_columns;
use crate::bind::views::{self, View};
use crate::diagnostics::trace::Trace;
use crate::diagnostics::{diagnose, has_place, locate};
use crate::error::{Code, Diagnostic, Result, Span};
use crate::optimize::moved_conditions::{Conditions, Tracker};
use crate::optimize::passes::{self, Phase};
use crate::parse::ast::{Insert, StreamQuery};
use crate::parse::{names, tokens};
use crate::settings::early_fire;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::stream::emission::Emission;
use crate::stream::io::sink::Target;
use crate::stream::phrase::digest;
use crate::stream::sql_text::{Names, own_names, spell};
use crate::time::Zone;
use crate::workarounds::conditions;

impl ScriptPlanner<'_> {
    pub(super) fn passes<'a>(&'a self, keeps_columns: bool, trace: &'a Trace) -> passes::Context<'a> {
        passes::Context {
            target: passes::Target::Job { session: &self.session, keeps_columns, tracker: None },
            config: self.session.options(),
            zone: self.session.zone(),
            trace,
        }
    }

    /// Identifies the next statement that writes to `name`, also after other statements are edited.
    pub(super) fn next_label(&self, name: &str) -> String {
        let earlier = self.outputs.iter().filter(|output| output.destination.name() == name).count();
        format!("{name}#{earlier}")
    }

    /// Runs the optimizer for the statement `label`. Also returns the conditions that it has moved.
    pub(super) fn run_optimizer(
        &self,
        analyzed: LogicalPlan,
        label: &str,
        keeps_columns: bool,
        zone: Zone,
        trace: &Trace,
    ) -> Result<(LogicalPlan, Conditions), DataFusionError> {
        let held = self.options.inherited.kept.held_conditions.get(label).cloned().unwrap_or_default();
        let tracker = Tracker::new(held, identify_condition);
        let target = passes::Target::Job { session: &self.session, keeps_columns, tracker: Some(&tracker) };
        let passes = passes::Context { target, config: self.session.options(), zone, trace };
        let plan = passes.run(Phase::Optimization, analyzed)?;
        Ok((plan, tracker.moved()))
    }

    /// Expands the views in an analyzed query and optimizes it. `label` and `span` are those of the statement.
    pub(crate) fn optimize(
        &self,
        analyzed: LogicalPlan,
        label: &str,
        keeps_columns: bool,
        span: Span,
        trace: &Trace,
    ) -> Result<(LogicalPlan, Conditions)> {
        let mut read = Vec::new();
        views::read_by(&analyzed, |view| read.extend(self.views.iter().find(|one| std::ptr::eq(one.as_ref(), view)).cloned()));

        match self.run_optimizer(analyzed, label, keeps_columns, self.session.zone(), trace) {
            Ok(optimized) => {
                for view in &read {
                    view.prove();
                }
                Ok(optimized)
            }
            // An error in a view is reported at its definition.
            Err(error) => {
                let diagnostic = diagnose(&error, span);
                // The size limit applies to the whole query, not to one view.
                if diagnostic.code == Code::QueryTooLarge {
                    return Err(diagnostic);
                }
                Err(read.iter().find_map(|view| self.view_error(view)).unwrap_or(diagnostic))
            }
        }
    }

    /// The error in a view, or in one that it reads; `None` if it is valid.
    pub(crate) fn view_error(&self, view: &View) -> Option<Diagnostic> {
        let config = self.session.options();
        let alone = |view: &View| {
            let untraced = Trace::default();
            let passes = passes::Context { zone: view.zone, ..self.passes(false, &untraced) };
            let done =
                view.expanded(config, view.zone).and_then(|(plan, _)| passes.run(Phase::Optimization, plan.as_ref().clone()));
            match done {
                Ok(_) => {
                    view.prove();
                    None
                }
                Err(error) => Some(diagnose(&error, view.span)),
            }
        };

        if view.is_proven() {
            return None;
        }

        let error = alone(view)?;
        if error.code == Code::QueryTooLarge {
            return Some(error);
        }

        Some(views::first_unproven(view.plan(), &mut |inner: &View| alone(inner)).unwrap_or(error))
    }

    /// A query as a plan, as written and analyzed.
    pub(crate) fn plan_query(&self, query: &Query, span: Span) -> Result<PlannedQuery> {
        let mut ast = query.clone();
        self.array_uses.keep(&mut ast);
        self.trace.step("normalize", &ast);
        self.passes(false, self.trace).rewrite(Phase::Functions, &mut ast).map_err(|e| diagnose(&e, span))?;

        let written = |ast: Query| {
            wide_select::plan(ast, |ast| {
                SqlToRel::new(&self.session).sql_statement_to_plan(sqlparser::ast::Statement::Query(Box::new(ast)))
            })
        };

        let bind = |ast: &Query, trace: &Trace| -> Result<PlannedQuery, DataFusionError> {
            let mut ast = ast.clone();
            let passes = self.passes(false, trace);
            passes.rewrite(Phase::Names, &mut ast)?;

            let located = |error| letter_case::located(&ast, error);
            let plan = deep_syntax::plan(&ast, written).map_err(located)?;
            conditions::check(&plan)?;
            let plan = text_types::jobs::apply(plan)?;
            trace.step("bind", plan.display_indent());

            let analyzed = passes.run(Phase::Analysis, plan.clone()).map_err(located)?;
            constants::check(&analyzed, &ast)?;
            self.flink_notes.look(&plan, &ast, self.session.semantics);
            Ok(PlannedQuery { plan, analyzed })
        };

        bind(&ast, self.trace).map_err(|error| {
            let found = if has_place(&error) {
                None
            } else {
                locate::find(&ast, self.text, &error, |ast| bind(ast, &Trace::default()).map(|_| ()))
            };
            letter_case::as_written(diagnose(&error, found.unwrap_or(span)), self.text)
        })
    }

    pub(crate) fn query(&self, query: &StreamQuery, destination: Destination) -> Result<Output> {
        let planned = self.plan_query(&query.query, query.span)?;
        let keeps_json = || LogicalRules::of(self.session.options()).uses(PlanRule::JsonValues);
        let analyzed = json_columns::in_place_of_unions(planned.analyzed, keeps_json).map_err(|e| diagnose(&e, query.span))?;
        let label = self.next_label(destination.name());
        let (plan, moved) = self.optimize(analyzed.clone(), &label, query.emit.late_data_to.is_some(), query.span, self.trace)?;
        Emission::from_clause(&query.emit)?;

        let early_fire_us = self.early_fire_us(query)?;
        Ok(Output {
            plan,
            analyzed,
            label,
            moved,
            emit: query.emit.clone(),
            early_fire_us,
            destination,
            zone: self.session.zone(),
            span: query.span,
        })
    }

    /// A query's own EMIT clause takes precedence over the settings.
    pub(crate) fn early_fire_us(&self, query: &StreamQuery) -> Result<Option<i64>> {
        let delay_us = early_fire::delay_us(&self.options.config, &self.assignments).map_err(|error| error.at(query.span))?;
        Ok(delay_us.filter(|_| query.emit.mode.is_none()))
    }

    pub(crate) fn insert(&self, insert: &Insert) -> Result<Output> {
        let def = self.catalog.sink(&insert.table)?;
        let planned = self.tables.get(&def.name).ok_or_else(|| {
            Diagnostic::new(Code::UnknownTable, format!("`{}` is not a writable table", def.name)).at(insert.span)
        })?;
        let target = Target::table(planned, self.program)?;

        let columns = if insert.columns.is_empty() {
            (0..target.schema.fields().len()).collect()
        } else {
            let mut columns = Vec::new();
            for ident in &insert.columns {
                let at = names::position(ident, target.schema.fields().iter().map(|f| f.name().as_str())).ok_or_else(|| {
                    let message = format!("`{}` has no writable column `{}`", def.name, ident.value);
                    Diagnostic::new(Code::UnknownColumn, message).at(tokens::span_of(ident.span))
                })?;
                if columns.contains(&at) {
                    let message = format!("column `{}` is specified more than once", ident.value);
                    return Err(Diagnostic::new(Code::DuplicateName, message).at(tokens::span_of(ident.span)));
                }
                columns.push(at);
            }

            columns
        };

        let is_array =
            |at: usize| columns.get(at).is_some_and(|at| matches!(target.schema.field(*at).data_type(), DataType::List(_)));
        let mut query = insert.query.clone();
        arrays::keep_columns(&mut query.query.body, &is_array);
        self.query(&query, Destination::Table { name: def.name.clone(), columns })
    }
}

/// See [`Identify`](crate::optimize::moved_conditions::Identify). Checkpoints store it, so it uses our own spelling.
fn identify_condition(condition: &Expr, step: &LogicalPlan, number: usize) -> String {
    let schema = step.schema();
    let mut shown = own_names(schema);

    // The name of a computed key has the aliases of its tables, which an edit may change.
    if let LogicalPlan::Aggregate(aggregate) = step {
        let input = aggregate.input.schema();
        let columns = own_names(input);
        for (name, key) in shown.iter_mut().zip(&aggregate.group_expr) {
            *name = spell(key, Names { schema: input, shown: &columns });
        }
    }

    let text = spell(condition, Names { schema, shown: &shown });
    digest(&format!("{number}: {text}"))
}
