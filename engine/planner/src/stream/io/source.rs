//! Turns `CREATE TABLE` into a source node: the columns that the job reads, computed columns, the watermark, `on_error`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef, TimeUnit};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, DFSchemaRef, DataFusionError, ScalarValue};
use datafusion::logical_expr::{BinaryExpr, Cast, Expr, Operator};
use tiderace_base::record_stamp::RECORD_STAMP;

use super::changelog::{self, Checks, KeyedChanges};
use super::declared_length::of_source;
use super::{composite, computed, copies, positions, reload, upserts, uuid_columns};
use crate::bind::table::{PlannedTable, connector_of, in_table};
use crate::catalog::ColumnSource;
use crate::compile::physical;
use crate::connect::filesystem::FILE_RECORD;
use crate::connect::reload::RELOAD_STEP;
use crate::connect::table_options::CHANGELOG_FILTER;
use crate::connect::{Connector, ConnectorSpec, ScanHints, SourceRef, TableSpec, UNCHANGED, UPSERT_KEY, memory};
use crate::diagnostics::diagnose;
use crate::error::{Code, Diagnostic, Result};
use crate::expr::{self, clock, references, unqualified};
use crate::functions::{cuts_times, least_digits, time_cut};
use crate::operators::RowPolicy;
use crate::operators::chain::{FusedChain, PLACE_COLUMNS};
use crate::optimize::usage::{ColumnUsage, TableUsage};
use crate::parse::types::is_uuid;
use crate::runtime::graph::SourceSpec;
use crate::settings::version::PlanRule;
use crate::settings::{LengthPolicy, OnError};
use crate::stream::builder::Builder;
use crate::stream::op::SourceOp;
use crate::stream::op::StreamOp;
use crate::stream::plan::NodeInfo;
use crate::stream::properties::{ChangeKind, Stream, TimeRole};
use crate::stream::row_identity;
use crate::stream::sql_text::{Names, own_names, spell};
use crate::time::WatermarkSpec;
use crate::tree::Walk;

/// The tables of a job, their usage, and the sources built so far.
pub(crate) struct Tables<'t> {
    pub planned: &'t HashMap<String, PlannedTable>,
    pub usages: BTreeMap<String, TableUsage>,
    pub built: HashMap<String, Stream>,
}

/// Adds the source node of a table that some query reads.
pub(crate) fn build(builder: &mut Builder<'_>, name: &str) -> Result<Stream> {
    build_as(builder, name, false)
}

