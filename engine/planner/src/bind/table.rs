//! Binds `CREATE TABLE`: computed columns, the watermark, `on_error` and the connector.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::ControlFlow;
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, Schema, SchemaRef, TimeUnit};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchemaRef, DataFusionError};
use datafusion::logical_expr::{EmptyRelation, Expr, ExprSchemable, LogicalPlan, Projection, Volatility};
use datafusion::sql::planner::{PlannerContext, SqlToRel};

use super::context::Session;
use super::large::deep_syntax;
use super::large::stepwise::{analyze, to_be_inlined};
use super::names::letter_case;
use super::time::TimeRules;
use super::time::precision::digits;
use super::types::json_columns;
use super::{constants, option_condition, table_check, text_types};
use crate::catalog::{ColumnSource, TableDef};
use crate::connect::{Connector, Options, table_options};
use crate::diagnostics::diagnose;
use crate::error::{Code, Diagnostic, Result};
use crate::expr::{unqualified, varies_by_call};
use crate::normalize::functions::synonyms;
use crate::operators::RowPolicy;
use crate::parse::types::{data_type_name, with_time_digits};
use crate::parse::walk;
use crate::settings::OnError;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::tree::Walk;

/// A table of the catalog with its expressions planned.
#[derive(Debug)]
pub(crate) struct PlannedTable {
    pub def: TableDef,
    /// All columns, computed ones with the type of their expression.
    pub schema: SchemaRef,
    /// For each column that is computed: its expression over physical and metadata columns.
    pub computed: Vec<Option<Expr>>,
    /// The volatile computed columns. Unlike in `computed`, they read each other by name, so each can be evaluated once.
    pub volatile: BTreeMap<usize, Expr>,
    /// The time column and the watermark over all columns.
    pub watermark: Option<(usize, Expr)>,
    /// The connector's option that is a condition, and the columns that it may read.
    pub condition: Option<(Expr, DFSchemaRef)>,
    pub on_error: Option<OnError>,
    /// See [`OnError::SKIP_UNREADABLE`].
    pub skips_unreadable: bool,
    /// `scan.watermark.*`; not read for a table without a watermark.
    pub alignment: Alignment,
    /// `table.exec.source.cdc-events-duplicate`, if it is set.
    pub changes_repeat: Option<bool>,
    /// `scan.changelog.complete`.
    pub is_complete: bool,
    /// `scan.changelog.filter`.
    pub filters_changelog: bool,
}

/// The `scan.watermark.*` options.
#[derive(Debug, Default)]
pub(crate) struct Alignment {
    /// How long an idle split holds back the watermark, in µs.
    pub idle_timeout_us: Option<i64>,
    /// The group of tables that wait for each other, and how far one may be ahead, µs.
    pub max_drift: Option<(String, i64)>,
}

impl Alignment {
    fn read(options: &Options) -> Result<Self> {
        let micros = |key| match options.duration(key)? {
            Some(duration) if duration.is_zero() => Err(options.invalid(key, "must be greater than 0")),
            duration => Ok(duration.map(|d| i64::try_from(d.as_micros()).unwrap_or(i64::MAX))),
        };

        let group = options.text(table_options::ALIGNMENT_GROUP).map(str::to_owned);
        let max_drift = match (group, micros(table_options::ALIGNMENT_DRIFT)?) {
            (group, Some(drift)) => Some((group.unwrap_or_else(|| String::from("default")), drift)),
            (Some(_), None) => {
                let message = format!("option '{}' is missing", table_options::ALIGNMENT_DRIFT);
                return Err(Diagnostic::new(Code::MissingOption, message)
                    .at(options.span(table_options::ALIGNMENT_GROUP))
                    .hint("it limits how far a split may run ahead of the slowest one in its group, for example '5 min'"));
            }
            (None, None) => None,
        };
        Ok(Self { idle_timeout_us: micros(table_options::IDLE_TIMEOUT)?, max_drift })
    }
}

