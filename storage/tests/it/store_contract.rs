//! What every checkpoint store must do.

use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use tiderace_storage::{CheckpointStore, CheckpointStoreError, Created, FileName, ObjectCheckpointStore, publish};

pub fn name(text: &str) -> FileName {
    FileName::new(text).unwrap()
}

/// Waits out throttling, as a store's callers do. Cloud Storage allows one change of an object a second.
async fn patiently<T, F>(request: impl Fn() -> F) -> Result<T, CheckpointStoreError>
where
    F: Future<Output = Result<T, CheckpointStoreError>>,
{
    const RETRIES_MAX: usize = 10;

    for _ in 0..RETRIES_MAX {
        match request().await {
            Err(CheckpointStoreError::Failed { is_transient: true, .. }) => std::thread::sleep(std::time::Duration::from_secs(1)),
            answer => return answer,
        }
    }
    request().await
}

pub async fn conforms(store: Arc<dyn CheckpointStore>) {
    let one = name("shard-1.data");
    let two = name("manifest-1");
    assert_eq!(store.list("").await.unwrap(), []);
    assert_eq!(store.create(&one, Bytes::from_static(b"0123456789")).await.unwrap(), Created::Now);
    assert_eq!(store.create(&one, Bytes::from_static(b"0123456789")).await.unwrap(), Created::Before);

    for other in [&b"012345678"[..], b"0123456789x", b"x123456789"] {
        let refused = store.create(&one, Bytes::from_static(other)).await;
        assert!(matches!(&refused, Err(CheckpointStoreError::Exists { file }) if *file == one), "{refused:?}");
    }
    assert_eq!(store.read(&one, 10).await.unwrap(), "0123456789");

    let too_large = store.read(&one, 9).await;
    assert!(matches!(too_large, Err(CheckpointStoreError::TooLarge { size_bytes: 10, limit_bytes: 9, .. })), "{too_large:?}");
    assert_eq!(store.read_part(&one, 3, 4).await.unwrap(), "3456");
    assert_eq!(store.read_part(&one, 8, 100).await.unwrap(), "89");
    assert_eq!(store.read_part(&one, 10, 5).await.unwrap(), "");
    assert_eq!(store.read_part(&one, u64::MAX / 4, 5).await.unwrap(), "");
    assert!(matches!(store.read(&two, 10).await, Err(CheckpointStoreError::NotFound { .. })));
    assert!(matches!(store.read_part(&two, 0, 10).await, Err(CheckpointStoreError::NotFound { .. })));
    assert_eq!(store.create(&two, Bytes::new()).await.unwrap(), Created::Now);
    assert_eq!(store.list("").await.unwrap(), [(two.clone(), 0), (one.clone(), 10)]);
    assert_eq!(store.list("shard-").await.unwrap(), [(one.clone(), 10)]);

    patiently(|| store.remove(&two)).await.unwrap();
    patiently(|| store.remove(&two)).await.unwrap();
    assert_eq!(store.list("").await.unwrap(), [(one.clone(), 10)]);
    assert_eq!(patiently(|| store.create(&two, Bytes::from_static(b"again"))).await.unwrap(), Created::Now);

    patiently(|| store.remove(&one)).await.unwrap();
    patiently(|| store.remove(&two)).await.unwrap();
}

/// Exactly one of many racing commits of a version succeeds; the others get an error.
pub async fn fences(store: Arc<dyn CheckpointStore>) {
    for version in 0..10 {
        let tasks: Vec<_> = (0..8)
            .map(|writer: u32| {
                let store = Arc::clone(&store);
                tokio::spawn(async move {
                    let data = name(&format!("data-{version}-{writer}"));
                    let manifest = name(&format!("manifest-{version}"));
                    let text = Bytes::from(format!("{manifest} names {data}"));
                    let files = [(data.clone(), Bytes::from(vec![writer as u8; 5000]))];
                    (data, text.clone(), patiently(|| publish(&*store, &files, (&manifest, text.clone()))).await)
                })
            })
            .collect();

        let mut committed = Vec::new();
        for task in tasks {
            let (data, text, result) = task.await.unwrap();
            match result {
                Ok(Created::Now) => committed.push((data, text)),
                Err(CheckpointStoreError::Exists { .. }) => {}
                other => panic!("{other:?}"),
            }
        }

        assert_eq!(committed.len(), 1);
        assert_eq!(store.read(&name(&format!("manifest-{version}")), 1000).await.unwrap(), committed[0].1);
        assert_eq!(store.read(&committed[0].0, 10_000).await.unwrap().len(), 5000);
    }

    for (file, _) in store.list("").await.unwrap() {
        patiently(|| store.remove(&file)).await.unwrap();
    }
}

/// All that checkpoints need of an object store. The prefix must be empty, and has no objects afterwards.
pub fn conforms_as_bucket(store: &ObjectCheckpointStore) {
    // Without Tokio, as in the engine.
    block_on(conforms(Arc::new(store.clone())));
    block_on(store.check_conditional_writes()).unwrap();
    run(fences(Arc::new(store.clone())));

    let folder = store.folder(&name("core-0"));
    let file = name("large");
    let content: Vec<u8> = (0..=250).collect::<Vec<u8>>().repeat(70_000);
    for bytes in [0, 1000, content.len()] {
        block_on(patiently(|| ready(folder.upload(&file, bytes as u64, &mut content.as_slice())))).unwrap();
        let mut copy = Vec::new();
        folder.download(&file, bytes as u64, &mut copy).unwrap();
        assert!(copy == content[..bytes], "{bytes} bytes");
    }

    assert!(folder.upload(&file, content.len() as u64 + 1, &mut content.as_slice()).is_err(), "the source is short");
    assert_eq!(block_on(folder.list("")).unwrap(), [(file.clone(), content.len() as u64)]);
    assert_eq!((block_on(store.list("")).unwrap(), block_on(store.folders()).unwrap()), (vec![], vec!["core-0".to_owned()]));
    block_on(patiently(|| folder.remove_all(std::slice::from_ref(&file)))).unwrap();
    assert_eq!(block_on(folder.list("")).unwrap(), []);
}

pub fn run(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build().unwrap().block_on(test);
}

/// An executor other than Tokio.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(done) => return done,
            Poll::Pending => std::thread::sleep(std::time::Duration::from_millis(1)),
        }
    }
}

/// A client with static keys, so that it asks nobody else for credentials.
pub fn client(endpoint: &str, url: &str, secret: &str) -> ObjectCheckpointStore {
    let settings = [
        ("aws_endpoint_url_s3", endpoint),
        ("aws_allow_http", "true"),
        ("aws_region", "us-east-1"),
        ("aws_access_key_id", "tiderace"),
        ("aws_secret_access_key", secret),
    ];
    ObjectCheckpointStore::s3(url, settings).unwrap()
}
