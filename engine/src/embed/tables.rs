//! The tables of one job that its program feeds and reads: `'connector' = 'memory'` without a `name`.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Wake;

use arrow::datatypes::SchemaRef;
use tiderace_base::sync::lock;

use super::input::{End, Feed};
use super::life::Life;
use super::outlet::{Outlet, OutletSink};
use super::queue::Queue;
use super::reader::FeedSource;
use crate::connect::{SinkRef, SourceRef, TableSpec, memory};
use crate::error::{Code, Diagnostic, Result};
use crate::plan::Program;

/// The job's inputs and outputs. Filled while the job is planned.
#[derive(Debug)]
pub(super) struct Tables {
    pub(super) life: Arc<Life>,
    /// Tables whose rows may be retracted.
    changelogs: Vec<String>,
    input_bytes: usize,
    output_bytes: usize,
    feeds: Mutex<BTreeMap<String, Arc<Feed>>>,
    outlets: Mutex<BTreeMap<String, Arc<Outlet>>>,
    /// The outputs of bare queries.
    results: Mutex<BTreeMap<String, Arc<Outlet>>>,
}

/// Looks up a name exactly, or else case-insensitively.
fn find<T: Clone>(map: &BTreeMap<String, T>, name: &str) -> Option<T> {
    map.get(name).or_else(|| map.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, found)| found)).cloned()
}

fn unknown<T>(what: &str, name: &str, map: &BTreeMap<String, T>) -> Diagnostic {
    let error = Diagnostic::new(Code::UnknownTable, format!("the job has no {what} `{name}`"));
    let names = map.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
    if names.is_empty() { error } else { error.hint(format!("available: {names}")) }
}

impl Tables {
    pub(super) fn new(life: Arc<Life>, changelogs: Vec<String>, input_bytes: usize, output_bytes: usize) -> Self {
        Self {
            life,
            changelogs,
            input_bytes,
            output_bytes,
            feeds: Mutex::default(),
            outlets: Mutex::default(),
            results: Mutex::default(),
        }
    }

    /// Forgets tables that no query reads: their rows would never be consumed.
    pub(super) fn keep_read(&self, is_read: impl Fn(&str) -> bool) {
        lock(&self.feeds).retain(|name, _| is_read(name));
    }

    /// Forgets tables that only the stored job wrote.
    pub(super) fn keep_written(&self, is_written: impl Fn(&str) -> bool) {
        lock(&self.outlets).retain(|name, _| is_written(name));
    }

    pub(super) fn feeds(&self) -> Vec<Arc<Feed>> {
        lock(&self.feeds).values().cloned().collect()
    }

    pub(super) fn outlets(&self) -> Vec<Arc<Outlet>> {
        lock(&self.outlets).values().chain(lock(&self.results).values()).cloned().collect()
    }

    pub(super) fn feed(&self, name: &str) -> Result<Arc<Feed>> {
        let feeds = lock(&self.feeds);
        find(&feeds, name).ok_or_else(|| {
            let error = unknown("input", name, &feeds);
            let hint = "an input is a table WITH ('connector' = 'memory') that a query reads";
            let more = error.hint.as_deref().map_or_else(|| hint.to_owned(), |names| format!("{hint}; {names}"));
            error.hint(more)
        })
    }

    pub(super) fn outlet(&self, name: &str) -> Result<Arc<Outlet>> {
        let outlets = lock(&self.outlets);
        let results = lock(&self.results);
        find(&outlets, name).or_else(|| find(&results, name)).ok_or_else(|| {
            let all: BTreeMap<_, _> = outlets.iter().chain(results.iter()).map(|(name, _)| (name.clone(), ())).collect();
            let error = unknown("output", name, &all);
            let hint =
                "an output is a table WITH ('connector' = 'memory') that the job writes, or a bare SELECT: result1, result2, …";
            let more = error.hint.as_deref().map_or_else(|| hint.to_owned(), |names| format!("{hint}; {names}"));
            error.hint(more)
        })
    }

    /// The output of the first bare query.
    pub(super) fn first_result(&self) -> Result<Arc<Outlet>> {
        let first = lock(&self.results).get("result1").cloned();
        first.ok_or_else(|| {
            Diagnostic::new(Code::UnknownTable, "the job has no bare SELECT")
                .hint("subscribe to a 'memory' table that the job writes")
        })
    }

    /// Wakes all waiters.
    pub(super) fn wake_all(&self) {
        for feed in self.feeds() {
            feed.queue.tell(feed.queue.look());
        }
        for outlet in self.outlets() {
            outlet.queue.tell(outlet.queue.look());
        }
    }
}

/// Wakes all waiters when the job ends.
impl Wake for Tables {
    fn wake(self: Arc<Self>) {
        self.wake_all();
    }
}

/// Whether the program acts as the table's connector. A table with a `name` uses whatever was registered under that name.
fn is_own(table: &TableSpec<'_>) -> bool {
    let is_memory = table.options.text("connector").is_some_and(|name| name.eq_ignore_ascii_case(memory::SPEC.name));
    is_memory && table.options.text("name").is_none()
}

impl Program for Tables {
    fn source(&self, table: &TableSpec<'_>) -> Result<Option<SourceRef>> {
        if !is_own(table) {
            return Ok(None);
        }

        let new = || {
            Arc::new(Feed {
                table: table.name.to_owned(),
                columns: table.physical.clone(),
                is_changelog: self.changelogs.iter().any(|name| name.eq_ignore_ascii_case(table.name)),
                bytes_max: self.input_bytes,
                queue: Queue::default(),
                pushed: 0.into(),
                time_reports: 0.into(),
                has_watermark: AtomicBool::new(false),
                is_read_on_core: AtomicBool::new(false),
                reader: OnceLock::new(),
                inline: OnceLock::new(),
                end: End::default(),
                start: OnceLock::new(),
                life: self.life.clone(),
            })
        };

        let feed = lock(&self.feeds).entry(table.name.to_owned()).or_insert_with(new).clone();
        Ok(Some(Arc::new(FeedSource { feed, schema: table.schema.clone() })))
    }

    fn sink(&self, table: &TableSpec<'_>) -> Result<Option<SinkRef>> {
        if !is_own(table) {
            return Ok(None);
        }
        let new = || Arc::new(Outlet::new(table.name, table.schema.clone(), self.output_bytes, self.life.clone()));
        let outlet = lock(&self.outlets).entry(table.name.to_owned()).or_insert_with(new).clone();
        Ok(Some(Arc::new(OutletSink(outlet))))
    }

    fn result(&self, name: &str, schema: &SchemaRef) -> SinkRef {
        let new = || Arc::new(Outlet::new(name, schema.clone(), self.output_bytes, self.life.clone()));
        Arc::new(OutletSink(lock(&self.results).entry(name.to_owned()).or_insert_with(new).clone()))
    }
}
