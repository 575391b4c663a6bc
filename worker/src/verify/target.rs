//! Reads a sink's own table as a source that ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arrow::datatypes::{Field, Schema, SchemaRef};
use tiderace_engine::connect::{CoreInit, JobRun, Options, RunFlags, ScanHints, SourceEvent, SourcePoll, SourceRef};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_engine::ids::CoreId;

use super::columns::{Column, Store};
use super::compare::Scope;
use super::digest::{Collector, Digester};
use super::selection::{Selection, SharedKey};
use super::tables::{Basis, Table};
use crate::output::progress::counted;
use crate::side_job::planned::Declaration;
use crate::side_job::session::{Session, Stall};
use crate::side_job::sources::{self, LAKE_SKIPPING, LAKE_STREAMING};

const POLL_ROWS: usize = 8192;
const IDLE_PAUSE: Duration = Duration::from_millis(1);

/// A table, with the way in which its columns are compared.
pub(super) struct Target<'t> {
    pub table: &'t Table,
    pub columns: Arc<[Column]>,
    /// Indexes into `columns`. Without a primary key, it has all.
    pub key: Vec<usize>,
    /// `None` if every round reads all rows.
    pub shared_key: Option<Arc<SharedKey>>,
    /// Set if this round needs only the rows of some keys.
    pub selection: Option<Selection>,
    /// The columns whose stored values can't be predicted.
    left_out: Vec<String>,
}

/// Ends the threads of a source.
#[derive(Debug, Default)]
struct Ended(AtomicBool);

impl RunFlags for Ended {
    fn is_aborted(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    fn is_stopped(&self) -> bool {
        self.is_aborted()
    }
}

impl<'t> Target<'t> {
    /// Asks the target for the types of its columns.
    pub fn open(table: &'t Table) -> Result<Self> {
        let declared = &table.declaration;
        let stored = stored_schema(&table.declaration)?;

        let is_metadata =
            |field: &Field| declared.metadata.iter().any(|(at, _)| declared.schema.field(*at).name() == field.name());
        let mut columns = Vec::new();
        let mut left_out = Vec::new();
        for (at, field) in table.written.fields().iter().enumerate().filter(|(_, field)| !is_metadata(field)) {
            let exact = stored.iter().find_map(|stored| stored.field_with_name(field.name()).ok());
            let mut all = stored.iter().flat_map(|stored| stored.fields().iter().map(AsRef::as_ref));
            let own = exact.or_else(|| all.find(|stored: &&Field| stored.name().eq_ignore_ascii_case(field.name())));

            // The source's own type stores each value as it was printed.
            let kept_type = declared.options.copy().and_then(|copy| copy.column_types.get(field.name()));
            let own = own.filter(|own| !own.data_type().is_string() || kept_type.is_none_or(|kind| kind != "numeric"));
            match Column::new(at, field, own, table.store) {
                Some(column) => columns.push(column),
                None => left_out.push(field.name().clone()),
            }
        }

        let key_column = |at: &usize| {
            let name = declared.schema.field(*at).name();
            columns.iter().position(|column| column.field.name() == name).ok_or_else(|| {
                Diagnostic::new(Code::UnsupportedSchema, format!("the target may change the values of key column `{name}`"))
                    .hint("declare the column with the type that the target has")
            })
        };

        let key: Vec<usize> = match table.scope {
            Scope::Multiset => (0..columns.len()).collect(),
            Scope::None | Scope::All | Scope::ExpectedKeys => {
                declared.primary_key.iter().map(key_column).collect::<Result<_>>()?
            }
        };
        if key.is_empty() {
            let message = format!("the target may change the values of all columns of `{}`", table.name);
            return Err(Diagnostic::new(Code::UnsupportedSchema, message).hint("give the target's columns the source's types"));
        }

        let shared_key = SharedKey::of(table, &columns, &key);
        Ok(Self { table, columns: columns.into(), key, shared_key, selection: None, left_out })
    }

    pub fn notes(&self) -> Vec<String> {
        let columns =
            self.left_out.iter().map(|name| format!("column `{name}` is not compared, as the target may change its values"));
        let extra = "extra keys are not reported, as a source starts within its log";
        let listed = "it is compared with the job's checkpoint, not with the sources";
        let replayed = "it is compared with the history, in which rows count that the job has dropped as late";
        let keyless = "it has no key, so updates and deletes reach the target only with its next load";
        let mut notes = Vec::from_iter(columns);
        notes.extend((self.table.scope == Scope::Multiset).then(|| keyless.to_owned()));
        notes.extend((self.table.scope == Scope::ExpectedKeys).then(|| extra.to_owned()));
        notes.extend((self.table.basis == Basis::Listed).then(|| listed.to_owned()));
        notes.extend((self.table.basis == Basis::Replayed).then(|| replayed.to_owned()));
        notes
    }

