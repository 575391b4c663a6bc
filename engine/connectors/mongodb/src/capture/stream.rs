//! Reads the change stream.

use mongodb::bson::raw::cstr;
use mongodb::bson::{RawArray, RawArrayBuf, RawDocument, RawDocumentBuf, Timestamp, rawdoc};
use mongodb::raw_batch_cursor::RawBatchCursor;
use tiderace_base::error::{Code, Diagnostic};

use super::collection::Collection;
use super::event::{self, Event, Fragments};
use super::output::Output;
use crate::client::{Attempt, Fault, START_OVER};
use crate::offset::{Offset, Progress};
use crate::options::Settings;

/// Reads the changes of the documents that the snapshot has passed: up to and including the time `until`, or forever.
pub fn follow(collection: &Collection<'_>, output: &mut Output<'_>, until: Option<Timestamp>) -> Attempt<()> {
    let settings = collection.settings;
    let mut cursor = open(collection, &output.offset, until)?;
    let mut fragments = Fragments::default();
    loop {
        let batch = collection.connection.next_batch(&mut cursor, settings.poll_wait)?;
        let events = batch.doc_slices()?;

        // No event marks the end of a transaction, so the previous batch may still wait for it.
        let mut is_held = output.offset.is_in_transaction;
        for part in documents(events) {
            let Some(whole) = fragments.join(part?)? else { continue };
            let event = Event::parse(&whole)?;
            if until.is_some_and(|until| event.time > until) {
                return Ok(());
            }

            if event.time != output.offset.time && std::mem::take(&mut is_held) {
                output.offset.is_in_transaction = false;
                output.deliver()?;
            }
            event.apply(settings, &mut output.rows)?;
            output.offset.time = event.time;
            output.offset.is_in_transaction = event.is_in_transaction;
            output.offset.last_change = Some(event.time);
            set_token(&mut output.offset, event.token)?;
        }

        if events.is_empty() && fragments.is_empty() {
            let token = batch.as_raw_document().get_document("cursor")?.get_document("postBatchResumeToken")?;
            output.offset.is_in_transaction = false;
            match until {
                Some(until) if time_of(token)? >= until => return Ok(()),
                Some(_) => {}
                // Keeps the position of an idle collection within the oplog.
                None => set_token(&mut output.offset, token)?,
            }
        }

        if !output.offset.is_in_transaction || output.is_full() {
            output.deliver_unless_idle(settings.heartbeat)?;
        }
    }
}

/// Fails if the server has lost the change that the job has read at `time`. It would accept the token of an idle stream, which
/// is only a time.
pub fn check_not_restored(collection: &Collection<'_>, time: Timestamp) -> Attempt<()> {
    match has_change_at(collection, time) {
        // An oplog that begins later can't tell.
        Ok(true) | Err(Fault::OplogLost) => Ok(()),
        Ok(false) => {
            let Settings { server, namespace, .. } = collection.settings;
            let message =
                format!("{server} lacks a change of '{namespace}' that the job has read: it was restored from a backup");
            Err(Diagnostic::new(Code::ChangesGone, message).hint(START_OVER).into())
        }
        Err(fault) => Err(fault),
    }
}

fn has_change_at(collection: &Collection<'_>, time: Timestamp) -> Attempt<bool> {
    let settings = collection.settings;
    let command = rawdoc! {
        "aggregate": settings.namespace.coll.as_str(),
        "pipeline": [{ "$changeStream": { "startAtOperationTime": time } }, { "$project": { "clusterTime": 1 } }],
        "cursor": { "batchSize": 1 },
        "readConcern": { "level": "majority" },
    };

    let mut cursor = collection.connection.tail(command, 1, settings.poll_wait)?;
    loop {
        let batch = collection.connection.next_batch(&mut cursor, settings.poll_wait)?;
        if let Some(event) = documents(batch.doc_slices()?).next() {
            return Ok(event?.get_timestamp("clusterTime")? == time);
        }
        if time_of(batch.as_raw_document().get_document("cursor")?.get_document("postBatchResumeToken")?)? > time {
            return Ok(false);
        }
    }
}

pub fn open(collection: &Collection<'_>, offset: &Offset, until: Option<Timestamp>) -> Attempt<RawBatchCursor> {
    let settings = collection.settings;
    let mut concern = rawdoc! { "level": "majority" };
    if let Some(until) = until {
        // The chunk may have come from a member that is further ahead.
        concern.append(cstr!("afterClusterTime"), until);
    }

    let command = rawdoc! {
        "aggregate": settings.namespace.coll.as_str(),
        "pipeline": pipeline(collection, offset),
        "cursor": { "batchSize": i64::from(settings.poll_events) },
        "collation": collection.collation.clone(),
        "readConcern": concern,
    };
    collection.connection.tail(command, settings.poll_events, settings.poll_wait)
}

fn pipeline(collection: &Collection<'_>, offset: &Offset) -> RawArrayBuf {
    let layout = &collection.settings.layout;
    let mut stream = if layout.has_images {
        rawdoc! { "fullDocument": "whenAvailable", "fullDocumentBeforeChange": "whenAvailable" }
    } else {
        rawdoc! { "fullDocument": "updateLookup" }
    };

    let next = Timestamp { increment: offset.time.increment.saturating_add(1), ..offset.time };
    match &offset.token {
        Some(token) => stream.append(cstr!("resumeAfter"), token),
        None => stream.append(cstr!("startAtOperationTime"), next),
    }

    let mut stages = vec![rawdoc! { "$changeStream": stream }];
    if let Progress::Through(id) = &offset.progress {
        let is_passed = rawdoc! { "$expr": { "$lte": ["$documentKey._id", id.clone()] } };
        stages.push(rawdoc! { "$match": { "$or": [is_passed, { "documentKey": { "$exists": false } }] } });
    }

    stages.push(rawdoc! { "$project": event::projection(layout) });
    stages.extend(collection.can_split_events.then(|| rawdoc! { "$changeStreamSplitLargeEvent": {} }));
    stages.iter().collect()
}

pub fn documents(batch: &RawArray) -> impl Iterator<Item = Attempt<&RawDocument>> {
    batch.into_iter().map(|item| item?.as_document().ok_or_else(|| Fault::Refused("a cursor returned no document".into())))
}

/// Reuses the previous token's allocation.
fn set_token(offset: &mut Offset, token: &RawDocument) -> Attempt<()> {
    let mut bytes = offset.token.take().map(RawDocumentBuf::into_bytes).unwrap_or_default();
    token.as_bytes().clone_into(&mut bytes);
    offset.token = Some(RawDocumentBuf::from_bytes(bytes)?);
    Ok(())
}

/// A resume token is hexadecimal, and begins with a type byte and its cluster time.
fn time_of(token: &RawDocument) -> Attempt<Timestamp> {
    let digits = token.get_str("_data")?.strip_prefix("82");
    let half = |at: usize| u32::from_str_radix(digits?.get(at..at + 8)?, 16).ok();
    let time = half(0).zip(half(8)).map(|(time, increment)| Timestamp { time, increment });
    time.ok_or_else(|| Fault::Refused("a resume token has an unknown format".into()))
}