/// The time column, and the watermark over all columns.
fn bind_watermark(session: &Session, def: &TableDef, schema: &SchemaRef) -> Result<Option<(usize, Expr)>> {
    let Some(mark) = &def.watermark else { return Ok(None) };
    let all = unqualified(schema).map_err(|e| diagnose(&e, def.span))?;
    let expr = plan_expr(session, &mark.expr, &all, "the watermark").map_err(|e| diagnose(&e, mark.span))?;
    let time = schema.field(mark.column);
    if !matches!(time.data_type(), DataType::Timestamp(TimeUnit::Microsecond, _)) {
        let message = format!("watermark column `{}` must be a TIMESTAMP, not {}", time.name(), data_type_name(time.data_type()));
        return Err(Diagnostic::new(Code::TypeMismatch, message)
            .at(mark.span)
            .hint("add a computed TIMESTAMP column: ts AS TO_TIMESTAMP_LTZ(millis, 3)"));
    }

    if let Some(reason) = not_of_the_row(&expr) {
        let message = format!("the watermark of `{}` must be computed from the row's time, not from {reason}", time.name());
        return Err(Diagnostic::new(Code::InvalidArgument, message).at(mark.span).hint(format!(
            "write WATERMARK FOR {0} AS {0} - INTERVAL '5' SECOND; for processing time, use a column AS PROCTIME()",
            time.name()
        )));
    }

    let kind = expr.get_type(all.as_ref()).map_err(|e| diagnose(&e, mark.span))?;
    if !matches!(kind, DataType::Timestamp(_, _)) {
        let message = format!("a watermark must be a TIMESTAMP, not {}", data_type_name(&kind));
        return Err(Diagnostic::new(Code::TypeMismatch, message).at(mark.span));
    }

    let same = Arc::new(Field::new("", time.data_type().clone(), true));
    let rules = TimeRules { zone: session.zone() };
    let expr = rules.convert(expr, &same, all.as_ref()).map_err(|e| diagnose(&e, mark.span))?;
    Ok(Some((mark.column, expr)))
}

impl PlannedTable {
    /// The policy for reading it, if that isn't the job's.
    pub(crate) fn read_policy(&self, of_job: RowPolicy) -> Option<RowPolicy> {
        let skips = self.skips_unreadable && of_job == RowPolicy::Fail;
        self.on_error.as_ref().map(OnError::policy).or(skips.then_some(RowPolicy::Skip))
    }

    /// Plans a table's expressions. The name of a column means a physical column or one computed before it.
    pub(crate) fn new(session: &Session, mut def: TableDef) -> Result<Self> {
        let span = def.span;
        for column in &mut def.columns {
            if let Some(marked) = json_columns::for_table(&column.field, &def.options)
                && LogicalRules::of(session.options()).uses(PlanRule::JsonValues)
            {
                column.field = marked;
            }
        }

        let mut fields: Vec<FieldRef> = Vec::new();
        let mut computed: Vec<Option<Expr>> = Vec::new();

        // Physical columns may be declared after computed ones that read them.
        let physical_fields: Vec<FieldRef> =
            def.columns.iter().filter(|c| !matches!(c.source, ColumnSource::Computed(_))).map(|c| c.field.clone()).collect();
        let physical_schema = dfschema(&physical_fields).map_err(|e| diagnose(&e, span))?;

        let mut known = Known::of(physical_fields);
        let mut expressions: HashMap<String, Expr> = HashMap::new();
        let mut volatile = BTreeMap::new();
        for column in &def.columns {
            match &column.source {
                ColumnSource::Computed(ast) => {
                    let what = format!("the computed column `{}`", column.field.name());
                    let named = known.named_in(ast).map_err(|e| diagnose(&e, span))?;
                    let written = match plan_expr(session, ast, &named, &what) {
                        Ok(expr) => expr,
                        // Plan again with all columns, so that the error lists them.
                        Err(_) => {
                            let all = dfschema(&known.fields).map_err(|e| diagnose(&e, span))?;
                            plan_expr(session, ast, &all, &what).map_err(|e| diagnose(&e, column.span))?
                        }
                    };

                    let expr = substitute(&written, &expressions, |_| true).map_err(|e| diagnose(&e, column.span))?;
                    if varies_by_call(&expr) {
                        let own = substitute(&written, &expressions, |other| !varies_by_call(other));
                        volatile.insert(fields.len(), own.map_err(|e| diagnose(&e, column.span))?);
                    }

                    let expr = to_be_inlined(expr, &physical_schema, session.options(), session.zone())
                        .map_err(|e| diagnose(&e, column.span))?;
                    let (_, field) = expr.to_field(physical_schema.as_ref()).map_err(|e| diagnose(&e, column.span))?;
                    let own = Field::new(column.field.name(), field.data_type().clone(), field.is_nullable());
                    let own = text_types::jobs::computed(own, &written, &named).map_err(|e| diagnose(&e, column.span))?;
                    let field = Arc::new(match digits(&expr, physical_schema.as_ref()) {
                        Some(digits) => with_time_digits(own, digits),
                        None => own,
                    });
                    known.add(field.clone());
                    expressions.insert(field.name().clone(), expr.clone());
                    fields.push(field);
                    computed.push(Some(expr));
                }
                ColumnSource::Physical | ColumnSource::Metadata { .. } => {
                    fields.push(column.field.clone());
                    computed.push(None);
                }
            }
        }

        let schema: SchemaRef = Arc::new(Schema::new(fields));
        let watermark = bind_watermark(session, &def, &schema)?;
        let own = OnError::of_table(&def.options).map_err(|e| e.at(span))?;
        let skips_unreadable = matches!(own, Some((_, true)));
        let on_error = own.filter(|_| !skips_unreadable).map(|(policy, _)| policy);
        let alignment = match &watermark {
            Some(_) => Alignment::read(&def.options).map_err(|e| in_table(e, &def.name, span))?,
            None => Alignment::default(),
        };

        let is_complete = def.options.bool(table_options::CHANGELOG_COMPLETE).map_err(|e| in_table(e, &def.name, span))?;
        let is_complete = is_complete.unwrap_or(false);
        let filters_changelog = def.options.bool(table_options::CHANGELOG_FILTER).map_err(|e| in_table(e, &def.name, span))?;
        let condition = option_condition::bind(session, &def).map_err(|e| in_table(e, &def.name, span))?;

        Ok(Self {
            def,
            schema,
            computed,
            volatile,
            watermark,
            condition,
            on_error,
            skips_unreadable,
            alignment,
            changes_repeat: None,
            is_complete,
            filters_changelog: filters_changelog.unwrap_or(false),
        })
    }
}

