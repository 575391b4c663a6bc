//! A core's position: the origin, and an entry for each of its lanes that has moved. It is empty until the origin is known.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tiderace_base::error::{Code, Diagnostic, Result};
use tiderace_connect::connect::{CoreInit, Position};

use super::origin::Origin;
use super::scan::Scan;
use super::step::{ReadStep, Split};
use crate::table::Version;

/// The keys below it are lanes.
const ORIGIN_KEY: u64 = 1 << 32;

/// The step that a lane reads or waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor {
    /// 0 is the snapshot, and n the n-th commit after it.
    pub step: u64,
    /// The version before that commit.
    pub after: Option<Version>,
    /// Whether the step is [`Origin::last`] or an earlier one.
    pub is_history: bool,
}

#[derive(Serialize, Deserialize)]
struct Lane {
    cursor: Cursor,
    /// The version of the step that `done` and `partial` refer to. A rollback can put another commit in its place.
    reading: Option<Version>,
    /// That step's digest, as a restored table uses its versions again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reading_digest: Option<u64>,
    /// The digest of the commit before the cursor; `None` in older checkpoints.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    digest: Option<u64>,
    done: BTreeSet<u32>,
    /// The next position in the file, by split.
    partial: BTreeMap<u32, u64>,
    /// The greatest watermark of the rows in earlier steps, and in this one, µs.
    earlier_us: Option<i64>,
    current_us: Option<i64>,
}

impl Lane {
    fn at(cursor: Cursor, earlier_us: Option<i64>) -> Self {
        Self {
            cursor,
            reading: None,
            reading_digest: None,
            digest: None,
            done: BTreeSet::new(),
            partial: BTreeMap::new(),
            earlier_us,
            current_us: None,
        }
    }
}

/// The lanes of one core. After rescaling they may be at different steps.
pub struct Lanes {
    pub origin: Origin,
    lanes: BTreeMap<u64, Lane>,
    changed: BTreeSet<u64>,
}

impl Lanes {
    pub fn new(scan: &Scan, origin: &Origin, init: CoreInit) -> Self {
        let is_history = origin.reads_base || origin.base != origin.last;
        let start = Cursor { step: u64::from(!origin.reads_base), after: origin.base, is_history };
        let lanes = (u64::from(init.core.0)..scan.lanes()).step_by(init.cores).map(|lane| (lane, Lane::at(start, None)));
        Self { origin: origin.clone(), lanes: lanes.collect(), changed: [ORIGIN_KEY].into() }
    }

    pub fn restore(scan: &Scan, position: &Position, init: CoreInit) -> Result<Option<Self>> {
        if position.is_empty() {
            return Ok(None);
        }
        let mut restored = Self::new(scan, &parse(position.get(&ORIGIN_KEY).unwrap_or(&Value::Null))?, init);
        for (lane, entry) in position.range(..ORIGIN_KEY) {
            restored.lanes.insert(*lane, parse(entry)?).ok_or_else(invalid)?;
        }
        Ok(Some(restored))
    }

    /// That of the slowest lane; `None` if nothing is left to read.
    pub fn cursor(&self, scan: &Scan) -> Option<Cursor> {
        self.lanes.values().map(|lane| lane.cursor).min().filter(|cursor| cursor.is_history || !scan.options.is_bounded())
    }

    /// The unread splits of the step at `cursor`, each with the position to start at.
    pub fn unread(&self, scan: &Scan, cursor: Cursor, step: &ReadStep) -> Result<Vec<(Split, u64)>> {
        let differs = |digest: Option<u64>| digest.zip(step.digest).is_some_and(|(read, found)| read != found);
        let has_read_other = |lane: &Lane| match lane.cursor.step - cursor.step {
            0 => lane.cursor != cursor || lane.reading.is_some() && lane.reading != step.version || differs(lane.reading_digest),
            1 => lane.cursor.after != step.version || differs(lane.digest),
            _ => false,
        };

        if self.lanes.values().any(has_read_other) {
            return Err(scan.rolled_back());
        }

        Ok(Vec::from_iter(step.splits.iter().filter_map(|split| {
            let lane = self.lanes.get(&split.lane).filter(|lane| lane.cursor == cursor && !lane.done.contains(&split.number))?;
            Some((split.clone(), lane.partial.get(&split.number).copied().unwrap_or(0)))
        })))
    }

