//! `hybrid` tables: an archive of Parquet files, then its topic.

mod cuts;
mod losses;
mod options;
mod results;

use std::fs::File;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use parquet::arrow::ArrowWriter;
use rdkafka::Offset;
use rdkafka::admin::AdminOptions;
use rdkafka::producer::{BaseRecord, Producer};

use super::broker::{SHARED, done};
use super::*;
use crate::client::list;

const PARTITIONS: i64 = 3;
/// Row `n` happens at second `n`.
const COLUMNS: &str = "n BIGINT, part BIGINT, off BIGINT, ts AS TO_TIMESTAMP_LTZ(n * 1000, 3), WATERMARK FOR ts AS ts";
const BY_OFFSETS: &str = "'switch.offset-columns' = 'part,off'";
const TO_END: &str = "'live.scan.bounded.mode' = 'latest-offset'";
const ALIGNED: &str = "'scan.watermark.alignment.max-drift' = '1 s'";
const WINDOWS: &str = "CREATE MATERIALIZED VIEW v AS SELECT min(n), count(*), sum(n)
    FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND)) GROUP BY window_start, window_end;";

fn all_connectors() -> Connectors {
    tiderace_hybrid::register(connectors())
}

fn hybrid(sql: &str) -> PipelineBuilder {
    job(sql).connectors(all_connectors()).cores(1 + random(4) as usize)
}

fn by_time(second: i64) -> String {
    format!("'switch.timestamp' = '1970-01-01 {:02}:{:02}:{:02}Z'", second / 3600, second / 60 % 60, second % 60)
}

/// What [`WINDOWS`] gives for the rows below `end`.
fn windows(end: i64) -> Vec<String> {
    sorted((0..end).step_by(10).map(|first| format!("{first} 10 {}", (first..first + 10).sum::<i64>())))
}

fn finished(job: PipelineBuilder) -> Result<Pipeline, Diagnostic> {
    let pipeline = job.start().map_err(|mut errors| errors.0.remove(0))?;
    ended(&pipeline).map(|()| pipeline)
}

#[track_caller]
fn until_closed(pipeline: &Pipeline, end: i64) {
    until(|| {
        status(pipeline, "t");
        view(pipeline).len() as i64 >= end / 10
    });
}

#[track_caller]
fn assert_fails<T>(result: Result<T, Diagnostic>, text: &str) {
    let Err(error) = result else { panic!("expected: {text}") };
    let shown = format!("{}: {} / {}", error.code, error.message, error.hint.unwrap_or_default());
    assert!(shown.contains(text), "expected: {text}\nfound: {shown}");
}

/// A topic of numbers, dealt to its partitions in turn, and the folder of its history.
struct Archive {
    topic: String,
    root: tempfile::TempDir,
}

impl Archive {
    fn new(name: &str, numbers: i64) -> Self {
        let archive = Self { topic: format!("hybrid-{name}"), root: tempfile::tempdir().unwrap() };
        std::fs::create_dir(archive.folder()).unwrap();
        SHARED.topic(&archive.topic, PARTITIONS as i32);
        archive.send(0..numbers);
        archive
    }

    fn folder(&self) -> PathBuf {
        self.root.path().join("history")
    }

    fn send(&self, numbers: Range<i64>) {
        let producer = SHARED.producer();
        for n in numbers {
            // A timestamp of 0 would stand for the current time.
            let record = BaseRecord::<(), _>::to(&self.topic).partition((n % PARTITIONS) as i32).timestamp(n * 1000 + 1);
            producer.send(record.payload(&format!("{{\"n\":{n}}}"))).unwrap();
        }
        producer.flush(TEST_TIMEOUT).unwrap();
    }

    /// Writes small files with random names, each with its latest row first.
    fn store(&self, numbers: impl IntoIterator<Item = i64>) {
        for numbers in Vec::from_iter(numbers).chunks(17) {
            let column = |of: fn(&i64) -> i64| Arc::new(Int64Array::from_iter_values(numbers.iter().rev().map(of))) as ArrayRef;
            let columns = [("n", column(|n| *n)), ("part", column(|n| n % PARTITIONS)), ("off", column(|n| n / PARTITIONS))];
            let rows = RecordBatch::try_from_iter(columns).unwrap();
            let hidden = self.root.path().join("next");
            let mut writer = ArrowWriter::try_new(File::create(&hidden).unwrap(), rows.schema(), None).unwrap();
            writer.write(&rows).and_then(|()| writer.close()).unwrap();
            std::fs::rename(hidden, self.folder().join(format!("{}.parquet", random(u64::MAX)))).unwrap();
        }
    }

    /// Deletes the numbers below `end` from the topic.
    fn expire(&self, end: i64) {
        let starts = (0..PARTITIONS as i32).map(|at| (self.topic.as_str(), at, Offset::Offset(end / PARTITIONS)));
        done(SHARED.admin.delete_records(&list(starts).unwrap(), &AdminOptions::new())).unwrap();
    }

    fn table(&self, options: &[&str]) -> String {
        table(&self.folder(), &self.topic, SHARED.port, options)
    }

    /// A table that keeps an [`ALIGNED`] one from reading far beyond what is [allowed](Self::allow).
    fn pacer(&self) -> String {
        let topic = format!("{}-pace", self.topic);
        SHARED.topic(&topic, 1);
        self.allow(0);
        SHARED.table(&format!("pace ({COLUMNS})"), &topic, &[ALIGNED]) + "CREATE MATERIALIZED VIEW paced AS SELECT n FROM pace;"
    }

    fn allow(&self, second: i64) {
        SHARED.send_numbers(&format!("{}-pace", self.topic), 1, second..second + 1);
    }

    fn kept(&self, sql: &str) -> PipelineBuilder {
        hybrid(sql).checkpoints(self.root.path().join("state")).checkpoint_interval(Duration::from_millis(25))
    }
}

fn table(folder: &Path, topic: &str, port: u16, options: &[&str]) -> String {
    format!(
        "CREATE TABLE t ({COLUMNS}) WITH ('connector' = 'hybrid', 'source-identifiers' = 'old,live',
           'old.connector' = 'filesystem', 'old.path' = '{}', 'old.format' = 'parquet',
           'live.connector' = 'kafka', 'live.topic' = '{topic}', 'live.format' = 'json',
           'live.properties.bootstrap.servers' = '127.0.0.1:{port}', {});",
        folder.display(),
        options.join(", ")
    )
}
