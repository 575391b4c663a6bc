//! Positions that move to other cores and workers, or to a table with other columns.

use std::ops::Range;
use std::time::{Duration, Instant};

use super::*;
use crate::connect::{JobRun, Position};

/// Pads a line to 1 KB, so that a poll delivers about 250 rows.
fn padded(record: &str) -> String {
    format!("{record:1023}\n")
}

fn write(folder: &Path, name: &str, ids: Range<i32>) {
    fs::write(folder.join(name), ids.map(|id| padded(&format!(r#"{{"id":{id}}}"#))).collect::<String>()).unwrap();
}

/// The successive runs of a job.
struct Runs {
    dir: tempfile::TempDir,
    options: Vec<(&'static str, &'static str)>,
    schema: SchemaRef,
    positions: Vec<Position>,
    /// Each row's id times its weight, in the order of delivery.
    ids: Vec<i32>,
}

impl Runs {
    fn new(format: &'static str, is_watched: bool) -> Self {
        let options = [("format", format)].into_iter().chain(is_watched.then_some(("source.monitor-interval", "1 ms"))).collect();
        Self { dir: tempfile::tempdir().unwrap(), options, schema: table(), positions: Vec::new(), ids: Vec::new() }
    }

    fn source(&self) -> SourceRef {
        let path = self.dir.path().display().to_string();
        let options = [&[("path", path.as_str())], &self.options[..]].concat();
        Table { physical: table(), ..Table::new(&self.schema, &options) }.source().unwrap()
    }

    fn open(&mut self, cores: usize, workers: usize) -> Vec<Box<dyn SourceReader>> {
        let is_first = self.positions.is_empty();
        self.positions = if is_first {
            vec![Position::new(); cores]
        } else {
            self.source().redistribute(&self.positions, cores, workers).unwrap()
        };

        let open = |core: usize| {
            let source = self.source();
            let mut run = JobRun::default().on_worker(core / (cores / workers), workers, 0);
            run.cores = cores;
            source.begin(&run).unwrap();
            let init = CoreInit { core: CoreId(core as u16), cores };
            if is_first { source.open(init) } else { source.reopen(init, &self.positions[core]) }.unwrap()
        };

        let mut readers: Vec<_> = (0..cores).map(open).collect();
        for (core, reader) in readers.iter_mut().enumerate() {
            self.keep(core, &mut **reader);
        }

        readers
    }

    fn keep(&mut self, core: usize, reader: &mut dyn SourceReader) {
        let mut changed = Vec::new();
        reader.position(&mut changed);
        self.positions[core].extend(changed);
        self.positions[core].retain(|_, value| !value.is_null());
    }

    fn poll(&mut self, core: usize, reader: &mut dyn SourceReader) -> SourcePoll {
        let mut events = Vec::new();
        let answer = reader.poll(1, &mut events).unwrap();

        for event in events {
            if let SourceEvent::Rows(batch) = event {
                let ids = batch.rows.column(0).as_primitive::<arrow::datatypes::Int32Type>().values();
                self.ids.extend(ids.iter().enumerate().map(|(row, id)| id * batch.weights.get(row) as i32));
            }
        }

        self.keep(core, reader);
        answer
    }

    /// A run in which the cores get unequally far, and some nowhere.
    fn run(&mut self, cores: usize, workers: usize) {
        for (core, mut reader) in self.open(cores, workers).into_iter().enumerate() {
            for _ in 0..(core + 1) % 3 {
                self.poll(core, &mut *reader);
            }
        }
    }

    /// Reads until there are this many rows and no core has more.
    fn finish(&mut self, cores: usize, rows: usize) {
        let mut readers = self.open(cores, 1);
        let began = Instant::now();
        loop {
            let answers = Vec::from_iter(readers.iter_mut().enumerate().map(|(core, reader)| self.poll(core, &mut **reader)));
            if self.ids.len() >= rows && !answers.contains(&SourcePoll::More) {
                return;
            }
            assert!(began.elapsed() < Duration::from_secs(120), "{} of {rows} rows", self.ids.len());
        }
    }

    fn sorted_ids(&self) -> Vec<i32> {
        let mut ids = self.ids.clone();
        ids.sort_unstable();
        ids
    }
}

/// Cores and workers.
const SHAPES: [(usize, usize); 5] = [(1, 1), (7, 1), (2, 1), (6, 3), (6, 2)];

#[test]
fn half_read_files_and_new_ones_are_read_once_on_any_cores_and_workers() {
    for is_watched in [false, true] {
        let mut runs = Runs::new("json", is_watched);
        let mut files = 0;
        for (round, (cores, workers)) in SHAPES.into_iter().enumerate() {
            for _ in 0..if is_watched { 2 } else { 10 * usize::from(round == 0) } {
                write(runs.dir.path(), &format!("{files}.json"), files * 600..files * 600 + 600);
                files += 1;
            }
            runs.run(cores, workers);
        }

        assert!((1..6000).contains(&runs.ids.len()));
        runs.finish(3, 6000);
        assert_eq!(runs.sorted_ids(), Vec::from_iter(0..6000));
    }
}

#[test]
fn files_that_came_since_the_checkpoint_are_announced_before_any_row() {
    let mut runs = Runs::new("json", true);
    write(runs.dir.path(), "a.json", 0..1000);
    runs.run(2, 1);
    write(runs.dir.path(), "b.json", 0..1);
    let mut events = Vec::new();
    runs.open(1, 1)[0].poll(1, &mut events).unwrap();
    assert!(matches!(events[..], [SourceEvent::SplitOpened(_), SourceEvent::SplitOpened(_), ..]));
}

#[test]
fn a_single_file_moves_to_the_core_on_which_the_runtime_expects_it() {
    let mut runs = Runs::new("json", false);
    write(runs.dir.path(), "only.json", 0..1000);
    runs.run(1, 1);

    for (cores, workers) in SHAPES {
        let source = runs.source();
        let mut run = JobRun::default().on_worker(0, workers, 0);
        run.cores = cores;
        runs.positions = source.redistribute(&runs.positions, cores, workers).unwrap();
        source.begin(&run).unwrap();
        let reading = runs.positions.iter().position(|position| position.contains_key(&0)).unwrap();
        assert_eq!(source.fixed_splits(cores), Some(vec![CoreId(reading as u16)]));
    }
}

#[test]
fn the_files_of_a_changelog_keep_their_order() {
    for is_watched in [false, true] {
        let mut runs = Runs::new("changelog-json", is_watched);
        for file in 0..11 {
            let lines = (file * 300..file * 300 + 300).map(|id| padded(&format!(r#"{{"data":{{"id":{id}}},"op":"+I"}}"#)));
            fs::write(runs.dir.path().join(format!("{file}.json")), lines.collect::<String>()).unwrap();
        }
        for (cores, workers) in SHAPES {
            runs.run(cores, workers);
        }
        runs.finish(3, 3300);
        assert_eq!(runs.ids, Vec::from_iter(0..3300));
    }
}

#[test]
fn a_position_in_debezium_records_holds_when_other_columns_make_them_valid_or_bad() {
    let narrow: SchemaRef = Arc::new(table().project(&[0]).unwrap());
    for (first, second) in [(table(), narrow.clone()), (narrow, table())] {
        let mut runs = Runs { schema: first, ..Runs::new("debezium-json", false) };
        let update = |id: i32| {
            let price = if id == 5 { r#""bad""# } else { "1" };
            padded(&format!(r#"{{"before":{{"id":{id},"price":2}},"after":{{"id":{id},"price":{price}}},"op":"u"}}"#))
        };
        fs::write(runs.dir.path().join("a.json"), (1..=600).map(update).collect::<String>()).unwrap();
        runs.run(1, 1);
        assert!((10..1000).contains(&runs.ids.len()));

        runs.schema = second;
        runs.finish(1, 1198);
        runs.ids.retain(|id| id.abs() != 5);
        assert_eq!(runs.ids, Vec::from_iter((1..=600).filter(|id| *id != 5).flat_map(|id| [-id, id])));
    }
}

#[test]
fn a_savepoint_whose_file_is_gone_is_refused_by_name() {
    let mut runs = Runs::new("json", false);
    write(runs.dir.path(), "a.json", 0..1000);
    runs.run(1, 1);
    runs.source().check_positions(&runs.positions, true).unwrap();
    fs::remove_file(runs.dir.path().join("a.json")).unwrap();
    let error = runs.source().check_positions(&runs.positions, true).unwrap_err();
    assert!(error.code == Code::PathNotFound && error.message.contains("a.json"), "{error}");
}
