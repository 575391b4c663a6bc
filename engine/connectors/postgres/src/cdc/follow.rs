//! Reads the logs of all slots, and decides when their rows are delivered.

use std::time::{Duration, Instant};

use super::batch::{BATCH_BYTES_MAX, BATCH_ROWS};
use super::capture::{Capture, Opened, Update};
use super::flush::Flusher;
use super::log::Log;
use super::merge::{Merge, Order, Stream};
use super::offset::Phase;
use super::replay::Replay;
use super::{setup, snapshot};
use crate::fault::PgResult;

/// How long changes are gathered into a batch.
const LINGER: Duration = Duration::from_millis(10);
/// How often the catalog is checked for changes that the log omits, such as a dropped table.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often the slots are checked.
const SLOT_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Reads until something fails. `opened` is by lane.
pub fn follow(capture: &mut Capture, opened: Vec<Opened>) -> PgResult<()> {
    let order = Order::new(&opened.iter().map(|opened| opened.offset.log).collect::<Vec<_>>());
    let mut merge = Merge { order, streams: Vec::new() };
    let mut logs = Vec::new();
    for (at, Opened { mut sql, stream, mut offset }) in opened.into_iter().enumerate() {
        capture.current = at;
        let lane = &capture.lanes[at];
        let confirmed = setup::slot(&mut sql, &lane.slot)?.map_or(offset.log.lsn, |slot| slot.confirmed);
        let replay = Replay::new(&mut offset.log, confirmed);
        merge.streams.push(Stream::start(stream, lane, replay.start_lsn)?);

        // Only now is it certain that no other connection can advance the slot.
        setup::check_slot(&mut sql, &lane.slot, offset.log.lsn)?;
        if setup::slot(&mut sql, &lane.slot)?.is_some_and(|slot| slot.confirmed > replay.start_lsn) {
            return Err(setup::in_use(&lane.slot));
        }

        let mut log = Log::new(&lane.feed, sql, offset, replay, &capture.stop)?;
        log.check_catalog()?;
        log.report_unread_tables()?;
        logs.push(log);
    }

    let [mut delivered, mut checked, mut slots_checked] = [Instant::now(); 3];
    let mut flusher = Flusher::new(&capture.group);
    let mut messages = 0;
    let mut bytes = 0;
    loop {
        let scanning = logs.iter_mut().find(|log| log.is_scanning());
        // A scan holds a lock. A check that queued for it behind somebody's ALTER TABLE would wait forever.
        let may_check = scanning.is_none();
        let read = match scanning {
            Some(log) => log.scan()?,
            None => merge.poll(|at, message| logs[at].take(message).map(|()| logs[at].offset.log.lsn))?,
        };
        if let Some(size) = read {
            messages += 1;
            bytes += size;
        }

        let now = Instant::now();
        let is_due = messages >= BATCH_ROWS || bytes >= BATCH_BYTES_MAX || messages > 0 && now - delivered >= LINGER;

        // Before the hand-over ends no offset is consistent, so nothing is gained by keeping a transaction whole.
        let has_handed_over = logs.iter().all(|log| log.offset.log.phase == Phase::Log);
        let is_full = bytes >= if has_handed_over { capture.delivery_bytes_max } else { BATCH_BYTES_MAX };
        let may_end = |logs: &[Log]| is_full || merge.order.is_between_transactions() && !logs.iter().any(Log::is_in_doubt);
        if (is_due || is_full) && may_end(&logs) {
            for log in &mut logs {
                log.hand_over()?;
                if may_check {
                    log.check_new_rows()?;
                }
            }

            // The check may have found a rewrite.
            if may_end(&logs) {
                let is_torn = !merge.order.is_aligned() || logs.iter().any(Log::is_in_doubt);
                let updates = logs.iter_mut().map(|log| log.update(is_torn).map(Some));
                capture.deliver(updates.collect::<PgResult<Vec<Option<Update<'_>>>>>()?, Some(&mut merge))?;
                continue_snapshots(capture, &mut logs)?;
                messages = 0;
                bytes = 0;
                delivered = Instant::now();
            }
        }

        merge.report(now)?;
        flusher.flush_if_silent(&mut logs[0], delivered, now)?;
        if may_check && now - checked >= CHECK_INTERVAL {
            for log in &mut logs {
                log.check_catalog()?;
            }
            checked = Instant::now();
        }

        if now - slots_checked >= SLOT_CHECK_INTERVAL {
            for (log, lane) in logs.iter_mut().zip(&capture.lanes) {
                setup::check_slot(&mut log.sql, &lane.slot, log.offset.log.lsn)?;
                log.report_unread_tables()?;
            }
            slots_checked = now;
        }

        if !logs.iter().any(Log::is_scanning) {
            for log in &mut logs {
                log.advance_audit(&capture.group.waiting)?;
                if log.is_scanning() {
                    break;
                }
            }
        }
    }
}

/// Reads the next part of a snapshot whose last part the log has passed. Call it after a delivery.
fn continue_snapshots(capture: &mut Capture, logs: &mut [Log]) -> PgResult<()> {
    for (at, log) in logs.iter_mut().enumerate().filter(|(_, log)| log.offset.log.phase == Phase::Snapshot) {
        capture.current = at;
        log.await_passed()?;
        snapshot::read(capture, &mut log.sql, &mut log.offset)?;
    }
    Ok(())
}
