//! Notices about sources, sinks and resources, for the job's conditions. Each change is a write to the API server, so changes are
//! rate-limited here.

use std::collections::BTreeMap;
use std::time::Duration;

use tiderace_crds::admin::Notice;
use tiderace_engine::connect::Slot;
use tiderace_engine::runtime::SilentSource;

use crate::job::connector_status::{ConnectorReport, gist, kind_name};

/// How long a silence or a wait lasts before it is reported.
const REPORT_AFTER: Duration = Duration::from_secs(30);
/// How long no row is read while a connector waits, before the job counts as standing still.
const STILL_AFTER: Duration = Duration::from_secs(10);
/// A wait keeps its reason until that hasn't been given for this long: retries may fail in different ways by turns.
const REASON_TIMEOUT: Duration = Duration::from_secs(5);
/// The burst size; after a burst, one change is allowed per interval.
const CHANGES_IN_A_ROW: u32 = 6;
const CHANGE_INTERVAL: Duration = Duration::from_secs(300);
/// The metrics have the others.
const PAUSED_TABLES_MAX: usize = 10;

/// Times count from the start of the process.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    pub reported: Vec<Notice>,
    pub version: u64,
    /// Why no rows are read.
    pub standing_still: Option<String>,
    /// The error of a start that is being retried.
    pub outage: Option<String>,
    /// What the job's checkpoints wait for.
    pub checkpoint_wait: Option<String>,
    /// By sink, the last warning of output that it has not found.
    pub missing_output: BTreeMap<String, String>,
    /// Why views cannot be queried.
    pub unserved_views: Vec<String>,
    /// How the tables of a copied database have changed. It lasts until the end of the deploy epoch.
    pub changed_tables: Option<String>,
    /// Why tables of a copied database are paused.
    pub paused_tables: Vec<String>,
    /// What the workers lack for their copies or for a failover, and whether this one lacks CPU time.
    pub shortages: Vec<Notice>,
    /// How many current copies each worker's state has.
    copies: Vec<u32>,
    /// By who waits.
    waits: BTreeMap<String, Wait>,
    /// The rows that sources have read, and when that last changed.
    rows_in: (u64, Duration),
    /// The time up to which the rate limit's intervals have been consumed.
    spent: Duration,
}

#[derive(Debug)]
struct Wait {
    since: Duration,
    reason: String,
    /// When that reason was last given.
    confirmed: Duration,
}

impl Notices {
    /// The operator must hear of a lost or repaired copy, although no pod has changed.
    pub fn observe_copies(&mut self, copies: Vec<u32>) {
        self.version += u64::from(copies != self.copies);
        self.copies = copies;
    }

    /// The operator must hear of it at once, even if no run is observed any more.
    pub fn observe_tables(&mut self, change: String) {
        if self.changed_tables.is_none() {
            self.reported.push(Notice { condition: Notice::TABLES_CHANGED.to_owned(), message: change.clone() });
            self.changed_tables = Some(change);
            self.version += 1;
        }
    }

    /// Whether a source or sink was waiting for its server when last [observed](Self::observe).
    pub fn has_waiting_connector(&self) -> bool {
        self.waits.len() > usize::from(self.checkpoint_wait.is_some())
    }

    /// Decides whether the job stands still. Call it after [`Self::observe`]. That is never reported late.
    pub fn observe_rows(&mut self, now: Duration, rows_in: u64) {
        if rows_in != self.rows_in.0 {
            self.rows_in = (rows_in, now);
        }
        // Sources come last by name, and explain the most.
        let lasting = self.waits.iter().rev().find(|(_, wait)| now >= wait.since.max(self.rows_in.1) + STILL_AFTER);
        let reason = self.outage.clone().or_else(|| lasting.map(|(who, wait)| wait.text(who)));
        self.version += u64::from(reason.is_some() != self.standing_still.is_some());
        self.standing_still = reason;
    }

