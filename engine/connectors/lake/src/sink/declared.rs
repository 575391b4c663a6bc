//! The table as the job declares it, and how an existing table differs from that.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::{Field, FieldRef, Schema};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_base::types::data_type_name;
use tiderace_connect::connect::copy::CopyOptions;
use tiderace_connect::connect::{FILL_AGAIN, JobRun, TableSpec};

use super::convert::{find, fits, origins};
use super::options::{SCHEMA_EVOLUTION, SinkOptions};
use super::retype::Retyping;
use crate::table::{At, Definition, HAS_DEFAULT, INITIAL_DEFAULT, Layout, SchemaChange, Snapshot, SnapshotRef, TableRef};
use crate::write::is_unreadable;

/// The property of tables that a sink has created, and therefore maintains.
pub(super) const MANAGED: &str = "tiderace.managed";
/// How often a schema change is tried while other writers commit first.
const ALTER_ATTEMPTS_MAX: usize = 20;

/// A planned sink.
#[derive(Debug)]
pub(super) struct Declared {
    /// Its name in the job.
    pub name: String,
    pub table: TableRef,
    pub definition: Definition,
    pub options: SinkOptions,
    /// Set for a table of a copied database.
    pub copy: Option<Arc<CopyOptions>>,
}

/// A difference in words, and the change that would remove it.
type Difference = (String, Option<SchemaChange>);

impl Declared {
    pub fn new(spec: &TableSpec<'_>, table: TableRef, options: SinkOptions) -> Result<Self> {
        let refuse =
            |what: String, hint| Diagnostic::new(Code::UnsupportedSchema, format!("table '{}': {what}", spec.name)).hint(hint);
        if let Some((_, key)) = spec.metadata.first() {
            return Err(refuse(format!("metadata '{key}' is read-only"), "declare the column as VIRTUAL"));
        }
        if options.upserts == Some(true) && spec.primary_key.is_empty() {
            return Err(refuse("upserts need a primary key".to_owned(), "declare PRIMARY KEY (…) NOT ENFORCED"));
        }

        let key = if options.upserts == Some(false) { Vec::new() } else { spec.primary_key.clone() };
        let stored = |(at, field): (usize, &FieldRef)| {
            let unfit = |reason: &str| refuse(format!("column `{}`: {reason}", field.name()), "declare it with another type");
            if field.data_type().is_nested() && (key.contains(&at) || spec.partitioned_by.contains(&at)) {
                return Err(unfit("a key or partition column cannot be an ARRAY, MAP or ROW"));
            }
            let data_type = table.stored_type(field.data_type()).map_err(|reason| unfit(&reason))?;
            Ok(Field::new(field.name(), data_type, field.is_nullable() && !key.contains(&at)))
        };

        let fields: Vec<Field> = spec.schema.fields().iter().enumerate().map(stored).collect::<Result<_>>()?;
        let definition = Definition {
            schema: Arc::new(Schema::new(fields)),
            key,
            partition_columns: spec.partitioned_by.clone(),
            properties: [(MANAGED.to_owned(), "true".to_owned())].into(),
        };
        Ok(Self { name: spec.name.to_owned(), table, definition, options, copy: spec.options.copy().cloned() })
    }

    pub fn has_key(&self) -> bool {
        !self.definition.key.is_empty()
    }

    pub fn retyping(&self, run: &JobRun) -> Retyping {
        let is_allowed = self.copy.is_some() && self.options.evolves_schema && run.is_reload();
        Retyping(is_allowed.then(|| self.definition.schema.clone()))
    }

    /// The key's columns in a table.
    pub fn key_in(&self, layout: &Layout) -> Vec<usize> {
        self.names(&self.definition.key).iter().filter_map(|name| find(layout.schema.fields(), name)).collect()
    }

    /// The newest snapshot of a table that has existed.
    pub fn load(&self) -> Result<SnapshotRef> {
        self.table.load(At::Latest)?.ok_or_else(|| self.replaced())
    }

    pub fn replaced(&self) -> Diagnostic {
        let message = format!("{} was dropped or replaced since this job began to write it", self.table.name());
        let hint = format!("{FILL_AGAIN}; or restore the table, and check that all workers see the same storage");
        Diagnostic::new(Code::TableChanged, message).hint(hint)
    }

    /// Refuses a table that cannot take the sink's rows.
    pub fn check(&self, snapshot: &dyn Snapshot) -> Result<()> {
        self.needed_changes(snapshot, false).map(drop)
    }

