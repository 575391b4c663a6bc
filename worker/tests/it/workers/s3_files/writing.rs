//! Sinks in one process.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use super::{Bucket, Fault, RESUMABLE, gzip, table};
use crate::savepoints::files_in;
use crate::workers::{holds, until};

#[test]
fn the_example_and_every_format_are_read_back() {
    let Some(bucket) = Bucket::start() else { return };
    bucket.run(&fs::read_to_string(crate::root().join("examples/orders-on-s3.sql")).unwrap(), "-D bucket=tiderace").succeeds();
    let totals = bucket.query("SELECT region, sum(amount) FROM 's3a://tiderace/orders' GROUP BY region ORDER BY region");
    assert_eq!(totals, ["north,2000", "south,2500"]);
    bucket.site.start("schema s3p://tiderace/orders/").succeeds();

    let kinds = [("csv", "gzip"), ("json", "zstd"), ("raw", "none"), ("parquet", "none")];
    let declare = |(format, compression): (&str, &str)| {
        let more = format!(", compression = '{compression}', 'sink.partition-commit.policy.kind' = 'success-file'");
        table(&format!("t_{format} (v STRING, p STRING) PARTITIONED BY (p)"), format, format, &more)
    };
    let tables = kinds.map(declare).concat();
    let inserts = kinds.map(|(format, _)| format!("INSERT INTO t_{format} VALUES ('a', 'é +/%?'), ('b', NULL);"));
    bucket.run(&(tables.clone() + &inserts.concat()), "--cores 1").succeeds();
    for (format, _) in kinds {
        assert!(bucket.server.objects(format).join("p=é +%2F%25%3F/_SUCCESS").is_file());
        assert_eq!(bucket.query(&format!("{tables} SELECT v, coalesce(p, '-') FROM t_{format} ORDER BY v")), ["a,é +/%?", "b,-"]);
    }
}

#[test]
fn a_large_file_is_copied_in_parts_although_responses_get_lost() {
    let Some(mut bucket) = Bucket::start() else { return };
    let content: String = (0..1800).map(|line| format!("{line:010000}\n")).collect();
    bucket.put("in/a.gz", gzip(content.as_bytes()));

    let requests = AtomicUsize::new(0);
    let completions = Arc::new(AtomicUsize::new(0));
    let counted = completions.clone();
    let _proxy = bucket.disturb(move |request| match requests.fetch_add(1, SeqCst) % 6 {
        _ if request.starts_with("POST") && request.contains("uploadId") => {
            (counted.fetch_add(1, SeqCst) == 0).then_some(Fault::Cut)
        }
        0 => Some(Fault::Cut),
        3 => Some(Fault::Throttle),
        _ => None,
    });

    let tables = table("i (line STRING)", "in", "raw", "") + &table("o (line STRING)", "out", "raw", "");
    bucket.run(&(tables + "INSERT INTO o SELECT * FROM i"), "--cores 1").succeeds();
    let [file] = files_in(&bucket.server.objects("out")).try_into().unwrap();
    assert!(fs::read_to_string(file).unwrap() == content && completions.load(SeqCst) > 1);
}

#[test]
fn a_sink_outlasts_an_outage_and_refuses_damaged_files_and_old_savepoints() {
    let Some(mut bucket) = Bucket::start() else { return };
    bucket.site.write_sql("job", &(table("o (id BIGINT)", "out", "csv", "") + "INSERT INTO o SELECT * FROM ids"));

    let run = format!("run job.sql {RESUMABLE}");
    let mut job = bucket.site.start(&run);
    let mut count = bucket.site.feed();
    job.until("the first rows", || bucket.output().len() as u64 >= count);
    bucket.site.start("savepoint job saved").succeeds();

    let checkpoints = bucket.site.path("checkpoints");
    let pieces = || files_in(&checkpoints).into_iter().filter(|file| file.extension().is_some_and(|end| end == "out"));
    for outages in 1..=2 {
        job.until("an empty outbox", || pieces().count() == 0);
        bucket.server.run(r#""$0" kill"#);
        count = bucket.site.feed();
        let is_waiting =
            |notes: &str| notes.split("has resumed").skip(outages - 1).any(|part| part.contains("waiting for s3://tiderace/out"));
        until("the wait", || holds(is_waiting(&job.notes()), job.notes()));
        if outages == 1 {
            bucket.server.run(r#""$0" start"#);
            until("its end", || holds(job.notes().contains("has resumed") && bucket.output().len() as u64 >= count, job.notes()));
        }
    }

    drop(job);
    bucket.server.run(r#""$0" start"#);

    let reverse_pieces = || {
        for file in pieces() {
            fs::write(&file, Vec::from_iter(fs::read(&file).unwrap().into_iter().rev())).unwrap();
        }
    };
    reverse_pieces();
    bucket.site.start(&run).fails_with(&["checksum mismatch"]);
    reverse_pieces();

    let mut job = bucket.site.start(&run);
    job.until("all rows", || bucket.output().len() as u64 >= count);
    job.stop();
    assert_eq!(bucket.output(), Vec::from_iter(0..count as i64));

    // A reader takes the files, which leaves the newest marker.
    let files = files_in(&bucket.server.objects("out"));
    for file in files.iter().filter(|file| file.extension().is_some()) {
        fs::remove_file(file).unwrap();
    }
    assert_eq!(files_in(&bucket.server.objects("out")).len(), 1);
    bucket.site.start("run job.sql --cores 1 --checkpoint-dir new --restore-from saved").fails_with(&["would repeat them"]);
}
