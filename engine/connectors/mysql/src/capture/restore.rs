//! Notices a server that has gone back, as after a restore, and has given the GTIDs of the lost transactions to new ones.
//!
//! It loses the end of its log. So it has all that the job has read if the last of that still has the same commit time.

use tiderace_base::error::{Code, Diagnostic};

use super::Capture;
use crate::binlog::{Event, scan};
use crate::catalog::{Variables, executed_and_purged};
use crate::client::{Attempt, START_OVER};
use crate::gtid::{Gtid, GtidSet};
use crate::offset::Commit;

/// Call it once the server has all GTIDs of the position. A position without a last transaction gets one.
pub fn check(capture: &mut Capture, variables: &Variables) -> Attempt<()> {
    let mut connection = capture.connect_again(variables)?;
    let (mut others, purged) = executed_and_purged(&mut connection)?;
    let Some(log) = &mut capture.log else { return Ok(()) };

    let gtid = match &log.last {
        Some(last) => Some(last.gtid.clone()),
        None => likely_last(&log.gtids, &purged, variables),
    };
    let Some(gtid) = gtid.filter(|gtid| others.contains(gtid)) else { return Ok(()) };

    let server = &capture.settings.server;
    // That is usual for a quiet server with a short retention, so the job goes on.
    if purged.contains(&gtid) {
        tracing::warn!(
            "{server} has purged {gtid}, the job's last transaction, so a restore would go unnoticed; if the server was restored \
             from a backup, run `tiderace resync`"
        );
        return Ok(());
    }

    others.remove(&gtid);
    let found = scan(connection, server, &others, |event| match event {
        Event::Gtid(found, committed_us) if found == gtid => Some(committed_us),
        _ => None,
    })?;
    let Some(committed_us) = found else { return Ok(()) };

    if log.last.get_or_insert(Commit { gtid: gtid.clone(), committed_us }).committed_us == committed_us {
        return Ok(());
    }

    let message = format!(
        "{server} lacks transactions that the job has read: it was restored or has lost the end of its log, and {gtid} is now \
         another transaction"
    );
    Err(Diagnostic::new(Code::ChangesGone, message).hint(START_OVER).into())
}

/// The last transaction of an earlier primary may be far back in the log, all of which the server would read.
fn likely_last(read: &GtidSet, purged: &GtidSet, variables: &Variables) -> Option<Gtid> {
    let mut candidates = Vec::from_iter(read.highest().filter(|gtid| !purged.contains(gtid)));
    if candidates.len() > 1 {
        let is_primary = variables.get("read_only") != "ON";
        candidates.retain(|gtid| is_primary && gtid.origin.0.to_string() == variables.get("server_uuid"));
    }
    candidates.into_iter().next()
}
