//! Files, lakes, checkpoints and savepoints on the emulators of Google Cloud Storage and Azure, with lost answers.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::sync::Mutex;

use percent_encoding::percent_decode_str;
use reqwest::Url;
use rustix::process::Signal;

use super::{Bucket, Fault, Proxy};
use crate::object_stores::Service;
use crate::savepoints::Site;

const GCS: &str = "gs://tiderace";
const AZURE: &str = "abfss://tiderace@tide.dfs.core.windows.net";

/// Loses the first answer to each conditional write, and to the completion of each upload in parts.
fn start(root: &str) -> Option<(Bucket, Proxy)> {
    let seen = Mutex::new(HashSet::new());
    start_behind(root, move |request| {
        let is_decisive =
            ["if-none-match", "x-goog-if-generation-match", "comp=blocklist"].iter().any(|text| request.contains(text))
                || request.starts_with("POST") && request.contains("uploadId");
        (is_decisive && seen.lock().unwrap().insert(request.split([' ', '?']).nth(1)?.to_owned())).then_some(Fault::Cut)
    })
}

/// Adds what Microsoft documents of a hierarchical namespace to Azurite: no name ends with a dot, nothing can be listed below a
/// file, and directories stay when their files are deleted.
fn start_with_directories() -> Option<(Bucket, Proxy)> {
    let written = Mutex::new(BTreeSet::<String>::new());
    start_behind(AZURE, move |request| {
        let url = Url::parse(&format!("http://localhost{}", request.split(' ').nth(1)?)).unwrap();
        let parameter = |name| url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned());
        let mut written = written.lock().unwrap();
        if request.starts_with("PUT") {
            let name = percent_decode_str(url.path().strip_prefix("/tide/tiderace/")?).decode_utf8().unwrap();
            written.insert(name.to_string());
            return name.split('/').any(|part| part.ends_with('.')).then_some(Fault::Refuse);
        }

        let prefix = parameter("prefix")?;
        if written.iter().any(|file| prefix.trim_end_matches('/').starts_with(&format!("{file}/"))) {
            return Some(Fault::Refuse);
        }

        parameter("delimiter")?;
        let directory = |file: &String| Some(format!("{prefix}{}/", file.strip_prefix(&prefix)?.split_once('/')?.0));
        Some(Fault::ListDirectories(BTreeSet::from_iter(written.iter().filter_map(directory)).into_iter().collect()))
    })
}

fn start_behind(root: &str, fault: impl Fn(&str) -> Option<Fault> + Send + Sync + 'static) -> Option<(Bucket, Proxy)> {
    let server = Service::if_available(if root == GCS { "gcs" } else { "azurite" })?;
    let mut site = Site::new();
    let proxy = Proxy::start(&server.url(), fault);

    site.environment = vec![
        ("STORAGE_EMULATOR_HOST", proxy.endpoint()),
        ("AZURE_STORAGE_ENDPOINT", format!("{}/tide", proxy.endpoint())),
        ("AZURE_STORAGE_ACCOUNT_KEY", "dGlkZXJhY2Utc2VjcmV0".to_owned()),
    ];

    Some((Bucket { endpoint: server.url(), server, site }, proxy))
}

#[test]
fn files_are_written_in_parts_and_read_by_globs() {
    for root in [GCS, AZURE] {
        let Some((bucket, proxy)) = start(root) else { continue };
        fs::write(bucket.site.path("in/ids.csv"), String::from_iter((0..1000).map(|id| format!("{id}\n")))).unwrap();
        let sql = format!(
            "CREATE TABLE i (id INT) WITH (connector = 'filesystem', path = 'in', format = 'csv');
             CREATE TABLE o (id INT, pad STRING, p STRING) PARTITIONED BY (p) WITH (
               connector = 'filesystem', path = '{root}/out', format = 'json');
             INSERT INTO o SELECT id, repeat('x', 9000), IF(id = 0, 'a/ü+%', 'large') FROM i"
        );
        bucket.run(&sql, super::RESUMABLE).succeeds();
        assert_eq!(proxy.faults(), 1);

        let sums = bucket.query(&format!("SELECT p, count(*), sum(id) FROM '{root}/out' GROUP BY p ORDER BY p"));
        assert_eq!(sums, ["a/ü+%,1,0", "large,999,499500"]);

        let options = format!("connector = 'filesystem', path = '{root}/out/p=a*/*.json', format = 'json'");
        let file = format!("CREATE TABLE f (id INT, url STRING METADATA FROM 'file.path') WITH ({options}); SELECT url FROM f");
        let file = bucket.query(&file).concat();
        assert_eq!(bucket.query(&format!("SELECT id FROM '{file}*'")), ["0"]);

        let missing = root.replace("tiderace", "missing");
        bucket.start_query(&format!("FROM '{missing}/out'")).fails_with(&["TR-3008", "bucket does not exist"]);
    }
}

#[test]
fn a_job_is_taken_over_killed_and_restored_from_a_savepoint() {
    for root in [GCS, AZURE] {
        let Some((Bucket { server: _server, mut site, .. }, proxy)) = start(root) else { continue };
        let run = format!("run job.sql --cores 1 --checkpoint-dir {root}/job");
        let mut first = site.start_on("first", &run);
        site.advance(&mut first, "out");
        first.signal(Signal::STOP);

        let mut second = site.start_on("second", &run);
        site.advance(&mut second, "out");
        site.feed();
        first.signal(Signal::CONT);
        first.fails_with(&["TR-4004", "taken over"]);
        drop(second);

        let mut third = site.start(&run);
        site.advance(&mut third, "out");
        site.start(&format!("savepoint job {root}/saved/v1 --stop")).succeeds();
        third.succeeds();

        let mut restored = site.start(&format!("run job.sql --cores 2 --checkpoint-dir local --restore-from {root}/saved/v1"));
        site.advance(&mut restored, "out");
        restored.stop();
        site.assert_output("out", 0..5);
        assert!(proxy.faults() > 0);
    }
}

