//! Listing, reading and resuming.

use std::ops::Range;

use super::{Bucket, Fault, RESUMABLE, WATCHED, copy_job, csv, gzip, parquet, put, table};
use crate::workers::{holds, until};

/// Whether a request reads from the third MiB of an object.
fn reads_third_block(request: &str) -> bool {
    let start = request.split_once("range: bytes=").and_then(|(_, range)| range.split('-').next()?.parse::<u64>().ok());
    start.is_some_and(|start| start >> 20 == 2)
}

#[test]
fn listings_cope_with_odd_keys_folder_markers_and_several_pages() {
    let Some(bucket) = Bucket::start() else { return };
    for marker in &["odd/", "odd/sub/", "odd/empty/", "odd/sub_%24folder%24"] {
        bucket.put(marker, "");
    }
    for key in ["/a%20b%2Bc", "/%2541%23%3F", "/%C3%A9%26%3C", "/sub/%5B1%5D", "/_temporary/x", "/.hidden", "-sibling/x"] {
        bucket.put(&format!("odd{key}"), parquet(0..1));
    }
    let names = |path: &str, more: &str| {
        let table = table("t (id BIGINT, name STRING METADATA FROM 'file.name')", path, "parquet", more);
        bucket.query(&format!("{table} SELECT name FROM t ORDER BY name"))
    };
    assert_eq!(names("odd", ""), ["%41#?", "[1]", "a b+c", "é&<"]);
    assert_eq!(names("odd/", ", 'source.recursive' = 'false'"), ["%41#?", "a b+c", "é&<"]);
    assert_eq!(names("o*/**/[[]1]", ""), ["[1]"]);
    assert_eq!(names("odd/%41#?", ""), ["%41#?"]);
    assert_eq!(names("odd/empty", ""), [""; 0]);
    bucket.run(&(table("t (id BIGINT)", "odd/a b+c", "parquet", "") + "SELECT * FROM t"), "--cores 1").succeeds();

    bucket.put("many/[1-1010].json", r#"{"n": 1}"#);
    assert_eq!(bucket.query("SELECT sum(n) FROM 's3://tiderace/many/*.json'"), ["1010"]);
}

#[test]
fn a_replaced_object_is_never_skipped_as_a_bad_record() {
    let Some(mut bucket) = Bucket::start() else { return };
    let text: fn(Range<i64>) -> Vec<u8> = |ids| gzip(&csv(ids));
    for (key, format, encode) in [("a.csv.gz", "csv", text), ("a.parquet", "parquet", parquet)] {
        bucket.put(key, encode(10_000..45_000));
        let endpoint = bucket.endpoint.clone();
        let once = std::sync::Once::new();
        let _proxy = bucket.disturb(move |request| {
            if reads_third_block(request) {
                once.call_once(|| put(&endpoint, key, &encode(50_000..85_000)));
            }
            None
        });

        let table = table("t (id BIGINT, pad STRING)", key, format, ", on_error = 'skip'");
        bucket.start_query(&format!("{table} SELECT max(pad) FROM t")).fails_with(&["TR-3006", "was replaced"]);
    }
}

#[test]
fn a_job_that_is_stopped_within_an_object_resumes_only_in_that_object() {
    for (format, encode) in [("csv", csv as fn(Range<i64>) -> Vec<u8>), ("parquet", parquet)] {
        let Some(mut bucket) = Bucket::start() else { return };
        let _proxy = bucket.disturb(|request| reads_third_block(request).then_some(Fault::Throttle));
        bucket.put("in/a", encode(10_000..45_000));
        let sql = copy_job(format, "");
        let job = bucket.run(&sql, RESUMABLE);
        until("the wait", || holds(job.notes().contains("source `i` is waiting for s3://tiderace/in"), job.notes()));
        job.stop();
        assert!((1..35_000).contains(&bucket.output().len()));

        bucket.site.environment[0].1.clone_from(&bucket.endpoint);
        bucket.put("in/a", encode(50_000..85_000));
        bucket.run(&sql, RESUMABLE).fails_with(&["TR-3107", "was replaced"]);
        bucket.put("in/a", encode(10_000..45_000));
        bucket.run(&sql, "--workers 2 --cores 1 --checkpoint-dir checkpoints").succeeds();
        assert!(bucket.output() == Vec::from_iter(10_000..45_000));
    }
}

#[test]
fn a_watched_object_that_was_found_but_not_opened_at_a_stop_is_read_later() {
    let Some(mut bucket) = Bucket::start() else { return };
    let proxy = bucket.disturb(|request| request.starts_with("GET /tiderace/in/a").then_some(Fault::Throttle));
    let mut job = bucket.run(&copy_job("parquet", WATCHED), RESUMABLE);

    bucket.put("in/b", parquet(0..5));
    job.until("the first rows", || bucket.output().len() >= 5);
    bucket.put("in/a", parquet(5..10));
    job.until("a request for the footer", || proxy.faults() > 0);
    job.stop();
    bucket.site.environment[0].1.clone_from(&bucket.endpoint);

    let mut job = bucket.run(&copy_job("parquet", WATCHED), RESUMABLE);
    job.until("the other rows", || bucket.output().len() >= 10);
    job.stop();
    assert_eq!(bucket.output(), Vec::from_iter(0..10));
}
