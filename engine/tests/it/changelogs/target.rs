//! Connectors that stand in for a database: a table that stores rows by their first column, and a source of upserts.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use arrow::array::{Array, AsArray};
use arrow::datatypes::{Int64Type, SchemaRef};
use tiderace_engine::connect::{
    ChangelogMode, Changes, Connector, ConnectorSpec, Connectors, CoreInit, Ring, RowKind, Sink, SinkRef, SinkWriter, TableSpec,
    memory,
};
use tiderace_engine::error::Result;
use tiderace_engine::ids::Epoch;

/// By `id`: the columns `a` and `b`.
pub type Rows = BTreeMap<i64, [Option<i64>; 2]>;

static TARGETS: Mutex<Vec<Target>> = Mutex::new(Vec::new());

#[derive(Clone, Debug, Default)]
pub struct Target {
    rows: Arc<Mutex<Rows>>,
    /// A bit for each core that has written.
    cores: Arc<AtomicUsize>,
    needs_one_writer: bool,
}

impl Target {
    /// A target that has `rows`, and the statement that declares it as `t`.
    pub fn with(rows: Rows, needs_one_writer: bool) -> (Self, String) {
        let mut all = TARGETS.lock().unwrap();
        let target = Self { rows: Arc::new(Mutex::new(rows)), needs_one_writer, ..Self::default() };
        let columns = "id BIGINT, a BIGINT, b BIGINT, PRIMARY KEY (id) NOT ENFORCED";
        let sql = format!("CREATE TABLE t ({columns}) WITH ('connector' = 'target', 'name' = '{}');", all.len());
        all.push(target.clone());
        (target, sql)
    }

    pub fn rows(&self) -> Rows {
        self.rows.lock().unwrap().clone()
    }

    pub fn writing_cores(&self) -> u32 {
        self.cores.load(Ordering::Relaxed).count_ones()
    }
}

/// A `memory` table with a `scan.startup.mode` gives upserts.
pub fn connectors() -> Connectors {
    fn plan(table: &TableSpec<'_>) -> Result<SinkRef> {
        let number: usize = table.options.required("name")?.parse().unwrap();
        Ok(Arc::new(TARGETS.lock().unwrap()[number].clone()))
    }
    static TARGET: ConnectorSpec = ConnectorSpec { name: "target", source: None, sink: Some(plan), ..memory::SPEC };
    let upserts = Connector::new(&memory::SPEC).upserts_if(|options| options.text("scan.startup.mode").is_some());
    Connectors::default().with_connector(Connector::new(&TARGET)).with_connector(upserts)
}

impl Sink for Target {
    fn accepts(&self, mode: ChangelogMode) -> bool {
        mode != ChangelogMode::Retract
    }

    fn ring(&self) -> Ring {
        Ring::Io
    }

    fn stores_by_key(&self) -> bool {
        true
    }

    fn updates_columns(&self) -> bool {
        true
    }

    fn needs_one_writer(&self) -> bool {
        self.needs_one_writer
    }

    fn open(&self, init: CoreInit, schema: SchemaRef, _mode: ChangelogMode) -> Result<Box<dyn SinkWriter>> {
        Ok(Box::new(Writer {
            target: self.clone(),
            core: init.core.0,
            columns: ["a", "b"].map(|name| schema.index_of(name).ok()),
        }))
    }
}

struct Writer {
    target: Target,
    core: u16,
    columns: [Option<usize>; 2],
}

impl SinkWriter for Writer {
    fn write(&mut self, _epoch: Epoch, Changes { rows, kinds }: &Changes) -> Result<()> {
        self.target.cores.fetch_or(1 << self.core, Ordering::Relaxed);
        let mut stored = self.target.rows.lock().unwrap();
        for row in 0..rows.num_rows() {
            let value = |at: usize| rows.column(at).is_valid(row).then(|| rows.column(at).as_primitive::<Int64Type>().value(row));
            let id = value(0).unwrap();
            if kinds.as_ref().is_some_and(|kinds| kinds[row] == RowKind::Delete) {
                stored.remove(&id);
                continue;
            }
            for (stored, column) in stored.entry(id).or_default().iter_mut().zip(self.columns) {
                *stored = column.map_or(*stored, value);
            }
        }

        Ok(())
    }

    fn end_epoch(&mut self, _epoch: Epoch) -> Result<()> {
        Ok(())
    }

    fn finish(&mut self) -> Result<()> {
        Ok(())
    }
}
