//! Turns a statement's query into a sink node: the EMIT clause, the sink's columns and kinds of change, late and rejected rows.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::{DFSchema, DFSchemaRef, ScalarValue};
use datafusion::logical_expr::Expr;
use tiderace_base::key::KeyCodec;

use super::{declared_length, not_null, row_keys, uuid_columns};
use crate::bind::table::{PlannedTable, connector_of, in_table};
use crate::bind::types::coercion;
use crate::catalog::ColumnSource;
use crate::connect::{ChangelogMode, SinkRef, TableSpec};
use crate::diagnostics::diagnose;
use crate::error::{Code, Diagnostic, Result, Span};
use crate::expr::{column_at, unqualified};
use crate::format::columns::is_json;
use crate::ids::NodeId;
use crate::operators::PORT_MAIN;
use crate::parse::interval;
use crate::parse::types::{DeclaredLength, data_type_name, is_uuid};
use crate::runtime::graph::{Route, SinkSpec};
use crate::settings::version::PlanRule;
use crate::settings::{LengthPolicy, OnError};
use crate::stream::builder::Builder;
use crate::stream::emission::{Emission, EmissionMode};
use crate::stream::op::SinkOp;
use crate::stream::op::StreamOp;
use crate::stream::phrase::reworded;
use crate::stream::plan::Edge;
use crate::stream::plan::NodeInfo;
use crate::stream::plan::Retention;
use crate::stream::program::Program;
use crate::stream::properties::{ChangeKind, Stream, TimeRole};
use crate::stream::rank;
use crate::workarounds::row_casts;

/// The target of a statement.
#[derive(Clone)]
pub(crate) struct Target {
    /// Its name, for messages and the node.
    pub name: String,
    /// Its columns.
    pub schema: SchemaRef,
    /// Its declared key, by index; empty without one.
    pub primary_key: Vec<usize>,
    /// The declared length of each column; empty if no column declares one.
    pub lengths: Vec<Option<DeclaredLength>>,
    /// The connector's sink.
    pub sink: SinkRef,
    /// The connector's display name.
    pub connector: String,
}

impl Target {
    /// The sink of a table of the catalog.
    pub(crate) fn table(planned: &PlannedTable, program: Option<&dyn Program>) -> Result<Self> {
        let def = &planned.def;
        let kept: Vec<usize> = def
            .columns
            .iter()
            .enumerate()
            .filter(|(_, c)| match &c.source {
                ColumnSource::Physical => true,
                ColumnSource::Metadata { is_virtual, .. } => !is_virtual,
                ColumnSource::Computed(_) => false,
            })
            .map(|(at, _)| at)
            .collect();

        let schema: SchemaRef =
            Arc::new(Schema::new(kept.iter().map(|at| planned.schema.fields()[*at].clone()).collect::<Vec<_>>()));
        let place = |column: &usize| kept.iter().position(|k| k == column);
        let primary_key: Vec<usize> = def.primary_key.iter().filter_map(place).collect();
        let spec = connector_of(def)?;
        let make = spec.sink.ok_or_else(|| {
            Diagnostic::new(
                Code::InvalidOption,
                format!("cannot write to `{}`: connector '{}' only supports reading", def.name, spec.name),
            )
            .at(def.span)
        })?;

        let metadata = kept
            .iter()
            .enumerate()
            .filter_map(|(at, column)| match &def.columns[*column].source {
                ColumnSource::Metadata { key, .. } => Some((at, key.clone())),
                ColumnSource::Physical | ColumnSource::Computed(_) => None,
            })
            .collect();

        let table = TableSpec {
            name: &def.name,
            schema: schema.clone(),
            physical: schema.clone(),
            metadata,
            primary_key: primary_key.clone(),
            partitioned_by: def.partitioned_by.iter().filter_map(place).collect(),
            options: &def.options,
        };

        let sink = connect(&table, program, make).map_err(|e| in_table(e, &def.name, def.span))?;
        let lengths = kept.iter().map(|at| def.columns[*at].length).collect();
        Ok(Self { name: def.name.clone(), schema, primary_key, lengths, sink, connector: spec.name.to_owned() })
    }

