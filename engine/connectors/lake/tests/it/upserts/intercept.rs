//! A connector that writes to a real table, and lets a test act at the moment of each commit.

use std::fmt;
use std::sync::{Arc, Mutex};

use arrow::array::ArrayRef;
use arrow::datatypes::DataType;
use roaring::RoaringTreemap;
use tiderace_engine::connect::{Connector, ConnectorSpec, Connectors, OptionSpec, OptionType, Options, SinkRef, TableSpec};
use tiderace_engine::error::{Code, Diagnostic, Result};
use tiderace_lake::sink::{self, SinkOptions};
use tiderace_lake::store::Store;
use tiderace_lake::table::*;

use crate::support::{self, Lake};

type Hook = Arc<Mutex<dyn FnMut(&dyn Snapshot, &Commit) -> Result<Outcome> + Send>>;

static HOOKS: Mutex<Vec<Option<(Lake, Hook)>>> = Mutex::new(Vec::new());

const SPEC: ConnectorSpec = ConnectorSpec {
    name: "intercepted",
    doc: "",
    options: &[OptionSpec::new("hook", OptionType::Text).required().doc("")],
    takes_format: false,
    takes_partitions: true,
    source: None,
    sink: Some(plan),
    metadata: &[],
};

pub fn connectors() -> Connectors {
    support::connectors().with_connector(Connector::new(&SPEC))
}

/// What a hook returns to end the job.
pub fn crash() -> Result<Outcome> {
    Err(Diagnostic::new(Code::SinkPoisoned, "simulated crash"))
}

pub struct Interceptor(usize);

impl Interceptor {
    /// The hook replaces [`Snapshot::commit`].
    pub fn new(lake: &Lake, hook: impl FnMut(&dyn Snapshot, &Commit) -> Result<Outcome> + Send + 'static) -> Self {
        let mut hooks = HOOKS.lock().unwrap();
        hooks.push(Some((lake.clone(), Arc::new(Mutex::new(hook)))));
        Self(hooks.len() - 1)
    }

    /// The hook replaces only the first commit.
    pub fn once(lake: &Lake, hook: impl FnOnce(&Lake, &dyn Snapshot, &Commit) -> Result<Outcome> + Send + 'static) -> Self {
        let mut first = Some((lake.clone(), hook));
        Self::new(lake, move |snapshot, commit| match first.take() {
            Some((lake, hook)) => hook(&lake, snapshot, commit),
            None => snapshot.commit(commit),
        })
    }

    pub fn options(&self) -> String {
        format!("connector = 'intercepted', hook = '{}'", self.0)
    }
}

impl Drop for Interceptor {
    fn drop(&mut self) {
        HOOKS.lock().unwrap()[self.0] = None;
    }
}

fn plan(spec: &TableSpec<'_>) -> Result<SinkRef> {
    let number: usize = spec.options.required("hook")?.parse().unwrap();
    let (lake, hook) = HOOKS.lock().unwrap()[number].clone().unwrap();
    sink::plan(spec, Arc::new(Hooked(lake.table(), hook)), SinkOptions::read(&Options::new([]))?)
}

struct Hooked<T>(T, Hook);

impl<T: fmt::Debug> fmt::Debug for Hooked<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

macro_rules! delegate {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($argument: $type),*) -> $result { self.0.$name($($argument),*) })*
    };
}

impl Table for Hooked<TableRef> {
    delegate! {
        name() -> String;
        store() -> &Store;
        stored_type(declared: &DataType) -> Result<DataType, String>;
        create(definition: &Definition) -> Result<()>;
    }

    fn load(&self, at: At) -> Result<Option<SnapshotRef>> {
        Ok(self.0.load(at)?.map(|snapshot| Arc::new(Hooked(snapshot, self.1.clone())) as SnapshotRef))
    }
}

impl Snapshot for Hooked<SnapshotRef> {
    delegate! {
        table_id() -> &str;
        version() -> Option<Version>;
        layout() -> &Arc<Layout>;
        property(key: &str) -> Option<&str>;
        deleted_rows(file: &DataFile) -> Result<RoaringTreemap>;
        constants(file: &DataFile) -> Result<Vec<(usize, ArrayRef)>>;
        commits_after(after: Option<Version>, limit: usize) -> Result<Vec<LogEntry>>;
        parent() -> Option<Version>;
        check_writable(deletes_rows: bool) -> Result<()>;
        marker(key: &str) -> Result<Option<u64>>;
        can_widen(from: &DataType, to: &DataType) -> bool;
        alter(changes: &[SchemaChange]) -> Result<Outcome>;
        maintain(expires: bool) -> Result<()>;
    }

    /// A file `<data file>.deletes` stands for another writer's equality deletes on the first column.
    fn files(&self) -> Result<Vec<FileRef>> {
        let mut files = self.0.files()?;
        for file in &mut files {
            let location = format!("{}.deletes", file.location);
            if let Ok(metadata) = std::fs::metadata(&location) {
                let deletes = EqualityDeletes { location, bytes: metadata.len(), field_ids: vec![1] };
                Arc::make_mut(file).equality_deletes.push(Arc::new(deletes));
            }
        }

        Ok(files)
    }

    fn commit(&self, commit: &Commit) -> Result<Outcome> {
        self.1.lock().unwrap()(&*self.0, commit)
    }
}
