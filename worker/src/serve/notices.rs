//! Notices about sources and sinks, for the job's conditions. Each change is a write to the API server, so changes are
//! rate-limited here.

use std::collections::BTreeMap;
use std::time::Duration;

use tiderace_crds::admin::Notice;
use tiderace_engine::connect::Slot;
use tiderace_engine::runtime::SilentSource;

use crate::job::connectors::{ConnectorReport, kind_name};

/// How long a silence or a wait lasts before it is reported.
const REPORT_AFTER: Duration = Duration::from_secs(30);
/// The burst size; after a burst, one change is allowed per interval.
const CHANGES_IN_A_ROW: u32 = 6;
const CHANGE_INTERVAL: Duration = Duration::from_secs(300);

/// Times count from the job's start.
#[derive(Debug, Default)]
pub(crate) struct Notices {
    pub reported: Vec<Notice>,
    pub version: u64,
    /// For each waiting connector, the start time and the first reason; retries may fail with different messages.
    waits: BTreeMap<String, (Duration, String)>,
    /// The time up to which the rate limit's intervals have been consumed.
    spent: Duration,
}

impl Notices {
    pub fn observe(&mut self, now: Duration, silent: &[SilentSource], connectors: &[ConnectorReport], slots: &[(String, Slot)]) {
        let mut before = std::mem::take(&mut self.waits);
        for (kind, name, status) in connectors {
            if let Some(what) = &status.waits_for {
                let who = format!("{} `{name}`", kind_name(*kind));
                let wait = before.remove(&who).unwrap_or_else(|| (now, what.clone()));
                self.waits.insert(who, wait);
            }
        }
        let held = silent.iter().filter(|one| one.time >= REPORT_AFTER).map(|one| (Notice::WATERMARK_HELD, held_text(one)));
        let waits = self.waits.iter().filter(|(_, (since, _))| now >= *since + REPORT_AFTER);
        let waits = waits.map(|(who, (_, what))| (Notice::CONNECTOR_WAITING, format!("{who} is waiting for {what}")));
        let slots = slots.iter().map(|(_, slot)| (Notice::REPLICATION_SLOT, slot_text(slot)));
        let notices: Vec<_> =
            held.chain(waits).chain(slots).map(|(kind, message)| Notice { condition: kind.to_owned(), message }).collect();
        // Deleting a job relies on the reported slots, so a new slot is reported without delay.
        let count = |all: &[Notice]| all.iter().filter(|one| one.condition == Notice::REPLICATION_SLOT).count();
        if count(&notices) <= count(&self.reported) {
            if notices == self.reported || self.spent > now + CHANGE_INTERVAL * (CHANGES_IN_A_ROW - 1) {
                return;
            }
            self.spent = self.spent.max(now) + CHANGE_INTERVAL;
        }
        (self.reported, self.version) = (notices, self.version + 1);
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