/// `is_fed`: the table is in memory, and its source has turned out to retract rows.
fn build_as(builder: &mut Builder<'_>, name: &str, is_fed: bool) -> Result<Stream> {
    let planned = builder
        .tables
        .planned
        .get(name)
        .ok_or_else(|| Diagnostic::new(Code::Internal, format!("the table `{name}` is not planned")))?;

    let mut usage = builder.tables.usages.get(name).cloned().unwrap_or_default();
    let upsert_key = upserts::key_of_planned(builder, name, planned)?;
    let checks = upsert_key.is_none().then(|| Checks::of(builder, name, planned, is_fed, &mut usage));

    for column in upsert_key.into_iter().flatten() {
        usage.add_column(*column, ColumnUsage::Whole);
    }

    let wanted = wanted_columns(planned, &mut usage)?;
    let read = read_columns(planned, &wanted, &usage)?;
    let spec = connector_of(&planned.def)?;
    let make = spec.source.ok_or_else(|| {
        Diagnostic::new(Code::InvalidOption, format!("cannot read `{name}`: connector '{}' only supports writing", spec.name))
            .at(planned.def.span)
    })?;
    let policy = planned.on_error.as_ref().map_or(builder.policy, OnError::policy);

    // Appended after the table's columns, to locate rows that are rejected later.
    // Upserts are stored as they are read, and `on_error` must not change what is stored.
    let mut places = if policy == RowPolicy::DeadLetter && upsert_key.is_none() { place_columns(spec) } else { Vec::new() };
    if upsert_key.is_none() {
        places.extend(positions::columns(builder, &planned.def, spec));
    }

    if upsert_key.is_some() {
        // No row may be skipped, as it replaces another.
        usage.only = None;
    }

    let mut scan =
        Scan { name, planned, connector: spec, upsert_key, usage, wanted, read, places, has_stamps: false, has_marks: false };
    let (mut source, is_of_connector) = scan.create_source(builder, make, checks.as_ref())?;

    // Its options don't show that, and the checks may need more columns.
    if !is_fed && spec.name == memory::SPEC.name && !source.capabilities().is_append_only {
        return build_as(builder, name, true);
    }

    // A program or a test may feed a table of changes with only inserts.
    let is_append_only = is_of_connector && spec.name != memory::SPEC.name && source.capabilities().is_append_only;
    if planned.filters_changelog && is_append_only {
        let message = format!("table `{name}` is append-only, so '{CHANGELOG_FILTER}' has no effect");
        return Err(Diagnostic::new(Code::InvalidOption, message)
            .at(planned.def.options.span(CHANGELOG_FILTER).unwrap_or(planned.def.span))
            .hint(format!("remove '{CHANGELOG_FILTER}'; the job keeps no rows of this table for their deletes")));
    }

    if !source.capabilities().is_append_only && row_identity::ttl_us_behind(builder, name).is_some() {
        let mut unread = row_identity::of_table(planned);
        unread.retain(|at| scan.usage.columns.get(at) != Some(&ColumnUsage::Whole));
        if !unread.is_empty() && builder.uses(PlanRule::ExpiringRowIdentity) {
            let usage = builder.tables.usages.entry(name.to_owned()).or_default();
            for at in unread {
                usage.add_column(at, ColumnUsage::Whole);
            }
            return build_as(builder, name, is_fed);
        }
    }

    if let Some((at, values)) = scan.only_values()
        && let Some(restricted) = source.capabilities().pushdown.and_then(|source| source.restrict(at, &values))
    {
        source = restricted;
    }

    let reloads = source.capabilities().reloads;
    let mut stream = scan.add_source(builder, source)?;
    if reloads {
        stream = reload::add(builder, planned, &scan.wanted, stream)?;
    }
    scan.add_changelog_nodes(builder, stream, checks)
}

/// The columns that the source node emits: those read, and the time column, which is added to `usage`.
fn wanted_columns(planned: &PlannedTable, usage: &mut TableUsage) -> Result<Vec<usize>> {
    let span = planned.def.span;
    let mut wanted: Vec<usize> = usage.columns.keys().copied().collect();
    if let Some((time, expr)) = &planned.watermark {
        wanted.push(*time);
        usage.add_column(*time, ColumnUsage::Whole);
        let all = unqualified(&planned.schema).map_err(|e| diagnose(&e, span))?;
        wanted.extend(references(std::iter::once(expr), &all).map_err(|e| diagnose(&e, span))?);
    }

    wanted.sort_unstable();
    wanted.dedup();
    Ok(wanted)
}

/// The columns that the connector must decode to produce the `wanted` ones.
fn read_columns(planned: &PlannedTable, wanted: &[usize], usage: &TableUsage) -> Result<Vec<(usize, ColumnUsage)>> {
    let mut read: BTreeMap<usize, ColumnUsage> = BTreeMap::new();
    let mut add = |column: usize, usage: ColumnUsage| match read.get_mut(&column) {
        Some(all) => all.add(usage),
        None => {
            read.insert(column, usage);
        }
    };

    for column in wanted {
        match &planned.computed[*column] {
            Some(expr) => {
                for (column, usage) in fields_read(expr, &planned.schema).map_err(|e| diagnose(&e, planned.def.span))? {
                    add(column, usage);
                }
            }
            None => add(*column, usage.columns.get(column).cloned().unwrap_or(ColumnUsage::Whole)),
        }
    }

    Ok(read.into_iter().collect())
}

