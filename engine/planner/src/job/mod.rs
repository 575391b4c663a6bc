//! Plans a whole job: takes its statements through all stages.

mod column_origin;
mod describe;
mod history;
pub(crate) mod limit_reached;
pub(crate) mod planner;
pub(crate) mod results;
mod resume;
mod sink_result;
mod sizes;
pub(crate) mod statements;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};

use arrow::datatypes::{Schema, SchemaRef};
use arrow::temporal_conversions::timestamp_us_to_datetime;

use self::history::History;
use self::results::QueryResult;
use crate::catalog::ColumnSource;
use crate::connect::Connectors;
use crate::databases::statement::DatabaseCopy;
use crate::error::{Code, Diagnostic, Span};
use crate::explain::analyze::Analysis;
use crate::explain::{self, ExplainFormat};
use crate::operators::materialize::ViewHandle;
use crate::optimize::moved_conditions::MovedConditions;
use crate::runtime::Tuning;
use crate::runtime::graph::Graph;
use crate::settings::Settings;
use crate::settings::edition::Edition;
use crate::settings::resync::ResyncRequest;
use crate::settings::version::PlanRule;
use crate::stream::io::changelog::TableChecks;
use crate::stream::io::prefilter::Prefilter;
use crate::stream::join::order::JoinOrder;
use crate::stream::plan::StreamNode;
use crate::stream::plan::StreamPlan;
use crate::user_functions::modules::Modules;

/// A planned job.
#[derive(Debug)]
pub struct JobPlan {
    /// The dataflow graph. Empty if the job only prints information.
    pub graph: Graph,
    /// Its settings.
    pub settings: Settings,
    /// What its settings ask of the runtime.
    pub tuning: Tuning,
    /// Its materialized views, by name.
    pub views: BTreeMap<String, ViewHandle>,
    /// The results of bare queries, in order, with [`Planner::collect_results`](planner::Planner::collect_results).
    pub results: Vec<QueryResult>,
    /// The output of SHOW, DESCRIBE and EXPLAIN, in order.
    pub texts: Vec<String>,
    /// Its `EXPLAIN ANALYZE` statements, in order.
    pub analyses: Vec<Analysis>,
    /// Non-fatal diagnostics for the user.
    pub notes: Vec<Diagnostic>,
    /// The tables that it creates, in the order of their statements.
    pub tables: Vec<JobTable>,
    pub(crate) stream: StreamPlan,
    history: History,
    /// The versioned rules that were asked for, each with the first statement that did, if that is known.
    rules_met: BTreeMap<PlanRule, Option<Span>>,
    edition: Edition,
    /// Whether the job sets `plan.version`.
    is_version_set: bool,
    withheld: Vec<PlanRule>,
    definition: OnceLock<String>,
    identity: OnceLock<String>,
    /// See [`Self::shown_sql`].
    shown_sql: String,
    /// What its OPTIONS hints add to the identity.
    hint_identity: String,
    /// Its statements `CREATE DATABASE … AS DATABASE`, whose options are not `Sync`.
    copies: Mutex<Vec<DatabaseCopy>>,
    /// The WebAssembly modules of its functions.
    pub(crate) modules: Modules,
    /// The tables that no query reads or writes.
    unused_tables: Vec<String>,
    /// For each table and sink, the options that give its rows or its position their meaning. No secrets.
    pub(crate) table_options: BTreeMap<String, BTreeMap<String, String>>,
    /// For each table and sink, the options that name its server. No secrets.
    pub(crate) addresses: BTreeMap<String, BTreeMap<String, String>>,
    /// The connectors that it was planned with.
    pub(crate) connectors: Connectors,
    /// See [`Self::resync_requests`].
    resync_requests: BTreeSet<ResyncRequest>,
    /// Its `UID` hints.
    pub(crate) uids: Vec<(Span, String)>,
    /// The nodes whose results an edit has left incomplete, and the time of the checkpoint that it started from.
    pub(crate) incomplete: BTreeMap<usize, i64>,
    /// The joins whose keys have another order than in the SQL.
    pub(crate) join_keys: BTreeMap<usize, Vec<usize>>,
    /// The order of each region of inner joins.
    pub(crate) join_orders: Vec<JoinOrder>,
    /// Which rows it keeps of each changelog that it checks.
    pub(crate) prefilters: BTreeMap<String, Prefilter>,
    /// What it stores of each changelog for the sake of all readers.
    pub(crate) checks: BTreeMap<String, TableChecks>,
    /// Whether each plain view runs once for all its readers.
    pub(crate) shared_views: BTreeMap<String, bool>,
    /// Whether each statement keeps all columns, to break ties as other statements do.
    pub(crate) unpruned: BTreeMap<String, bool>,
    /// For each statement, in their order.
    pub(crate) moved_conditions: Vec<MovedConditions>,
    /// See [`Self::allow_nulls`].
    pub(crate) padded_columns: BTreeMap<usize, BTreeSet<usize>>,
}

