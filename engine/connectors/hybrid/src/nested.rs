//! Plans the history or the live source, from the options with its prefix.

use std::sync::Arc;

use arrow::datatypes::{FieldRef, Schema};

use crate::connect::composite::{Declaration, DeclaredColumn, OptionNames, is_table_option};
use crate::connect::table_options::options_of;
use crate::connect::{ConnectorSpec, Options, SourceCapabilities, SourceRef, TableSpec};
use crate::error::{Code, Diagnostic, Result};
use crate::switch::{OFFSET_METADATA, Side, Switch};

/// A planned nested source.
#[derive(Clone, Debug)]
pub struct Nested {
    pub source: SourceRef,
    pub connector: &'static str,
    names: OptionNames,
}

impl Nested {
    /// Gives the options in one of its errors their prefix.
    pub fn qualified<T>(&self, result: Result<T>) -> Result<T> {
        result.map_err(|error| self.names.qualify(error))
    }
}

/// Where a nested source has a column.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin<'a> {
    Record,
    Metadata(&'a str),
    Missing,
}

pub struct NestedPlanner<'a> {
    pub table: &'a TableSpec<'a>,
    pub declaration: &'a Declaration,
    pub switch: &'a Switch,
    pub side: Side,
    pub name: &'a str,
}

impl NestedPlanner<'_> {
    /// A source of those `wanted` columns that this side has.
    pub fn plan(&self, wanted: &[FieldRef]) -> Result<Nested> {
        let prefix = format!("{}.", self.name);
        for (key, _) in self.table.options.iter() {
            if let Some(own) = key.strip_prefix(&prefix).filter(|own| is_table_option(own)) {
                return Err(self.table.options.invalid(key, "applies to the whole table").hint(format!("write '{own}'")));
            }
        }

        // The inner result keeps `below` from adding the prefix a second time.
        self.table.options.below(&prefix, |options| {
            let names = OptionNames::new(&prefix, options);
            let planned = self.plan_source(wanted, options).map_err(|error| names.qualify(error));
            Ok(planned.map(|(source, connector)| Nested { source, connector, names }))
        })?
    }

    fn plan_source(&self, wanted: &[FieldRef], options: &Options) -> Result<(SourceRef, &'static str)> {
        let spec = connector(options)?;
        let plan = spec.source.ok_or_else(|| options.invalid("connector", format!("must be a source, not '{}'", spec.name)))?;
        let source = plan(&self.table_spec(wanted, spec, options)?)?;
        options.finish(&options_of(options)).map_err(|mut errors| errors.remove(0))?;

        let capabilities = source.capabilities();
        if let Some(reason) = self.obstacle(&capabilities) {
            let message = format!("source '{}' (connector '{}') {reason}", self.name, spec.name);
            return Err(Diagnostic::new(Code::Unsupported, message).at(options.span("connector")).hint(
                "a hybrid table reads a snapshot or files that aren't watched, then a Kafka topic, and both may only insert rows",
            ));
        }

        let live = capabilities.continuation;
        live.map_or(Ok(()), |live| live.check_options(options, !self.switch.offset_columns().is_empty()))?;
        Ok((source, spec.name))
    }

    fn obstacle(&self, source: &SourceCapabilities<'_>) -> Option<&'static str> {
        match self.side {
            _ if !source.is_append_only => Some("updates or deletes rows"),
            Side::History if !source.is_bounded => Some("never ends, so it cannot be a history"),
            Side::History if source.resumable.is_none() || source.checkpoint_listener.is_some() => {
                Some("is not supported as a history")
            }
            Side::Live if source.continuation.is_none() => Some("cannot continue a history"),
            Side::History | Side::Live => None,
        }
    }

    fn table_spec<'t>(&'t self, wanted: &[FieldRef], spec: &ConnectorSpec, options: &'t Options) -> Result<TableSpec<'t>> {
        let mut fields = Vec::new();
        let mut metadata = Vec::new();
        for field in wanted {
            let column = self.declaration.columns.iter().find(|column| column.field.name() == field.name());
            match column.map_or(Origin::Missing, |column| self.origin(column, spec)) {
                Origin::Record => fields.push(field.clone()),
                Origin::Metadata(key) => {
                    metadata.push((fields.len(), key.to_owned()));
                    fields.push(field.clone());
                }
                Origin::Missing => self.check_nullable(field)?,
            }
        }

        let stored = self.declaration.columns.iter().filter(|column| self.origin(column, spec) == Origin::Record);
        let physical = Schema::new(Vec::from_iter(stored.map(|column| column.field.clone())));
        let partitions = self.table.partitioned_by.iter().filter(|_| self.side == Side::History);
        let partitioned_by =
            Vec::from_iter(partitions.filter_map(|at| physical.index_of(self.table.physical.field(*at).name()).ok()));
        if !partitioned_by.is_empty() && !spec.takes_partitions {
            return Err(options.invalid("connector", format!("is '{}', which does not support PARTITIONED BY", spec.name)));
        }

        let schema = Arc::new(Schema::new(fields));
        let physical = Arc::new(physical);
        Ok(TableSpec { name: self.table.name, schema, physical, metadata, primary_key: Vec::new(), partitioned_by, options })
    }

    fn origin<'c>(&self, column: &'c DeclaredColumn, spec: &ConnectorSpec) -> Origin<'c> {
        let of_switch = self.switch.offset_columns().iter().position(|field| field.name() == column.field.name());
        match (self.side, of_switch, column.metadata.as_deref()) {
            (Side::Live, Some(at), _) => Origin::Metadata(OFFSET_METADATA[at]),
            (Side::History, Some(_), _) | (_, None, None) => Origin::Record,
            (_, None, Some(key)) if spec.metadata.iter().any(|(offered, _)| *offered == key) => Origin::Metadata(key),
            (Side::History, None, Some(_)) if !column.is_virtual => Origin::Record,
            (_, None, Some(_)) => Origin::Missing,
        }
    }

    fn check_nullable(&self, field: &FieldRef) -> Result<()> {
        let is_time = self.declaration.time.as_ref().is_some_and(|time| time.inputs.index_of(field.name()).is_ok());
        if field.is_nullable() && !is_time {
            return Ok(());
        }

        let need = if is_time { "the watermark needs it" } else { "it is NOT NULL" };
        let message = format!("source '{}' lacks the metadata of column `{}`, but {need}", self.name, field.name());
        Err(Diagnostic::new(Code::UnsupportedSchema, message).hint(match self.side {
            Side::History => "if the history stores the column, remove VIRTUAL",
            Side::Live => "use a column that both sources have",
        }))
    }
}

fn connector(options: &Options) -> Result<&'static ConnectorSpec> {
    let of_plan = ["connector", "format", "key.format", "value.format"];
    if let Some(key) = of_plan.into_iter().find(|key| options.secret_name(key).is_some()) {
        return Err(options.invalid(key, "cannot be a SECRET because it affects the plan"));
    }

    let name = options.required("connector")?;
    let all = options.connectors();
    let connector = all.require(name).map_err(|error| error.at(options.span("connector")))?;
    if connector.gives_upserts(options) || connector.composite_planner().is_some() {
        return Err(options.invalid("connector", format!("cannot be '{name}' in a hybrid table")));
    }

    Ok(connector.spec())
}