/// How a job reads one table.
struct Scan<'t> {
    name: &'t str,
    planned: &'t PlannedTable,
    connector: &'static ConnectorSpec,
    upsert_key: Option<&'t [usize]>,
    usage: TableUsage,
    /// The table's columns that the source node emits.
    wanted: Vec<usize>,
    /// The table's columns that the connector decodes.
    read: Vec<(usize, ColumnUsage)>,
    /// The hidden columns after the table's, with their metadata keys.
    places: Vec<(FieldRef, &'static str)>,
    /// Whether a hidden column has the stamps of records.
    has_stamps: bool,
    /// Whether a hidden column marks the values that an update has omitted.
    has_marks: bool,
}

impl<'t> Scan<'t> {
    /// The fields of the columns that the connector decodes.
    fn read_fields(&self) -> Vec<FieldRef> {
        let mut fields: Vec<FieldRef> =
            self.read.iter().map(|(at, usage)| narrowed(&self.planned.schema.fields()[*at], usage)).collect();
        if let Some(key) = self.upsert_key {
            // A delete has nothing but its key.
            for (field, _) in fields.iter_mut().zip(&self.read).filter(|(_, (at, _))| !key.contains(at)) {
                Arc::make_mut(field).set_nullable(true);
            }
        }
        fields
    }

    fn read_indexes(&self) -> Vec<usize> {
        self.read.iter().map(|(column, _)| *column).collect()
    }

    /// The index of a table's column among those that the connector decodes.
    fn read_position(&self, column: usize) -> Option<usize> {
        self.read.iter().position(|(read, _)| *read == column)
    }

    /// If all readers keep only some values of one decoded column: its index and those values.
    fn only_values(&self) -> Option<(usize, Vec<ScalarValue>)> {
        let readers = self.usage.only.as_ref()?;
        let (first, _) = readers.first()?;
        let at = self.read_position(*first)?;
        if readers.iter().any(|(column, _)| column != first) || self.planned.computed[*first].is_some() {
            return None;
        }
        // The source may spell a UUID in another way.
        if is_uuid(self.planned.schema.field(*first)) {
            return None;
        }
        Some((at, readers.iter().flat_map(|(_, values)| values.clone()).collect()))
    }

    /// The table as its source sees it. `declared` are its physical columns.
    fn table_spec(&self, declared: &[usize]) -> TableSpec<'t> {
        let Self { name, planned, .. } = *self;
        let mut fields = self.read_fields();
        fields.extend(self.places.iter().map(|(field, _)| field.clone()));

        let mut metadata: Vec<(usize, String)> = self
            .read
            .iter()
            .enumerate()
            .filter_map(|(at, (column, _))| match &planned.def.columns[*column].source {
                ColumnSource::Metadata { key, .. } => Some((at, key.clone())),
                ColumnSource::Physical | ColumnSource::Computed(_) => None,
            })
            .collect();
        metadata.extend(self.places.iter().enumerate().map(|(at, (_, key))| (self.read.len() + at, (*key).to_owned())));

