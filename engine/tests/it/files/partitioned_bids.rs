//! Nexmark's q10: each recorded bid is in one file of its minute's folder, and each folder is marked as complete.

use std::io::{BufRead, BufReader};
use std::path::Path;

use flate2::read::MultiGzDecoder;
use serde_json::Value;
use tiderace_engine::Pipeline;

#[test]
fn q10_writes_each_bid_once_into_its_minute() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let events = root.join("tests/data/golden/events.jsonl.gz");
    let folder = tempfile::tempdir().unwrap();

    // The recorded twenty seconds, moved across a midnight.
    let later_ms = 6_390_000;
    let sql = format!(
        "CREATE TABLE events (t INT, auction BIGINT, bidder BIGINT, price BIGINT, `dateTime` BIGINT, extra STRING,
           ts AS CAST(TO_TIMESTAMP_LTZ(`dateTime` + {later_ms}, 3) AS TIMESTAMP(3)), WATERMARK FOR ts AS ts - INTERVAL '4' SECOND
         ) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json');
         CREATE VIEW bid AS SELECT auction, bidder, price, ts AS `dateTime`, extra FROM events WHERE t = 2; {}",
        events.display(),
        std::fs::read_to_string(root.join("../examples/nexmark/q10.sql")).unwrap()
    );
    Pipeline::builder(&sql).cores(2).variable("NEXMARK_DIR", folder.path().to_str().unwrap()).start().unwrap().wait().unwrap();

    let mut expected = Vec::new();
    for line in BufReader::new(MultiGzDecoder::new(std::fs::File::open(events).unwrap())).lines() {
        let event: Value = serde_json::from_str(&line.unwrap()).unwrap();
        if event["t"] == 2 {
            let is_next_day = event["dateTime"].as_i64().unwrap() + later_ms >= 1_700_006_400_000;
            let extra = event["extra"].as_str().unwrap();
            expected.push((is_next_day, format!("{},{},{},{extra}", event["auction"], event["bidder"], event["price"])));
        }
    }

    let mut written = Vec::new();
    for (is_next_day, partition) in [(false, "dt=2023-11-14/hm=23%3A59"), (true, "dt=2023-11-15/hm=00%3A00")] {
        let partition = folder.path().join("data/output/bid").join(partition);
        assert!(partition.join("_SUCCESS").exists(), "{}", partition.display());
        for file in std::fs::read_dir(partition).unwrap() {
            for line in std::fs::read_to_string(file.unwrap().path()).unwrap().lines() {
                let cells: Vec<&str> = line.split(',').collect();
                written.push((is_next_day, format!("{},{}", cells[..3].join(","), cells[4].trim_matches('"'))));
            }
        }
    }

    expected.sort();
    written.sort();
    assert_eq!(written.len(), expected.len());
    assert_eq!(written.iter().zip(&expected).find(|(a, b)| a != b), None);
}