/// A table of a job.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct JobTable {
    /// Its name, as spelled when it was created.
    pub name: String,
    /// Its columns, computed ones with the type of their expression.
    pub schema: SchemaRef,
    /// The source of each column's values.
    pub sources: Vec<ColumnSource>,
    /// The columns of the primary key, as indexes; empty without one.
    pub primary_key: Vec<usize>,
}

impl JobPlan {
    /// Its SQL for those who monitor it: without comments, and without the values of settings and of most options.
    #[doc(hidden)]
    #[must_use]
    pub fn shown_sql(&self) -> &str {
        &self.shown_sql
    }

    /// Renders the plan.
    #[must_use]
    pub fn explain(&self, format: ExplainFormat) -> String {
        let mut plan = self.stream.clone();
        for (node, since_us) in &self.incomplete {
            let since = timestamp_us_to_datetime(*since_us).filter(|_| *since_us != 0);
            let since = since.map_or_else(|| "the edit".to_owned(), |time| time.format("%Y-%m-%d %H:%M:%S UTC").to_string());
            plan.nodes[*node].text.details.push(format!("incomplete since {since}").into());
        }
        explain::Explanation { plan: &plan, withheld: &self.withheld, measured: &[] }.render(format)
    }

    /// Lets sink nodes take NULL in these columns: a row that was written before a column was added is retracted without it.
    pub(crate) fn allow_nulls(&mut self, columns: &BTreeMap<usize, BTreeSet<usize>>) {
        for (node, padded) in columns {
            let Some(node) = self.graph.nodes.get_mut(*node) else { continue };
            let fields = node.schema.fields().iter().enumerate();
            let fields =
                fields.map(|(at, field)| field.as_ref().clone().with_nullable(field.is_nullable() || padded.contains(&at)));
            node.schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        }
        self.padded_columns.clone_from(columns);
    }

    /// The text that checkpoints are compared with. It stays the same as long as the job's results and state do.
    #[must_use]
    pub fn definition(&self) -> &str {
        let History { planner, sql, .. } = &self.history;
        self.definition.get_or_init(|| planner.definition(self.edition, self.version(), sql, &self.modules))
    }

    /// The [definition](Self::definition) without the options that may change while the job keeps its checkpoint, such as `on_error`.
    #[must_use]
    pub fn identity(&self) -> &str {
        self.identity.get_or_init(|| self.history.planner.identity(&self.history.sql, self))
    }

    /// A text to hash in order to identify the plan. Unlike [`explain`](Self::explain), it is the same for a new job and for one that
    /// resumes with an earlier plan version, unless the job sets `plan.version`.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        self.modules.digests().fold(explain::fingerprint::render(&self.hashed().stream), |text, (_, digest)| text + &digest)
    }

    /// The edition of its types and values.
    #[must_use]
    pub fn edition(&self) -> Edition {
        self.edition
    }

    /// The rules of later plan versions that would change this plan.
    #[must_use]
    pub fn withheld_rules(&self) -> &[PlanRule] {
        &self.withheld
    }

    /// What its settings ask to resynchronize. Only [`Planner::plan_restore`](planner::Planner::plan_restore) follows them.
    #[must_use]
    pub fn resync_requests(&self) -> &BTreeSet<ResyncRequest> {
        &self.resync_requests
    }

    pub(crate) fn copies(&self) -> Vec<DatabaseCopy> {
        tiderace_base::sync::lock(&self.copies).clone()
    }

    /// The planner that has made it.
    pub(crate) fn planner(&self) -> &planner::Planner {
        &self.history.planner
    }

    /// The choices in which it differs from a new job.
    pub(crate) fn kept_choices(&self) -> &planner::KeptChoices {
        &self.planner().inherited.kept
    }

    /// The connector of a table or sink.
    #[must_use]
    pub fn connector_of(&self, table: &str) -> Option<&str> {
        self.table_options.get(table)?.get("connector").map(String::as_str)
    }

    /// Notes on what the job's SQL meant in earlier plan versions, unless it sets `plan.version`.
    #[must_use]
    pub fn changed_meanings(&self) -> Vec<Diagnostic> {
        let note = |(rule, span): (&PlanRule, &Option<Span>)| {
            let meaning = rule.earlier_meaning()?;
            let earlier = rule.first_version().previous()?;
            let hint = format!(
                "a job with checkpoints of that version keeps its meaning; a new one gets it with SET 'plan.version' = '{earlier}'"
            );
            let message = format!("plan version {earlier} {meaning}; this job has the rule {}", rule.name());
            self.version().has(*rule).then(|| Diagnostic::new(Code::ChangedMeaning, message).hint(hint).at(*span))
        };
        self.rules_met.iter().filter(|_| !self.is_version_set).filter_map(note).collect()
    }

    /// Whether both plans have the same operators, with the same parameters, keys and columns. Options of connectors are not compared.
    #[must_use]
    pub fn has_same_operators(&self, other: &Self) -> bool {
        self.stream == other.stream
    }

    /// Whether any node is stateful, in which case the job can resume from a checkpoint only with unchanged types.
    #[must_use]
    pub fn keeps_state(&self) -> bool {
        self.stream.nodes.iter().any(StreamNode::is_stateful)
    }
}