        let primary_key: Option<Vec<usize>> = planned.def.primary_key.iter().map(|c| self.read_position(*c)).collect();
        TableSpec {
            name,
            schema: Arc::new(Schema::new(fields)),
            physical: Arc::new(Schema::new(declared.iter().map(|at| planned.schema.fields()[*at].clone()).collect::<Vec<_>>())),
            metadata,
            primary_key: primary_key.unwrap_or_default(),
            partitioned_by: planned.def.partitioned_by.iter().filter_map(|c| declared.iter().position(|p| p == c)).collect(),
            options: &planned.def.options,
        }
    }

    /// Creates the source, and adds the hidden columns that it has to deliver. Also returns whether it is the connector's, and not
    /// one that a program supplies.
    fn create_source(
        &mut self,
        builder: &Builder<'_>,
        make: fn(&TableSpec<'_>) -> Result<SourceRef>,
        checks: Option<&Checks>,
    ) -> Result<(SourceRef, bool)> {
        let Self { name, planned, upsert_key, .. } = *self;
        let span = planned.def.span;
        let declared: Vec<usize> = (0..planned.def.columns.len())
            .filter(|at| matches!(planned.def.columns[*at].source, ColumnSource::Physical))
            .collect();
        let table = self.table_spec(&declared);

        let of_program = builder.program.map_or(Ok(None), |program| program.source(&table));
        if let Some(source) = of_program.map_err(|e| in_table(e, name, span))? {
            return Ok((source, false));
        }

        self.has_marks = upsert_key.is_some() && upserts::fills_unchanged(builder, name, planned, &self.read_indexes());
        let needs_stamps = checks.is_none_or(|checks| checks.is_empty() && copies::needs_stamps(builder, name, planned));
        self.has_stamps = needs_stamps && upserts::needs_order(builder, &planned.def);

        let physical = declared.iter().map(|at| for_connector(planned, *at, upsert_key.unwrap_or_default()));
        let mut table = TableSpec { physical: Arc::new(Schema::new(physical.collect::<Vec<_>>())), ..table };
        let connector = table.options.connectors().connector(self.connector.name);
        let reloads = connector.is_some_and(Connector::can_reload) && reload::keeps_rows(builder, planned, &self.wanted);
        let hidden = [
            self.has_stamps.then_some(("__stamp", RECORD_STAMP, DataType::BinaryView)),
            self.has_marks.then_some(("__unchanged", UNCHANGED, DataType::BinaryView)),
            reloads.then_some(("__reload_step", RELOAD_STEP, DataType::Int8)),
        ];
        for (name, key, data_type) in hidden.into_iter().flatten() {
            let field = Arc::new(Field::new(name, data_type, true));
            table.metadata.push((table.schema.fields().len(), key.to_owned()));
            table.schema = Arc::new(Schema::new([&table.schema.fields()[..], std::slice::from_ref(&field)].concat()));
            self.places.push((field, key));
        }

        let source = match connector.and_then(Connector::composite_planner) {
            Some(compose) => {
                let watermark = planned.watermark.clone().map(|(time, expr)| (time, without_calendar(expr)));
                compose(&table, &composite::declaration(planned, &table.schema, watermark).map_err(|e| diagnose(&e, span))?)
            }
            None => make(&table).and_then(|source| with_hints(builder, planned, &self.usage, source)),
        };

        let source = source.map_err(|e| in_table(e, name, span))?;
        let source = match builder.wrap_source {
            Some(wrap) => wrap(name, source),
            None => source,
        };
        Ok((source, true))
    }

    /// The steps from the source's columns, `base`, to the wanted ones, if they differ. `ahead` are computed first.
    fn chain(
        &self,
        builder: &Builder<'_>,
        source: &SourceRef,
        base: &DFSchemaRef,
        ahead: &BTreeSet<usize>,
    ) -> Result<Option<FusedChain>> {
        let Self { planned, wanted, read, places, .. } = self;
        let span = planned.def.span;

        // Truncate times to their column's declared precision, unless the connector's precision is no higher. UUIDs get
        // their usual spelling.
        let finest = source.capabilities().time_digits;
        let by_name: HashMap<&str, &FieldRef> = base.fields().iter().map(|field| (field.name().as_str(), field)).collect();
        let uuids = uuid_columns::stored(planned);
        let cut = |name: &str| {
            let column = Expr::Column(Column::new_unqualified(name));
            match by_name.get(name) {
                _ if uuids.contains(name) => uuid_columns::canonical(column, &planned.def.name, name),
                Some(field) if cuts_times(field) && finest.is_none_or(|finest| finest > least_digits(field)) => {
                    time_cut(column, field)
                }
                _ => column,
            }
        };

        let is_cut = |name: &str| !matches!(cut(name), Expr::Column(_));
        let with_cuts = |expr: Expr| {
            expr.transform_up(|part| match &part {
                Expr::Column(column) if is_cut(&column.name) => {
                    Ok(Transformed::new(cut(&column.name), true, TreeNodeRecursion::Jump))
                }
                _ => Ok(Transformed::no(part)),
            })
            .map(|done| done.data)
            .map_err(|e| diagnose(&e, span))
        };

        // Evaluate computed columns, then keep only the wanted ones.
        let exprs: Vec<Expr> = wanted
            .iter()
            .map(|at| {
                let name = planned.schema.field(*at).name();
                Ok(match (computed::definition(planned, *at, ahead), planned.def.columns[*at].length) {
                    _ if ahead.contains(at) => cut(name),
                    (Some(expr), _) => with_cuts(expr.clone())?.alias(name),
                    (None, Some(length)) if builder.lengths == LengthPolicy::Error => {
                        of_source(cut(name), length, builder.lengths, &format!("{}.{name}", planned.def.name)).alias(name)
                    }
                    (None, _) if is_cut(name) => cut(name).alias(name),
                    (None, _) => cut(name),
                })
            })
            .chain(places.iter().map(|(field, _)| Ok(Expr::Column(Column::new_unqualified(field.name())))))
            .collect::<Result<_>>()?;

        let has_lengths =
            builder.lengths == LengthPolicy::Error && wanted.iter().any(|at| planned.def.columns[*at].length.is_some());
        let has_cuts = wanted.iter().any(|at| planned.computed[*at].is_none() && is_cut(planned.schema.field(*at).name()));
        let is_identity =
            !has_lengths && !has_cuts && wanted.len() == read.len() && wanted.iter().zip(read).all(|(w, (r, _))| w == r);
        if is_identity {
            return Ok(None);
        }

        let first = ahead.iter().map(|at| Ok(with_cuts(planned.volatile[at].clone())?.alias(planned.schema.field(*at).name())));
        computed::chain(base, first.collect::<Result<_>>()?, exprs).map(Some).map_err(|e| diagnose(&e, span))
    }

    /// Adds the source node.
    fn add_source(&self, builder: &mut Builder<'_>, source: SourceRef) -> Result<Stream> {
        let Self { name, planned, connector, ref wanted, ref places, .. } = *self;
        let span = planned.def.span;
        let base = unqualified(&source.planned().schema()).map_err(|e| diagnose(&e, span))?;
        let mut ahead = computed::volatile_inputs(planned, wanted);
        ahead.retain(|_| builder.uses(PlanRule::ColumnsComputedOnce));

        let chain = self.chain(builder, &source, &base, &ahead)?;
        let schema = chain.as_ref().map_or_else(|| source.planned().schema(), |chain| chain.output().clone());

        let out = unqualified(&schema).map_err(|e| diagnose(&e, span))?;
        let mut roles = vec![TimeRole::None; wanted.len() + places.len()];
        let mut info = NodeInfo::default().detail(format!("connector {}", connector.name));

        for (at, column) in wanted.iter().enumerate() {
            if planned.computed[*column].as_ref().is_some_and(clock::is_proctime) {
                roles[at] = TimeRole::Processing;
            }
        }

        let watermark = match &planned.watermark {
            None => None,
            Some((time, expr)) => {
                let at = wanted.iter().position(|w| w == time).unwrap_or_default();
                roles[at] = TimeRole::Event;
                let all = unqualified(&planned.schema).map_err(|e| diagnose(&e, span))?;
                let own = own_names(&all);
                let spelled = spell(expr, Names { schema: &all, shown: &own });
                info = info.time(format!("{} (watermark {spelled})", planned.schema.field(*time).name()));

                Some(WatermarkSpec {
                    column: at,
                    expr: physical(&without_calendar(expr.clone()), out.as_ref()).map_err(|e| diagnose(&e, span))?,
                    idle_timeout_us: planned.alignment.idle_timeout_us,
                    max_future_us: builder.allowed_future_us,
                    max_drift: planned.alignment.max_drift.clone(),
                })
            }
        };

        let has_watermark = watermark.is_some();
        let changes = if source.capabilities().is_append_only { ChangeKind::Append } else { ChangeKind::Retract };
        let shown_columns = self.read_fields().iter().map(|field| field.name().clone()).collect::<Vec<_>>().join(", ");
        info = info.changes(changes).detail(format!("columns {shown_columns}"));

        if chain.is_some() {
            let own = own_names(&base);
            for column in ahead.iter().chain(wanted.iter().filter(|column| !ahead.contains(column))) {
                if let Some(expr) = computed::definition(planned, *column, &ahead) {
                    let name = planned.schema.field(*column).name();
                    info = info.detail(format!("{name} AS {}", spell(expr, Names { schema: &base, shown: &own })));
                }
            }
        }

        info.text.details.extend(source.planned().notes().into_iter().map(Into::into));
        if let Some(on_error) = &planned.on_error {
            info = info.detail(format!("on_error {on_error}"));
        } else if planned.skips_unreadable {
            info = info.detail(format!("on_error {}", OnError::SKIP_UNREADABLE));
        }

        let policy = planned.read_policy(builder.policy);
        let op = StreamOp::Source(SourceOp { connector: connector.name, spec: SourceSpec { source, chain, watermark } });
        let node = builder.add(op, Vec::new(), schema, info);
        name.clone_into(&mut builder.plan[node].name);

        if let Some(policy) = policy {
            builder.plan[node].policy = policy;
        }

        // Use the table's column names, so that scans find their columns by name.
        Ok(Stream::behind(node, out, roles, changes, has_watermark))
    }

    /// Adds the nodes that check the source's changes, or that turn its upserts into changes if there are no `checks`.
    fn add_changelog_nodes(&self, builder: &mut Builder<'_>, mut stream: Stream, checks: Option<Checks>) -> Result<Stream> {
        let Self { name, planned, upsert_key, has_stamps, has_marks, .. } = *self;
        let wanted = &self.wanted;
        let key = Vec::from_iter(planned.def.primary_key.iter().filter_map(|column| wanted.iter().position(|at| at == column)));
        if has_stamps && upsert_key.is_some() {
            stream = upserts::order(builder, stream, &key, wanted.len())?;
        } else if has_stamps {
            builder.changelogs.copy_stamps.insert(stream.node, stream.roles.len() - 1);
        }

        let source = stream.clone();
        let (stream, midstream_upserts) = match checks {
            Some(checks) => (checks.add(builder, planned, wanted, stream)?, None),
            None => {
                builder.changelogs.checks.entry(name.to_owned()).or_default().is_upserts = true;
                let unchanged = has_marks.then(|| upserts::unchanged(planned, &self.read_indexes(), wanted, wanted.len()));
                let stream = upserts::normalize(builder, stream, key, unchanged);
                let node = changelog::starts_midstream(&planned.def).then_some(stream.node);
                (stream, node)
            }
        };

        if upsert_key.is_some() || changelog::has_changelog_format(&planned.def) && !planned.def.primary_key.is_empty() {
            builder.changelogs.keyed.insert(name.to_owned(), KeyedChanges { source, midstream_upserts });
        }

        Ok(stream)
    }
}

