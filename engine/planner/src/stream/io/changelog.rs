//! The nodes behind a source of complete changes: they make each retraction match an insert, or find that none does.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::logical_expr::LogicalPlan;
use serde::{Deserialize, Serialize};
use tiderace_base::key::KeyCodec;

use super::keyed_sink::Insert;
use super::prefilter::{self, Narrowed, Prefilters};
use super::readers::{Reader, Readers};
use crate::bind::table::PlannedTable;
use crate::catalog::{ColumnSource, TableDef};
use crate::error::{Code, Result};
use crate::expr::clock;
use crate::ids::NodeId;
use crate::optimize::usage::{ColumnUsage, TableUsage};
use crate::runtime::graph::Route;
use crate::settings::version::PlanRule;
use crate::stream::builder::Builder;
use crate::stream::op::{KnownRowsInput, RowIdentity, StreamOp};
use crate::stream::plan::{Edge, NodeInfo, Retention};
use crate::stream::properties::{ChangeKind, Stream};
use crate::stream::row_identity;

/// Metadata that all changes of a row have in common.
const STABLE_METADATA: &[&str] = &[
    "database_name",
    "schema_name",
    "table_name",
    "database",
    "table",
    "collection_name",
    "topic",
    "source.database",
    "source.schema",
    "source.table",
];
/// The values of `scan.startup.mode` that skip the rows from before the job.
const MIDSTREAM_MODES: &[&str] = &["latest-offset", "committed-offset", "timestamp", "specific-offsets"];

/// What the planner knows about a job's changing tables and keyed sinks.
#[derive(Default)]
pub(crate) struct Changelogs {
    pub readers: Readers,
    pub prefilters: Prefilters,
    /// Those of the tables that have any.
    pub checks: BTreeMap<String, TableChecks>,
    /// Those of the job's checkpoint. They stay when the statement that needed them is removed, as they are the input of the others.
    pub stored_checks: BTreeMap<String, TableChecks>,
    /// The longest `ALLOW LATENESS` of its statements.
    pub lateness_us: i64,
    /// The tables whose changes come in order for each primary key.
    pub keyed: BTreeMap<String, KeyedChanges>,
    /// The unique keys of the subplans that were built and have any.
    pub derived_keys: Vec<(LogicalPlan, Vec<Vec<usize>>)>,
    /// The number of statements that write each table.
    pub statements: HashMap<String, usize>,
    /// The tables that a statement filters and projects into a table with a primary key.
    pub copied: BTreeSet<String>,
    /// The sources that stamp their rows for such a statement, with the column of the stamps.
    pub copy_stamps: BTreeMap<NodeId, usize>,
    /// The statements so far, for the keyed tables that have several.
    pub inserts: BTreeMap<String, Vec<Insert>>,
}

/// The state directly behind a changelog's source. It follows from all readers of the table together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TableChecks {
    /// Whether the changes are read as upserts. There are no other checks then.
    pub is_upserts: bool,
    /// Whether rows are kept to find deletes of unknown ones.
    finds_unknown: bool,
    /// For how long after their time; `None` for ever.
    horizon_us: Option<i64>,
    /// The columns without which these would be other operators, by name.
    columns: BTreeMap<String, ColumnUsage>,
}

/// The changes of a table with a primary key.
pub(crate) struct KeyedChanges {
    /// The source's own output.
    pub source: Stream,
    /// The node that converts upserts, if the source may update and delete rows that it never delivered.
    pub midstream_upserts: Option<NodeId>,
}

pub(crate) fn has_changelog_format(def: &TableDef) -> bool {
    let has_changes = |name: &str| def.options.connectors().format(name).is_some_and(|format| !format.spec.is_append_only);
    def.options.iter().any(|(key, name)| matches!(key, "format" | "value.format") && has_changes(&name))
}

pub(crate) fn starts_midstream(def: &TableDef) -> bool {
    let is_midstream = |mode: &str| MIDSTREAM_MODES.iter().any(|known| known.eq_ignore_ascii_case(mode));
    def.options.iter().any(|(key, mode)| key == "scan.startup.mode" && is_midstream(&mode))
}

/// Whether the table's options show that it may delete rows that it never delivered.
fn may_be_incomplete(def: &TableDef) -> bool {
    let connector = def.options.text("connector").and_then(|name| def.options.connectors().connector(name));
    has_changelog_format(def) || connector.is_some_and(|connector| !connector.takes_records()) && starts_midstream(def)
}

