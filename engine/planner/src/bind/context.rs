//! The context that we provide to DataFusion's planner: tables, functions, types, window table functions.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, OnceLock};

use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::config::ConfigOptions;
use datafusion::common::{Result, TableReference};
use datafusion::execution::{FunctionRegistry, SessionState, SessionStateBuilder};
use datafusion::logical_expr::planner::{ContextProvider, ExprPlanner, RelationPlanner, TypePlanner};
use datafusion::logical_expr::{AggregateUDF, HigherOrderUDF, LogicalPlan, ScalarUDF, TableSource, WindowUDF};
use datafusion::prelude::SessionConfig;

use super::aggregates::PlannedAggregate;
use super::choice::Chooser;
use super::date_interval::DateInterval;
use super::field_access::FieldAccess;
use super::join_marker;
use super::large::deep_syntax::Parts;
use super::pattern::{PatternPlanner, navigation};
use super::types::by_type::TypedRewrites;
use super::unnest::UnnestPlanner;
use super::user_functions::registry::UserFunctions;
use super::views::View;
use super::windows::window_call::WindowTvfPlanner;
use super::windows::window_functions;
use crate::bind::types::long_numbers::IsLong;
use crate::diagnostics::external;
use crate::error::{Code, Diagnostic};
use crate::functions::with_rounded_json;
use crate::normalize::functions::{dot_all, postgres_types};
use crate::normalize::{any_element, flink};
use crate::operators::aggregate::AggregateFunction;
use crate::parse::types;
use crate::settings::edition::Edition;
use crate::settings::functions::Semantics;
use crate::settings::logical_rules::LogicalRules;
use crate::settings::version::PlanRule;
use crate::time::Zone;
use crate::workarounds::long_product::LongProduct;

/// A relation that a query may read.
#[derive(Clone)]
pub(crate) enum Relation {
    /// A leaf of logical plans: a table of the catalog, or a stream or materialized view that is run once.
    Leaf(Arc<Leaf>),
    /// A view: its plan stands in for its name.
    View(Arc<View>),
}

/// The kind of a leaf; `name` is the key into the builder's tables or shared streams.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum LeafKind {
    /// `CREATE TABLE` and `CREATE SOURCE`.
    Table,
    /// `CREATE STREAM` and `CREATE MATERIALIZED VIEW`.
    Shared,
}

/// A table source without data: only planning sees it.
#[derive(Debug, Clone)]
pub(crate) struct Leaf {
    /// The relation's name as created.
    pub name: String,
    /// The kind of relation.
    pub kind: LeafKind,
    /// Its columns.
    pub schema: SchemaRef,
    /// The column for which a table declares a watermark.
    pub event_time: Option<usize>,
    /// For a view, [`long_numbers::of_view`](super::types::long_numbers::of_view).
    pub long_columns: Vec<IsLong>,
}

impl TableSource for Leaf {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }
}

/// Names and functions of one job while it is planned.
pub(crate) struct Session {
    /// Only its functions and planners are read.
    state: &'static SessionState,
    options: Arc<ConfigOptions>,
    relations: HashMap<String, Relation>,
    expr_planners: Vec<Arc<dyn ExprPlanner>>,
    relation_planners: Vec<Arc<dyn RelationPlanner>>,
    type_planner: Arc<dyn TypePlanner>,
    pub functions: UserFunctions,
    pub semantics: Semantics,
    zone: Zone,
}

/// State shared by all jobs. Building it takes longer than planning a small job.
fn shared_state() -> Result<&'static SessionState> {
    static STATE: OnceLock<SessionState> = OnceLock::new();

    if let Some(state) = STATE.get() {
        return Ok(state);
    }

    let mut config = SessionConfig::new();
    read_as_ours(config.options_mut());
    let mut state = SessionStateBuilder::new().with_config(config).with_default_features().build();
    crate::functions::register(&mut state)?;

    for (function, names) in AggregateFunction::NAMES {
        if *function != AggregateFunction::Count {
            state.register_udaf(Arc::new(AggregateUDF::from(PlannedAggregate::new(*function, names))))?;
        }
    }

    for function in super::statistics::of_jobs() {
        state.register_udaf(Arc::new(function))?;
    }

    for function in window_functions::window_functions() {
        state.register_udwf(Arc::new(function))?;
    }

    Ok(STATE.get_or_init(|| state))
}