#[test]
fn two_jobs_upsert_into_one_lake_table() {
    for root in [GCS, AZURE] {
        let Some((bucket, proxy)) = start(root) else { continue };
        for options in [
            format!("connector = 'delta', 'table-path' = '{root}/default_database/d', 'delta.checkpointInterval' = '2'"),
            format!("connector = 'iceberg', 'catalog-type' = 'hadoop', warehouse = '{root}', 'catalog-table' = 'i'"),
        ] {
            let upsert = |(name, values): (&str, &str)| {
                let sql = format!(
                    "CREATE TABLE t (k INT PRIMARY KEY NOT ENFORCED, v INT) WITH ({options}); INSERT INTO t VALUES {values}"
                );
                fs::write(bucket.site.path(name), sql).unwrap();
                bucket.site.start(&format!("run {name} --cores 1"))
            };
            upsert(("first.sql", "(1, 0), (2, 0), (3, 0), (4, 0), (5, 0), (6, 0), (7, 0), (8, 0), (9, 0)")).succeeds();
            for job in [("a.sql", "(1, 1)"), ("b.sql", "(2, 2)")].map(upsert) {
                job.succeeds();
            }
        }

        for table in ["d", "i"] {
            assert_eq!(bucket.query(&format!("SELECT count(*), sum(v) FROM '{root}/default_database/{table}'")), ["9,3"]);
        }
        assert!(proxy.faults() >= 8);
    }
}

#[test]
fn the_example_logs_in_with_a_signature_and_wrong_logins_are_explained() {
    let Some((mut bucket, _proxy)) = start(AZURE) else { return };
    let example = fs::read_to_string(crate::root().join("examples/orders-on-azure.sql")).unwrap();
    let run =
        |bucket: &Bucket, settings: &str| bucket.run(&format!("{settings}\n{example}"), "-D container=tiderace -D account=tide");
    let signature = bucket.server.run(r#""$0" sas"#);
    run(&bucket, &format!("SET 'adls.sas-token' = '{signature}';")).succeeds();
    assert_eq!(bucket.query(&format!("SELECT count(*) FROM '{AZURE}/orders'")), ["1000"]);

    let notes = run(&bucket, &format!("SET 'adls.sas-token' = '{signature}hunter2';")).fails_with(&["TR-3007", "403"]);
    assert!(!notes.contains("hunter2"), "{notes}");

    bucket.site.environment.pop();
    run(&bucket, "").fails_with(&["no Azure credentials found", "AZURE_STORAGE_ACCOUNT_KEY"]);
    bucket.start_query("FROM 'abfss://tiderace/orders'").fails_with(&["CONTAINER@ACCOUNT"]);

    let mixed = example.replace("'format'", "'s3.region' = 'eu', 'format'");
    bucket.run(&mixed, "-D container=tiderace -D account=tide").fails_with(&["only to a path that starts with s3://"]);
}

#[test]
fn a_hierarchical_namespace_takes_values_with_a_final_dot_and_a_single_file_is_read() {
    let Some((bucket, _proxy)) = start_with_directories() else { return };
    for (table, options) in [
        ("f", format!("connector = 'filesystem', path = '{AZURE}/default_database/f', format = 'json'")),
        ("d", format!("connector = 'delta', 'table-path' = '{AZURE}/default_database/d'")),
        ("i", format!("connector = 'iceberg', 'catalog-type' = 'hadoop', warehouse = '{AZURE}', 'catalog-table' = 'i'")),
    ] {
        let create = format!("CREATE TABLE t (id INT, firm STRING) PARTITIONED BY (firm) WITH ({options});");
        bucket.run(&format!("{create} INSERT INTO t VALUES (1, 'Inc.'), (2, 'Inc')"), "--cores 1").succeeds();
        let rows = bucket.query(&format!("SELECT id, firm FROM '{AZURE}/default_database/{table}' ORDER BY id"));
        assert_eq!(rows, ["1,Inc.", "2,Inc"], "{table}");
    }

    let options = format!("connector = 'filesystem', path = '{AZURE}/default_database/f/firm=Inc', format = 'json'");
    let file = format!("CREATE TABLE f (id INT, url STRING METADATA FROM 'file.path') WITH ({options}); SELECT url FROM f");
    assert_eq!(bucket.query(&format!("SELECT id FROM '{}'", bucket.query(&file).concat())), ["2"]);
}

#[test]
fn the_empty_directories_of_a_deleted_savepoint_leave_its_name_free() {
    let Some((Bucket { server: _server, mut site, .. }, _proxy)) = start_with_directories() else { return };
    let mut job = site.start("run job.sql --cores 1 --checkpoint-dir state");
    site.advance(&mut job, "out");
    job.stop();

    let save = format!("savepoint state {AZURE}/nightly");
    site.start(&save).succeeds();
    site.start(&save).fails_with(&["already exists"]);
    site.start(&format!("snapshot-delete {AZURE}/nightly --termination-log ended")).succeeds();
    site.start(&save).succeeds();
}
