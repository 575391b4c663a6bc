//! The position of the source, and its stored form.

use mongodb::bson::{RawDocumentBuf, Timestamp};
use serde_json::{Value, json};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Position;
use tiderace_connect::format::scalar::{parse_base64, write_base64};

use crate::decode::IdTypes;

const ENTRY: u64 = 0;

/// The delivered rows are the documents within `progress`, as they were at `token`, or without one at `time`.
#[derive(Clone, Debug, PartialEq)]
pub struct Offset {
    /// The collection's UUID; `None` before the first connection.
    pub collection: Option<String>,
    pub progress: Progress,
    pub time: Timestamp,
    pub token: Option<RawDocumentBuf>,
    pub is_in_transaction: bool,
    pub id_types: IdTypes,
    /// The time of the last change that was read. A server that lacks it has gone back.
    pub last_change: Option<Timestamp>,
}

/// How far the snapshot has come.
#[derive(Clone, Debug, PartialEq)]
pub enum Progress {
    NotStarted,
    /// The last `_id`, as the expression `{$literal: id}`.
    Through(RawDocumentBuf),
    Complete,
}

impl Default for Offset {
    fn default() -> Self {
        Self {
            collection: None,
            progress: Progress::NotStarted,
            time: Timestamp { time: 0, increment: 0 },
            token: None,
            is_in_transaction: false,
            id_types: IdTypes::default(),
            last_change: None,
        }
    }
}

impl Offset {
    pub fn is_consistent(&self) -> bool {
        self.progress == Progress::Complete && !self.is_in_transaction
    }

    pub fn entry(&self) -> (u64, Value) {
        let snapshot = match &self.progress {
            Progress::NotStarted => json!(false),
            Progress::Through(id) => json!(base64(id.as_bytes())),
            Progress::Complete => json!(true),
        };

        let stored = json!({
            "collection": self.collection,
            "snapshot": snapshot,
            "time": [self.time.time, self.time.increment],
            "token": self.token.as_ref().map(|token| base64(token.as_bytes())),
            "in_transaction": self.is_in_transaction,
            "id_types": self.id_types.0,
            "last_change": self.last_change.map(|change| [change.time, change.increment]),
        });
        (ENTRY, stored)
    }

    pub fn read(position: &Position) -> Result<Option<Self>> {
        let damaged = || Diagnostic::new(Code::CheckpointDamaged, "cannot parse the position of a 'mongodb-cdc' table");
        position.get(&ENTRY).map(|stored| Self::parse(stored).ok_or_else(damaged)).transpose()
    }

    fn parse(stored: &Value) -> Option<Self> {
        let document = |text: &Value| RawDocumentBuf::from_bytes(parse_base64(text.as_str()?)?).ok();
        let (time, increment) = serde_json::from_value(stored["time"].clone()).ok()?;
        let last_change: Option<(u32, u32)> = serde_json::from_value(stored["last_change"].clone()).ok()?;

        Some(Self {
            collection: serde_json::from_value(stored["collection"].clone()).ok()?,
            progress: match &stored["snapshot"] {
                Value::Bool(false) => Progress::NotStarted,
                Value::Bool(true) => Progress::Complete,
                id => Progress::Through(document(id)?),
            },
            time: Timestamp { time, increment },
            token: if stored["token"].is_null() { None } else { Some(document(&stored["token"])?) },
            is_in_transaction: stored["in_transaction"].as_bool()?,
            id_types: IdTypes(serde_json::from_value(stored["id_types"].clone()).ok()?),
            last_change: last_change.map(|(time, increment)| Timestamp { time, increment }),
        })
    }
}

pub fn base64(bytes: &[u8]) -> String {
    let mut text = String::new();
    write_base64(bytes, &mut text);
    text
}
