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
    let (mut weights, mut events) = (Vec::new(), Vec::new());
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
