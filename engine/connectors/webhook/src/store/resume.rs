//! Decides where a run starts to read, given its checkpoint and the logs that it finds.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::Position;
use twox_hash::XxHash3_64;

use crate::options::ACCEPT_LOSS;

/// What a checkpoint keeps of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The ID of the logs.
    pub log: String,
    /// The first unread request.
    pub next: u64,
    /// The run had stopped accepting requests and read all of them, so the checkpoint doesn't need the logs.
    pub is_drained: bool,
}

impl Cursor {
    /// Its key in the position of core 0.
    pub const KEY: u64 = 0;

    pub fn find(positions: &[Position]) -> Result<Option<Self>> {
        let stored = positions.first().and_then(|position| position.get(&Self::KEY));
        let invalid = |error| Diagnostic::new(Code::CheckpointDamaged, format!("invalid position in the log: {error}"));
        stored.map(Self::deserialize).transpose().map_err(invalid)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Start {
    pub next: u64,
    /// Requests of these logs that the job's state lacks, with the user's consent.
    pub lost: Range<u64>,
}

/// `kept`: the requests that the logs with the ID `log` can replay.
pub(super) fn decide(cursor: Option<&Cursor>, log: &str, kept: Range<u64>, accepted_loss: Option<&str>) -> Result<Start> {
    // The user or the operator has chosen to start without state, and reports that.
    let Some(cursor) = cursor else { return Ok(Start { next: kept.start, lost: 0..0 }) };
    let read = if cursor.log == log { cursor.next } else { 0 };
    let start = Start { next: read.max(kept.start), lost: read..kept.start };
    let (problem, remedy) = if read < kept.start {
        let count = kept.start - read;
        (
            format!("this checkpoint lacks {count} acknowledged request(s) that are no longer in the log"),
            "resume from the job's newest checkpoint",
        )
    } else if !cursor.is_drained && (cursor.log != log || read > kept.end) {
        (
            "the log that belongs to this checkpoint is missing or outdated, and may have had more acknowledged rows".to_owned(),
            "bring back the volume with the log, or use a savepoint of the stopped job",
        )
    } else {
        return Ok(start);
    };

    // It names this loss only, so the option does no harm if it stays in the SQL.
    let consent =
        format!("{:08x}", XxHash3_64::oneshot(format!("{} {} {}", cursor.log, cursor.next, kept.start).as_bytes()) >> 32);
    if accepted_loss == Some(&consent) {
        tracing::warn!(code = %Code::AcknowledgedRowsMissing, "{problem}; starting anyway because of '{ACCEPT_LOSS}'");
        return Ok(start);
    }

    let hint = format!("{remedy}; if the clients can send those rows again, set '{ACCEPT_LOSS}' = '{consent}' on the table");
    Err(Diagnostic::new(Code::AcknowledgedRowsMissing, problem).hint(hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_refused_if_rows_may_be_missing() {
        for (case, is_drained, log, kept, expected) in [
            ("a crash", false, "a", 5..9, Some(5)),
            ("a crash before truncation", false, "a", 2..5, Some(5)),
            ("an older checkpoint", true, "a", 6..9, None),
            ("an older copy of the log", false, "a", 2..4, None),
            ("a lost volume", false, "b", 0..0, None),
            ("a stopped job that was moved", true, "b", 0..0, Some(0)),
            ("another job's savepoint over this one's state", true, "b", 5..5, None),
        ] {
            let cursor = Cursor { log: "a".to_owned(), next: 5, is_drained };
            assert_eq!(decide(Some(&cursor), log, kept, Some("true")).ok().map(|start| start.next), expected, "{case}");
        }

        assert_eq!(decide(None, "a", 3..9, None), Ok(Start { next: 3, lost: 0..0 }));
    }
}