    pub fn observe(&mut self, now: Duration, silent: &[SilentSource], connectors: &[ConnectorReport], slots: &[(String, Slot)]) {
        let mut before = std::mem::take(&mut self.waits);
        let of_connectors =
            connectors.iter().map(|(kind, name, status)| (format!("{} `{name}`", kind_name(*kind)), &status.waits_for));
        for (who, what) in of_connectors.chain([("a checkpoint".to_owned(), &self.checkpoint_wait)]) {
            let Some(what) = what else { continue };
            let mut wait = before.remove(&who).unwrap_or_else(|| Wait { since: now, reason: what.clone(), confirmed: now });
            if gist(&wait.reason) == gist(what) {
                wait.confirmed = now;
            } else if now >= wait.confirmed + REASON_TIMEOUT {
                wait.reason = what.clone();
                wait.confirmed = now;
            }
            self.waits.insert(who, wait);
        }

        let held = silent.iter().filter(|one| one.time >= REPORT_AFTER).map(|one| (Notice::WATERMARK_HELD, held_text(one)));
        let waits = self.waits.iter().filter(|(_, wait)| now >= wait.since + REPORT_AFTER);
        let waits = waits.map(|(who, wait)| wait.text(who)).chain(self.outage.clone());
        let waits = waits.map(|message| (Notice::CONNECTOR_WAITING, message));
        let slots = slots.iter().map(|(_, slot)| (Notice::REPLICATION_SLOT, slot_text(slot)));
        let missing = self.missing_output.values().map(|message| (Notice::OUTPUT_MISSING, message.clone()));

        let unserved = self.unserved_views.iter().map(|message| (Notice::VIEW_NOT_SERVED, message.clone()));
        let tables = self.changed_tables.iter().map(|message| (Notice::TABLES_CHANGED, message.clone()));
        let paused = self.paused_tables.iter().take(PAUSED_TABLES_MAX).map(|message| (Notice::TABLE_PAUSED, message.clone()));
        let all = held.chain(waits).chain(slots).chain(missing).chain(unserved).chain(tables).chain(paused);
        let all = all.map(|(kind, message)| Notice { condition: kind.to_owned(), message });
        let notices: Vec<_> = all.chain(self.shortages.iter().cloned()).collect();

        // Deleting a job relies on the reported slots, and a job may end soon after it has missed output; so neither is delayed.
        let is_urgent = |one: &&Notice| [Notice::REPLICATION_SLOT, Notice::OUTPUT_MISSING].contains(&one.condition.as_str());
        let count = |all: &[Notice]| all.iter().filter(is_urgent).count();
        if count(&notices) <= count(&self.reported) {
            if notices == self.reported || self.spent > now + CHANGE_INTERVAL * (CHANGES_IN_A_ROW - 1) {
                return;
            }
            self.spent = self.spent.max(now) + CHANGE_INTERVAL;
        }

        self.reported = notices;
        self.version += 1;
    }
}

impl Wait {
    fn text(&self, who: &str) -> String {
        format!("{who} is waiting for {}", self.reason)
    }
}

fn held_text(SilentSource { source, split, .. }: &SilentSource) -> String {
    let who = split.as_ref().map_or_else(|| format!("`{source}`"), |split| format!("{split} of `{source}`"));
    format!(
        "{who} has no new rows and holds back the watermark, so windows stay open; set 'scan.watermark.idle-timeout' to let them close"
    )
}

fn slot_text(slot: &Slot) -> String {
    let size = match (slot.retained_bytes >> 30).checked_ilog2() {
        Some(power) => format!("at least {} GiB", 1_u64 << power),
        None => "less than 1 GiB".to_owned(),
    };
    format!("{} retained {size} of WAL when last measured", slot.name)
}

#[cfg(test)]
mod tests {
    use tiderace_engine::connect::ConnectorStatus;
    use tiderace_engine::runtime::NodeKind;

    use super::*;

    #[test]
    fn a_wait_is_told_late_and_once() {
        let mut notices = Notices::default();
        for second in 0..100 {
            let status = ConnectorStatus { waits_for: Some(format!("attempt {second}")), ..ConnectorStatus::default() };
            notices.observe(Duration::from_secs(second), &[], &[(NodeKind::Sink, "out".to_owned(), status)], &[]);
            assert_eq!(notices.version, u64::from(second >= 30));
        }
        assert_eq!(notices.reported[0].message, "sink `out` is waiting for attempt 0");

        notices.observe(Duration::from_secs(100), &[], &[], &[]);
        assert!(notices.reported.is_empty());
    }

    #[test]
    fn a_wait_shows_its_current_reason_and_stands_still_once_rows_stop() {
        let mut notices = Notices::default();
        let mut at = |second: u64, reason: Option<&str>, rows_in: u64| {
            let status = ConnectorStatus { waits_for: reason.map(str::to_owned), ..ConnectorStatus::default() };
            notices.observe(Duration::from_secs(second), &[], &[(NodeKind::Source, "t".to_owned(), status)], &[]);
            notices.observe_rows(Duration::from_secs(second), rows_in);
            (notices.standing_still.clone(), notices.reported.first().map(|notice| notice.message.clone()), notices.version)
        };

        let text = |reason: &str| Some(format!("source `t` is waiting for {reason}"));
        assert_eq!(at(0, Some("a broker"), 1), (None, None, 0));
        assert_eq!(at(20, Some("a broker"), 2), (None, None, 0), "other partitions still have rows");
        assert_eq!(at(30, Some("a broker"), 2), (text("a broker"), text("a broker"), 2));
        assert_eq!(at(32, Some("a login"), 2), (text("a broker"), text("a broker"), 2));
        assert_eq!(at(35, Some("a login"), 2), (text("a login"), text("a login"), 3));
        assert_eq!(at(36, None, 2), (None, None, 5));
    }

    #[test]
    fn what_flaps_is_told_rarely_and_ends_right() {
        let mut notices = Notices::default();
        for second in 0..3600 {
            let gib = if second < 3000 { second % 2 } else { 5 };
            notices.observe(Duration::from_secs(second), &[], &[], &[("t".to_owned(), Slot::new("slot".to_owned(), gib << 30))]);
        }
        assert!((10..20).contains(&notices.version), "{}", notices.version);
        assert!(notices.reported[0].message.contains("at least 4 GiB"));
    }
}