/// Whether a column can differ between the insert and the retraction of one row.
pub(crate) fn varies(table: &PlannedTable, column: usize) -> bool {
    if let Some(expr) = &table.computed[column] {
        let reads_varying = |name: &str| table.schema.index_of(name).is_ok_and(|at| varies(table, at));
        return expr.is_volatile() || clock::needs_time(expr) || expr.column_refs().iter().any(|read| reads_varying(&read.name));
    }
    let ColumnSource::Metadata { key, .. } = &table.def.columns[column].source else { return false };
    !STABLE_METADATA.contains(&key.strip_prefix("value.").unwrap_or(key))
}

/// What a table needs, if its source turns out to retract rows.
pub(crate) struct Checks {
    /// The columns that a retraction takes from its insert.
    restored: Vec<usize>,
    /// Whether a reader could miss the delete of an unknown row.
    finds_unknown: bool,
    /// If only windows could: the event-time column, and how long a row matters after its time.
    horizon: Option<(usize, i64)>,
    /// See [`TableChecks::columns`].
    columns: BTreeMap<String, ColumnUsage>,
}

impl Checks {
    /// Adds to `usage` the columns that identify a row. `is_fed`: a program supplies the table's changes.
    pub(crate) fn of(builder: &Builder<'_>, name: &str, table: &PlannedTable, is_fed: bool, usage: &mut TableUsage) -> Self {
        let def = &table.def;
        let scans = builder.changelogs.readers.of(name);
        let stored = builder.changelogs.stored_checks.get(name).cloned().unwrap_or_default();
        for (column, read) in stored.columns {
            if let Ok(at) = table.schema.index_of(&column) {
                usage.add_column(at, read);
            }
        }

        // A lookup ignores the value of its processing time, and a temporal join needs the time of each change.
        let is_probed = scans.iter().any(|scan| scan.is_probe);
        let has_rows = scans.iter().any(|scan| scan.reader != Reader::Versions);
        let is_restored = |at: &usize| {
            has_rows && varies(table, *at) && !(is_probed && table.computed[*at].as_ref().is_some_and(clock::is_proctime))
        };
        let restored: Vec<usize> = usage.columns.keys().copied().filter(is_restored).collect();

        let is_incomplete = is_fed || may_be_incomplete(def);
        let lacks_key = |columns: &[String]| def.primary_key.iter().any(|at| !columns.contains(table.schema.field(*at).name()));
        let needs_all = scans.iter().any(|scan| match scan.reader {
            Reader::Total => true,
            Reader::Groups => builder.joins.state_ttl_us == 0 || !def.primary_key.is_empty(),
            Reader::Expiring => !def.primary_key.is_empty(),
            Reader::Rows => lacks_key(&scan.columns),
            _ => false,
        });

        let needs_all = needs_all || stored.finds_unknown && stored.horizon_us.is_none();
        let windows = scans.iter().filter_map(|scan| if let Reader::Window(length_us) = scan.reader { length_us } else { None });
        let length_us = windows.max().map(|us| us.saturating_add(builder.changelogs.lateness_us)).or(stored.horizon_us);
        let time = table.watermark.as_ref().map(|(time, _)| *time).filter(|time| usage.columns.contains_key(time));
        let horizon = time.zip(length_us).filter(|_| !needs_all);
        let finds_unknown = is_incomplete && !table.is_complete && (needs_all || horizon.is_some());

        let mut identity = Vec::new();
        if is_incomplete && !restored.is_empty() && builder.uses(PlanRule::RetractedMetadata) {
            identity = row_identity::of_table(table);
        } else if finds_unknown && builder.uses(PlanRule::UnknownDeletes) {
            identity.clone_from(&def.primary_key);
        }

        for column in identity {
            usage.add_column(column, ColumnUsage::Whole);
        }

        // Without a primary key, all columns are the key of the state.
        let is_essential =
            |at: usize| def.primary_key.is_empty() || restored.contains(&at) || horizon.is_some_and(|(time, _)| time == at);
        let essential = usage.columns.iter().filter(|(at, _)| is_essential(**at));
        let columns = essential.map(|(at, read)| (table.schema.field(*at).name().clone(), read.clone())).collect();
        Self { restored, finds_unknown, horizon, columns }
    }

    /// Whether the table's readers get its changes straight from the source.
    pub(crate) fn is_empty(&self) -> bool {
        self.restored.is_empty() && !self.finds_unknown
    }

