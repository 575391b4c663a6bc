//! Tables as sources. The tests write the data files themselves, so they know every file, row group and commit.

mod commits;
mod event_time;
mod files;
mod restarts;
mod snapshots;

use std::fs::File;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Int64Array, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use parquet::arrow::ArrowWriter;
use parquet::file::properties::WriterProperties;
use roaring::RoaringTreemap;
use tiderace_engine::Pipeline;
use tiderace_lake::table::{ColumnStats, Commit, Definition, FIELD_ID, FileRef, Marker, NewFile, Outcome, Value, Version};

use crate::support::*;

/// Row `n` happens at second `n`.
const COLUMNS: &str = "n BIGINT, ts TIMESTAMP_LTZ(3)";
const ALL: &str = "SELECT n FROM t";
const GROUP_ROWS: usize = 10;
const SECOND_US: i64 = 1_000_000;

fn create(lake: &Lake, fields: Vec<Field>) {
    let vectors = (lake.format == Format::Delta).then(|| ("delta.enableDeletionVectors".to_owned(), "true".to_owned()));
    let schema = Arc::new(Schema::new(fields));
    let properties = vectors.into_iter().collect();
    lake.table().create(&Definition { schema, key: Vec::new(), partition_columns: Vec::new(), properties }).unwrap();
}

fn fields() -> Vec<Field> {
    vec![
        Field::new("n", DataType::Int64, true),
        Field::new("ts", DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())), true),
    ]
}

fn empty_tables() -> impl Iterator<Item = Lake> {
    FORMATS.into_iter().map(Lake::new).inspect(|lake| create(lake, fields()))
}

/// A data file without statistics, whose content comes from `write`.
fn new_file(lake: &Lake, name: &str, rows: usize, write: impl FnOnce(File)) -> NewFile {
    let layout = lake.snapshot().layout().clone();
    let location = format!("{}/{}-{name}.parquet", layout.data_folder, uuid::Uuid::new_v4());
    std::fs::create_dir_all(&layout.data_folder).unwrap();
    write(File::create(&location).unwrap());
    let bytes = std::fs::metadata(&location).unwrap().len();
    let partition = layout.partitioner.partition(&[], 0).unwrap().key;
    NewFile { location, bytes, rows: rows as u64, partition, stats: Vec::new() }
}

fn file_of(lake: &Lake, name: &str, rows: &RecordBatch, group_rows: usize) -> NewFile {
    new_file(lake, name, rows.num_rows(), |file| {
        let properties = WriterProperties::builder().set_dictionary_enabled(false).set_max_row_group_row_count(Some(group_rows));
        let mut writer = ArrowWriter::try_new(file, rows.schema(), Some(properties.build())).unwrap();
        writer.write(rows).and_then(|()| writer.close()).unwrap();
    })
}

/// A file with the latest row first.
fn numbers(lake: &Lake, range: Range<i64>, group_rows: usize) -> NewFile {
    let schema = Arc::new(lake.snapshot().layout().schema.project(&[0, 1]).unwrap());
    let times = TimestampMicrosecondArray::from_iter_values(range.clone().rev().map(|n| n * SECOND_US)).with_timezone("UTC");
    let rows =
        RecordBatch::try_new(schema.clone(), vec![Arc::new(Int64Array::from_iter_values(range.clone().rev())), Arc::new(times)]);

    let stats = schema.fields().iter().zip([1, SECOND_US]).map(|(field, unit)| ColumnStats {
        field_id: field.metadata().get(FIELD_ID).map(|id| id.parse().unwrap()),
        name: field.name().clone(),
        nulls: Some(0),
        nans: None,
        min: Some(Value::Int(range.start * unit)),
        max: Some(Value::Int((range.end - 1) * unit)),
    });
    NewFile { stats: stats.collect(), ..file_of(lake, &range.start.to_string(), &rows.unwrap(), group_rows) }
}

fn file_from(lake: &Lake, first: i64) -> FileRef {
    lake.snapshot().files().unwrap().into_iter().find(|file| file.location.ends_with(&format!("-{first}.parquet"))).unwrap()
}

fn adding(files: impl IntoIterator<Item = NewFile>) -> Commit {
    let marker = Some(Marker { key: uuid::Uuid::new_v4().to_string(), version: 1 });
    Commit { marker, added: files.into_iter().map(|file| (file, RoaringTreemap::new())).collect(), ..Commit::default() }
}

fn commit(lake: &Lake, commit: &Commit) -> Version {
    assert_eq!(lake.snapshot().commit(commit).unwrap(), Outcome::Committed);
    lake.snapshot().version().unwrap()
}

/// Commits a file for every 50 numbers.
fn append(lake: &Lake, range: Range<i64>) -> Version {
    commit(lake, &adding(range.clone().step_by(50).map(|first| numbers(lake, first..range.end.min(first + 50), GROUP_ROWS))))
}

/// Sets the deleted numbers of the file that starts with `first`.
fn delete(lake: &Lake, first: i64, deleted: impl IntoIterator<Item = i64>) -> Version {
    let file = file_from(lake, first);
    let positions = deleted.into_iter().map(|n| file.rows.unwrap() - 1 - (n - first) as u64).collect();
    commit(lake, &Commit { deleted: vec![(file, positions)], ..adding([]) })
}

fn compact(lake: &Lake, all: Range<i64>) {
    commit(lake, &Commit { marker: None, removed: lake.snapshot().files().unwrap(), ..adding([numbers(lake, all, GROUP_ROWS)]) });
}

/// Copies the table's folder. The result puts the copy in its place.
fn back_up(lake: &Lake) -> impl FnOnce() {
    assert!(std::process::Command::new("cp").arg("-a").args([lake.root(), lake.path("backup")]).status().unwrap().success());
    || std::fs::remove_dir_all(lake.root()).and_then(|()| std::fs::rename(lake.path("backup"), lake.root())).unwrap()
}

/// Follows commits from the format's default start.
fn streaming(lake: &Lake) -> Lake {
    match lake.format {
        Format::Delta => lake.with("mode", "streaming").with("updateCheckIntervalMillis", 10),
        Format::Iceberg => lake.with("streaming", true).with("monitor-interval", "10 ms"),
    }
}

/// Reads the snapshot, then follows commits.
pub fn followed(lake: &Lake) -> Lake {
    match lake.format {
        Format::Delta => streaming(lake),
        Format::Iceberg => streaming(lake).with("starting-strategy", "TABLE_SCAN_THEN_INCREMENTAL"),
    }
}

fn from_commit(lake: &Lake, version: Version) -> Lake {
    match lake.format {
        Format::Delta => streaming(lake).with("startingVersion", version),
        Format::Iceberg => {
            streaming(lake).with("starting-strategy", "INCREMENTAL_FROM_SNAPSHOT_ID").with("start-snapshot-id", version)
        }
    }
}

fn sql(lake: &Lake, columns: &str, query: &str) -> String {
    format!("CREATE TABLE t ({columns}) WITH ({}); CREATE MATERIALIZED VIEW v AS {query};", lake.options())
}

fn lines<T: ToString>(values: impl IntoIterator<Item = T>) -> Vec<String> {
    let mut lines = Vec::from_iter(values.into_iter().map(|value| value.to_string()));
    lines.sort();
    lines
}

#[track_caller]
fn await_rows<T: ToString>(job: &Pipeline, expected: impl IntoIterator<Item = T>) {
    let expected = lines(expected);
    while_running(job, || rows(job, "v") == expected);
}
