//! Loads or creates the table at the start of a run, and checks that it goes with the checkpoint.

use tiderace_base::error::Result;
use tiderace_connect::connect::JobRun;
use tiderace_connect::connect::earlier_rows::{FoundTarget, SoleWriter};

use super::declared::Declared;
use super::names;
use super::record::{self, TableRecord};
use super::stamps::Stamps;
use crate::table::{At, Snapshot, SnapshotRef};

/// Returns a snapshot that fits the sink, and the table's record if the job has checkpoints. Only for worker 0.
pub(super) fn open_table(declared: &Declared, run: &JobRun, marker_key: &str) -> Result<(SnapshotRef, Option<TableRecord>)> {
    let resumed = run.checkpoints.as_ref().filter(|checkpoints| checkpoints.version > 0);
    let known = resumed.filter(|_| !run.is_resync());
    let mut record = known.map(|checkpoints| TableRecord::load(declared, checkpoints)).transpose()?.flatten();
    let renamed = known.filter(|_| record.is_none());
    let earlier = renamed.map(|checkpoints| TableRecord::before_rename(declared, checkpoints)).transpose()?.flatten();
    let found = declared.table.load(At::Latest)?;
    if record
        .as_ref()
        .or(earlier.as_ref())
        .is_some_and(|record| Some(record.table_id.as_str()) != found.as_ref().map(|snapshot| snapshot.table_id()))
    {
        return Err(declared.replaced());
    }

    let snapshot = found.map_or_else(|| declared.table.create(&declared.definition).and_then(|()| declared.load()), Ok)?;
    let marker = snapshot.marker(marker_key)?;
    let version = resumed.map_or(0, |checkpoints| checkpoints.version);
    record::decide(declared, record.as_ref(), &*snapshot, marker, [version; 2])?;

    if let (Some(checkpoints), Some(earlier @ TableRecord { sink: Some(sink), .. })) = (renamed, &earlier) {
        let marker = snapshot.marker(&names::marker_key(&checkpoints.job, sink))?;
        record::decide(declared, Some(earlier), &*snapshot, marker, [version; 2])?;
    }
    Stamps::of(declared, run).map_or(Ok(()), |stamps| stamps.begin(&*snapshot))?;

    let snapshot = declared.evolve(snapshot, &declared.retyping(run))?;
    let has_written = marker.is_some() || earlier.is_some();
    if declared.has_key() {
        review_earlier_rows(declared, run, &*snapshot, has_written)?;
    }

    if let Some(checkpoints) = run.checkpoints.as_ref().filter(|_| record.is_none()) {
        record = Some(TableRecord::create(declared, checkpoints, &*snapshot)?);
        run.persist_files()?;
    }

    Ok((snapshot, record))
}

/// A damaged record matches no job.
pub(super) fn sole_writer(declared: &Declared, snapshot: &dyn Snapshot) -> Result<Option<SoleWriter>> {
    let content = declared.table.store().get_if_exists(&names::writer_location(snapshot))?;
    Ok(content.map(|content| SoleWriter::from_numbers(serde_json::from_slice(&content).unwrap_or_default())))
}

fn review_earlier_rows(declared: &Declared, run: &JobRun, snapshot: &dyn Snapshot, has_written: bool) -> Result<()> {
    let store = declared.table.store();
    let location = names::writer_location(snapshot);
    let writer = sole_writer(declared, snapshot)?;
    let is_filled = run.checkpoints.is_some() && !has_written && !run.is_resync() && !snapshot.files()?.is_empty();

    let target = declared.table.name();
    let found = FoundTarget { sink: &declared.name, target: &target, is_filled, writer };
    let Some(new) = found.review(run) else { return Ok(()) };
    let [new, none] = [new, SoleWriter::NONE].map(|writer| serde_json::json!(writer.numbers()).to_string().into());
    match writer {
        Some(_) => store.put(&location, &new),
        None if store.put_if_absent(&location, &new)? => Ok(()),
        None => store.put(&location, &none),
    }
}
