//! Files of changes.

use super::*;

const ONE_CORE: CoreInit = CoreInit { core: CoreId(0), cores: 1 };

#[test]
fn no_poll_ends_inside_an_update() {
    let dir = tempfile::tempdir().unwrap();
    // Blocks end in the long second half of an update.
    let update =
        format!("{{\"data\":{{\"id\":1}},\"op\":\"-U\"}}\n{{\"data\":{{\"id\":1}},\"op\":\"+U\"}}{}\n", " ".repeat(5000));
    fs::write(dir.path().join("a.json"), update.repeat(300) + "{\"data\":{\"id\":1},\"op\":\"-D\"}\n").unwrap();

    let path = dir.path().display().to_string();
    let mut reader =
        Table::new(&table(), &[("path", &path), ("format", "changelog-json")]).source().unwrap().open(ONE_CORE).unwrap();
    let mut weights = Vec::new();
    let mut events = Vec::new();
    while weights.len() < 601 {
        assert_eq!(weights.iter().sum::<i64>(), 0, "after {} rows", weights.len());
        assert_ne!(reader.poll(1, &mut events).unwrap(), SourcePoll::Finished);
        for event in events.drain(..) {
            if let SourceEvent::Rows(batch) = event {
                weights.extend((0..batch.rows.num_rows()).map(|row| batch.weights.get(row)));
            }
        }
    }

    assert_eq!(weights, [[-1, 1].repeat(300), vec![-1]].concat());
}

#[test]
fn debezium_files_offer_the_time_of_each_change() {
    let dir = tempfile::tempdir().unwrap();
    let records = r#"{"after":{"id":1},"op":"c","source":{"ts_ms":1000}}
        {"before":{"id":1},"after":{"id":"bad"},"op":"u","source":{"ts_ms":2000}}
        null
        {"schema":{},"payload":{"before":{"id":1},"after":{"id":2},"op":"u","source":{"ts_ms":3000}}}
        {"before":{"id":2},"op":"d","source":{"ts_ms":4000}}"#;
    fs::write(dir.path().join("a.json"), records).unwrap();

    let path = dir.path().display().to_string();
    let time = Field::new("at", DataType::Timestamp(TimeUnit::Microsecond, None), true);
    let schema: SchemaRef = Arc::new(Schema::new(vec![time, Field::new("id", DataType::Int32, false)]));
    let source = |format| {
        let table = Table::new(&schema, &[("path", &path), ("format", format)]);
        Table { physical: Arc::new(schema.project(&[1]).unwrap()), metadata: vec![(0, "source.timestamp")], ..table }.source()
    };
    let read = read(&source("debezium-json").unwrap(), 1).unwrap();

    let expected = [(1, 1, 1), (3, 1, -1), (3, 2, 1), (4, 2, -1)];
    assert_eq!(read.rows, expected.map(|(second, id, weight)| (format!("| 1970-01-01T00:00:0{second} | {id} |"), weight)));
    assert_eq!(read.rejected.len(), 1);
    assert!(source("json").unwrap_err().message.contains("requires 'format' = 'debezium-json'"));
}

/// The ids that a reader has now, in order, and its position.
fn available(reader: &mut Box<dyn SourceReader>) -> (Vec<i32>, crate::connect::Position) {
    let mut events = Vec::new();
    let mut changed = Vec::new();
    while reader.poll(1, &mut events).unwrap() == SourcePoll::More {}
    reader.position(&mut changed);

    let ids = events.iter().flat_map(|event| match event {
        SourceEvent::Rows(batch) => batch.rows.column(0).as_primitive::<arrow::datatypes::Int32Type>().values().to_vec(),
        SourceEvent::SplitOpened(_) | SourceEvent::SplitFinished(_) => Vec::new(),
    });
    (ids.collect(), changed.into_iter().filter(|(_, value)| !value.is_null()).collect())
}

fn write_changes(folder: &Path, ids: std::ops::Range<i32>) {
    for id in ids {
        fs::write(folder.join(format!("{id}.json")), format!(r#"{{"data":{{"id":{id}}},"op":"+I"}}"#)).unwrap();
    }
}

fn watched(folder: &Path, format: &str) -> SourceRef {
    let options = [("path", folder.to_str().unwrap()), ("format", format), ("source.monitor-interval", "1 h")];
    Table::new(&table(), &options).source().unwrap()
}

#[test]
fn the_first_core_reads_all_files_of_a_changelog_in_order() {
    let dir = tempfile::tempdir().unwrap();
    write_changes(dir.path(), 0..12);

    for (core, workers) in [(0, 1), (1, 1), (0, 2), (1, 2)] {
        let source =
            Table::new(&table(), &[("path", dir.path().to_str().unwrap()), ("format", "changelog-json")]).source().unwrap();
        source.begin(&crate::connect::JobRun::default().on_worker(usize::from(core) % workers, workers, 0)).unwrap();
        let (ids, _) = available(&mut source.open(CoreInit { core: CoreId(core), cores: 2 }).unwrap());
        assert_eq!(ids, Vec::from_iter(0..if core == 0 { 12 } else { 0 }));
    }
}

#[test]
fn a_watched_changelog_stays_on_the_first_core_and_the_others_are_idle() {
    for core in [0, 1] {
        let dir = tempfile::tempdir().unwrap();
        let init = CoreInit { core: CoreId(core), cores: 2 };
        write_changes(dir.path(), 0..5);
        let (mut ids, position) = available(&mut watched(dir.path(), "changelog-json").open(init).unwrap());
        write_changes(dir.path(), 5..25);

        let mut resumed = watched(dir.path(), "changelog-json").reopen(init, &position).unwrap();
        ids.extend(available(&mut resumed).0);
        assert_eq!(ids, Vec::from_iter(0..if core == 0 { 25 } else { 0 }));

        let mut times = Vec::new();
        resumed.event_time(&mut times);
        assert_eq!(matches!(times[..], [(_, crate::connect::EventTime::Idle)]), core == 1);
    }
}

#[test]
fn a_watched_changelog_that_was_spread_over_cores_resumes_without_reading_a_file_twice() {
    let dir = tempfile::tempdir().unwrap();
    write_changes(dir.path(), 0..20);
    let cores = [0, 1].map(|core| CoreInit { core: CoreId(core), cores: 2 });

    // Positions don't name the format, and `json` spreads files as earlier versions did for all.
    let positions = cores.map(|init| available(&mut watched(dir.path(), "json").open(init).unwrap()).1);
    write_changes(dir.path(), 20..40);

    let resume = |(init, position)| available(&mut watched(dir.path(), "changelog-json").reopen(init, position).unwrap()).0;
    let mut ids: Vec<i32> = cores.into_iter().zip(&positions).flat_map(resume).collect();
    ids.sort_unstable();
    assert_eq!(ids, Vec::from_iter(20..40));
}