impl Session {
    pub(crate) fn new(edition: Edition, rules: LogicalRules) -> Result<Self> {
        let state = shared_state()?;
        let mut options = state.config_options().as_ref().clone();
        options.extensions.insert(edition);
        options.extensions.insert(rules);

        Ok(Self {
            // Our planners go first, since the first match wins.
            expr_planners: own_planners().into_iter().chain(state.expr_planners().iter().cloned()).collect(),
            state,
            options: Arc::new(options),
            relations: HashMap::new(),
            relation_planners: vec![
                Arc::new(WindowTvfPlanner { zone: Zone::UTC }),
                Arc::new(UnnestPlanner),
                Arc::new(PatternPlanner),
            ],
            type_planner: Arc::new(types::TideraceTypes),
            functions: UserFunctions::default(),
            semantics: Semantics::default(),
            zone: Zone::UTC,
        })
    }

    /// Sets the time zone for subsequent statements.
    pub(crate) fn set_zone(&mut self, zone: Zone) {
        self.zone = zone;
        self.relation_planners = vec![Arc::new(WindowTvfPlanner { zone }), Arc::new(UnnestPlanner), Arc::new(PatternPlanner)];
    }

    /// Applies `sql.functions` to the calls that the user wrote, decodes BYTEA literals, and expands ANY and PostgreSQL's
    /// documents and UUIDs.
    pub(crate) fn apply_semantics(&self, syntax: &mut impl sqlparser::ast::VisitMut) -> Result<()> {
        let rules = LogicalRules::of(&self.options);
        super::types::text_literals::decode_bytea(syntax, &rules)?;
        postgres_types::expand(syntax, &|name| self.has_function(name)).map_err(external)?;

        let is_flink = self.semantics == Semantics::Flink;
        dot_all::apply(syntax, is_flink, &|| rules.uses(PlanRule::DotMatchesNewline)).map_err(external)?;
        crate::normalize::functions::json_paths::apply(syntax, &|| rules.uses(PlanRule::JsonValues)).map_err(external)?;

        if is_flink {
            crate::normalize::clauses::pattern::skip_as_in_flink(syntax);
            flink::results::apply(syntax, &|| rules.uses(PlanRule::FlinkResults)).map_err(external)?;
        }

        any_element::expand(syntax, &|| rules.uses(PlanRule::ThreeValuedAny)).map_err(external)
    }

    /// `table.local-time-zone`.
    pub(crate) fn zone(&self) -> Zone {
        self.zone
    }

    pub(crate) fn options(&self) -> &Arc<ConfigOptions> {
        &self.options
    }

    pub(crate) fn define(&mut self, name: &str, relation: Relation) {
        self.relations.insert(name.to_owned(), relation);
    }

    /// The plans of the plain views, by name.
    pub(crate) fn views(&self) -> impl Iterator<Item = (&str, &LogicalPlan)> {
        self.relations.iter().filter_map(|(name, relation)| match relation {
            Relation::View(view) => Some((name.as_str(), view.plan())),
            Relation::Leaf(_) => None,
        })
    }

    pub(crate) fn forget(&mut self, name: &str) {
        self.relations.remove(name);
    }

    /// Whether a built-in function of any kind has this name.
    pub(crate) fn is_built_in(&self, name: &str) -> bool {
        self.state.scalar_functions().contains_key(name)
            || self.state.aggregate_functions().contains_key(name)
            || self.state.window_functions().contains_key(name)
            || self.state.higher_order_functions().contains_key(name)
    }

    /// The columns of a table or view.
    pub(crate) fn schema_of(&self, name: &str) -> Option<SchemaRef> {
        Some(self.get_table_source(TableReference::bare(name)).ok()?.schema())
    }

    /// Whether a function of any kind has this name.
    pub(crate) fn has_function(&self, name: &str) -> bool {
        self.get_function_meta(name).is_some() || self.get_aggregate_meta(name).is_some() || self.get_window_meta(name).is_some()
    }

