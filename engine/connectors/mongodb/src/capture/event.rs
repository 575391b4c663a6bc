//! Change events.

use std::borrow::Cow;

use mongodb::bson::{DateTime, RawBson, RawBsonRef, RawDocument, RawDocumentBuf, Timestamp, rawdoc};
use tiderace_base::error::{Code, Diagnostic};

use super::collection::changed;
use crate::client::{Attempt, Fault, START_OVER};
use crate::decode::{Layout, Rows};
use crate::options::Settings;

/// Two images, a key and a token, each within the limit of a document.
const EVENT_BYTES_MAX: usize = 64 << 20;

/// The fields that [`Event`] needs.
pub fn projection(layout: &Layout) -> RawDocumentBuf {
    let image = layout.projection.clone().map_or(RawBson::Int32(1), RawBson::Document);
    rawdoc! {
        "operationType": 1, "clusterTime": 1, "wallTime": 1, "txnNumber": 1, "documentKey": 1,
        "fullDocument": image.clone(), "fullDocumentBeforeChange": image,
    }
}

pub struct Event<'a> {
    pub token: &'a RawDocument,
    pub time: Timestamp,
    pub is_in_transaction: bool,
    fields: &'a RawDocument,
}

impl<'a> Event<'a> {
    pub fn parse(fields: &'a RawDocument) -> Attempt<Self> {
        Ok(Self {
            token: fields.get_document("_id")?,
            time: fields.get_timestamp("clusterTime")?,
            is_in_transaction: fields.get("txnNumber")?.is_some(),
            fields,
        })
    }

    pub fn apply(&self, settings: &Settings, rows: &mut Rows<'_>) -> Attempt<()> {
        let namespace = &settings.namespace;
        let has_images = settings.layout.has_images;
        let time_ms = self.fields.get_datetime("wallTime").map_or(i64::from(self.time.time) * 1000, DateTime::timestamp_millis);

        let image = |name: &str| {
            self.fields.get_document(name).map_err(|_| {
                Diagnostic::new(Code::ChangesGone, format!("a change of '{namespace}' lacks its pre- or post-image"))
                    .hint(format!("the images have expired, or were disabled at the time; {START_OVER}"))
            })
        };

        match self.fields.get_str("operationType")? {
            "insert" => rows.insert(image("fullDocument")?, time_ms)?,
            "update" | "replace" if has_images => {
                rows.delete(image("fullDocumentBeforeChange")?, time_ms)?;
                rows.insert(image("fullDocument")?, time_ms)?;
            }
            "update" | "replace" => {
                // If the lookup found nothing, a delete or a drop follows.
                if let Some(RawBsonRef::Document(current)) = self.fields.get("fullDocument")? {
                    rows.upsert(current, time_ms)?;
                }
            }
            "delete" if has_images => rows.delete(image("fullDocumentBeforeChange")?, time_ms)?,
            "delete" => rows.delete(self.fields.get_document("documentKey")?, time_ms)?,
            "drop" | "dropDatabase" | "invalidate" => return Err(changed(namespace, "dropped")),
            "rename" => return Err(changed(namespace, "renamed, or replaced by a rename")),
            other => return Err(changed(namespace, &format!("changed by the unknown operation '{other}'"))),
        }

        Ok(())
    }
}

/// The first parts of an event above 16 MiB, which the server splits between its fields.
#[derive(Default)]
pub struct Fragments(RawDocumentBuf);

impl Fragments {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the event once it is complete, with the resume token of its last part.
    pub fn join<'a>(&mut self, part: &'a RawDocument) -> Attempt<Option<Cow<'a, RawDocument>>> {
        let Some(RawBsonRef::Document(split)) = part.get("splitEvent")? else { return Ok(Some(Cow::Borrowed(part))) };
        if self.0.as_bytes().len() + part.as_bytes().len() > EVENT_BYTES_MAX {
            return Err(Fault::Refused(format!("a change event exceeds {} MiB", EVENT_BYTES_MAX >> 20)));
        }

        let is_last = split.get_i32("fragment")? == split.get_i32("of")?;
        for field in part {
            let (name, value) = field?;
            if is_last || name.as_str() != "_id" {
                self.0.append(name, value);
            }
        }

        Ok(is_last.then(|| Cow::Owned(std::mem::take(&mut self.0))))
    }
}
