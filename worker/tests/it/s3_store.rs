//! Storage's checkpoint store on a real S3-compatible server.

#[path = "../../../storage/tests/it/store_contract.rs"]
mod contract;

use std::sync::Arc;

use tiderace_storage::{CheckpointStore, CheckpointStoreError};

use self::contract::{block_on, client, conforms, fences, name, run};
use crate::object_stores::start_s3;

#[test]
fn an_s3_compatible_service_keeps_the_promises_of_a_store() {
    let Some((server, _)) = start_s3() else { return };
    let endpoint = server.url();
    let store = client(&endpoint, "s3://tiderace/job", "tiderace-secret");

    // Without Tokio, as in the engine.
    block_on(conforms(Arc::new(store.clone())));
    block_on(store.check_conditional_writes()).unwrap();
    run(fences(Arc::new(store.clone())));

    let folder = store.folder(&name("core-0"));
    let file = name("large");
    let content: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(70_000);
    for bytes in [0, 1000, content.len()] {
        folder.upload(&file, bytes as u64, &mut content.as_slice()).unwrap();
        let mut copy = Vec::new();
        folder.download(&file, bytes as u64, &mut copy).unwrap();
        assert!(copy == content[..bytes], "{bytes} bytes");
    }

    assert!(folder.upload(&file, content.len() as u64 + 1, &mut content.as_slice()).is_err(), "the source is short");
    assert_eq!(block_on(folder.list("")).unwrap(), [(file.clone(), content.len() as u64)]);
    assert_eq!((block_on(store.list("")).unwrap(), block_on(store.folders()).unwrap()), (vec![], vec!["core-0".to_owned()]));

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
