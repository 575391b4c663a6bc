//! Files and checkpoints that change between runs.

use std::ops::Range;

use super::*;
use crate::connect::{JobRun, Position, RunCheckpoints};

const ONE_CORE: CoreInit = CoreInit { core: CoreId(0), cores: 1 };
const WATCHED: &[(&str, &str)] = &[("source.monitor-interval", "1 ms")];

/// Writes 1 KB a row, so that a file of 1000 rows takes several polls.
fn write(path: &Path, ids: Range<i32>) {
    fs::write(path, ids.map(|id| format!("{{\"id\":{id:5}}}{:1000}\n", "")).collect::<String>()).unwrap();
}

/// The successive runs of a job on one core.
struct Runs {
    dir: tempfile::TempDir,
    options: &'static [(&'static str, &'static str)],
    position: Position,
    ids: Vec<i32>,
}

impl Runs {
    /// Has read part of `log.json`.
    fn started(options: &'static [(&'static str, &'static str)]) -> Self {
        let mut runs = Self { dir: tempfile::tempdir().unwrap(), options, position: Position::new(), ids: Vec::new() };
        write(&runs.dir.path().join("log.json"), 0..1000);
        runs.read_until(&mut *runs.source().open(ONE_CORE).unwrap(), 1);
        assert!(runs.ids.len() < 1000);
        runs
    }

    fn source(&self) -> SourceRef {
        let path = self.dir.path().display().to_string();
        Table::new(&table(), &[&[("path", path.as_str()), ("format", "json")], self.options].concat()).source().unwrap()
    }

    fn resume(&self) -> Result<Box<dyn SourceReader>> {
        self.source().reopen(ONE_CORE, &self.position)
    }

    fn read_until(&mut self, reader: &mut dyn SourceReader, rows: usize) {
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(120);
        while self.ids.len() < rows {
            assert!(std::time::Instant::now() < deadline, "{} of {rows} rows", self.ids.len());
            let mut events = Vec::new();
            let mut changed = Vec::new();
            reader.poll(1, &mut events).unwrap();

            for event in events {
                if let SourceEvent::Rows(batch) = event {
                    self.ids.extend(batch.rows.column(0).as_primitive::<arrow::datatypes::Int32Type>().values());
                }
            }
            reader.position(&mut changed);
            self.position.extend(changed);
            self.position.retain(|_, value| !value.is_null());
        }
    }

    /// Resumes, and expects the ids below `count` once each.
    fn finish(&mut self, count: i32) {
        self.read_until(&mut *self.resume().unwrap(), count as usize);
        self.ids.sort_unstable();
        assert!(self.ids.iter().copied().eq(0..count));
    }
}

#[test]
fn a_rotated_file_resumes_under_its_new_name_and_its_successor_is_read_whole() {
    let mut runs = Runs::started(WATCHED);
    let log = runs.dir.path().join("log.json");
    for round in 1..3 {
        fs::rename(&log, runs.dir.path().join(format!("log-{round}.json"))).unwrap();
        write(&log, round * 1000..round * 1000 + 1000);
        if fs::metadata(&log).unwrap().created().is_err() {
            // Without creation times a file has no identity.
            return assert_eq!(runs.resume().err().unwrap().code, Code::CorruptFile);
        }
        runs.finish(round * 1000 + 1000);
    }
}

#[test]
fn a_replaced_file_is_refused_until_the_original_is_back() {
    for options in [&[], WATCHED] {
        let mut runs = Runs::started(options);
        let log = runs.dir.path().join("log.json");
        write(&log, 1000..2000);
        let error = runs.resume().err().unwrap();
        assert!(error.code == Code::CorruptFile && error.message.contains("log.json' was replaced"), "{error}");
        fs::remove_file(&log).unwrap();
        write(&log, 0..1000);
        runs.finish(1000);
    }
}

#[test]
fn a_position_without_a_head_resumes() {
    let mut runs = Runs::started(&[]);
    assert!(runs.position.get_mut(&0).unwrap().as_object_mut().unwrap().remove("head").is_some());
    runs.finish(1000);
}

#[test]
fn a_checkpoint_that_is_older_than_the_published_files_is_refused() {
    for partitioned_by in [vec![], vec![0]] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().display().to_string();
        let begin = |job: &str, version| {
            let table = Table::new(&table(), &[("path", &path), ("format", "json"), ("compression", "gzip")]);
            let sink = Table { partitioned_by: partitioned_by.clone(), ..table }.sink()?;
            let checkpoints = RunCheckpoints { job: job.to_owned(), version, ..RunCheckpoints::default() };
            sink.begin(&JobRun::default().with_checkpoints(checkpoints))?;
            sink.begin_checkpoints(job, 1).map(|_| sink)
        };

        let sink = begin("job", 8).unwrap();
        let mut writer = writer(&sink, 0, 1, ChangelogMode::Append, &table());
        let parts = [9, 10, 11].map(|id| {
            writer.write(Epoch(1), &Changes { rows: batch(id..id + 1), kinds: None }).unwrap();
            writer.prepare().unwrap()
        });
        sink.commit(&parts[..2].concat()).unwrap();

        let error = begin("job", 9).unwrap_err();
        assert!(error.code == Code::SinkFenced && error.message.contains("rows of checkpoint 10"), "{error}");
        assert!(begin("job", 10).is_ok() && begin("other", 0).is_ok());

        // As the hint advises.
        fs::remove_file(dir.path().join(&parts[1][0])).unwrap();
        assert!(begin("job", 9).is_ok());
    }
}