/// The columns that a computed column may read.
struct Known {
    fields: Vec<FieldRef>,
    /// Column indexes by lower-case name.
    places: HashMap<String, Vec<usize>>,
}

impl Known {
    fn of(fields: Vec<FieldRef>) -> Self {
        let mut known = Self { fields: Vec::with_capacity(fields.len()), places: HashMap::new() };
        for field in fields {
            known.add(field);
        }
        known
    }

    fn add(&mut self, field: FieldRef) {
        self.places.entry(field.name().to_lowercase()).or_default().push(self.fields.len());
        self.fields.push(field);
    }

    /// The columns named in `expr`. This keeps planning time independent of the table's width.
    fn named_in(&self, expr: &sqlparser::ast::Expr) -> Result<DFSchemaRef, DataFusionError> {
        let mut found = BTreeSet::new();
        let _: ControlFlow<()> = walk::expressions(expr, |part| {
            let names = match part {
                sqlparser::ast::Expr::Identifier(name) => std::slice::from_ref(name),
                sqlparser::ast::Expr::CompoundIdentifier(names) => names.as_slice(),
                _ => Default::default(),
            };
            found.extend(names.iter().filter_map(|name| self.places.get(&name.value.to_lowercase())).flatten().copied());
            ControlFlow::Continue(())
        });
        dfschema(&found.into_iter().map(|at| self.fields[at].clone()).collect::<Vec<_>>())
    }
}

/// Why a watermark expression is not a function of its row: it reads no column, or is volatile.
fn not_of_the_row(expr: &Expr) -> Option<String> {
    let mut volatile = None;
    let mut reads_column = false;
    let _always_walks = expr.apply(|part| {
        match part {
            Expr::Column(_) => reads_column = true,
            Expr::ScalarFunction(call) if call.func.signature().volatility == Volatility::Volatile => {
                volatile = Some(format!("{}()", call.func.name()));
            }
            _ => {}
        }
        Ok(TreeNodeRecursion::Continue)
    });

    volatile.or_else(|| (!reads_column).then(|| "constants alone".to_owned()))
}

fn dfschema(fields: &[FieldRef]) -> Result<DFSchemaRef, DataFusionError> {
    unqualified(&Schema::new(fields.to_vec()))
}