    /// Like [`Self::check`], but changes the table's schema if the options allow that. Returns the snapshot that fits.
    pub fn evolve(&self, mut snapshot: SnapshotRef, retyping: &Retyping) -> Result<SnapshotRef> {
        for _ in 0..ALTER_ATTEMPTS_MAX {
            let retyped = retyping.apply(snapshot.clone())?;
            let changes = self.needed_changes(&*retyped, self.options.evolves_schema)?;
            if changes.is_empty() {
                return Ok(retyped);
            }
            let outcome = snapshot.alter(&changes)?;
            tracing::info!(sink = self.name, changes = changes.len(), ?outcome, "changing the schema of {}", self.table.name());
            snapshot = self.load()?;
        }

        let message = format!("cannot change the schema of {}: other writers keep committing first", self.table.name());
        Err(Diagnostic::new(Code::SinkUnavailable, message).hint("start the job again"))
    }

    fn needed_changes(&self, snapshot: &dyn Snapshot, may_change: bool) -> Result<Vec<SchemaChange>> {
        snapshot.check_writable(self.has_key())?;
        let mut differences = self.column_differences(snapshot);
        differences.extend(self.other_differences(snapshot.layout()).into_iter().map(|text| (text, None)));

        let (texts, changes): (Vec<_>, Vec<_>) = differences.into_iter().unzip();
        let hint = match changes.into_iter().collect::<Option<Vec<_>>>() {
            Some(changes) if may_change || changes.is_empty() => return Ok(changes),
            Some(_) => format!("declare the columns as the table has them, or set '{SCHEMA_EVOLUTION}' = 'true' to change it"),
            None => "declare the table as `tiderace schema` prints it, or write to a new table".to_owned(),
        };

        let message = format!("{} differs from its declaration: {}", self.table.name(), texts.join("; "));
        Err(Diagnostic::new(Code::TableMismatch, message).hint(hint))
    }

    fn column_differences(&self, snapshot: &dyn Snapshot) -> Vec<Difference> {
        let declared = self.definition.schema.fields();
        let layout = snapshot.layout();
        let origins = origins(declared, layout.schema.fields());
        let mut differences = Vec::new();
        for (at, (stored, origin)) in layout.schema.fields().iter().zip(&origins).enumerate() {
            let name = stored.name();
            let own = origin.map(|origin| &declared[origin]);
            if !stored.is_nullable() && own.is_none_or(|own| own.is_nullable()) {
                let text =
                    format!("`{name}` is NOT NULL, but {}", if own.is_some() { "declared nullable" } else { "not declared" });
                differences.push((text, (!layout.key.contains(&at)).then_some(SchemaChange::Relax(at))));
            }

            if own.is_none() && stored.metadata().contains_key(HAS_DEFAULT) {
                differences.push((format!("`{name}` has a default value, but is not declared"), None));
            }

            let Some((own, stored)) = own.map(|own| (own.data_type(), stored.data_type())) else { continue };
            if is_unreadable(stored) {
                differences.push((format!("`{name}` has a type that cannot be written"), None));
            } else if !fits(own, stored) {
                let text = format!("`{name}` is {}, but declared as {}", data_type_name(stored), data_type_name(own));
                differences.push((text, snapshot.can_widen(stored, own).then(|| SchemaChange::Widen(at, own.clone()))));
            }
        }

        for (at, own) in declared.iter().enumerate().filter(|(at, _)| !origins.contains(&Some(*at))) {
            // Existing rows would have no key.
            let can_add = !self.definition.key.contains(&at) && find(layout.schema.fields(), own.name()).is_none();
            let change = can_add.then(|| SchemaChange::Add(self.added(own)));
            differences.push((format!("it has no column `{}`", own.name()), change));
        }

        differences
    }

    /// A declared column as the table gets it later.
    fn added(&self, own: &Field) -> Field {
        let mut field = own.clone().with_nullable(true);
        let default = self.copy.as_ref().and_then(|copy| copy.default_of(own));
        field.metadata_mut().extend(default.map(|value| (INITIAL_DEFAULT.to_owned(), value)));
        field
    }

    /// A sink without `PARTITIONED BY` takes the table's partitioning.
    fn other_differences(&self, layout: &Layout) -> Vec<String> {
        let mut differences = Vec::new();
        let columns = || self.names(&self.definition.partition_columns).join(", ");
        let own = self.options.partitioned_by.as_ref().map_or_else(columns, |fields| fields.join(", "));
        let stored = layout.partitioned_by.join(", ");
        if !own.is_empty() && !own.eq_ignore_ascii_case(&stored) {
            differences.push(format!("it is partitioned by ({stored}), not by ({own})"));
        }

        if self.has_key()
            && !layout.key.is_empty()
            && BTreeSet::from_iter(&self.key_in(layout)) != BTreeSet::from_iter(&layout.key)
        {
            let stored = Vec::from_iter(layout.key.iter().map(|at| layout.schema.field(*at).name().as_str())).join(", ");
            differences.push(format!("its key is ({stored}), not ({})", self.names(&self.definition.key).join(", ")));
        }

        differences
    }

    fn names(&self, columns: &[usize]) -> Vec<&str> {
        columns.iter().map(|at| self.definition.schema.field(*at).name().as_str()).collect()
    }
}