/// Tells a source that has statistics which rows the job needs, and how it computes event times.
fn with_hints(builder: &Builder<'_>, table: &PlannedTable, usage: &TableUsage, source: SourceRef) -> Result<SourceRef> {
    let mut hints = ScanHints::default();
    let schema = source.planned().schema();
    let Some(pushdown) = source.capabilities().pushdown else { return Ok(source) };
    if pushdown.with_hints(&hints)?.is_none() {
        return Ok(source);
    }

    // Enforcing a length may change a value before the filter sees it.
    let has_lengths = builder.lengths == LengthPolicy::Error && table.def.columns.iter().any(|column| column.length.is_some());
    let uuids = uuid_columns::stored(table);
    let reads_uuid = |filter: &Expr| filter.column_refs().iter().any(|column| uuids.contains(column.name.as_str()));
    hints.filter = usage.filter.clone().filter(|filter| !has_lengths && !reads_uuid(filter));

    let condition = table.condition.as_ref().map(|(expr, columns)| physical(expr, columns));
    hints.condition = condition.transpose().map_err(|e| diagnose(&e, table.def.span))?;

    if let Some((time, watermark)) = table.watermark.clone() {
        let exprs = composite::time_exprs(table, &schema, time, without_calendar(watermark));
        hints.has_watermark = true;
        hints.time = exprs.map_err(|e| diagnose(&e, table.def.span))?;
        hints.time_column = schema.index_of(table.schema.field(time).name()).ok();
        hints.max_future_us = builder.allowed_future_us;
    }

    Ok(pushdown.with_hints(&hints)?.unwrap_or(source))
}