    fn source(&self) -> Result<SourceRef> {
        let declared = &self.table.declaration;
        let mut options = without_source_options(&declared.options);
        let schema = Arc::new(Schema::new(Vec::from_iter(self.columns.iter().map(|column| column.field.clone()))));

        let mut physical = schema.clone();
        if self.table.store == Store::Topic {
            options = options.with("scan.bounded.mode", "latest-offset");
            // Formats without names count the columns.
            let stored =
                declared.schema.fields().iter().enumerate().filter(|(at, _)| declared.metadata.iter().all(|(of, _)| of != at));
            physical = Arc::new(Schema::new(Vec::from_iter(stored.map(|(_, field)| field.as_ref().clone().with_nullable(true)))));
        }

        let name = declared.name.clone();
        let primary_key = if self.table.scope == Scope::Multiset { Vec::new() } else { self.key.clone() };
        let table =
            Declaration { name, options, schema, physical, metadata: Vec::new(), primary_key, partitioned_by: Vec::new() };

        match (&self.selection, self.table.store) {
            (Some(selection), Store::Postgres | Store::MySql) => {
                sources::with_keys(table, selection.of_target.clone()).into_source()
            }
            (Some(selection), Store::Lake) => {
                let source = table.into_source()?;
                let mut hints = ScanHints::default();
                hints.filter = selection.of_target.filter();
                let hinted = source.capabilities().pushdown.map(|pushdown| pushdown.with_hints(&hints)).transpose()?;
                Ok(hinted.flatten().unwrap_or(source))
            }
            (None, _) | (_, Store::Topic) => table.into_source(),
        }
    }

    pub fn read(&self, session: &Session<'_>, collector: &Collector) -> Result<()> {
        let source = self.source()?;
        // The other sources need no run, and without one they fail instead of waiting for their server.
        if self.table.store != Store::Topic {
            return self.read_from(&source, session, collector);
        }

        let ended = Arc::new(Ended::default());
        let run = JobRun::new(&format!("{}-verify", session.file.name), 1, session.state_bytes(), ended.clone());
        let outcome = source.planned().begin(&run).and_then(|()| self.read_from(&source, session, collector));
        ended.0.store(true, Ordering::Relaxed);
        source.planned().end();
        outcome
    }

    fn read_from(&self, source: &SourceRef, session: &Session<'_>, collector: &Collector) -> Result<()> {
        let mut reader = source.planned().open(CoreInit { core: CoreId(0), cores: 1 })?;
        reader.ignore_event_time();

        let mut digester = Digester::new(collector);
        let mut events = Vec::new();
        let mut rows = 0;
        let mut stall = Stall::new();

        let what = format!("`{}`", self.table.name);
        loop {
            let poll = reader.poll(POLL_ROWS, &mut events)?;
            for event in events.drain(..) {
                let SourceEvent::Rows(batch) = event else { continue };
                // It would count as missing.
                if let Some(bad) = batch.rejected.first() {
                    let message = format!("a row of the target does not fit the declaration: {}", bad.message);
                    return Err(Diagnostic::new(bad.code, message).hint("correct the row, or resynchronize the table"));
                }
                rows += batch.rows.num_rows() as u64;
                digester.add_found(&batch.rows, (self.table.store == Store::Topic).then_some((batch.split, &batch.weights)))?;
            }

            match poll {
                SourcePoll::Finished => return Ok(()),
                SourcePoll::Idle => std::thread::sleep(IDLE_PAUSE),
                SourcePoll::More => {}
            }
            stall.check(rows, &what)?;

            session.tick(|| match source.planned().status().waits_for {
                Some(reason) => format!("{what} is waiting for {reason}"),
                None if rows == 0 => format!("reading {what}"),
                None => format!("read {} of {what}", counted(rows, "row")),
            })?;
        }
    }
}

/// A table that the job also reads has options that may select an earlier state, or follow changes.
fn without_source_options(options: &Options) -> Options {
    let of_lakes = [LAKE_STREAMING, LAKE_SKIPPING, &["versionAsOf", "timestampAsOf", "as-of-timestamp", "tag"]].concat();
    let is_of_source = |key: &&str| key.starts_with("scan.bounded.") || key.ends_with("snapshot-id") || of_lakes.contains(key);
    options.clone().without(&Vec::from_iter(options.iter().map(|(key, _)| key).filter(is_of_source)))
}

/// `None` if the target has no types of its own.
fn stored_schema(table: &Declaration) -> Result<Option<SchemaRef>> {
    let connector = table.connector()?;
    match (connector.describer(), connector.lister()) {
        _ if connector.takes_records() => Ok(None),
        (Some(describe), _) => {
            // An Iceberg table has its name in the job by default.
            let mut options = without_source_options(&table.options);
            if connector.spec().name == "iceberg" && !options.contains("catalog-table") {
                options = options.with("catalog-table", &table.name);
            }
            Ok(Some(describe(&options)?.schema))
        }
        (_, Some(list)) => Ok(list(&table.options)?.pop().map(|listed| listed.description.schema)),
        _ => Ok(None),
    }
}
