//! Reads the collection in chunks, in the order of `_id`.

use std::time::{Duration, Instant};

use mongodb::bson::raw::cstr;
use mongodb::bson::{RawDocumentBuf, Timestamp, rawdoc};

use super::collection::Collection;
use super::output::Output;
use super::stream;
use crate::client::{Attempt, Fault};
use crate::offset::Progress;
use crate::options::Start;

/// How long chunks are read at one cluster time. The oplog has to cover this, rather than the whole snapshot.
const READ_TIME_AGE_MAX: Duration = Duration::from_secs(30);

pub fn read(collection: &Collection<'_>, output: &mut Output<'_>) -> Attempt<()> {
    let is_bounded = collection.settings.start == Start::Snapshot;
    let mut advanced_at: Option<Instant> = None;
    loop {
        let progress = &output.offset.progress;
        let is_recent = advanced_at.is_some_and(|since| since.elapsed() < READ_TIME_AGE_MAX);
        let time = (*progress != Progress::NotStarted && (is_recent || is_bounded)).then_some(output.offset.time);
        let reply = match find(collection, progress, time) {
            Err(Fault::SnapshotExpired) => find(collection, progress, None),
            reply => reply,
        }?;
        let cursor = reply.get_document("cursor")?;

        let read_at = cursor.get_timestamp("atClusterTime")?;
        if time != Some(read_at) {
            advance(collection, output, read_at)?;
            advanced_at = Some(Instant::now());
        }

        let mut last = None;
        for document in stream::documents(cursor.get_array("firstBatch")?) {
            output.rows.insert(last.insert(document?), 0)?;
        }

        // A dropped collection looks like an empty one.
        let Some(last) = last else { return collection.check_not_replaced() };
        let id = last.get("_id")?.ok_or_else(|| Fault::Refused("a document has no _id".into()))?;
        output.offset.progress = Progress::Through(RawDocumentBuf::from_iter([(cstr!("$literal"), id)]));
        output.deliver()?;
    }
}

/// Brings the rows delivered so far to the time of the next chunk.
fn advance(collection: &Collection<'_>, output: &mut Output<'_>, time: Timestamp) -> Attempt<()> {
    let offset = &output.offset;
    if time < offset.time {
        return Err(Fault::Unavailable("the member is behind the job's position".into()));
    }

    if offset.progress != Progress::NotStarted && (time > offset.time || offset.token.is_some()) {
        if collection.settings.start == Start::Snapshot {
            let namespace = &collection.settings.namespace;
            tracing::warn!("the snapshot of '{namespace}' has expired, so its other documents are read as of a later time");
        } else {
            stream::follow(collection, output, Some(time))?;
        }
    }

    output.offset.time = time;
    output.offset.token = None;
    output.offset.is_in_transaction = false;
    Ok(())
}

/// Without a `time`, the server picks that of the last committed write.
fn find(collection: &Collection<'_>, progress: &Progress, time: Option<Timestamp>) -> Attempt<RawDocumentBuf> {
    let settings = collection.settings;
    let mut concern = rawdoc! { "level": "snapshot" };
    if let Some(time) = time {
        concern.append(cstr!("atClusterTime"), time);
    }

    let filter = match progress {
        // Outside of `$expr`, `$gt` matches only ids of the same type.
        Progress::Through(id) => rawdoc! { "$expr": { "$gt": ["$_id", id.clone()] } },
        Progress::NotStarted | Progress::Complete => RawDocumentBuf::new(),
    };

    let size = i64::from(settings.chunk_documents);
    collection.connection.run(rawdoc! {
        "find": settings.namespace.coll.as_str(),
        "filter": filter,
        "projection": settings.layout.projection.clone().unwrap_or_default(),
        "sort": { "_id": 1 },
        "hint": { "_id": 1 },
        "limit": size,
        "batchSize": size,
        "singleBatch": true,
        "readConcern": concern,
    })
}
