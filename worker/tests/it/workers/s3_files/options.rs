//! Options, settings and credentials.

use std::fs;

use serde_json::json;

use super::{Bucket, Fault, RESUMABLE, WATCHED, copy_job, csv};
use crate::savepoints::files_in;

#[test]
fn mistakes_are_named_and_keys_are_neither_shown_nor_stored() {
    let Some(mut bucket) = Bucket::start() else { return };
    bucket.put("in/1.csv", csv(0..5));

    let job = copy_job("csv", WATCHED);
    let wrong = "SET 's3.access-key' = 'tiderace'; SET 's3.secret-key' = 'hunter2';";
    let notes = bucket.run(&format!("{wrong} {job}"), "--cores 1").fails_with(&["TR-3007", "SignatureDoesNotMatch"]);
    assert!(!notes.contains("hunter2"), "{notes}");

    bucket.start_query(&format!("{wrong} SELECT * FROM 's3://tiderace/in'")).fails_with(&["TR-3006", "SignatureDoesNotMatch"]);
    bucket.start_query("SELECT * FROM 's3://tiderace/i'").fails_with(&["TR-3008", "no file matches"]);
    for path in ["tiderace/in", "tiderace/out"] {
        bucket.run(&job.replace(path, "missing/x"), "--cores 1").fails_with(&["TR-3008", "the bucket does not exist"]);
    }
    bucket.run(&format!("SET 's3.region' = 'a'; {job} SET 'client.region' = 'b';"), "--cores 1").fails_with(&["cannot change"]);

    // The same job resumes with its login in settings.
    let mut first = bucket.run(&job, RESUMABLE);
    first.until("the rows", || bucket.output().len() >= 5);
    first.stop();
    bucket.site.environment.truncate(1);

    let _overridden = bucket.disturb(|_| Some(Fault::Throttle));
    bucket.put("in/2.csv", csv(5..10));

    let keys = "SET 's3.access-key-id' = 'tiderace'; SET s3.secret.key = 'tiderace-secret';";
    let mut second = bucket.run(&format!("{keys} {job} SET 's3.endpoint' = '{}';", bucket.endpoint), RESUMABLE);
    second.until("more rows", || bucket.output().len() >= 10);
    second.stop();
    assert_eq!(bucket.output(), Vec::from_iter(0..10));

    for file in files_in(&bucket.site.path("checkpoints")) {
        assert!(!String::from_utf8_lossy(&fs::read(&file).unwrap()).contains("tiderace-secret"), "{file:?}");
    }
}

#[test]
fn a_manifest_is_checked_without_a_request_or_a_warning() {
    let Some(mut bucket) = Bucket::start() else { return };
    let proxy = bucket.disturb(|_| Some(Fault::Throttle));
    let sql = json!({
        "inline": copy_job("parquet", ", 's3.access-key' = 'a', 's3.secret-key' = SECRET 'key'"),
        "secretRefs": {"key": {"name": "s3", "key": "key"}},
    });
    let spec = json!({"sql": sql, "replicas": 3, "storage": {"size": "1Gi"}, "config": {"s3.region": "eu-west-1"}});
    let job = json!({"apiVersion": "tiderace.dev/v1alpha1", "kind": "StreamingJob", "metadata": {"name": "copy"}, "spec": spec});
    fs::write(bucket.site.path("job.yaml"), job.to_string()).unwrap();

    let notes = bucket.site.start("check job.yaml").succeeds();
    assert!(!notes.contains("TR-") && proxy.faults() == 0, "{notes}");
}

#[test]
fn uploads_ask_for_the_declared_encryption() {
    let Some(mut bucket) = Bucket::start() else { return };
    let (sender, requests) = std::sync::mpsc::channel();
    let _proxy = bucket.disturb(move |request| sender.send(request.to_owned()).ok().and(None));
    let sink = super::table("o (id INT)", "out", "csv", ", 's3.sse.type' = 'kms', 's3.sse.key' = 'alias/shop'");
    // The server has no KMS, so only the request counts.
    bucket.run(&format!("{sink} INSERT INTO o VALUES (1)"), "--cores 1").succeeds();
    let upload = requests.try_iter().find(|request| request.starts_with("PUT")).unwrap();
    assert!(upload.contains("side-encryption: aws:kms") && upload.contains("kms-key-id: alias/shop"), "{upload}");
}
