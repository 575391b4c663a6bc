//! A source that continues the history of a `hybrid` table. Until the switch it has no splits, and only watches retention.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use super::scan::{Bound, Scan, Topics};
use crate::connect::Options;
use crate::connect::composite::SwitchPoint;
use crate::error::{Code, Diagnostic, Result};
use crate::ffi::Topic;
use crate::lock;

const LOSS_HINT: &str = "extend the history and the topic's retention until they overlap, and start with a new checkpoint directory; if the deleted records are not needed, set 'scan.on-data-loss' = 'continue'";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The history is being read.
    Waiting,
    /// The assigner has yet to assign the partitions.
    Switching,
    Reading,
}

struct State {
    stage: Stage,
    point: Option<Arc<SwitchPoint>>,
    /// See [`Extent::is_unlisted`]; `None` before the first check.
    has_unlisted: Option<bool>,
}

/// Connects the hybrid table's readers with the assigner.
pub struct Standby(Mutex<State>);

impl Standby {
    pub fn new(switched: Option<&SwitchPoint>) -> Self {
        let stage = if switched.is_some() { Stage::Switching } else { Stage::Waiting };
        Self(Mutex::new(State { stage, point: switched.cloned().map(Arc::new), has_unlisted: None }))
    }

    pub fn stage(&self) -> Stage {
        lock(&self.0).stage
    }

    pub fn point(&self) -> Option<Arc<SwitchPoint>> {
        lock(&self.0).point.clone()
    }

    pub fn watch(&self, point: &SwitchPoint, wake_assigner: impl FnOnce()) -> Option<bool> {
        let mut state = lock(&self.0);
        if state.point.is_none() {
            state.point = Some(Arc::new(point.clone()));
            wake_assigner();
        }
        state.has_unlisted
    }

    /// Returns whether the partitions are assigned.
    pub fn release(&self, wake_assigner: impl FnOnce()) -> bool {
        let mut state = lock(&self.0);
        if state.stage == Stage::Waiting {
            state.stage = Stage::Switching;
            wake_assigner();
        }
        state.stage == Stage::Reading
    }

    pub fn mark_checked(&self, has_unlisted: bool) {
        lock(&self.0).has_unlisted = Some(has_unlisted);
    }

    pub fn mark_assigned(&self) {
        lock(&self.0).stage = Stage::Reading;
    }
}

pub fn check_options(scan: &Scan, options: &Options, is_by_offsets: bool) -> Result<()> {
    if matches!(scan.topics, Topics::Pattern(_)) {
        return Err(options.invalid("topic-pattern", "is not supported in a hybrid table").hint("name the topics in 'topic'"));
    }
    if is_by_offsets && scan.topics.only().is_none() {
        return Err(options.invalid("topic", "must be a single topic for a switch by offsets"));
    }

    let may_start_there = !is_by_offsets && matches!(scan.start, Bound::Earliest | Bound::Time(_));
    let conflicts = [(!may_start_there).then_some("scan.startup.mode"), Some("properties.auto.offset.reset")];
    match conflicts.into_iter().flatten().find(|key| options.text(key).is_some()) {
        Some(key) => {
            Err(options.invalid(key, "conflicts with the switch, which decides where the topic starts").hint("remove it"))
        }
        None => Ok(()),
    }
}

/// Checks that the topics exist, with all partitions that the history has.
pub fn check_topics(scan: &Scan, point: &SwitchPoint, listed: &HashMap<String, Topic>) -> Result<()> {
    let Topics::Named(names) = &scan.topics else { return Ok(()) };
    for name in names {
        // It existed at the start, and a broker that restarts may not list it yet.
        let unlisted = || Diagnostic::new(Code::SourceUnavailable, format!("topic '{name}', which the brokers no longer list"));
        let count = listed.get(name).ok_or_else(unlisted)?.partitions;
        if let SwitchPoint::Offsets(next) = point
            && let Some((partition, _)) = next.range(count..).next()
        {
            return Err(other_topic(format!(
                "the history has partition {partition}, but topic '{name}' has only {count} partitions"
            )));
        }
    }

    Ok(())
}

fn other_topic(message: String) -> Diagnostic {
    Diagnostic::new(Code::RecordsGone, message).hint(
        "check that the history was written from this topic on this cluster, and that 'switch.offset-columns' names the partition first",
    )
}

/// The offsets that a partition has, and the first one at or after the switch.
pub struct Extent<'a> {
    pub key: &'a (String, i32),
    pub low: i64,
    pub high: i64,
    pub needed: i64,
}

impl Extent<'_> {
    /// Whether it has records of whose event times the history says nothing.
    pub fn is_unlisted(&self, point: &SwitchPoint) -> bool {
        matches!(point, SwitchPoint::Offsets(next) if !next.contains_key(&self.key.1) && self.low < self.high)
    }

    pub fn check(&self, scan: &Scan, point: &SwitchPoint, stage: Stage) -> Result<()> {
        let Self { key: (topic, partition), low, high, needed } = *self;
        let lost = match point {
            SwitchPoint::Offsets(_) if scan.has_replayed(self.key, needed) => return Ok(()),
            SwitchPoint::Offsets(_) if needed > high => {
                let last = needed - 1;
                return Err(other_topic(format!(
                    "the history has offset {last} of partition {topic}/{partition}, which ends at {high}"
                )));
            }
            // Otherwise the loss is reported and counted when the partition is assigned.
            SwitchPoint::Offsets(_) if needed < low && !scan.continues_after_loss => {
                format!("the history ends before offset {needed}, so {} records are lost", low - needed)
            }
            SwitchPoint::Time(_) if low > 0 && needed <= low => {
                "has no record from before 'switch.timestamp', so later ones may be lost".to_owned()
            }
            SwitchPoint::Offsets(_) | SwitchPoint::Time(_) => return Ok(()),
        };

        let message = format!("partition {topic}/{partition} now starts at offset {low}, and {lost}");
        if !scan.continues_after_loss {
            return Err(Diagnostic::new(Code::RecordsGone, message).hint(LOSS_HINT));
        }

        if stage == Stage::Switching {
            tracing::warn!(table = scan.table, code = %Code::RecordsGone, "{message}");
        }

        Ok(())
    }
}