    /// Whether nothing of the step at `cursor` or of a later one was read.
    pub fn are_before(&self, cursor: Cursor) -> bool {
        self.lanes
            .values()
            .all(|lane| lane.cursor.step < cursor.step || lane.cursor.step == cursor.step && lane.reading.is_none())
    }

    /// The position up to which a split of the step at `cursor` was read.
    pub fn end_of(&self, cursor: Cursor, split: &Split) -> u64 {
        let Some(lane) = self.lanes.get(&split.lane).filter(|lane| lane.cursor.step >= cursor.step) else { return 0 };
        let is_done = lane.cursor.step > cursor.step || lane.done.contains(&split.number);
        if is_done { u64::MAX } else { lane.partial.get(&split.number).copied().unwrap_or(0) }
    }

    /// The digest of the commit before `cursor`, as it was read.
    pub fn digest(&self, cursor: Cursor) -> Option<u64> {
        self.lanes.values().filter(|lane| lane.cursor == cursor).find_map(|lane| lane.digest)
    }

    /// Whether rows at or after `cursor` were delivered.
    pub fn has_passed(&self, cursor: Cursor) -> bool {
        self.lanes.values().any(|lane| lane.cursor != cursor || lane.reading.is_some())
    }

    /// Records that a split is read up to `position`; `None`: completely.
    pub fn advance(&mut self, step: &ReadStep, split: &Split, position: Option<u64>, watermark_us: Option<i64>) {
        let Some(lane) = self.lanes.get_mut(&split.lane) else { return };
        lane.reading = step.version;
        lane.reading_digest = step.digest;
        lane.current_us = lane.current_us.max(watermark_us);

        if let Some(position) = position {
            lane.partial.insert(split.number, position);
        } else {
            lane.partial.remove(&split.number);
            lane.done.insert(split.number);
        }

        self.changed.insert(split.lane);
    }

    pub fn finish_step(&mut self, cursor: Cursor, step: &ReadStep) {
        let next = Cursor {
            step: cursor.step + 1,
            after: step.version,
            is_history: cursor.is_history && step.version != self.origin.last,
        };

        for (number, lane) in self.lanes.iter_mut().filter(|(_, lane)| lane.cursor == cursor) {
            *lane = Lane { digest: step.digest, ..Lane::at(next, lane.earlier_us.max(lane.current_us)) };
            self.changed.insert(*number);
        }
    }

    /// Watermarks of the rows that were read, each with a step that the row is not after.
    pub fn watermarks(&self) -> impl Iterator<Item = (u64, i64)> {
        let of_lane = |lane: &Lane| [(lane.cursor.step.saturating_sub(1), lane.earlier_us), (lane.cursor.step, lane.current_us)];
        self.lanes.values().flat_map(of_lane).filter_map(|(step, us)| Some((step, us?)))
    }

    pub fn take_changes(&mut self, out: &mut Vec<(u64, Value)>) {
        let entry = |key| self.lanes.get(&key).map_or_else(|| json!(self.origin), |lane| json!(lane));
        out.extend(std::mem::take(&mut self.changed).into_iter().map(|key| (key, entry(key))));
    }
}

pub fn redistribute(positions: &[Position], cores: usize) -> Vec<Position> {
    let origin = positions.iter().find_map(|position| position.get(&ORIGIN_KEY));
    let mut dealt = vec![Position::from_iter(origin.map(|origin| (ORIGIN_KEY, origin.clone()))); cores];
    for (lane, entry) in positions.iter().flat_map(|position| position.range(..ORIGIN_KEY)) {
        dealt[*lane as usize % cores].insert(*lane, entry.clone());
    }
    dealt
}

fn parse<T: DeserializeOwned>(entry: &Value) -> Result<T> {
    T::deserialize(entry).map_err(|_| invalid())
}

fn invalid() -> Diagnostic {
    Diagnostic::new(Code::CheckpointMismatch, "the checkpoint has no valid position for this source")
        .hint("resume with the options that the job started with")
}