    /// Adds the nodes behind `source`, whose first columns are the columns `wanted` of the table.
    pub(crate) fn add(
        &self,
        builder: &mut Builder<'_>,
        table: &PlannedTable,
        wanted: &[usize],
        source: Stream,
    ) -> Result<Stream> {
        if source.kind == ChangeKind::Append {
            return Ok(source);
        }

        let keeps_rows = self.finds_unknown && builder.version.has(PlanRule::UnknownDeletes);
        let restores = !self.restored.is_empty() && builder.uses(PlanRule::RetractedMetadata);
        if keeps_rows || restores {
            let horizon_us = self.horizon.map(|(_, length_us)| length_us);
            let checks = TableChecks { is_upserts: false, finds_unknown: keeps_rows, horizon_us, columns: self.columns.clone() };
            builder.changelogs.checks.insert(table.def.name.clone(), checks);
        }

        let narrowed = if keeps_rows { prefilter::narrow(builder, table, wanted, &source, restores)? } else { None };
        let is_narrowed = narrowed.is_some();
        let Narrowed { stream: mut source, columns: wanted, has_result, has_flag } =
            narrowed.unwrap_or_else(|| Narrowed { stream: source, columns: wanted.to_vec(), has_result: false, has_flag: false });
        let mut schema = builder.plan[source.node].schema.clone();
        let mut detail = "finds deletes of rows that were never inserted".to_owned();
        if has_flag {
            detail = format!("filter {}; {detail}", source.shown.last().map_or("", String::as_str));
            source = prefilter::without_flag(source).map_err(|e| builder.refuse(&e))?;
            schema = Arc::new(Schema::new(&schema.fields()[..source.roles.len()]));
        }

        let shown = is_narrowed.then(|| source.shown.clone());
        let position = |column: &usize| wanted.iter().position(|at| at == column);
        let is_comparable = |at: &usize| !varies(table, wanted[*at]) && KeyCodec::new(&schema, &[*at]).is_ok();
        let columns: Vec<usize> = (0..wanted.len()).filter(is_comparable).chain(has_result.then_some(wanted.len())).collect();

        // Routing by the primary key keeps its changes in order.
        let key: Option<Vec<usize>> = table.def.primary_key.iter().map(|at| position(at).filter(is_comparable)).collect();
        let mut rows = RowIdentity { route: key.filter(|key| !key.is_empty()).unwrap_or_else(|| columns.clone()), columns };

        let route = if rows.route.is_empty() { Route::Single } else { Route::Hash(rows.route.clone()) };
        let names = |columns: &[usize]| columns.iter().map(|at| schema.field(*at).name().clone()).collect::<Vec<_>>();
        let info =
            NodeInfo::default().changes(ChangeKind::Retract).keys(names(&rows.route)).shown(shown.as_deref().unwrap_or_default());
        let append = |builder: &mut Builder<'_>, input: Stream, op: StreamOp, info: NodeInfo| {
            let edge = Edge { from: input.node, port: input.port, route: route.clone() };
            Stream { node: builder.add(op, vec![edge], schema.clone(), info), ..input }
        };
        let every_row = || {
            let which = if shown.is_some() { "passes the filter and is" } else { "is" };
            Retention::keys(format!("every row that {which} not deleted"))
        };

        let mut stream = source;
        if restores {
            let metadata: Vec<usize> = self.restored.iter().filter_map(position).collect();
            let info = info.clone().state(format!("the {} that each row came with", names(&metadata).join(", ")), every_row());
            stream = append(builder, stream, StreamOp::RestoreMetadata { rows: rows.clone(), metadata }, info);
        }

        let horizon = self.horizon.and_then(|(time, length_us)| Some((position(&time)?, length_us)));
        let time = horizon.map(|(time, _)| time).filter(|time| !rows.columns.contains(time));
        rows.columns.extend(time);

        if self.finds_unknown && !rows.columns.is_empty() && builder.uses(PlanRule::UnknownDeletes) {
            let retention =
                horizon.map_or_else(every_row, |_| Retention::watermark("a row is kept until its windows close".into()));
            let info = info.detail(detail).state("the columns that are read", retention);
            let input = if has_flag { KnownRowsInput::Filtered } else { KnownRowsInput::Changes };
            let op = StreamOp::KnownRows { rows, consistency: builder.consistency, horizon, input };
            stream = append(builder, stream, op, info);
            if horizon.is_none() {
                warn_of_ttl(builder, &table.def);
            }
        }

        Ok(stream)
    }
}

/// A time to live suggests that the state is bounded.
fn warn_of_ttl(builder: &Builder<'_>, def: &TableDef) {
    let is_hinted = builder.changelogs.readers.of(&def.name).iter().any(|scan| scan.reader == Reader::Expiring);
    if is_hinted || builder.joins.state_ttl_us > 0 || builder.joins.ttl_us.is_some_and(|us| us > 0) {
        let what = format!(
            "despite the time to live, the job keeps every current row of `{}`, to find deletes of unknown rows",
            def.name
        );
        let hint = "a total always needs them; other operators only if the table has a PRIMARY KEY that they don't store. \
                    A table with 'scan.changelog.complete' = 'true' is not kept";
        builder.notes.borrow_mut().push(builder.unsupported(Code::UnboundedState, &what, hint));
    }
}
