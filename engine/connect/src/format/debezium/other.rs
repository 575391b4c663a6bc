//! Records other than inserts, updates and deletions.

use serde_json::Value;

use crate::error::Code;
use crate::error::record::value;
use crate::format::columns::{Decode, flaw};

/// The effect of a record without a usual `op` on the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Other {
    /// Nothing.
    Nothing,
    /// The record itself is a new row.
    NewRow,
}

/// Classifies the record `text`, whose operation is `op`.
pub fn judge(op: Option<&str>, text: &str) -> Decode<Other> {
    match op {
        // A message that a program wrote into the database's log.
        Some("\"m\"") => return Ok(Other::Nothing),
        Some("\"t\"") => {
            return flaw(
                Code::BadRecord,
                "the table was emptied by TRUNCATE, and the record does not list the deleted rows: restart the job from a new snapshot, and use DELETE to empty captured tables",
            );
        }
        Some(op) => {
            let op: String = op.chars().take(20).collect();
            return flaw(Code::BadRecord, format!("unknown op {}; expected \"c\", \"r\", \"u\" or \"d\"", value(op)));
        }
        None => {}
    }

    let record: Value = serde_json::from_str(text).unwrap_or_default();
    let Some(members) = record.as_object() else { return flaw(Code::BadRecord, "the record is not a Debezium envelope") };
    let has = |name: &str| members.get(name).is_some_and(|value| !value.is_null());
    let is_only_of = |names: &[&str]| members.keys().all(|name| names.contains(&name.as_str()));

    // A tombstone with its schema, and a heartbeat.
    if is_only_of(&["schema", "payload"]) && !has("payload") || has("ts_ms") && is_only_of(&["ts_ms", "ts_us", "ts_ns"]) {
        return Ok(Other::Nothing);
    }

    // The begin or end of a transaction.
    if has("status") && has("id") && (members.contains_key("event_count") || members.contains_key("data_collections")) {
        return Ok(Other::Nothing);
    }

    if has("ddl") || has("tableChanges") {
        let ddl = record["ddl"].as_str().unwrap_or_default().trim_start().to_ascii_uppercase();
        let takes_rows = ["TRUNCATE", "DROP TABLE", "DROP DATABASE"].iter().any(|start| ddl.starts_with(start));
        return if takes_rows {
            flaw(
                Code::BadRecord,
                "the table was truncated or dropped, and the record does not list the deleted rows: restart the job from a new snapshot",
            )
        } else {
            Ok(Other::Nothing)
        };
    }

    let flat_op = record["__op"].as_str();
    let is_deleted = record["__deleted"].as_str() == Some("true") || record["__deleted"] == true;
    let is_flat = flat_op.is_some() || has("__deleted");
    match flat_op {
        Some("c" | "r") if !is_deleted => Ok(Other::NewRow),
        _ if is_flat => flaw(
            Code::PartialRow,
            "the connector flattens its records (ExtractNewRecordState), so updates and deletes lack the old row: remove that transform from the connector",
        ),
        _ if has("before") || has("after") => flaw(Code::BadRecord, "the envelope has no 'op'"),
        _ => flaw(
            Code::BadRecord,
            "the record is not a Debezium envelope, as it has no 'op': if the connector flattens its records (ExtractNewRecordState), remove that transform; if rows are only inserted, start a new job with 'format' = 'json'",
        ),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn records_about_no_row_are_passed_over_and_others_refused_with_the_reason() {
        for nothing in [
            r#"{"schema":null,"payload":null}"#,
            r#"{"ts_ms":1714557600000}"#,
            r#"{"status":"END","id":"571","event_count":2,"data_collections":[],"ts_ms":1}"#,
            r#"{"source":{"table":"t"},"ddl":"ALTER TABLE t ADD x INT","tableChanges":[]}"#,
        ] {
            assert_eq!(judge(None, nothing).unwrap(), Other::Nothing, "{nothing}");
        }

        assert_eq!(judge(Some("\"m\""), "{}").unwrap(), Other::Nothing);
        assert_eq!(judge(None, r#"{"id":1,"__op":"c","__deleted":"false"}"#).unwrap(), Other::NewRow);

        for (refused, why) in [
            (r#"{"id":1,"__op":"u","__deleted":"false"}"#, "ExtractNewRecordState"),
            (r#"{"id":1,"__deleted":"true"}"#, "ExtractNewRecordState"),
            (r#"{"id":1,"city":"Oslo"}"#, "'format' = 'json'"),
            (r#"{"before":null,"after":{"id":1}}"#, "no 'op'"),
            (r#"{"ddl":"truncate table t","source":{}}"#, "snapshot"),
        ] {
            assert!(judge(None, refused).unwrap_err().message.contains(why), "{refused}");
        }

        assert!(judge(Some("\"t\""), "{}").unwrap_err().message.contains("TRUNCATE"));
    }
}