    fn relation(&self, name: &TableReference) -> Result<&Relation> {
        let wanted = name.table();
        if let Some(found) = self.relations.get(wanted) {
            return Ok(found);
        }

        let mut near = self.relations.iter().filter(|(key, _)| key.eq_ignore_ascii_case(wanted));
        match (near.next(), near.next()) {
            (Some((_, found)), None) => Ok(found),
            (Some((a, _)), Some((b, _))) => Err(external(
                Diagnostic::new(Code::AmbiguousName, format!("`{wanted}` is ambiguous: it could be `{a}` or `{b}`"))
                    .hint("write it in double quotes"),
            )),
            _ => {
                const NAMES_SHOWN_MAX: usize = 50;

                let mut names: Vec<&str> = self.relations.keys().map(String::as_str).collect();
                names.sort_unstable();
                if names.len() > NAMES_SHOWN_MAX {
                    names.splice(NAMES_SHOWN_MAX.., ["…"]);
                }

                let diagnostic = Diagnostic::new(Code::UnknownTable, format!("table or view `{wanted}` does not exist"));
                Err(external(if names.is_empty() {
                    diagnostic.hint("create it before this statement")
                } else {
                    diagnostic.hint(format!("available: {}", names.join(", ")))
                }))
            }
        }
    }

    fn in_plan_version(&self, function: &Arc<ScalarUDF>) -> Arc<ScalarUDF> {
        let earlier = with_rounded_json(function).filter(|_| !LogicalRules::of(&self.options).uses(PlanRule::ExactJsonNumbers));
        earlier.map_or_else(|| function.clone(), Arc::new)
    }

    fn function_name(&self, name: &str) -> String {
        let lower = name.to_ascii_lowercase();
        self.functions.alias(&lower).map_or(lower, str::to_owned)
    }
}

/// Configures DataFusion's planner for our semantics of names, numbers and times.
pub(crate) fn read_as_ours(options: &mut ConfigOptions) {
    options.sql_parser.parse_float_as_decimal = true;
    options.sql_parser.enable_ident_normalization = false;
    options.sql_parser.collect_spans = true;
    options.sql_parser.map_string_types_to_utf8view = true;
    options.execution.time_zone = Some("UTC".into());
}

/// Planners for expressions that DataFusion doesn't support or plans differently.
pub(crate) fn own_planners() -> [Arc<dyn ExprPlanner>; 6] {
    [
        Arc::new(Chooser),
        Arc::new(Parts),
        Arc::new(TypedRewrites),
        Arc::new(DateInterval),
        Arc::new(LongProduct),
        Arc::new(FieldAccess),
    ]
}

impl ContextProvider for Session {
    fn get_table_source(&self, name: TableReference) -> Result<Arc<dyn TableSource>> {
        Ok(match self.relation(&name)? {
            Relation::Leaf(leaf) => leaf.clone(),
            Relation::View(view) => view.clone(),
        })
    }

    fn get_expr_planners(&self) -> &[Arc<dyn ExprPlanner>] {
        &self.expr_planners
    }

    fn get_relation_planners(&self) -> &[Arc<dyn RelationPlanner>] {
        &self.relation_planners
    }

    fn get_type_planner(&self) -> Option<Arc<dyn TypePlanner>> {
        Some(self.type_planner.clone())
    }

    fn get_function_meta(&self, name: &str) -> Option<Arc<ScalarUDF>> {
        let known = self.function_name(name);
        self.functions
            .get(&known)
            .or_else(|| self.state.scalar_functions().get(&known))
            .map(|function| self.in_plan_version(function))
            .or_else(|| join_marker::marker(name))
            .or_else(|| navigation::marker(name))
    }

    fn get_higher_order_meta(&self, name: &str) -> Option<Arc<HigherOrderUDF>> {
        self.state.higher_order_functions().get(&name.to_ascii_lowercase()).cloned()
    }

    fn get_aggregate_meta(&self, name: &str) -> Option<Arc<AggregateUDF>> {
        self.state.aggregate_functions().get(&self.function_name(name)).cloned()
    }

    fn get_window_meta(&self, name: &str) -> Option<Arc<WindowUDF>> {
        self.state.window_functions().get(&name.to_ascii_lowercase()).cloned()
    }

    fn get_variable_type(&self, _names: &[String]) -> Option<DataType> {
        None
    }

    fn options(&self) -> &ConfigOptions {
        &self.options
    }

    fn udf_names(&self) -> Vec<String> {
        self.state.scalar_functions().keys().cloned().collect()
    }

    fn higher_order_function_names(&self) -> Vec<String> {
        self.state.higher_order_functions().keys().cloned().collect()
    }

    fn udaf_names(&self) -> Vec<String> {
        self.state.aggregate_functions().keys().cloned().collect()
    }

    fn udwf_names(&self) -> Vec<String> {
        self.state.window_functions().keys().cloned().collect()
    }
}
