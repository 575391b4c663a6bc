//! Storage's checkpoint store on a real S3-compatible server.

#[path = "../../../storage/tests/it/store_contract.rs"]
mod contract;

use tiderace_storage::{CheckpointStore, CheckpointStoreError};

use self::contract::{block_on, client, conforms_as_bucket, name};
use crate::object_stores::start_s3;

#[test]
fn an_s3_compatible_service_keeps_the_promises_of_a_store() {
    let Some((server, _)) = start_s3() else { return };
    let endpoint = server.url();
    let store = client(&endpoint, "s3://tiderace/job", "tiderace-secret");

    conforms_as_bucket(&store);

    let file = name("missing");
    let no_bucket = client(&endpoint, "s3://missing/job", "tiderace-secret");
    for refused in [block_on(no_bucket.read(&file, 10)).map(drop), block_on(no_bucket.list("")).map(drop)] {
        assert!(
            matches!(&refused, Err(CheckpointStoreError::Invalid { because, .. }) if because.contains("bucket")),
            "{refused:?}"
        );
    }

    let refused = block_on(client(&endpoint, "s3://tiderace/job", "wrong").list(""));
    assert!(matches!(&refused, Err(CheckpointStoreError::Failed { is_transient: false, .. })), "{refused:?}");
}
