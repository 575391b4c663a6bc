//! Workers that don't do the same thing at the same time.

use super::*;
use crate::connect::JobRun;

const WORKERS: usize = 3;

fn run_of(worker: usize) -> JobRun {
    JobRun::default().on_worker(worker, WORKERS, 0)
}

/// Writes six rows in three row groups.
fn write_parquet(folder: &Path, file: i32) {
    let properties = ::parquet::file::properties::WriterProperties::builder().set_max_row_group_row_count(Some(2)).build();
    let output = fs::File::create(folder.join(format!("{file}.parquet"))).unwrap();
    let mut parquet = ::parquet::arrow::ArrowWriter::try_new(output, table(), Some(properties)).unwrap();
    parquet.write(&batch(file * 6..file * 6 + 6)).unwrap();
    parquet.close().unwrap();
}

fn open(folder: &Path, more: &[(&str, &str)], worker: usize) -> Box<dyn SourceReader> {
    let path = folder.display().to_string();
    let source = Table::new(&table(), &[&[("path", path.as_str()), ("format", "parquet")], more].concat()).source().unwrap();
    source.begin(&run_of(worker)).unwrap();
    source.open(CoreInit { core: CoreId(worker as u16), cores: WORKERS }).unwrap()
}

fn available_rows(reader: &mut Box<dyn SourceReader>) -> Vec<String> {
    let mut events = Vec::new();
    while reader.poll(100, &mut events).unwrap() == SourcePoll::More {}
    events.iter().flat_map(|event| if let SourceEvent::Rows(batch) = event { rows_of(&batch.rows) } else { Vec::new() }).collect()
}

#[test]
fn row_groups_of_one_file_are_spread_over_workers() {
    let dir = tempfile::tempdir().unwrap();
    write_parquet(dir.path(), 0);
    let mut shares: Vec<_> = (0..WORKERS).map(|worker| available_rows(&mut open(dir.path(), &[], worker))).collect();
    shares.sort();
    assert_eq!(shares, [0..2, 2..4, 4..6].map(|ids| rows_of(&batch(ids))));
}

#[test]
fn files_that_arrive_while_workers_start_are_read_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut readers = Vec::new();
    for worker in 0..WORKERS {
        for file in 0..5 {
            write_parquet(dir.path(), worker as i32 * 5 + file);
        }
        readers.push(open(dir.path(), &[("source.monitor-interval", "1 h")], worker));
    }

    let mut rows = Vec::from_iter(readers.iter_mut().flat_map(available_rows));
    let mut expected = rows_of(&batch(0..90));
    rows.sort();
    expected.sort();
    assert_eq!(rows, expected);
}

#[test]
fn a_late_worker_removes_only_parts_of_earlier_runs() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display().to_string();
    let begun = |worker, run| {
        let sink = Table::new(&table(), &[("path", &path), ("format", "json")]).sink().unwrap();
        sink.begin(&run_of(worker)).unwrap();
        sink.begin_checkpoints("job", run).unwrap();
        sink
    };

    let parts = [8, 9, 10].map(|run| {
        let mut writer = writer(&begun(0, run), 0, WORKERS, ChangelogMode::Append, &table());
        writer.write(Epoch(1), &Changes { rows: batch(0..1), kinds: None }).unwrap();
        writer.prepare().unwrap().remove(0)
    });

    begun(1, 9).remove_uncommitted().unwrap();
    begun(0, 10).commit(&parts).unwrap();
    assert_eq!(visible(dir.path()), [parts[2].as_str(), parts[1].as_str()]);
}

#[test]
fn parts_left_on_another_disk_are_reported_and_those_that_a_reader_took_are_not() {
    for workers in [1, WORKERS] {
        let old_disk = tempfile::tempdir().unwrap();
        let new_disk = tempfile::tempdir().unwrap();
        let begun = |folder: &Path| {
            let path = folder.display().to_string();
            let table = Table::new(&table(), &[("path", &path), ("format", "json")]);
            let sink = Table { partitioned_by: vec![0], ..table }.sink().unwrap();
            sink.begin(&JobRun::default().on_worker(0, workers, 0)).unwrap();
            sink.begin_checkpoints("job", 1).unwrap();
            sink
        };

        let mut writer = writer(&begun(old_disk.path()), 0, workers, ChangelogMode::Append, &table());
        writer.write(Epoch(1), &Changes { rows: batch(0..7), kinds: None }).unwrap();
        let parts = writer.prepare().unwrap();
        let commit = |folder: &Path| {
            let sink = begun(folder);
            sink.commit(&parts).unwrap();
            let warning = sink.take_missing_output();
            assert_eq!(sink.take_missing_output(), None);
            warning
        };

        let warning = commit(new_disk.path()).unwrap();
        let code = warning.code;
        let message = &warning.message;
        let first = format!("=…/{}", parts[0].split_once('/').unwrap().1);
        assert!(code == Code::OutputNotKept && message.contains(&first) && message.ends_with("and 2 more"), "{message}");

        assert_eq!([commit(old_disk.path()), commit(old_disk.path())], [None, None]);
        assert_eq!(visible(old_disk.path()).len(), 7);

        for part in &parts {
            fs::remove_file(old_disk.path().join(part)).unwrap();
        }

        // Not every file system has extended attributes.
        let is_noted = super::super::part::noted_version(old_disk.path(), "job") > 0;
        assert_eq!(commit(old_disk.path()).is_none(), is_noted && workers == 1);
    }
}