    /// The same target with only `columns`, which are ascending and include the key.
    pub(crate) fn narrowed(&self, columns: &[usize]) -> Self {
        Self {
            schema: Arc::new(Schema::new(columns.iter().map(|at| self.schema.fields()[*at].clone()).collect::<Vec<_>>())),
            primary_key: self.primary_key.iter().filter_map(|at| columns.binary_search(at).ok()).collect(),
            lengths: columns.iter().map(|at| self.lengths.get(*at).copied().flatten()).collect(),
            ..self.clone()
        }
    }
}

/// The sink of a table: the embedding program's, or the connector's.
pub(crate) fn connect(
    table: &TableSpec<'_>,
    program: Option<&dyn Program>,
    make: fn(&TableSpec<'_>) -> Result<SinkRef>,
) -> Result<SinkRef> {
    match program.map_or(Ok(None), |program| program.sink(table))? {
        Some(sink) => Ok(sink),
        None => make(table),
    }
}

/// Applies the parts of EMIT that concern the whole query: EVERY and AFTER WATERMARK.
pub(crate) fn emit(builder: &mut Builder<'_>, stream: Stream, emission: &Emission, windowed: bool) -> Result<Stream> {
    match emission.mode {
        EmissionMode::Every(interval_us) => {
            let placed = builder.materialize(stream)?;

            let info = NodeInfo::default()
                .changes(placed.kind)
                .detail(format!("every {} of epoch time", interval::literal(0, 0, interval_us)))
                .shown(&placed.shown)
                .state("net changes since the last emission", Retention::watermark("emptied at each emission".into()));
            Ok(append(builder, StreamOp::EmitEvery { interval_us }, placed, Route::Local, info))
        }
        EmissionMode::AfterWatermark if !windowed => {
            let placed = builder.materialize(stream)?;
            let Some(time) = placed.roles.iter().position(|r| {
                matches!(r, TimeRole::Event | TimeRole::PaddedEvent | TimeRole::WindowTime(_) | TimeRole::WindowEnd(_))
            }) else {
                return Err(Diagnostic::new(
                    Code::EmitNotPossible,
                    "EMIT AFTER WATERMARK requires an event-time column in the query's result",
                )
                .at(builder.statement)
                .hint("select the watermark column unchanged; after GROUP BY, only window bounds are event time"));
            };

            let info = NodeInfo::default()
                .changes(placed.kind)
                .shown(&placed.shown)
                .time(placed.shown[time].clone())
                .state("rows that the watermark has not passed", Retention::watermark("released as the watermark passes".into()));
            // After a change of cores, another one may read a row's delete, and would release it before the row.
            let by_row = placed.kind == ChangeKind::Retract && builder.uses(PlanRule::EmitByRow);
            let route = if by_row { Route::Hash(comparable(placed.base.inner())) } else { Route::Local };
            Ok(append(builder, StreamOp::EmitAfterWatermark { time }, placed, route, info))
        }
        _ => Ok(stream),
    }
}

/// The columns by which rows can be routed.
fn comparable(schema: &SchemaRef) -> Vec<usize> {
    (0..schema.fields().len()).filter(|at| KeyCodec::new(schema, &[*at]).is_ok()).collect()
}

/// Adds a node that has the columns of its materialized input.
fn append(builder: &mut Builder<'_>, op: StreamOp, input: Stream, route: Route, info: NodeInfo) -> Stream {
    let edge = Edge { from: input.node, port: input.port, route };
    let node = builder.add(op, vec![edge], Arc::new(input.base.as_arrow().clone()), info);
    Stream { node, port: PORT_MAIN, ..input }
}

/// A query's rows with the columns of a sink.
pub(crate) struct Fitted {
    pub stream: Stream,
    /// The query's columns.
    pub input: DFSchemaRef,
    /// For each column of the sink: its expression over `input`, and the column of `input` that it maps one to one.
    pub exprs: Vec<Expr>,
    pub exact: Vec<Option<usize>>,
}

/// Maps the query's columns to the sink's by position. Casts where nothing is lost silently, and fills columns that the INSERT
/// omits with NULL.
pub(crate) fn fit(builder: &mut Builder<'_>, stream: Stream, target: &Target, columns: &[usize], span: Span) -> Result<Fitted> {
    let given = stream.schema.fields().len();
    let names: Vec<&str> = columns.iter().map(|c| target.schema.field(*c).name().as_str()).collect();
    if given != columns.len() {
        return Err(Diagnostic::new(
            Code::ColumnCount,
            format!("the query returns {given} columns, but `{}` expects {} ({})", target.name, columns.len(), names.join(", ")),
        )
        .at(span)
        .hint("select these columns in this order, or list the target columns: INSERT INTO t (a, b)"));
    }

    let mut exprs = Vec::new();
    let mut exact = vec![None; target.schema.fields().len()];
    let mut is_identity = true;
    for (at, field) in target.schema.fields().iter().enumerate() {
        let Some(from) = columns.iter().position(|c| *c == at) else {
            if !field.is_nullable() {
                let message = format!("no value for NOT NULL column `{}`.`{}`", target.name, field.name());
                return Err(Diagnostic::new(Code::ColumnCount, message).at(span));
            }
            let null = ScalarValue::try_from(field.data_type()).map_err(|e| diagnose(&e, span))?;
            exprs.push(Expr::Literal(null, None));
            is_identity = false;
            continue;
        };

        let column = column_at(&stream.schema, from);
        let have = stream.schema.field(from);
        let mut expr = if have.data_type() == field.data_type() {
            let cut = builder.times.convert(column.clone(), field, &stream.schema).map_err(|e| diagnose(&e, span))?;
            is_identity &= from == at && cut == column;
            // Encoders take from the rows' own schema whether a text is JSON.
            is_identity &= is_json(have) == is_json(field) || !builder.uses(PlanRule::JsonValues);
            cut
        } else {
            if !fits(have.data_type(), field.data_type()) {
                return Err(Diagnostic::new(
                    Code::TypeMismatch,
                    format!(
                        "column {} of the query (`{}`, {}) cannot be written to `{}`.`{}` of type {}",
                        from + 1,
                        have.name(),
                        data_type_name(have.data_type()),
                        target.name,
                        field.name(),
                        data_type_name(field.data_type())
                    ),
                )
                .at(span)
                .hint("add an explicit CAST(… AS …)"));
            }

            is_identity = false;
            let renamed = row_casts::renamed(&column, have.data_type(), field.data_type(), &mut |rule| builder.uses(rule));
            let column = renamed.unwrap_or(column);
            let column = coercion::for_sink(column, have.data_type(), field.data_type());
            builder.times.convert(column, field, &stream.schema).map_err(|e| diagnose(&e, span))?
        };

        let is_window = matches!(stream.roles[from], TimeRole::WindowStart(_) | TimeRole::WindowEnd(_) | TimeRole::WindowTime(_));
        let is_converted = have.data_type() != field.data_type() && row_keys::is_lossless(have.data_type(), field.data_type());
        let mut is_exact = is_window || is_converted || matches!(expr, Expr::Column(_));
        if let Some(length) = target.lengths.get(at).copied().flatten() {
            is_exact &= builder.lengths != LengthPolicy::TrimPad;
            let name = format!("{}.{}", target.name, field.name());
            let fitted = declared_length::of_sink(expr.clone(), length, builder.lengths, &name);
            is_identity &= fitted == expr;
            expr = fitted;
        }

        if is_uuid(field) && !is_uuid(have) {
            expr = uuid_columns::canonical(expr, &target.name, field.name());
            is_exact = false;
            is_identity = false;
        }

        if !field.is_nullable() && have.is_nullable() {
            expr = not_null::guard(expr, &format!("{}.{}", target.name, field.name()));
            is_identity = false;
        }
        exprs.push(expr);
        exact[at] = is_exact.then_some(from);
    }

    let input = stream.schema.clone();
    if is_identity {
        return Ok(Fitted { stream, input, exprs, exact });
    }

    let named: Vec<Expr> = exprs.iter().zip(target.schema.fields()).map(|(e, f)| e.clone().alias(f.name())).collect();
    let fields = target.schema.fields().iter().map(|f| (None, f.clone())).collect();
    let schema = DFSchema::new_with_metadata(fields, HashMap::new()).map_err(|e| diagnose(&e, span))?;
    let stream = stream.project(&named, &Arc::new(schema)).map_err(|e| builder.refuse(&e))?;
    Ok(Fitted { stream, input, exprs, exact })
}

/// Whether a column may be cast implicitly: numbers into numbers (checked at run time), text into text, times into times.
pub(crate) fn fits(from: &DataType, to: &DataType) -> bool {
    use DataType as T;

    let text = |t: &DataType| matches!(t, T::Utf8 | T::Utf8View | T::LargeUtf8);
    let bytes = |t: &DataType| matches!(t, T::Binary | T::BinaryView | T::LargeBinary | T::FixedSizeBinary(_));
    let time = |t: &DataType| matches!(t, T::Timestamp(..) | T::Date32);
    match (from, to) {
        (T::Null, _) => true,
        (a, b) if a.is_numeric() && b.is_numeric() => true,
        (a, b) if text(a) && text(b) => true,
        (a, b) if bytes(a) && bytes(b) => true,
        (a, b) if time(a) && time(b) => true,
        (T::Time64(_) | T::Time32(_), T::Time64(_) | T::Time32(_)) => true,
        (T::Struct(a), T::Struct(b)) => {
            let others = row_casts::namesakes(a, b).unwrap_or_else(|| b.iter().collect());
            a.len() == b.len()
                && a.iter().zip(others).all(|(x, y)| x.data_type() == y.data_type() || fits(x.data_type(), y.data_type()))
        }
        (T::List(a), T::List(b)) => a.data_type() == b.data_type() || fits(a.data_type(), b.data_type()),
        (T::Map(a, _), T::Map(b, _)) => a.data_type() == b.data_type() || fits(a.data_type(), b.data_type()),
        _ => false,
    }
}

/// Adds a sink node for `stream`, whose columns are the sink's.
pub(crate) fn write(
    builder: &mut Builder<'_>,
    stream: Stream,
    target: &Target,
    emission: &Emission,
    span: Span,
) -> Result<NodeId> {
    write_with_deletes(builder, stream, &[], target, emission, span)
}

/// Like [`write()`]. The nodes `deletes` emit deletes by key.
pub(crate) fn write_with_deletes(
    builder: &mut Builder<'_>,
    stream: Stream,
    deletes: &[NodeId],
    target: &Target,
    emission: &Emission,
    span: Span,
) -> Result<NodeId> {
    let (mode, key) = changelog(&stream, target, emission, span)?;
    let placed = builder.materialize(stream)?;
    let schema: SchemaRef = target.schema.clone();

    // Only an exchange can bring together keys that the target takes for equal (`PlannedSink::needs_one_writer`).
    let may_merge_keys =
        target.sink.capabilities().stores_by_key && !key.iter().all(|at| schema.field(*at).data_type().is_integer());
    let is_partitioned = || {
        deletes.is_empty()
            && rank::is_partitioned_by(builder, &placed, &key)
            && !(may_merge_keys && builder.uses(PlanRule::UpsertMaterialize))
    };

    let stays = mode == ChangelogMode::Append && !needs_key_order(target) || key.is_empty() || is_partitioned();
    let route = if stays { Route::Local } else { Route::Hash(key.clone()) };

    let mut info = NodeInfo::default()
        .changes(placed.kind)
        .keys(key.iter().map(|c| schema.field(*c).name().clone()).collect())
        .detail(format!("connector {}", target.connector))
        .detail(match mode {
            ChangelogMode::Append => reworded("accepts inserts", "takes inserts"),
            ChangelogMode::Upsert => {
                reworded("accepts upserts and deletes by key", "takes inserts, updates after, deletes by key")
            }
            ChangelogMode::Retract => {
                reworded("accepts inserts, retractions and deletes", "takes inserts, updates before and after, deletes")
            }
        })
        .detail(match (emission.mode, placed.kind) {
            (EmissionMode::Default, ChangeKind::Append) => reworded("emits final rows (default)", "each row once (default)"),
            (EmissionMode::Default, ChangeKind::Retract) => "EMIT CHANGES (default)".into(),
            (EmissionMode::Every(us), _) => format!("EMIT EVERY {}", interval::literal(0, 0, us)).into(),
            (mode, _) => mode.sql().into(),
        });
    info.text.details.extend(target.sink.planned().notes().into_iter().map(Into::into));

    let inputs = [(placed.node, placed.port)].into_iter().chain(deletes.iter().map(|node| (*node, PORT_MAIN)));
    let edges = inputs.map(|(from, port)| Edge { from, port, route: route.clone() }).collect();
    let op =
        StreamOp::Sink(SinkOp { connector: target.connector.clone(), spec: SinkSpec { sink: target.sink.clone(), mode, key } });
    let base = placed.base.as_arrow().clone();
    let is_taken = builder.plan.nodes.iter().any(|node| node.name == target.name);
    let node = builder.add(op, edges, sink_schema(&schema, &base), info);
    builder.plan[node].name = if is_taken { format!("{}#{node}", target.name) } else { target.name.clone() };
    Ok(node)
}

/// Whether even appended rows of one key must pass through one writer: a commit of all writers' files cannot tell which came last.
pub(super) fn needs_key_order(target: &Target) -> bool {
    target.sink.capabilities().commits_globally && target.sink.capabilities().stores_by_key
}

/// The sink's column names with the stream's nullability.
fn sink_schema(sink: &SchemaRef, stream: &Schema) -> SchemaRef {
    let fields: Vec<Field> = sink
        .fields()
        .iter()
        .zip(stream.fields())
        .map(|(s, r)| Field::new(s.name(), r.data_type().clone(), r.is_nullable()).with_metadata(s.metadata().clone()))
        .collect();
    Arc::new(Schema::new(fields))
}

/// Which changes the sink gets, and by which key.
pub(crate) fn changelog(
    stream: &Stream,
    target: &Target,
    emission: &Emission,
    span: Span,
) -> Result<(ChangelogMode, Vec<usize>)> {
    let key = if target.primary_key.is_empty() {
        stream.unique_keys.first().cloned().unwrap_or_default()
    } else {
        target.primary_key.clone()
    };

    if stream.kind == ChangeKind::Append {
        // An append-only stream keeps its declared key, but all rows are emitted, not only the last of each epoch.
        return Ok((ChangelogMode::Append, key));
    }

    let refuse = |what: String, hint: &str| Err(Diagnostic::new(Code::SinkKind, what).at(span).hint(hint));
    let can = |mode| target.sink.planned().accepts(mode);

    // A lake table has no formats: its key decides whether it takes updates.
    let remedy = match (target.sink.capabilities().commits_globally, emission.mode) {
        (true, EmissionMode::Changes) => "remove EMIT CHANGES and declare PRIMARY KEY (…) NOT ENFORCED on the sink",
        (true, _) => "declare PRIMARY KEY (…) NOT ENFORCED on the sink and leave upserts enabled",
        (false, _) => "use a changelog format such as 'format' = 'debezium-json', or for a database declare a PRIMARY KEY",
    };

    match emission.mode {
        EmissionMode::OnUpdate | EmissionMode::Every(_) => {
            if key.is_empty() {
                return refuse(
                    format!(
                        "{} requires a key, but neither `{}` nor the query's result has one",
                        emission.mode.sql(),
                        target.name
                    ),
                    "select the grouping columns, or declare PRIMARY KEY (…) NOT ENFORCED on the sink",
                );
            }

            if can(ChangelogMode::Upsert) {
                return Ok((ChangelogMode::Upsert, key));
            }

            refuse(
                format!("`{}` ({}) does not support upserts", target.name, target.connector),
                &format!("{remedy}, or EMIT ON WINDOW CLOSE"),
            )
        }
        _ if can(ChangelogMode::Retract) => Ok((ChangelogMode::Retract, key)),
        EmissionMode::Changes => refuse(
            format!("`{}` ({}) does not support EMIT CHANGES, which retracts rows", target.name, target.connector),
            &format!("{remedy}, or EMIT ON WINDOW CLOSE"),
        ),
        _ if can(ChangelogMode::Upsert) && !key.is_empty() => Ok((ChangelogMode::Upsert, key)),
        _ => refuse(
            format!("the query updates or deletes rows, but `{}` ({}) is append-only", target.name, target.connector),
            &format!("{remedy}, or group by a window, whose rows are final (EMIT ON WINDOW CLOSE)"),
        ),
    }
}

/// Gives each sink that may reject rows its policy: its table's, else that of the table that its rows come from, else the job's.
/// Returns the sinks that produce dead letters, grouped by destination. Nodes before `first` already have a policy.
pub(crate) fn assign_policies(
    builder: &mut Builder<'_>,
    targets: &HashMap<String, Target>,
    of_job: &OnError,
    first: usize,
) -> BTreeMap<String, Vec<NodeId>> {
    let mut by_table: BTreeMap<String, Vec<NodeId>> = BTreeMap::new();
    for at in first..builder.plan.nodes.len() {
        let node = &builder.plan.nodes[at];
        let StreamOp::Sink(SinkOp { spec: SinkSpec { sink, .. }, .. }) = &node.op else { continue };
        if !sink.capabilities().rejects_rows {
            continue;
        }

        let written = targets.values().find(|target| Arc::ptr_eq(&target.sink, sink)).map(|target| target.name.clone());
        let mut tables = written.into_iter().chain(builder.policy_table(&node.inputs));
        let on_error =
            tables.find_map(|name| builder.tables.planned.get(&name)?.on_error.clone()).unwrap_or_else(|| of_job.clone());
        builder.plan.nodes[at].policy = on_error.policy();
        if let OnError::DeadLetter(table) = on_error {
            by_table.entry(table).or_default().push(NodeId(at as u32));
        }
    }

    by_table
}

/// Rejected rows of nodes under `dead_letter` go to a sink.
pub(crate) fn rejected(builder: &mut Builder<'_>, nodes: &[NodeId], target: &Target, span: Span) -> Result<()> {
    for node in nodes {
        let base = unqualified(&crate::operators::rejected_schema()).map_err(|e| diagnose(&e, span))?;
        let roles = vec![TimeRole::None; base.fields().len()];
        let mut stream = Stream::behind(*node, base, roles, ChangeKind::Append, true);
        stream.port = Builder::REJECTED;
        side(builder, stream, target, span, "dead_letter")?;
    }
    Ok(())
}

/// Maps columns to the sink's by name. The sink's columns must be a subset of the stream's.
pub(crate) fn side(builder: &mut Builder<'_>, stream: Stream, target: &Target, span: Span, what: &str) -> Result<()> {
    let mut exprs = Vec::new();
    for field in target.schema.fields() {
        let found = stream
            .schema
            .fields()
            .iter()
            .position(|f| f.name() == field.name())
            .or_else(|| stream.schema.fields().iter().position(|f| f.name().eq_ignore_ascii_case(field.name())));

        let Some(at) = found else {
            let names = stream.schema.fields().iter().map(|f| f.name().as_str());
            let names: Vec<&str> = names.filter(|name| !name.starts_with("__")).collect();
            return Err(Diagnostic::new(
                Code::ColumnCount,
                format!("{what}: column `{}` of `{}` does not exist in the rows sent to it", field.name(), target.name),
            )
            .at(span)
            .hint(format!("available columns: {}", names.join(", "))));
        };

        let have = stream.schema.field(at).data_type();
        let column = column_at(&stream.schema, at);
        exprs.push(if have == field.data_type() {
            column
        } else if fits(have, field.data_type()) || matches!(field.data_type(), DataType::Utf8View | DataType::Utf8) {
            builder.times.convert(column, field, &stream.schema).map_err(|e| builder.refuse(&e))?
        } else {
            return Err(Diagnostic::new(
                Code::TypeMismatch,
                format!(
                    "{what}: `{}` is {}, but `{}`.`{}` is {}",
                    stream.schema.field(at).name(),
                    data_type_name(have),
                    target.name,
                    field.name(),
                    data_type_name(field.data_type())
                ),
            )
            .at(span));
        });
    }

    let exprs: Vec<Expr> = exprs.into_iter().zip(target.schema.fields()).map(|(e, f)| e.alias(f.name())).collect();
    let fields = target.schema.fields().iter().map(|f| (None, f.clone())).collect();
    let schema = DFSchema::new_with_metadata(fields, HashMap::new()).map_err(|e| diagnose(&e, span))?;
    let stream = stream.project(&exprs, &Arc::new(schema)).map_err(|e| builder.refuse(&e))?;
    write(builder, stream, target, &Emission::default(), span)?;
    Ok(())
}
