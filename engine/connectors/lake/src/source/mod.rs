//! Reads a snapshot of a table, its commits, or both. See `docs/design/lakes.md`.
//!
//! ```text
//! planned ─▶ reader ─▶ share ─▶ session ─▶ log ─▶ step ─▶ scan ─▶ columns, prune
//!              └─▶ watermark ─▶ progress
//! ```

mod columns;
mod log;
mod options;
mod origin;
mod planned;
mod position;
mod progress;
mod prune;
mod reader;
mod scan;
mod session;
mod share;
mod step;
mod watermark;

use std::sync::Arc;

use arrow::datatypes::Schema;
use tiderace_base::error::Result;
use tiderace_base::sync::lock;
use tiderace_connect::connect::{ScanHints, SourceRef, TableDescription, TableSpec};

pub use self::options::{OF_RUNNING, OPTIONS, SourceOptions, Start};
use self::planned::LakeSource;
use self::scan::Scan;
use crate::table::{At, Table, TableRef};

/// Plans a source. Does no I/O.
pub fn plan(spec: &TableSpec<'_>, table: TableRef, options: SourceOptions) -> Result<SourceRef> {
    options.check(spec.options)?;
    let schema = spec.schema.clone();
    let declared = spec.physical.clone();
    Ok(LakeSource::shared(Scan { table, options, schema, declared, hints: ScanHints::default(), skipped: Default::default() }))
}

/// The columns, key and partition columns of an existing table.
pub fn describe(table: &dyn Table) -> Result<TableDescription> {
    let snapshot = origin::load(table, At::Latest)?;
    let layout = snapshot.layout();
    let (readable, others): (Vec<_>, Vec<_>) =
        layout.schema.fields().iter().cloned().partition(|field| columns::is_readable(field));
    let mut description = TableDescription::new(Arc::new(Schema::new(readable)));
    description.unsupported = others.iter().map(|field| field.name().clone()).collect();
    description.primary_key = layout.key.iter().map(|at| layout.schema.field(*at).name().clone()).collect();

    // A description has no transforms, and a partial list would not match the table.
    if layout.partitioned_by.iter().all(|name| description.schema.index_of(name).is_ok()) {
        description.partitioned_by.clone_from(&layout.partitioned_by);
    }

    Ok(description)
}