/// Plans one expression over columns, with types coerced. `what` names the context in errors.
pub(crate) fn plan_expr(
    session: &Session,
    ast: &sqlparser::ast::Expr,
    schema: &DFSchemaRef,
    what: &str,
) -> Result<Expr, DataFusionError> {
    table_check::without_subqueries(ast, what)?;
    let mut ast = ast.clone();
    session.apply_semantics(&mut ast)?;
    synonyms::write_out_in_job(&mut ast, &|name| session.has_function(name)).map_err(crate::diagnostics::external)?;
    letter_case::resolve_expr(&mut ast, schema.as_arrow());

    let plan = |ast: &sqlparser::ast::Expr| {
        let written = |ast| SqlToRel::new(session).sql_to_expr(ast, schema, &mut PlannerContext::new());
        let mut marked = ast.clone();
        let is_marked = deep_syntax::mark(&mut marked);
        let expr = written(marked).or_else(|error| if is_marked { written(ast.clone()) } else { Err(error) })?;
        table_check::of_one_row(&expr, what)?;

        let input = LogicalPlan::EmptyRelation(EmptyRelation { produce_one_row: false, schema: schema.clone() });
        let plan = LogicalPlan::Projection(Projection::try_new(vec![expr.alias("__expr")], Arc::new(input))?);
        let plan = if is_marked { deep_syntax::whole(plan)? } else { plan };
        let plan = text_types::jobs::apply(plan)?;
        match analyze(plan, session.options(), session.zone())? {
            LogicalPlan::Projection(done) => {
                let expr = done.expr.into_iter().next().ok_or_else(|| DataFusionError::Internal("no expression".into()))?;
                constants::check_expr(&expr, schema, ast)?;
                Ok(expr.unalias())
            }
            other => Err(DataFusionError::Internal(format!("analysis gave {}", other.display()))),
        }
    };
    plan(&ast).map_err(|error| letter_case::located(&ast, error))
}

/// Replaces the chosen computed columns with their expressions.
fn substitute(expr: &Expr, computed: &HashMap<String, Expr>, is_chosen: fn(&Expr) -> bool) -> Result<Expr, DataFusionError> {
    expr.clone()
        .transform_up(|e| {
            Ok(match &e {
                Expr::Column(column) => match computed.get(&column.name).filter(|with| is_chosen(with)) {
                    Some(with) => Transformed::yes(with.clone()),
                    None => Transformed::no(e),
                },
                _ => Transformed::no(e),
            })
        })
        .map(|t| t.data)
}

/// The connector of a table.
pub(crate) fn connector_of(def: &TableDef) -> Result<&'static crate::connect::ConnectorSpec> {
    let Some(name) = def.options.text("connector") else {
        let error =
            Diagnostic::new(Code::MissingOption, format!("table `{}` is missing the option 'connector'", def.name)).at(def.span);
        return Err(match def.options.text("connector.type") {
            Some(old) => error.hint(format!(
                "'connector.type' is the syntax of Flink before 1.11; write 'connector' = '{old}', 'format' instead of 'format.type', and 'path' instead of 'connector.path'"
            )),
            None => error.hint(format!("write WITH ('connector' = '…'); available: {}", connector_names(def))),
        });
    };

    let connector = def.options.connectors().require(name);
    connector.map(Connector::spec).map_err(|error| error.at(def.options.span("connector").unwrap_or(def.span)))
}

/// Whether the name of the table's format begins with one of `producers`.
pub(crate) fn has_format_of(options: &Options, producers: &[&str]) -> bool {
    let is_of_producer = |name: &str| producers.iter().any(|producer| name.to_ascii_lowercase().starts_with(producer));
    options.iter().any(|(key, name)| matches!(key, "format" | "value.format") && is_of_producer(&name))
}

fn connector_names(def: &TableDef) -> String {
    def.options.connectors().specs().map(|c| c.name).collect::<Vec<_>>().join(", ")
}

/// Adds the table's name and span to a connector error.
pub(crate) fn in_table(error: Diagnostic, name: &str, span: crate::error::Span) -> Diagnostic {
    let place = error.span.unwrap_or(span);
    let known = format!("table `{name}`: ");
    let message = if error.message.starts_with(&known) { error.message } else { known + &error.message };
    Diagnostic { message, ..error }.at(place)
}