/// The hidden columns that give a row's origin, with their metadata keys. Empty if the connector doesn't provide them.
fn place_columns(spec: &ConnectorSpec) -> Vec<(FieldRef, &'static str)> {
    let [file, line, record] = PLACE_COLUMNS;
    let field = |name: &str, kind| Arc::new(Field::new(name, kind, true));

    // A request cannot be looked up later, so a dead letter has the only copy of its record.
    if spec.name == "webhook" {
        return vec![(field(record, DataType::Utf8View), FILE_RECORD)];
    }
    if !spec.metadata.iter().any(|(key, _)| *key == "file.line") {
        return Vec::new();
    }

    vec![
        (field(file, DataType::Utf8View), "file.path"),
        (field(line, DataType::Int64), "file.line"),
        (field(record, DataType::Utf8View), FILE_RECORD),
    ]
}

/// `ts - INTERVAL '4' SECOND` as arithmetic on microseconds. Arrow subtracts intervals by calendar dates, which took half of the time of a
/// pass-through query. Only for intervals without months; other expressions stay.
fn without_calendar(expr: Expr) -> Expr {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) = &expr else { return expr };
    let (Expr::Column(_), Expr::Literal(ScalarValue::IntervalMonthDayNano(Some(span)), _)) = (&**left, &**right) else {
        return expr;
    };

    let day_us = i64::from(span.days).checked_mul(86_400_000_000);
    let Some(delay_us) = day_us.and_then(|days| days.checked_add(span.nanoseconds / 1000)) else { return expr };
    if span.months != 0 || span.nanoseconds % 1000 != 0 {
        return expr;
    }

    let micros = Expr::Cast(Cast::new(left.clone(), DataType::Int64));
    let earlier = Expr::BinaryExpr(BinaryExpr {
        left: Box::new(micros),
        op: Operator::Minus,
        right: Box::new(Expr::Literal(ScalarValue::Int64(Some(delay_us)), None)),
    });
    Expr::Cast(Cast::new(Box::new(earlier), DataType::Timestamp(TimeUnit::Microsecond, None)))
}

/// Which columns, and which fields of them, an expression reads.
fn fields_read(expr: &Expr, schema: &SchemaRef) -> Result<Vec<(usize, ColumnUsage)>, DataFusionError> {
    let mut found = Vec::new();
    expr.apply(|e| {
        if let Some((column, field)) = expr::field_access(e) {
            if let Ok(at) = schema.index_of(&column.name) {
                found.push((at, ColumnUsage::Fields([field.to_owned()].into())));
            }
            return Ok(TreeNodeRecursion::Jump);
        }

        if let Expr::Column(column) = e
            && let Ok(at) = schema.index_of(&column.name)
        {
            found.push((at, ColumnUsage::Whole));
        }

        Ok(TreeNodeRecursion::Continue)
    })?;

    Ok(found)
}

/// A ROW column with only the fields that are read, in their order.
fn narrowed(field: &FieldRef, usage: &ColumnUsage) -> FieldRef {
    let (ColumnUsage::Fields(names), DataType::Struct(all)) = (usage, field.data_type()) else { return field.clone() };
    let kept: Fields = all.iter().filter(|f| names.contains(f.name())).cloned().collect();
    Arc::new(Field::new(field.name(), DataType::Struct(kept), field.is_nullable()).with_metadata(field.metadata().clone()))
}

/// A declared column. Its metadata has its length limit, for connectors that generate values, and says whether it is in the key of
/// a changelog that is read as upserts.
fn for_connector(table: &PlannedTable, column: usize, upsert_key: &[usize]) -> FieldRef {
    let mut field = table.schema.field(column).clone();
    let length = table.def.columns[column].length;
    field.metadata_mut().extend(length.map(|length| ("tiderace.max_length".to_owned(), length.max.to_string())));
    if upsert_key.contains(&column) && changelog::has_changelog_format(&table.def) {
        field.metadata_mut().insert(UPSERT_KEY.to_owned(), String::new());
    }
    Arc::new(field)
}
